//! Errors as JavaScript gets them. `lib/errors.js` chooses their class by the code.

use lock_binding::v2::{Error, ErrorKind};

/// The kind of an error. After a slash follows the cause of a loss, or `unavailable` if the error is that, too.
/// After `unknown/` follows the ticket.
pub(crate) type Code = String;

pub(crate) fn thrown(error: Error) -> napi::Error<Code> {
    if let Some(ticket) = error.ticket() {
        return napi::Error::new(format!("unknown/{ticket}"), error.message());
    }
    let kind = match error.kind() {
        _ if error.is_spent() => "spent",
        ErrorKind::Invalid => "invalid",
        ErrorKind::Timeout if error.is_unavailable() => "timeout/unavailable",
        ErrorKind::Timeout => "timeout",
        ErrorKind::Unavailable => "unavailable",
        ErrorKind::Denied => "denied",
        ErrorKind::Limit if error.is_unavailable() => "limit/unavailable",
        ErrorKind::Limit => "limit",
        ErrorKind::Lost => "lost",
        ErrorKind::Closed => "closed",
        ErrorKind::Other => "other",
    };
    let code = error.loss().map_or_else(|| kind.to_owned(), |loss| format!("{kind}/{}", loss.as_str()));
    napi::Error::new(code, message(&error))
}

/// The message with this library's spelling of the option that it names.
pub(crate) fn message(error: &Error) -> String {
    error.message().replace("; the option outage_grace ", "; the option outageGrace ")
}
