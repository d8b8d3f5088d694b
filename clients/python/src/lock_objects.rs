//! The base classes of the lock classes, as Python calls them. [`crate::acquire`] and [`crate::release`] do the work.

use std::time::Duration;

use lock_client::{LockName, Mode, PermitSize, Ticket};
use plumeria::binding::{self, duration};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::acquire::{self, Periods};
use crate::arguments::{flag, text, units};
use crate::client::Client;
use crate::confirm_request::{self, Ending};
use crate::errors::{exception, invalid};
use crate::held::Held;
use crate::holds::Kind;
use crate::operation::Operation;
use crate::owner::Caller;
use crate::release::{self, Released};
use crate::request::{Request, RequestOptions};
use crate::site::{Site, calling_frame};

#[pyclass(frozen, subclass, extends = Request, module = "plumeria._native")]
pub(crate) struct LockRequest;

#[pymethods]
impl LockRequest {
    #[new]
    fn new(
        client: Py<Client>,
        name: &Bound<'_, PyAny>,
        shared: &Bound<'_, PyAny>,
        options: RequestOptions,
    ) -> PyResult<PyClassInitializer<Self>> {
        let lock = binding::Request::lock(text("the name", name)?, flag("shared", shared)?).map_err(exception)?;
        Ok(Request::base(client, vec![lock], Kind::Locks, options)?.add_subclass(LockRequest))
    }
}

#[pyclass(frozen, subclass, extends = LockRequest, module = "plumeria._native")]
pub(crate) struct ReentrantRequest;

#[pymethods]
impl ReentrantRequest {
    #[new]
    fn new(
        client: Py<Client>,
        name: &Bound<'_, PyAny>,
        shared: &Bound<'_, PyAny>,
        options: RequestOptions,
    ) -> PyResult<PyClassInitializer<Self>> {
        let lock = binding::Request::lock(text("the name", name)?, flag("shared", shared)?).map_err(exception)?;
        Ok(Request::base(client, vec![lock], Kind::Reentrant, options)?.add_subclass(LockRequest).add_subclass(Self))
    }
}

#[pyclass(frozen, subclass, extends = LockRequest, module = "plumeria._native")]
pub(crate) struct ClaimRequest;

#[pymethods]
impl ClaimRequest {
    #[new]
    fn new(client: Py<Client>, ticket: &str, options: RequestOptions) -> PyResult<PyClassInitializer<Self>> {
        let ticket: Ticket = ticket.parse().map_err(invalid)?;
        let mut request = Request::new(client, vec![(ticket.name().clone(), Mode::Exclusive)], Kind::Locks, options)?;
        request.ticket = Some(Box::new(ticket));
        request.also_waits = false;
        Ok(PyClassInitializer::from(request).add_subclass(LockRequest).add_subclass(Self))
    }
}

#[pyclass(frozen, subclass, extends = LockRequest, module = "plumeria._native")]
pub(crate) struct TicketRequest;

#[pymethods]
impl TicketRequest {
    #[new]
    fn new(
        client: Py<Client>,
        name: &Bound<'_, PyAny>,
        shared: &Bound<'_, PyAny>,
        options: RequestOptions,
        ticket: &str,
    ) -> PyResult<PyClassInitializer<Self>> {
        let lock = binding::Request::lock(text("the name", name)?, flag("shared", shared)?).map_err(exception)?;
        let ticket = ticket.parse().map_err(invalid)?;
        let mut request = Request::new(client, vec![lock], Kind::Locks, options)?;
        request.request.check_ticket(&ticket).map_err(exception)?;
        request.ticket = Some(Box::new(ticket));
        Ok(PyClassInitializer::from(request).add_subclass(LockRequest).add_subclass(Self))
    }
}

#[pyclass(frozen, subclass, extends = Request, module = "plumeria._native")]
pub(crate) struct SetRequest;

#[pymethods]
impl SetRequest {
    /// Each name is paired with a flag that says whether its lock is shared.
    #[new]
    fn new(
        client: Py<Client>,
        names: Vec<(Bound<'_, PyAny>, bool)>,
        options: RequestOptions,
    ) -> PyResult<PyClassInitializer<Self>> {
        let names = names.iter().map(|(name, is_shared)| Ok((text("each name", name)?.to_owned(), *is_shared)));
        let locks = binding::Request::set(&names.collect::<PyResult<Vec<_>>>()?).map_err(exception)?;
        Ok(Request::base(client, locks, Kind::Locks, options)?.add_subclass(SetRequest))
    }
}

#[pyclass(frozen, subclass, extends = Request, module = "plumeria._native")]
pub(crate) struct PermitRequest;

#[pymethods]
impl PermitRequest {
    #[new]
    fn new(
        client: Py<Client>,
        name: &Bound<'_, PyAny>,
        limit: &Bound<'_, PyAny>,
        weight: &Bound<'_, PyAny>,
        options: RequestOptions,
    ) -> PyResult<PyClassInitializer<Self>> {
        let size = PermitSize::new(units("the limit", limit)?, units("the weight", weight)?).map_err(invalid)?;
        let name = binding::Request::lock(text("the name", name)?, true).map_err(exception)?;
        Ok(Request::base(client, vec![name], Kind::Permit(size), options)?.add_subclass(PermitRequest))
    }
}

/// What is left to do at the end of an `async with` block.
#[derive(IntoPyObject)]
enum Leaving {
    Released(Released),
    Unconfirmed(Ending),
}

/// In these methods, `frame` is the frame that enters a critical section, or `None` for `acquire`. `empty` contains new
/// objects for the acquire to fill.
#[pymethods]
impl Request {
    /// The names, in order and without duplicates.
    #[getter]
    fn _names(&self) -> Vec<&str> {
        self.names().map(LockName::as_str).collect()
    }

    /// Lets `pickle` create an equal object that holds nothing. This is needed because a decorated function contains
    /// its lock object.
    fn __getnewargs__<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyTuple>> {
        let py = this.py();
        let Request { client, request, kind, timeout_s, grace, allowed, ticket, .. } = this.get();
        if ticket.is_some() {
            return Err(PyTypeError::new_err("a lock object with a ticket cannot be pickled; pass the ticket itself"));
        }
        let allow = py.import("plumeria._mistakes")?.call_method1("names_of", (allowed,))?;
        let max_hold_s = request.max_hold.as_ref().map(Duration::as_secs_f64);
        let options = (*timeout_s, request.cache, max_hold_s, grace.as_secs_f64(), allow);
        let locks: Vec<_> = request.locks.iter().map(|(name, mode)| (name.as_str(), *mode == Mode::Shared)).collect();
        let (name, is_shared) = locks[0];
        match kind {
            Kind::Permit(size) => (client, name, size.limit(), size.weight(), options).into_pyobject(py),
            _ if this.is_instance_of::<SetRequest>() => (client, locks, options).into_pyobject(py),
            _ => (client, name, is_shared, options).into_pyobject(py),
        }
    }

    /// Acquires a single lock without waiting, if it is cached and free or its owner may reenter.
    /// Returns `empty` or the owner's earlier object, or `None`.
    #[pyo3(signature = (empty, caller, frame, /))]
    fn _take(
        this: &Bound<'_, Self>,
        empty: Py<Held>,
        caller: Caller,
        frame: Option<Bound<'_, PyAny>>,
    ) -> PyResult<Option<Py<Held>>> {
        acquire::take(this, empty, caller, frame.map(Site::of_caller).transpose()?)
    }

    /// Starts an acquire. A timeout of 0 makes it a try-acquire.
    fn _begin(
        this: &Bound<'_, Self>,
        empty: Vec<Py<Held>>,
        timeout_s: Option<f64>,
        caller: Caller,
        frame: Option<Bound<'_, PyAny>>,
    ) -> PyResult<Operation> {
        let timeout = timeout_s.map(|seconds| duration("the timeout", seconds)).transpose().map_err(exception)?;
        acquire::begin(this, empty, timeout, caller, frame.map(Site::of_caller).transpose()?)
    }

    /// For a reentrant lock whose `_take` has returned `None`.
    fn _confirm_outer(this: &Bound<'_, Self>, caller: Caller) -> PyResult<Option<Operation>> {
        acquire::confirm_outer(this, caller)
    }

    /// Like `Held._confirm`, for all locks of a set.
    fn _confirm(this: &Bound<'_, Self>, caller: Caller) -> PyResult<Option<Operation>> {
        confirm_request::of_set(this, caller)
    }

    /// Asks whether the caller should run the job with this name. Resolves to the status and, if there is another run,
    /// that run's client. The calling frame must end the run.
    fn _begin_once(
        this: &Bound<'_, Self>,
        empty: Py<Held>,
        periods: Periods,
        retry: bool,
        caller: Caller,
    ) -> PyResult<Operation> {
        acquire::begin_once(this, empty, &periods, retry, caller, calling_frame(this.py()).map(Site::of_library))
    }

    /// Ends any holds that an acquire created with `empty`, after an exception interrupted that acquire.
    fn _undo(&self, empty: Vec<Py<Held>>) {
        release::undo(self, &empty);
    }

    /// Ends a run's hold, if the run has begun. `error` is the exception that ends the job.
    fn _undo_run(&self, run: Py<Held>, error: &Bound<'_, PyAny>) -> Released {
        if run.get().filled().is_none() {
            return Released::default();
        }
        release::of_objects(self, &[run]).after_exception(Some(error))
    }

    /// Ends the hold of one permit or run.
    fn _release_held(&self, held: Py<Held>) -> Released {
        release::of_objects(self, &[held])
    }

    /// Ends the holds that a call to `release` refers to, and waits until the release has left the process.
    fn _release(this: &Bound<'_, Self>, caller: Caller) -> PyResult<()> {
        release::of_call(this, caller).wait(this.py())
    }

    /// Like `_release`, but does not wait.
    fn _release_soon(this: &Bound<'_, Self>, caller: Caller) -> PyResult<()> {
        release::of_call(this, caller).check(this.py())
    }

    /// Ends the holds of the critical section whose `__aexit__` is calling. `error` is the exception that ends the
    /// section. If the section needs a confirmation, it keeps its holds and this returns its `Ending`.
    fn _leave(this: &Bound<'_, Self>, caller: Caller, error: Option<&Bound<'_, PyAny>>) -> PyResult<Option<Leaving>> {
        // The innermost frame belongs to `__aexit__`. Its caller contains the `async with`, and so identifies the
        // critical section.
        let frame = || calling_frame(this.py())?.getattr("f_back").ok();

        // With an outage grace period, a critical section whose work has succeeded waits until its lock is valid again
        // (C14).
        if error.is_none()
            && let Some(ending) = Ending::of_section(this, frame, || Some(caller))
        {
            return Ok(Some(Leaving::Unconfirmed(ending)));
        }

        // The result is `None` if Python has no release to wait for, as with a cached lock.
        let released = release::of_section(this, frame, || Some(caller)).after_exception(error);
        Ok(released.unless_done()?.map(Leaving::Released))
    }

    /// `__exit__` for threads. It is native so that no signal handler can prevent the release.
    #[pyo3(signature = (_kind, error, _traceback, /))]
    fn _exit(
        this: &Bound<'_, Self>,
        _kind: &Bound<'_, PyAny>,
        error: Option<&Bound<'_, PyAny>>,
        _traceback: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let py = this.py();
        // gevent and eventlet replace this function, so each call looks it up.
        let caller = || this.get().client.get().threading.call_method0(py, "get_ident").ok()?.extract(py).ok();

        // With an outage grace period, a critical section whose work has succeeded waits until its lock is valid again
        // (C14). The `Ending` then releases it.
        if error.is_none()
            && let Some(ending) = Ending::of_section(this, || calling_frame(py), caller)
        {
            return ending.wait(py);
        }

        // The critical section ends only after its release has left the process (C2).
        let released = release::of_section(this, || calling_frame(py), caller).after_exception(error);
        released.wait(py)
    }

    /// The object that a release by `caller` would end, unless that is ambiguous.
    fn _held(this: &Bound<'_, Self>, caller: Caller) -> Option<Py<Held>> {
        release::held_attribute(this, this.get().name(), caller)
    }

    /// Whether any thread or task holds a lock through this object and has not lost it.
    fn _is_locked(this: &Bound<'_, Self>) -> bool {
        let mut holds = this.get().holds();
        this.get().names().any(|name| holds.of(name).iter().any(|hold| hold.request.is(this) && !hold.lock().is_lost()))
    }
}
