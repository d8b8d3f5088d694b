//! Errors as JavaScript gets them. `lib/errors.js` chooses their class by the code.

use lock_binding::{Error, ErrorKind};

/// The code of an error is its kind.
pub(crate) type Code = &'static str;

pub(crate) fn thrown(error: Error) -> napi::Error<Code> {
    let code = match error.kind {
        ErrorKind::Invalid => "invalid",
        ErrorKind::Timeout => "timeout",
        ErrorKind::Unavailable => "unavailable",
        ErrorKind::Denied => "denied",
        ErrorKind::Limit => "limit",
        ErrorKind::Lost => "lost",
        ErrorKind::Closed => "closed",
        ErrorKind::Other => "other",
    };
    napi::Error::new(code, error.message)
}
