//! Errors as JavaScript sees them. `lib/errors.js` picks the error class from the code.

use plumeria::binding::{Error, ErrorKind};

/// The kind of an error, optionally followed by a slash and a detail: the cause of a loss, or `unavailable` if the
/// error also counts as that kind. `unknown/` is followed by the ticket, and `held/` by the holder as JSON.
pub(crate) type Code = String;

/// Converts an error to the one that JavaScript catches.
pub(crate) fn to_js_error(error: Error) -> napi::Error<Code> {
    // A transfer went unanswered. The application can use the ticket to get the lock back.
    if let Some(ticket) = error.ticket() {
        return napi::Error::new(format!("unknown/{ticket}"), error.message());
    }

    if let Some(holder) = error.holder() {
        let party = serde_json::json!({ "client": holder.client, "host": holder.host, "pid": holder.pid });
        return napi::Error::new(format!("held/{party}"), error.message());
    }

    let kind = kind_in_code(&error);
    let code = match error.loss() {
        Some(loss) => format!("{kind}/{}", loss.as_str()),
        None => kind.to_owned(),
    };
    napi::Error::new(code, message(&error))
}

/// The [`Code`] of an error without a ticket, before the cause of a loss is added.
fn kind_in_code(error: &Error) -> &'static str {
    if error.is_spent() {
        return "spent";
    }
    match error.kind() {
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
    }
}

/// The error message, with option names spelled the way this library spells them.
pub(crate) fn message(error: &Error) -> String {
    error
        .message()
        .replace("; set outage_grace ", "; set outageGrace ")
        .replace("max_hold must ", "maxHold must ")
        .replace("; increase max_hold ", "; increase maxHold ")
}
