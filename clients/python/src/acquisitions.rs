//! Tells `plumeria._commit_order` which locks a statement runs under, and which transactions a release affects.
//!
//! A context variable lists the acquisitions that exclude other holders, so the list follows a request into
//! `sync_to_async` and SQLAlchemy's greenlets, but not into the next request on the same thread. Setting a variable
//! would slow down a cached lock, so each thread or task sets it once and then updates its list in place.
//!
//! Background work inherits the list too. To distinguish it from the critical section, a second variable holds the
//! transactions in which the current code has run a statement, and the release saves its value. A background task sets
//! that variable only in its own copy of the context, whereas `sync_to_async` copies it back to the task that awaited
//! the call.
//!
//! No function here runs Python code, so no signal handler can interrupt an acquire or a release.

use std::sync::atomic::{AtomicU64, Ordering};

use lock_client::Mode;
use plumeria::binding::Mutex;
use pyo3::intern;
use pyo3::prelude::*;

use crate::held::Held;
use crate::holds::Kind;
use crate::interpreter::Interpreter;
use crate::owner::Caller;
use crate::request::Request;

/// Maximum number of acquisitions in one list. Every statement checks all of them.
const LISTED_MAX: usize = 16;

/// Orders the acquisitions and database snapshots of all threads and tasks.
static CLOCK: AtomicU64 = AtomicU64::new(0);

/// The value of the context variable.
#[pyclass(frozen, module = "plumeria._native")]
struct Acquisitions {
    /// The only thread or task that adds to this list.
    caller: Caller,
    /// Oldest first. An acquisition can end in a different context from the one it began in, so it is removed by the
    /// next acquisition.
    list: Mutex<Vec<Py<Held>>>,
}

/// Adds a new acquisition to the current context's list, if it excludes other holders. `objects` has one entry per
/// name.
pub(crate) fn record(this: &Bound<'_, Request>, objects: &[Py<Held>], caller: Caller) -> PyResult<()> {
    let py = this.py();
    let Some(position) = first_exclusive(this.get()) else { return Ok(()) };
    let held = &objects[position];
    held.get().acquisition.caller.store(caller, Ordering::Relaxed);
    held.get().acquisition.acquired_at.store(CLOCK.load(Ordering::Relaxed), Ordering::Relaxed);

    let own = of_caller(py, caller)?;
    let mut list = own.get().list.lock();
    list.retain(|held| !has_ended(held));
    if list.len() == LISTED_MAX {
        list.remove(0);
    }
    list.push(held.clone_ref(py));
    Ok(())
}

/// The acquisitions under which the current code runs a statement.
#[pyfunction]
pub(crate) fn acquisitions_of_statement(py: Python<'_>) -> PyResult<Vec<Py<Held>>> {
    let acquisitions = still_held(of_context(py)?.as_ref());
    for held in &acquisitions {
        held.get().acquisition.has_statement.store(true, Ordering::Relaxed);
    }
    Ok(acquisitions)
}

/// Returns a number that is greater than all earlier ones.
#[pyfunction]
pub(crate) fn next_tick() -> u64 {
    CLOCK.fetch_add(1, Ordering::Relaxed) + 1
}

/// The index of the first name that no one else can hold at the same time.
fn first_exclusive(request: &Request) -> Option<usize> {
    if let Kind::Permit(size) = request.kind {
        let is_only_permit = size.weight() > size.limit() / 2;
        return is_only_permit.then_some(0);
    }
    request.request.locks.iter().position(|(_, mode)| *mode == Mode::Exclusive)
}

fn of_context(py: Python<'_>) -> PyResult<Option<Bound<'_, Acquisitions>>> {
    Ok(Interpreter::get().get_acquisitions.bind(py).call0()?.cast_into_exact().ok())
}

/// Returns the caller's list, copying it first if the context inherited it from another thread or task.
fn of_caller(py: Python<'_>, caller: Caller) -> PyResult<Bound<'_, Acquisitions>> {
    let inherited = match of_context(py)? {
        Some(own) if own.get().caller == caller => return Ok(own),
        other => other,
    };
    let own = Bound::new(py, Acquisitions { caller, list: Mutex::new(still_held(inherited.as_ref())) })?;
    Interpreter::get().acquisitions.call_method1(py, intern!(py, "set"), (&own,))?;
    Ok(own)
}

fn still_held(acquisitions: Option<&Bound<'_, Acquisitions>>) -> Vec<Py<Held>> {
    let Some(acquisitions) = acquisitions else { return Vec::new() };
    let list = acquisitions.get().list.lock();
    list.iter().filter(|held| !has_ended(held)).map(|held| held.clone_ref(acquisitions.py())).collect()
}

/// A forked child inherits the list of its parent, but not the locks.
fn has_ended(held: &Py<Held>) -> bool {
    let held = held.get();
    held.acquisition.has_ended.load(Ordering::Relaxed) || held.filled().is_none_or(|lock| lock.is_inherited())
}
