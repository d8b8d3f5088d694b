//! Classifies a rejection. Only its text reveals the class, and that text is sent over the wire or is part of a hashed
//! reply.

use lock_protocol::phrases::{AT_MOST, CONNECTION_WATCHES, CONNECTIONS, NO_RULE, PREFIXES, QUOTA, WATCHES};
use lock_protocol::reservation::OTHER_WEIGHT;

/// What a member's rejection means for the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalClass {
    /// A limit or quota has been reached.
    Limit,
    /// The access rules deny the call.
    Denied,
    /// The holder has a reservation with a different weight.
    OtherWeight,
    /// Any other rejection.
    Other,
}

impl RefusalClass {
    /// `answer` is the rejection as formatted by `Display`.
    pub fn of(answer: &str) -> Self {
        let (text, limits) = match answer.strip_prefix("busy: ") {
            Some(text) => (text, [AT_MOST, WATCHES, PREFIXES]),
            None => (answer, [QUOTA, CONNECTIONS, CONNECTION_WATCHES]),
        };
        if limits.iter().any(|phrase| text.starts_with(phrase)) {
            RefusalClass::Limit
        } else if answer.starts_with(NO_RULE) {
            RefusalClass::Denied
        } else if answer.starts_with(OTHER_WEIGHT) {
            RefusalClass::OtherWeight
        } else {
            RefusalClass::Other
        }
    }
}
