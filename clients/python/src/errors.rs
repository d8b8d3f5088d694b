//! The exception classes of `plumeria.errors`.

use plumeria::binding::{Error, ErrorKind};
use pyo3::prelude::*;
use pyo3::types::PyType;

use crate::interpreter::Interpreter;

macro_rules! classes {
    ($($name:ident)+) => {
        /// Identifies the exception class of the same name.
        #[derive(Clone, Copy)]
        pub(crate) enum Class {
            $($name),+
        }

        /// In the order of [`Class`].
        pub(crate) const CLASS_NAMES: &[&str] = &[$(stringify!($name)),+];
    };
}

classes! {
    Closed Deadlock Denied InvalidArgument LimitReached LockLost LockTimeout NotHeld PlumeriaError
    TicketSpent TransferUnknown Unavailable UnavailableLimit UnavailableTimeout
}

impl Class {
    pub(crate) fn new_err(self, message: impl Into<String>) -> PyErr {
        Python::attach(|py| PyErr::from_type(self.get(py).clone(), message.into()))
    }

    /// Whether `error` is an instance of this class or a subclass.
    pub(crate) fn matches(self, error: &Bound<'_, PyAny>) -> bool {
        error.get_type().is_subclass(self.get(error.py())).unwrap_or(false)
    }

    fn get(self, py: Python<'_>) -> &Bound<'_, PyType> {
        Interpreter::get().errors[self as usize].bind(py)
    }
}

/// Converts an error to its Python exception, with the attributes `ticket`, `holder` and `name` if it has them.
///
/// Creating an exception can trigger garbage collection, so do not hold a mutex when calling this.
pub(crate) fn exception(error: Error) -> PyErr {
    let ticket = error.ticket();
    let class = if error.is_spent() {
        Class::TicketSpent
    } else if ticket.is_some() {
        // A transfer went unanswered. The application can use the ticket to get the lock back.
        Class::TransferUnknown
    } else {
        class_for_kind(&error)
    };

    let mut raised = class.new_err(error.message());
    if let Some(ticket) = ticket {
        raised = with_attribute(raised, "ticket", ticket);
    }
    if let Some(holder) = error.holder() {
        raised = with_attribute(raised, "_holder", (&holder.client, &holder.host, holder.pid));
    }
    match error.name() {
        Some(name) => with_name(name, raised),
        None => raised,
    }
}

/// Selects the exception class. A timeout or limit that also counts as "unavailable" has a class that matches both.
fn class_for_kind(error: &Error) -> Class {
    match error.kind() {
        ErrorKind::Invalid => Class::InvalidArgument,
        ErrorKind::Timeout if error.is_unavailable() => Class::UnavailableTimeout,
        ErrorKind::Timeout => Class::LockTimeout,
        ErrorKind::Unavailable => Class::Unavailable,
        ErrorKind::Denied => Class::Denied,
        ErrorKind::Limit if error.is_unavailable() => Class::UnavailableLimit,
        ErrorKind::Limit => Class::LimitReached,
        ErrorKind::Lost => Class::LockLost,
        ErrorKind::Closed => Class::Closed,
        ErrorKind::Other => Class::PlumeriaError,
    }
}

/// Sets an exception's `name` attribute.
pub(crate) fn with_name(name: impl std::fmt::Display, error: PyErr) -> PyErr {
    with_attribute(error, "name", name.to_string())
}

fn with_attribute(error: PyErr, key: &str, value: impl for<'py> IntoPyObject<'py>) -> PyErr {
    Python::attach(|py| {
        // This creates the exception object. `value` alone would attach again to do so, which panics while the
        // interpreter is exiting.
        error.restore(py);
        let error = PyErr::fetch(py);
        error.value(py).setattr(key, value).err().unwrap_or(error)
    })
}

pub(crate) fn invalid(problem: impl std::fmt::Display) -> PyErr {
    exception(Error::invalid(problem))
}

/// Logs a mistake made by the application. This runs Python code, so the caller must not hold a mutex.
pub(crate) fn warn(py: Python<'_>, message: &str) -> PyResult<()> {
    py.import("logging")?.call_method1("getLogger", ("plumeria",))?.call_method1("warning", ("%s", message)).map(drop)
}
