//! Acquires locks and records their holds.
//!
//! The call that obtains a lock also records its hold, so that Python can undo the hold with `_undo` no matter where a
//! signal handler raises.
//!
//! - A *hold* is the client's record of one successful acquire of one lock.
//! - `section` is the call site that enters a critical section (a `with` statement or a run-once job), or `None` for a
//!   call to `acquire()`.
//! - `this` is the Python lock object, and `caller` is the id of the calling thread or task.
//! - `empty` contains the `Held` objects that Python has created in advance, for the acquire to fill.
//!
//! A section is identified by its frame rather than its thread or task, because FastAPI enters and exits the same
//! section on different pool threads.
//!
//! `Request::holds` locks a mutex, under which no Python code may run. Inspecting a frame can run Python code, so these
//! functions first copy the holds they need and then inspect the copies.

use std::slice;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::TryFutureExt;
use lock_client::{LockName, Mode, Period};
use plumeria::binding::{self, Job, Purpose, Turn, Wait, between, duration, every};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::acquisitions;
use crate::confirm;
use crate::context_marker::ContextMarker;
use crate::errors::{Class, exception, warn, with_name};
use crate::held::Held;
use crate::holds::{Hold, Kind};
use crate::operation::Operation;
use crate::owner::{Caller, Owner};
use crate::request::Request;
use crate::site::{Site, Stack, reference_count};

/// The classes of `plumeria._once`. Times are in seconds.
#[derive(FromPyObject)]
pub(crate) enum Periods {
    Every { period: f64, offset: f64 },
    Between { start: f64, end: f64 },
}

impl Periods {
    fn current(&self) -> Result<Period, binding::Error> {
        match *self {
            Periods::Every { period, offset } => {
                every(duration("the period", period)?, duration("the offset", offset)?)
            }
            Periods::Between { start, end } => between(start, end),
        }
    }
}

/// The fast path of an acquire, which never waits: reenters a reentrant lock, or takes a lock that is cached and free.
///
/// Returns the new hold's object, or the outer hold's object for a reentry. If this returns `None`, Python takes the
/// slow path, which leads to [`begin`].
pub(crate) fn take(
    this: &Bound<'_, Request>,
    empty: Py<Held>,
    caller: Caller,
    section: Option<Site>,
) -> PyResult<Option<Py<Held>>> {
    let request = this.get();
    let py = this.py();

    match request.kind {
        // Permits are never cached, and only the cluster can accept a ticket.
        Kind::Permit(_) => return Ok(None),
        Kind::Locks if request.ticket.is_some() => return Ok(None),
        Kind::Locks => {}
        Kind::Reentrant => {
            if let Some(held) = reenter(this, caller)? {
                // During an outage, the slow path first waits until the outer acquisition is valid again (C14).
                if held.get().get()?.is_suspended() {
                    return Ok(None);
                }
                // `empty` stays empty, but `_undo` needs it to find this hold instead of the outer one.
                add_hold(this, held.clone_ref(py), Some(empty), caller, section)?;
                return Ok(Some(held));
            }
        }
    }

    // Only the slow path can reject an acquire from the revoke hook, or set an outage grace period.
    let client = request.client.get();
    if client.is_hook_running.load(Ordering::Relaxed) || !request.grace.is_zero() {
        return Ok(None);
    }

    // The fast path need not find out whether this critical section is nested in a stale critical section. If a stale
    // critical section is in the way, `acquire_cached` returns `None`, and the slow path decides.
    let purpose = if section.is_some() { Purpose::Section } else { Purpose::Guard };
    let Some(lock) = client.client.acquire_cached(&request.request, purpose) else { return Ok(None) };
    empty.get().fill(lock);
    add_hold(this, empty.clone_ref(py), None, caller, section)?;
    acquisitions::record(this, slice::from_ref(&empty), caller)?;
    Ok(Some(empty))
}

/// Starts the slow path of an acquire. Python polls the returned operation, which records the holds when it succeeds.
///
/// # Errors
/// Fails if the wait is certain to deadlock.
pub(crate) fn begin(
    this: &Bound<'_, Request>,
    empty: Vec<Py<Held>>,
    timeout: Option<Duration>,
    caller: Caller,
    section: Option<Site>,
) -> PyResult<Operation> {
    let request = this.get();
    // An object from `Client.claim` only presents its ticket, and does not wait for other holders.
    let is_claim = !request.also_waits;
    if timeout.is_none() && !is_claim {
        check_no_deadlock(this, caller)?;
    }
    warn_of_dropped(this)?;

    let is_section = section.is_some();
    let purpose = if is_section { purpose_of_section(this, caller) } else { Purpose::Guard };
    let object = this.clone().unbind();
    // The poll that obtains the locks runs this before it returns to Python.
    let record = move |py: Python<'_>, locks: Vec<binding::Held>| {
        add_all(object.bind(py), locks, &empty, caller, section.as_ref())?;
        Ok(py.None())
    };

    let mut client = request.client.get().client.with_grace(request.grace);
    // `acquire()` returns False after a timeout, so nobody would see the holder.
    if !is_section {
        client = client.without_holder();
    }
    let wait = Wait::of(timeout);
    let ticket = request.ticket.as_deref();
    if is_claim && let Some(ticket) = ticket {
        let claimed = client.claim(ticket.clone(), request.request.max_hold, purpose, wait);
        return Ok(Operation::with_conversion(claimed.map_ok(|lock| vec![lock]), record));
    }
    if let Kind::Permit(size) = request.kind {
        let acquired = client.acquire_permit(request.name().clone(), size, request.request.max_hold, wait);
        return Ok(Operation::with_conversion(acquired.map_ok(|permit| vec![permit]), record));
    }
    let acquired = client.acquire(request.request.clone(), ticket.cloned(), purpose, wait);
    Ok(Operation::with_conversion(acquired, record))
}

/// Starts deciding whether the caller should run a job. The operation returns a status and, if there is another run,
/// that run's client. If the status is "ran", the hold has been recorded and the caller must run the job.
pub(crate) fn begin_once(
    this: &Bound<'_, Request>,
    empty: Py<Held>,
    periods: &Periods,
    retry: bool,
    caller: Caller,
    section: Option<Site>,
) -> PyResult<Operation> {
    let request = this.get();
    let object = this.clone().unbind();
    let period = periods.current().map_err(exception)?;
    let job = Job { name: request.name().clone(), period, retry, max_hold: request.request.max_hold };
    let is_regular = matches!(periods, Periods::Every { .. });
    let purpose = purpose_of_section(this, caller);
    let turn = request.client.get().client.with_grace(request.grace).run_once(job, purpose, is_regular);
    Ok(Operation::with_conversion(turn, move |py, turn| match turn {
        Turn::Run(lock) => {
            empty.get().fill(lock);
            add_hold(object.bind(py), empty.clone_ref(py), None, caller, section)?;
            acquisitions::record(object.bind(py), &[empty], caller)?;
            ("ran", py.None()).into_py_any(py)
        }
        Turn::Skip { status, by } => (status, by).into_py_any(py),
    }))
}

/// Decides how a new critical section treats stale critical sections of its locks (C11).
///
/// A plain `Section` waits for them to finish. That would deadlock inside one of them, so a `NestedSection` does not
/// wait. If nesting is possible but not certain, the result is `MaybeNestedSection`, which fails after one lease if it
/// has no timeout.
fn purpose_of_section(this: &Bound<'_, Request>, caller: Caller) -> Purpose {
    let mut purpose = Purpose::Section;
    for name in this.get().names() {
        if this.get().client.get().client.has_stale_section(name) {
            match purpose_beside_stale_section(this, name, caller) {
                Purpose::NestedSection => return Purpose::NestedSection,
                // Another lock of the set can still make the nesting certain.
                Purpose::MaybeNestedSection => purpose = Purpose::MaybeNestedSection,
                _ => {}
            }
        } else if is_inside_own_section(this, name, caller) {
            // The enclosing critical section still has its lock, but could lose it during this wait.
            return Purpose::NestedSection;
        }
    }
    purpose
}

/// Like [`purpose_of_section`], for one lock that has a stale critical section.
fn purpose_beside_stale_section(this: &Bound<'_, Request>, name: &LockName, caller: Caller) -> Purpose {
    let py = this.py();
    let mut purpose = Purpose::Section;
    for hold in &copy_holds(this, name, |hold| hold.section.is_some()) {
        if hold.is_used_by(py, caller, &Stack::current(py)) {
            return Purpose::NestedSection;
        }
        // The critical section is in a suspended generator or in a parent task, which may be waiting for the caller.
        if hold.caller == caller || descends_from(py, hold.caller).unwrap_or(false) {
            purpose = Purpose::MaybeNestedSection;
        }
    }
    purpose
}

/// Whether the call comes from inside a `with` statement or job that the same caller has entered for this lock.
fn is_inside_own_section(this: &Bound<'_, Request>, name: &LockName, caller: Caller) -> bool {
    let py = this.py();
    let sections = copy_holds(this, name, |hold| hold.section.is_some() && hold.caller == caller);
    sections.iter().any(|hold| hold.ends_in_its_frame(py) && hold.is_used_by(py, caller, &Stack::current(py)))
}

/// Copies the lock's holds that match `is_wanted`, which is called under the mutex.
fn copy_holds(this: &Bound<'_, Request>, name: &LockName, is_wanted: impl Fn(&Hold) -> bool) -> Vec<Hold> {
    let mut holds = this.get().holds();
    holds.of(name).iter().filter(|hold| is_wanted(hold)).map(|hold| hold.clone_ref(this.py())).collect()
}

/// Whether `task` started the calling task after entering a critical section.
fn descends_from(py: Python<'_>, task: Caller) -> PyResult<bool> {
    py.import("plumeria._async_locks")?.getattr("_section_tasks")?.call_method0("get")?.contains(task)
}

/// Warns if one of the locks has a hold that the application can no longer release, because only holds refer to its
/// lock object. For example, `client.lock(name).acquire()` leaves such a hold.
fn warn_of_dropped(this: &Bound<'_, Request>) -> PyResult<()> {
    let py = this.py();
    for name in this.get().names() {
        let Some(hold) = oldest_manual_hold(this, name) else { continue };
        // The application still references this call's lock object, and a lost hold no longer keeps its lock.
        if hold.request.is(this) || hold.lock().is_lost() {
            continue;
        }

        if is_lock_object_dropped(py, &hold)? {
            let remedy = "it stays held until the client is closed; use a with statement";
            warn(
                py,
                &format!(
                    "'{name}' was acquired through a lock object that was garbage-collected without being \
                    released; {remedy}"
                ),
            )?;
        }
    }
    Ok(())
}

/// Returns a copy of the oldest hold that `acquire()` created for a plain lock or a set.
fn oldest_manual_hold(this: &Bound<'_, Request>, name: &LockName) -> Option<Hold> {
    let mut holds = this.get().holds();
    let oldest = holds.of(name).iter().find(|hold| hold.section.is_none() && matches!(hold.kind, Kind::Locks))?;
    Some(oldest.clone_ref(this.py()))
}

/// Whether a lock object is referenced only by its holds (one per name) and by `copy`.
fn is_lock_object_dropped(py: Python<'_>, copy: &Hold) -> PyResult<bool> {
    // The count can include references from the counting call itself. A new list gives the baseline for an object with
    // a single reference, which corresponds to the one from `copy`.
    let baseline = pyo3::types::PyList::empty(py);
    let hold_count = Request::of(py, copy).names().count();
    Ok(reference_count(copy.request.bind(py))? == reference_count(&baseline)? + hold_count)
}

/// Puts each obtained lock into its object, and records its hold.
fn add_all(
    this: &Bound<'_, Request>,
    locks: Vec<binding::Held>,
    empty: &[Py<Held>],
    caller: Caller,
    section: Option<&Site>,
) -> PyResult<()> {
    for (lock, held) in locks.into_iter().zip(empty) {
        held.get().fill(lock);
        add_hold(this, held.clone_ref(this.py()), None, caller, section.map(|site| site.clone_ref(this.py())))?;
    }
    acquisitions::record(this, empty, caller)
}

/// Records a hold. For a reentry, `held` is the outer hold's object, and `unused` is the one that stays empty.
///
/// # Errors
/// Fails if a critical section cannot begin because the client is closing. The hold is recorded even then.
fn add_hold(
    this: &Bound<'_, Request>,
    held: Py<Held>,
    unused: Option<Py<Held>>,
    caller: Caller,
    section: Option<Site>,
) -> PyResult<()> {
    held.get().is_strict.store(this.get().client.get().is_strict, Ordering::Relaxed);
    if this.get().allowed != 0 {
        held.get().allowed.fetch_or(this.get().allowed, Ordering::Relaxed);
    }

    let request = this.clone().into_any().unbind();
    let kind = this.get().kind;
    let owner = Owner::current(this.py(), caller);
    let context_marker = if matches!(kind, Kind::Reentrant) { ContextMarker::set(this.py()) } else { None };
    let hold = Hold { caller, owner, context_marker, section, held, unused, request, kind };

    // Either a close waits for the critical section, or the section does not begin (B5).
    let may_begin = hold.section.is_none() || hold.lock().begin_section();
    this.get().holds().add(hold);
    if may_begin { Ok(()) } else { Err(with_name(this.get().name(), Class::Closed.new_err("the client is closed"))) }
}

/// Returns the lock if the caller already holds it. A nested acquire must not go to the cache, where a revoke would
/// leave it waiting for its own outer acquisition.
///
/// # Errors
/// Fails if the outer acquisition is lost, belongs to other code on this thread, or is shared while this request is
/// exclusive.
fn reenter(this: &Bound<'_, Request>, caller: Caller) -> PyResult<Option<Py<Held>>> {
    let request = this.get();
    let (name, mode) = &request.request.locks[0];
    let Some(outer) = outer_hold(this, name, caller) else { return Ok(None) };

    if outer.lock().is_lost() {
        return Err(exception(outer.lock().loss()));
    }
    if *mode == Mode::Exclusive && outer.lock().mode() == Mode::Shared {
        let message = format!(
            "'{name}' is already held by this thread or task in shared mode, so it cannot be acquired exclusively; \
             release it first"
        );
        return Err(with_name(name, Class::Deadlock.new_err(message)));
    }
    check_is_nested(this, &outer)?;

    // The nested acquisition shares the outer one's outage grace period, so the lock must be confirmed when its
    // critical section ends (C14).
    if outer.lock().has_grace() {
        request.has_joined_grace.store(true, Ordering::Relaxed);
    }
    Ok(Some(outer.held))
}

/// Returns a copy of the caller's newest hold of a lock, if the caller still uses that hold.
pub(crate) fn outer_hold(this: &Bound<'_, Request>, name: &LockName, caller: Caller) -> Option<Hold> {
    let py = this.py();
    // A forked child inherits the holds of its parent, but does not hold their locks.
    let newest = {
        let mut holds = this.get().holds();
        holds.of(name).iter().rfind(|hold| hold.is_made_by(py, caller) && !hold.lock().is_inherited())?.clone_ref(py)
    };

    // A plain lock has no owner: its critical section may have moved on to another thread.
    let is_still_used = matches!(newest.kind, Kind::Reentrant) || newest.is_used_by(py, caller, &Stack::current(py));
    if is_still_used { Some(newest) } else { None }
}

/// Rejects a caller that shares only its thread with the code that uses `outer`. A reentrant lock belongs to a thread,
/// so it would not exclude other asyncio tasks of that thread, or other requests that a pool runs on it.
fn check_is_nested(this: &Bound<'_, Request>, outer: &Hold) -> PyResult<()> {
    let py = this.py();
    // The outer hold has left a marker in a context variable, which the code that it calls usually sees.
    let lacks_marker = outer.context_marker.as_ref().is_some_and(|marker| !marker.is_visible(py));
    // A child task inherits that marker. But unlike a generator, a coroutine is on the stack whenever its task runs.
    let is_in_coroutine = match &outer.section {
        Some(site) => site.is_plain_coroutine(py)? && site.ends_in_its_frame(py),
        None => false,
    };
    if !lacks_marker && !is_in_coroutine {
        return Ok(());
    }

    // If the outer critical section is on the stack, the call is really nested, despite these signs.
    if !encloses_call(outer, &Stack::current(py)) {
        py.import("plumeria._mistakes")?.call_method1("reject_shared_thread", (this,))?;
    }
    Ok(())
}

/// Returns an operation that waits until the caller's outer acquisition is valid, or `None` if there is no outer
/// acquisition.
pub(crate) fn confirm_outer(this: &Bound<'_, Request>, caller: Caller) -> PyResult<Option<Operation>> {
    let Some(held) = reenter(this, caller)? else { return Ok(None) };
    let waiting = confirm::begin(this.py(), this.get().name(), held.get().get()?.confirm_step())?;
    Ok(Some(waiting.unwrap_or_else(|| Operation::new(async { Ok(()) }))))
}

/// Raises `Deadlock` if a wait without a timeout could never finish (C8).
///
/// A deadlock is certain only if the request conflicts with critical sections that cannot end before this call returns.
/// These are the enclosing sections, and those of coroutines whose thread the call blocks.
fn check_no_deadlock(this: &Bound<'_, Request>, caller: Caller) -> PyResult<()> {
    let request = this.get();
    let py = this.py();
    for (name, mode) in &request.request.locks {
        // In the common case, there is no need to walk the stack.
        if request.holds().of(name).is_empty() {
            continue;
        }

        let stack = Stack::current(py);
        let holds = holds_that_outlast_call(this, name, caller, &stack);
        let Some(conflict) = describe_conflict(request.kind, *mode, &holds) else { continue };

        let cause = if holds.iter().all(|hold| encloses_call(hold, &stack)) {
            conflict.as_str()
        } else {
            "because waiting would block the event loop of the task that holds it; use AsyncClient"
        };
        let message = format!("acquiring '{name}' would deadlock, {cause}");
        return Err(with_name(name, Class::Deadlock.new_err(message)));
    }
    Ok(())
}

/// Returns copies of the holds that are certain to keep this lock until the current call returns.
fn holds_that_outlast_call(this: &Bound<'_, Request>, name: &LockName, caller: Caller, stack: &Stack<'_>) -> Vec<Hold> {
    let py = this.py();
    let mut holds = Vec::new();
    for hold in this.get().holds().of(name) {
        let belongs_to_caller = hold.is_made_by(py, caller) || encloses_call(hold, stack);
        if !belongs_to_caller {
            continue;
        }
        // A maximum hold time frees the lock automatically, and a nested acquire does not wait for a stale critical
        // section (C11).
        if Request::of(py, hold).request.max_hold.is_none() && !hold.lock().is_lost() {
            holds.push(hold.clone_ref(py));
        }
    }

    // This step inspects frames, so it must run after the loop has released the mutex.
    holds.retain(|hold| cannot_end_during_call(py, hold, caller, stack));
    holds
}

/// Whether this hold of the caller can only be released by its critical section's frame, and that frame is waiting for
/// the current call.
fn cannot_end_during_call(py: Python<'_>, hold: &Hold, caller: Caller, stack: &Stack<'_>) -> bool {
    // Another thread can release a hold that was created by `acquire()` or an `ExitStack` (C8).
    let Some(site) = &hold.section else { return false };
    if !site.ends_in_its_frame(py) {
        return false;
    }
    if stack.contains(site) {
        return true;
    }

    // The critical section is suspended. A generator can resume on another thread, but a coroutine needs this thread's
    // event loop. If one of these checks fails with an error, the deadlock is not certain.
    site.is_coroutine(py).unwrap_or(false) && blocks_its_thread(py, caller).unwrap_or(false)
}

/// Whether the call is synchronous. Its caller is then the thread itself, and not an asyncio task.
fn blocks_its_thread(py: Python<'_>, caller: Caller) -> PyResult<bool> {
    py.import("threading")?.call_method0("get_ident")?.eq(caller)
}

/// Whether the hold belongs to a critical section whose frame is on the stack of the current call.
fn encloses_call(hold: &Hold, stack: &Stack<'_>) -> bool {
    hold.section.as_ref().is_some_and(|site| stack.contains(site))
}

/// Returns why a request cannot be granted alongside these holds, as the last part of a message, or `None` if it can.
fn describe_conflict(kind: Kind, mode: Mode, holds: &[Hold]) -> Option<String> {
    if let Kind::Permit(size) = kind {
        let used: u64 = holds.iter().map(|hold| weight(hold.kind)).sum();
        let limit = size.limit();
        if used + weight(kind) > u64::from(limit) {
            return Some(format!("because enclosing `with` blocks already hold {used} of the {limit} permits"));
        }
        return None;
    }

    for hold in holds {
        if mode == Mode::Exclusive || hold.lock().mode() == Mode::Exclusive {
            return Some("because an enclosing `with` block already holds it".to_owned());
        }
    }
    None
}

fn weight(kind: Kind) -> u64 {
    if let Kind::Permit(size) = kind { size.weight().into() } else { 0 }
}
