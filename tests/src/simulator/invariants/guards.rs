//! In `ring` mode, a member only acknowledges what is also in its mirror's memory, as long as that memory is the one
//! identified in the member's record.

use rsm::{Identity, Message};

use super::{Check, Invariants, Violation};
use crate::simulator::image::Image;

impl Invariants {
    /// Checks an acknowledgement against the contents of the mirror's memory. A mirror in a later view is not checked,
    /// because it may have truncated those entries.
    pub(crate) fn check_ack_is_mirrored(&self, who: Identity, message: &Message, guard: &Image) -> Check {
        let Message::Ack { view, verified, .. } = message else { return Ok(()) };
        let counts = verified.view == *view;
        if !counts || guard.view() > *view || guard.covers(*verified) {
            return Ok(());
        }
        let detail =
            format!("member {}: {verified} in view {view}, its guard's log ends at {}", who.member, guard.last());
        Err(Violation::new("the mirror holds what is acknowledged", detail))
    }
}
