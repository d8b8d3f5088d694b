//! A client's events, for the log and for the application's listener.

use plumeria::binding::listener::Event;
use plumeria::binding::{self, CurrentUses, ProcessLocal, Queue};
use pyo3::prelude::*;

use crate::operation::Operation;

/// The queue of one client in one process. It does not keep the client alive.
#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Events(pub(crate) ProcessLocal<binding::Events>);

#[pymethods]
impl Events {
    /// Resolves to the kind, whether it is a warning, and the message, or to `None` at the end of the queue.
    fn next(&self) -> Operation {
        let next = self.0.get().map(|events| events.clone().next());
        let event = async move { next?.await };
        Operation::new(async move { Ok(event.await.map(|it| (it.kind.as_str(), it.kind.is_warning(), it.message))) })
    }
}

/// Like [`Events`], for the listener.
#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Observed(pub(crate) ProcessLocal<(Queue<Event>, CurrentUses)>);

/// See _native.pyi.
type Row = (Option<(String, &'static str, f64, f64)>, &'static str);

#[pymethods]
impl Observed {
    /// Resolves to true when an event is ready, or to `None` at the end of the queue.
    fn ready(&self) -> Operation {
        let ready = self.0.get().map(|(queue, _)| queue.ready());
        let ready = async move { ready?.await };
        Operation::new(async move { Ok(ready.await.map(|()| true)) })
    }

    /// Takes all pending events.
    fn take(&self) -> Vec<Row> {
        let row = |event| match event {
            Event::Use(it) => {
                let times = (it.wait.as_secs_f64(), it.hold.as_secs_f64());
                Some((Some((it.name.to_string(), it.kind.as_str(), times.0, times.1)), it.outcome.as_str()))
            }
            Event::State(change) => Some((None, change.as_str())),
            _ => None,
        };
        self.0.get().into_iter().flat_map(|(queue, _)| queue.take_all()).filter_map(row).collect()
    }

    /// The name and kind of each holder, or of each waiter.
    fn current_uses(&self, is_granted: bool) -> Vec<(String, &'static str)> {
        let uses = self.0.get().into_iter().flat_map(|(_, uses)| uses.all());
        uses.filter(|it| it.is_granted == is_granted).map(|it| (it.name.to_string(), it.kind.as_str())).collect()
    }
}
