//! The exception classes of `plumeria.errors`.

use lock_binding::v2::{Error, ErrorKind};
use pyo3::import_exception;
use pyo3::prelude::*;

macro_rules! classes {
    ($($name:ident)+) => {
        $(import_exception!(plumeria.errors, $name);)+

        /// Imports all classes. An import at their first use would panic while the interpreter exits.
        pub(crate) fn prepare(py: Python<'_>) {
            $(py.get_type::<$name>();)+
        }
    };
}

classes! {
    Closed Deadlock Denied InvalidArgument LimitReached LockLost LockTimeout NotHeld PlumeriaError
    Unavailable UnavailableLimit UnavailableTimeout
}

/// Making an exception can start the garbage collector, so call this without a mutex.
pub(crate) fn exception(error: Error) -> PyErr {
    let raise = match error.kind() {
        ErrorKind::Invalid => InvalidArgument::new_err,
        ErrorKind::Timeout if error.is_unavailable() => UnavailableTimeout::new_err,
        ErrorKind::Timeout => LockTimeout::new_err,
        ErrorKind::Unavailable => Unavailable::new_err,
        ErrorKind::Denied => Denied::new_err,
        ErrorKind::Limit if error.is_unavailable() => UnavailableLimit::new_err,
        ErrorKind::Limit => LimitReached::new_err,
        ErrorKind::Lost => LockLost::new_err,
        ErrorKind::Closed => Closed::new_err,
        ErrorKind::Other => PlumeriaError::new_err,
    };
    let raised = raise(error.message().to_owned());
    match error.name() {
        Some(name) => about(name, raised),
        None => raised,
    }
}

/// Sets the attribute `name` of an exception.
pub(crate) fn about(name: impl std::fmt::Display, error: PyErr) -> PyErr {
    Python::attach(|py| error.value(py).setattr("name", name.to_string())).err().unwrap_or(error)
}

pub(crate) fn invalid(problem: impl std::fmt::Display) -> PyErr {
    exception(Error::invalid(problem))
}

/// Logs a mistake of the program. It runs Python code, so the caller must hold no mutex.
pub(crate) fn warn(py: Python<'_>, message: &str) -> PyResult<()> {
    py.import("logging")?.call_method1("getLogger", ("plumeria",))?.call_method1("warning", ("%s", message)).map(drop)
}
