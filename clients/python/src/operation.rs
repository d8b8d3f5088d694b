//! A future that Python polls.

use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use lock_client::blocking::thread_waker;
use plumeria::binding::{Error, Mutex, ProcessLocal};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

use crate::doorbell::Doorbell;
use crate::errors::exception;

/// How long to wait without a doorbell. Most replies from the cluster arrive within this time.
const BRIEF_WAIT: Duration = Duration::from_millis(50);

/// Converts the result of a future while the GIL is held.
type Conversion = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

type Pending = BoxFuture<'static, Result<Conversion, Error>>;

/// A call that may wait. The future is `None` once it has finished or been cancelled.
#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Operation(ProcessLocal<Mutex<Option<Pending>>>);

impl Operation {
    pub(crate) fn new<T>(future: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        Self::with_conversion(future, |py, value| value.into_py_any(py))
    }

    /// The poll that finishes the future also calls `convert`.
    pub(crate) fn with_conversion<T: Send + 'static>(
        future: impl Future<Output = Result<T, Error>> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> Self {
        let future = future.map_ok(|value| Box::new(|py: Python<'_>| convert(py, value)) as Conversion);
        Operation(ProcessLocal::new(Mutex::new(Some(future.boxed()))))
    }

    fn poll_with(&self, waker: &Waker) -> PyResult<Option<Conversion>> {
        let ended = || PyRuntimeError::new_err("this wait has already finished");
        let mut future = self.0.get().ok_or_else(ended)?.lock();
        let polled = future.as_mut().ok_or_else(ended)?.poll_unpin(&mut Context::from_waker(waker));
        drop(future);
        let Poll::Ready(result) = polled else { return Ok(None) };
        self.cancel();
        result.map(Some).map_err(exception)
    }

    fn poll_for(&self, limit: Duration, park: impl Fn(Duration) -> PyResult<()>) -> PyResult<Option<Conversion>> {
        let deadline = Instant::now() + limit;
        let waker = thread_waker();
        loop {
            match (self.poll_with(&waker)?, deadline.checked_duration_since(Instant::now())) {
                (None, Some(left)) => park(left)?,
                (finished, _) => return Ok(finished),
            }
        }
    }
}

#[pymethods]
impl Operation {
    /// Returns `(result,)`, or `None` if the doorbell will ring with `key` later.
    fn poll(&self, py: Python<'_>, doorbell: &Doorbell, key: usize) -> PyResult<Option<(Py<PyAny>,)>> {
        self.poll_with(&doorbell.waker(key)?)?.map(|convert| Ok((convert(py)?,))).transpose()
    }

    /// Returns `(result,)`, or `None` after [`BRIEF_WAIT`]. Other threads run during the wait, but this thread's
    /// greenlets do not. A signal does not cut the wait short.
    fn wait_briefly(&self, py: Python<'_>) -> PyResult<Option<(Py<PyAny>,)>> {
        let finished = self.poll_for(BRIEF_WAIT, |left| {
            py.detach(|| thread::park_timeout(left));
            // A handler that raises must do so before the poll, or its exception would discard the result.
            py.check_signals()
        })?;
        finished.map(|convert| Ok((convert(py)?,))).transpose()
    }

    /// Waits without releasing the GIL, and discards the result. This is meant for interpreter shutdown, when neither
    /// signal handlers nor an event loop can run.
    fn block(&self, limit_ms: u64) -> PyResult<()> {
        let park = |left| {
            thread::park_timeout(left);
            Ok(())
        };
        self.poll_for(Duration::from_millis(limit_ms), park).map(drop)
    }

    /// Drops the future. A cancelled acquire leaves the queue, and releases the lock if it has just been granted.
    fn cancel(&self) {
        // Dropping can run Python code, so unlock first.
        drop(self.0.get().and_then(|future| future.lock().take()));
    }
}
