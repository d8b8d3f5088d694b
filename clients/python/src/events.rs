//! The events of a client, for the log and for the program's listener.

use lock_binding::v2::listener::Event;
use lock_binding::v2::{self as binding, ProcessLocal, Queue};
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

/// Like [`Events`], for the listener.
#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Observed(pub(crate) ProcessLocal<Queue<Event>>);

#[pymethods]
impl Observed {
    /// The result has all events that wait, see `Row` in _native.pyi. It is `None` at the end of the queue.
    fn next(&self) -> Operation {
        let row = |event| match event {
            Event::Use(it) => {
                let times = (it.wait.as_secs_f64(), it.hold.as_secs_f64());
                Some((Some((it.name.to_string(), it.kind.as_str(), times.0, times.1)), it.outcome.as_str()))
            }
            Event::State(change) => Some((None, change.as_str())),
            _ => None,
        };
        let next = self.0.get().map(Queue::next_all);
        let events = async move { next?.await };
        Operation::new(async move { Ok(events.await.map(|all| Vec::from_iter(all.into_iter().filter_map(row)))) })
    }
}
