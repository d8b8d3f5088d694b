//! The exception classes of `plumeria.errors`.

use lock_binding::{Error, ErrorKind};
use pyo3::{PyErr, import_exception};

import_exception!(plumeria.errors, Closed);
import_exception!(plumeria.errors, Deadlock);
import_exception!(plumeria.errors, Denied);
import_exception!(plumeria.errors, InvalidArgument);
import_exception!(plumeria.errors, LimitReached);
import_exception!(plumeria.errors, LockLost);
import_exception!(plumeria.errors, LockTimeout);
import_exception!(plumeria.errors, NotHeld);
import_exception!(plumeria.errors, PlumeriaError);
import_exception!(plumeria.errors, Unavailable);

pub(crate) fn exception(error: Error) -> PyErr {
    let raise = match error.kind {
        ErrorKind::Invalid => InvalidArgument::new_err,
        ErrorKind::Timeout => LockTimeout::new_err,
        ErrorKind::Unavailable => Unavailable::new_err,
        ErrorKind::Denied => Denied::new_err,
        ErrorKind::Limit => LimitReached::new_err,
        ErrorKind::Lost => LockLost::new_err,
        ErrorKind::Closed => Closed::new_err,
        ErrorKind::Other => PlumeriaError::new_err,
    };
    raise(error.message)
}

pub(crate) fn invalid(problem: impl std::fmt::Display) -> PyErr {
    exception(Error::invalid(problem))
}
