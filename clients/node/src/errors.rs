//! Errors as JavaScript gets them. `lib/errors.js` chooses their class by the code.

use plumeria::binding::{Error, ErrorKind};

/// The kind of an error. After a slash follows the cause of a loss, or `unavailable` if the error is that, too.
/// After `unknown/` follows the ticket, and after `held/` the holder as JSON.
pub(crate) type Code = String;

/// Converts an error to the one that JavaScript catches.
pub(crate) fn thrown(error: Error) -> napi::Error<Code> {
    // A transfer got no answer. With its ticket, the program can get the lock back.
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

/// The message with this library's spelling of the options that it names.
pub(crate) fn message(error: &Error) -> String {
    error
        .message()
        .replace("; set outage_grace ", "; set outageGrace ")
        .replace("max_hold must ", "maxHold must ")
        .replace("; increase max_hold ", "; increase maxHold ")
}
