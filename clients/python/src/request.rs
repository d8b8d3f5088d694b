//! Acquiring and releasing.

use std::sync::MutexGuard;

use futures::TryFutureExt;
use lock_binding::{Job, Mutex, Turn, Wait, duration};
use lock_client::{LockName, Mode, PermitSize};
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::client::Client;
use crate::errors::{Deadlock, LockLost, NotHeld, exception, invalid};
use crate::held::Held;
use crate::holds::{Hold, Holds, Owner, find};
use crate::operation::Operation;

/// Base of the lock classes: what to acquire, and how.
#[pyclass(frozen, subclass, weakref, module = "plumeria._native")]
pub(crate) struct Request {
    #[pyo3(get, name = "_client")]
    client: Py<Client>,
    request: lock_binding::Request,
    /// Set for a semaphore, whose name is the only one of `request`.
    size: Option<PermitSize>,
    /// Default of the timeout in s.
    #[pyo3(get, name = "_timeout")]
    timeout_s: Option<f64>,
    pub(crate) is_reentrant: bool,
}

/// The result of an acquire. Dropping it frees the locks that were not taken from it.
#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Granted(Mutex<Vec<lock_binding::Held>>);

#[pymethods]
impl Request {
    /// `names` is one name with `shared` as its mode, a list of pairs of both, or the name, limit and
    /// weight of a semaphore as a tuple.
    #[new]
    #[pyo3(signature = (client, names, shared, timeout_s, cache, max_hold_s, is_reentrant, /))]
    fn new(
        client: Py<Client>,
        names: &Bound<'_, PyAny>,
        shared: Option<bool>,
        timeout_s: Option<f64>,
        cache: bool,
        max_hold_s: Option<f64>,
        is_reentrant: bool,
    ) -> PyResult<Self> {
        let (locks, size) = match shared {
            Some(shared) => (lock_binding::Request::lock(names.extract()?, shared).map(|lock| vec![lock]), None),
            None if names.is_instance_of::<PyTuple>() => {
                let (name, limit, weight): (String, i128, i128) = names.extract()?;
                (lock_binding::Request::set(&[(name, true)]), Some(permit_size(limit, weight)?))
            }
            None => (lock_binding::Request::set(&names.extract::<Vec<_>>()?), None),
        };
        let locks = locks.map_err(exception)?;
        timeout_s.map(|seconds| duration("the timeout", seconds)).transpose().map_err(exception)?;
        let max_hold = max_hold_s.map(|seconds| duration("max_hold", seconds)).transpose().map_err(exception)?;
        Ok(Request { client, request: lock_binding::Request { locks, cache, max_hold }, size, timeout_s, is_reentrant })
    }

    /// The names, each once and in order.
    #[getter]
    fn _names(&self) -> Vec<&str> {
        self.names().map(LockName::as_str).collect()
    }

    /// Acquires a single lock without waiting, if it is cached and free or its owner may reenter.
    /// Returns `empty` or the owner's earlier object, or `None`.
    #[pyo3(signature = (empty, owner, is_block, /))]
    fn _take(this: &Bound<'_, Self>, empty: Py<Held>, owner: Owner, is_block: bool) -> PyResult<Option<Py<Held>>> {
        let request = this.get();
        if request.size.is_some() {
            return Ok(None);
        }
        if request.is_reentrant
            && let Some(held) = request.reenter(this.py(), owner)?
        {
            return Self::add(this, held, owner, is_block).map(Some);
        }
        let Some(held) = request.client.get().client.acquire_cached(&request.request) else { return Ok(None) };
        empty.get().fill(held);
        Self::add(this, empty, owner, is_block).map(Some)
    }

    /// Starts an acquire. A timeout of 0 is a try. The result goes to `_record`.
    fn _begin(&self, timeout_s: Option<f64>, owner: Owner) -> PyResult<Operation> {
        let timeout = timeout_s.map(|seconds| duration("the timeout", seconds)).transpose().map_err(exception)?;
        if timeout.is_none() {
            self.check_no_deadlock(owner)?;
        }
        let (client, wait) = (&self.client.get().client, Wait::of(timeout));
        Ok(match self.size {
            Some(size) => {
                let acquired = client.acquire_permit(self.name().clone(), size, self.request.max_hold, wait);
                Operation::new(acquired.map_ok(|permit| Granted(Mutex::new(vec![permit]))))
            }
            None => {
                Operation::new(client.acquire(self.request.clone(), wait).map_ok(|locks| Granted(Mutex::new(locks))))
            }
        })
    }

    /// Asks for the turn of the job with this name. The result is a value for `_record`, or the status
    /// and the client of another run.
    fn _begin_once(&self, period_s: f64, offset_s: f64, retry: bool) -> PyResult<Operation> {
        let period = duration("the period", period_s).map_err(exception)?;
        let offset = duration("the offset", offset_s).map_err(exception)?;
        let job = Job { name: self.name().clone(), period, offset, retry, max_hold: self.request.max_hold };
        Ok(Operation::new(self.client.get().client.run_once(job).map_ok(|turn| match turn {
            Turn::Run(held) => (Some(Granted(Mutex::new(vec![held]))), "ran", None),
            Turn::Skip { status, by } => (None, status, by),
        })))
    }

    /// Fills one empty object for each granted lock, and records the owner.
    fn _record(
        this: &Bound<'_, Self>,
        granted: &Granted,
        empty: Vec<Py<Held>>,
        owner: Owner,
        is_block: bool,
    ) -> PyResult<()> {
        let locks = std::mem::take(&mut *granted.0.lock());
        for (held, empty) in locks.into_iter().zip(empty) {
            empty.get().fill(held);
            Self::add(this, empty, owner, is_block)?;
        }
        Ok(())
    }

    /// Releases all locks of the request. `error` is the exception that ends a `with` block.
    #[pyo3(signature = (owner, error, /))]
    fn _give(this: &Bound<'_, Self>, owner: Owner, error: Option<&Bound<'_, PyAny>>) -> PyResult<()> {
        let results = this.get().names().map(|name| Self::give_one(this, name, owner));
        unless_prevailing(results.fold(Ok(()), Result::and), error)
    }

    /// Releases one permit, whichever thread or task owns it.
    fn _give_held(&self, held: &Bound<'_, Held>) -> PyResult<()> {
        let hold = self.holds().remove(self.name(), |holds| holds.iter().position(|hold| hold.held.is(held)));
        let hold = hold.ok_or_else(|| NotHeld::new_err(format!("this is no held permit of '{}'", self.name())))?;
        hold.held.get().get()?.release().map_err(exception)
    }

    /// `__exit__` for threads. In the usual case, it needs neither a Python frame nor the owner.
    #[pyo3(signature = (_kind, error, _traceback, /))]
    fn _exit(
        this: &Bound<'_, Self>,
        _kind: &Bound<'_, PyAny>,
        error: Option<&Bound<'_, PyAny>>,
        _traceback: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let (request, py) = (this.get(), this.py());
        if let ([(name, _)], false) = (request.request.locks.as_slice(), request.is_reentrant) {
            let only = |holds: &[Hold]| matches!(holds, [hold] if hold.request.is(this)).then_some(0);
            let hold = request.holds().remove(name, only);
            if let Some(hold) = hold {
                return unless_prevailing(hold.held.get().get()?.release().map_err(exception), error);
            }
        }
        // gevent replaces this function, so each call looks it up.
        let owner = request.client.get().threading.call_method0(py, "get_ident")?;
        Self::_give(this, owner.extract(py)?, error)
    }

    /// The object that a release by `owner` would end.
    fn _held(this: &Bound<'_, Self>, owner: Owner) -> Option<Py<Held>> {
        let name = this.get().name();
        let holds = this.get().holds();
        find(holds.of(name), owner, this).map(|at| holds.of(name)[at].held.clone_ref(this.py()))
    }

    /// Whether any thread or task holds a valid lock through this object.
    fn _is_locked(this: &Bound<'_, Self>) -> bool {
        let holds = this.get().holds();
        this.get().names().flat_map(|name| holds.of(name)).any(|hold| hold.request.is(this) && is_valid(hold))
    }
}

impl Request {
    fn holds(&self) -> MutexGuard<'_, Holds> {
        let client = self.client.get();
        if self.size.is_some() { client.permits.lock() } else { client.holds.lock() }
    }

    /// The first name. A request has at least one.
    fn name(&self) -> &LockName {
        &self.request.locks[0].0
    }

    fn names(&self) -> impl Iterator<Item = &LockName> {
        self.request.locks.iter().map(|(name, _)| name)
    }

    fn add(this: &Bound<'_, Self>, held: Py<Held>, owner: Owner, is_block: bool) -> PyResult<Py<Held>> {
        let hold = Hold { owner, is_block, held: held.clone_ref(this.py()), request: this.clone().unbind() };
        this.get().holds().add(held.get().get()?.name(), hold);
        Ok(held)
    }

    /// Returns the lock if the owner holds it already. A nested acquire must not go to the cache,
    /// where it would wait for its own outer use after a revoke.
    fn reenter(&self, py: Python<'_>, owner: Owner) -> PyResult<Option<Py<Held>>> {
        let [(name, mode)] = self.request.locks.as_slice() else { return Ok(None) };
        let holds = self.holds();
        let is_own = |hold: &&Hold| hold.owner == owner && hold.held.get().get().is_ok_and(|held| !held.is_inherited());
        let Some(hold) = holds.of(name).iter().rfind(is_own) else { return Ok(None) };
        let held = hold.held.get().get()?;
        if !held.is_valid() {
            return Err(exception(held.loss()));
        }
        if *mode == Mode::Exclusive && held.mode() == Mode::Shared {
            return Err(Deadlock::new_err(format!(
                "'{name}' is held shared here, so it cannot be acquired exclusively"
            )));
        }
        Ok(Some(hold.held.clone_ref(py)))
    }

    fn check_no_deadlock(&self, owner: Owner) -> PyResult<()> {
        let holds = self.holds();
        let is_own_block = |hold: &Hold| hold.owner == owner && hold.is_block && is_valid(hold);
        if let Some(size) = self.size {
            let own = holds.of(self.name()).iter().filter(|hold| is_own_block(hold));
            let used: u64 = own.filter_map(|hold| hold.request.get().size).map(|size| u64::from(size.weight())).sum();
            return match used + u64::from(size.weight()) > u64::from(size.limit()) {
                true => Err(Deadlock::new_err(format!(
                    "this thread or task would wait forever for '{}', because its enclosing with blocks use {used} of {}",
                    self.name(),
                    size.limit()
                ))),
                false => Ok(()),
            };
        }
        match self.names().find(|name| holds.of(name).iter().any(is_own_block)) {
            Some(name) => Err(Deadlock::new_err(format!(
                "this thread or task would wait forever for '{name}', which it holds in an enclosing with block"
            ))),
            None => Ok(()),
        }
    }

    fn give_one(this: &Bound<'_, Self>, name: &LockName, owner: Owner) -> PyResult<()> {
        let mut holds = this.get().holds();
        let hold = holds.remove(name, |holds| find(holds, owner, this));
        let hold = hold.ok_or_else(|| match this.get().size {
            Some(_) => NotHeld::new_err(format!("no permit of '{name}' is held here; pass the permit to release()")),
            None => NotHeld::new_err(format!("the lock '{name}' is not held here")),
        })?;
        let is_nested = holds.of(name).iter().any(|outer| outer.held.is(&hold.held));
        drop(holds);
        let held = hold.held.get().get()?;
        match is_nested {
            true if held.is_valid() => Ok(()),
            true => Err(exception(held.loss())),
            false => held.release().map_err(exception),
        }
    }
}

/// A loss does not replace an exception that ends the task or the program, or that reports a loss.
fn unless_prevailing(released: PyResult<()>, error: Option<&Bound<'_, PyAny>>) -> PyResult<()> {
    let prevails =
        |error: &Bound<'_, PyAny>| !error.is_instance_of::<PyException>() || error.is_instance_of::<LockLost>();
    if released.is_err() && error.is_some_and(prevails) { Ok(()) } else { released }
}

pub(crate) fn is_valid(hold: &Hold) -> bool {
    hold.held.get().get().is_ok_and(lock_binding::Held::is_valid)
}

fn permit_size(limit: i128, weight: i128) -> PyResult<PermitSize> {
    let count = |what: &str, value: i128| {
        u32::try_from(value).map_err(|_| invalid(format!("the {what} must be from 1 to {}, not {value}", u32::MAX)))
    };
    PermitSize::new(count("limit", limit)?, count("weight", weight)?).map_err(invalid)
}
