//! The changes of a client's session, for the log.

use lock_binding::v2::{self as binding, ProcessLocal};
use pyo3::prelude::*;

use crate::operation::Operation;

/// The queue of one client in one process. It does not keep the client alive.
#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Events(pub(crate) ProcessLocal<binding::Events>);

#[pymethods]
impl Events {
    /// The result is the kind, whether it is a warning, and the message. It is `None` at the end of the queue.
    fn next(&self) -> Operation {
        let next = self.0.get().map(|events| events.clone().next());
        let event = async move { next?.await };
        Operation::new(async move { Ok(event.await.map(|it| (it.kind.as_str(), it.kind.is_warning(), it.message))) })
    }
}
