//! Confirming all locks of a request, on demand and at the end of a critical section (C14).

use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, TryFutureExt};
use plumeria::binding::Error;
use pyo3::prelude::*;

use crate::confirm::begin;
use crate::holds::Hold;
use crate::operation::Operation;
use crate::owner::Caller;
use crate::release::{self, Released};
use crate::request::Request;

/// Like [`begin`], but confirms every lock in a request.
fn begin_all(
    this: &Bound<'_, Request>,
    all: Vec<BoxFuture<'static, Result<(), Error>>>,
) -> PyResult<Option<Operation>> {
    begin(this.py(), this.get().name(), try_join_all(all).map_ok(drop))
}

/// Confirms, at the application's request, the locks that a set holds for `caller`.
pub(crate) fn of_set(this: &Bound<'_, Request>, caller: Caller) -> PyResult<Option<Operation>> {
    let confirm = |name| {
        let held = release::held_attribute(this, name, caller).ok_or_else(|| release::not_held(this.get(), name))?;
        Ok(held.get().get()?.confirm().boxed())
    };
    begin_all(this, this.get().names().map(confirm).collect::<PyResult<_>>()?)
}

/// The end of a critical section whose work has succeeded. Its holds stay in the client's list until `release`, which
/// must be called whatever the outcome of the confirmation (C12).
#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Ending {
    request: Py<Request>,
    /// One for each name.
    holds: Vec<Hold>,
}

impl Ending {
    /// Returns `None` if the critical section has no acquisition with a grace period. The arguments are those of
    /// [`release::of_section`].
    pub(crate) fn of_section<'py>(
        this: &Bound<'py, Request>,
        frame: impl FnOnce() -> Option<Bound<'py, PyAny>>,
        caller: impl Fn() -> Option<Caller>,
    ) -> Option<Self> {
        if !this.get().has_grace() {
            return None;
        }
        let frame = frame();
        let holds = this.get().names().map(|name| release::hold_of_section(this, name, frame.as_ref(), &caller));
        let holds = holds.collect::<Option<Vec<_>>>().filter(|holds| holds[0].lock().has_grace())?;
        Some(Ending { request: this.clone().unbind(), holds })
    }

    /// Confirms and releases on the calling thread. A signal handler can raise only inside the confirmation.
    pub(crate) fn wait(&self, py: Python<'_>) -> PyResult<()> {
        let wait = |waiting| py.import("plumeria._waiting")?.call_method1("wait", (waiting,)).map(drop);
        let confirmed = self.confirm(py).and_then(|waiting| waiting.map_or(Ok(()), wait));
        confirmed.and(self.release(py).wait(py))
    }
}

#[pymethods]
impl Ending {
    fn confirm(&self, py: Python<'_>) -> PyResult<Option<Operation>> {
        let confirm = |hold: &Hold| {
            let is_same_acquisition = |other: &&Hold| other.held.is(&hold.held);
            // The work under a reentrant lock ends only with its last hold.
            let is_last =
                self.request.get().holds().of(hold.lock().name()).iter().filter(is_same_acquisition).count() == 1;
            if is_last { hold.lock().confirm_end().boxed() } else { hold.lock().confirm_step().boxed() }
        };
        begin_all(self.request.bind(py), self.holds.iter().map(confirm).collect())
    }

    fn release(&self, py: Python<'_>) -> Released {
        let keys: Vec<_> = self.holds.iter().map(|hold| hold.key().clone_ref(py)).collect();
        release::of_objects(self.request.get(), &keys)
    }
}
