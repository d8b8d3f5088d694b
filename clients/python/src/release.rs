//! Ends holds, either on `release` or when a critical section exits.
//!
//! A hold belongs to its critical section or to its acquire (C8). Exiting a section ends that section's hold, on any
//! thread. `release` ends the caller's own hold or one created by `acquire`, but never another thread's or task's
//! section.
//!
//! `this` is the Python lock object, which several threads or tasks can share.
//!
//! A transfer passes a lock on to another client, and so ends an acquisition without a `release` (C13).
//! `Request::transferred_callers` lists the callers that began such an acquisition with `acquire`, until a `release` is
//! matched to it. A section keeps its hold.

use std::sync::atomic::Ordering;

use futures::future::join_all;
use lock_client::LockName;
use pyo3::exceptions::PyException;
use pyo3::prelude::*;

use crate::errors::{Class, exception, with_name};
use crate::held::Held;
use crate::holds::{Hold, Kind};
use crate::operation::Operation;
use crate::owner::Caller;
use crate::request::Request;

/// The remaining steps of a release: waiting until it has left the process (C2), and raising its error.
#[derive(Default)]
#[must_use]
#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Released {
    sending: Vec<Py<Held>>,
    /// The first error.
    error: Option<PyErr>,
}

#[pymethods]
impl Released {
    /// Raises the release's error, if any, without waiting.
    pub(crate) fn check(&self, py: Python<'_>) -> PyResult<()> {
        self.error.as_ref().map_or(Ok(()), |error| Err(error.clone_ref(py)))
    }

    /// Blocks the thread for at most 1 s, then raises the release's error, if any.
    pub(crate) fn wait(&self, py: Python<'_>) -> PyResult<()> {
        if !self.sending.is_empty() {
            py.detach(|| {
                for lock in self.locks() {
                    lock.wait_sent();
                }
            });
        }
        self.check(py)
    }

    /// The same wait for an event loop, or `None` if there is nothing to wait for.
    fn sent(&self) -> Option<Operation> {
        let sent: Vec<_> = self.locks().filter(|lock| lock.is_sending()).map(|lock| lock.sent()).collect();
        (!sent.is_empty()).then(|| Operation::new(async move { Ok(join_all(sent).await.len()) }))
    }
}

impl Released {
    /// A loss does not replace an exception that terminates the task or the process, or that already reports a loss.
    pub(crate) fn after_exception(mut self, error: Option<&Bound<'_, PyAny>>) -> Self {
        if error.is_some_and(|error| !error.is_instance_of::<PyException>() || Class::LockLost.matches(error)) {
            self.error = None;
        }
        self
    }

    /// Returns `None` in the common case of a cached lock, so that no Python object is needed.
    pub(crate) fn unless_done(self) -> PyResult<Option<Self>> {
        if self.sending.is_empty() { self.error.map_or(Ok(None), Err) } else { Ok(Some(self)) }
    }

    fn locks(&self) -> impl Iterator<Item = &plumeria::binding::Held> {
        self.sending.iter().filter_map(|held| held.get().filled())
    }

    fn fail(&mut self, error: PyErr) {
        self.error.get_or_insert(error);
    }

    /// Frees the lock when the last hold that uses it ends.
    fn free(&mut self, hold: Hold) {
        hold.held.get().acquisition.note_release();
        if let Err(error) = hold.lock().release() {
            self.fail(exception(error));
        }
        if hold.lock().is_sending() {
            self.sending.push(hold.held);
        }
    }

    /// Ends the hold that `choose` selects. Returns whether it belonged to a critical section, or `None` if there is no
    /// such hold.
    fn end(
        &mut self,
        request: &Request,
        name: &LockName,
        choose: impl FnOnce(&[Hold]) -> Option<usize>,
    ) -> Option<bool> {
        let mut holds = request.holds();
        let hold = holds.remove(name, choose)?;
        // The nested holds of a reentrant lock share one acquisition of the lock.
        let mut others = holds.of(name).iter().filter(|other| other.held.is(&hold.held)).peekable();
        let is_last_hold = others.peek().is_none();
        let has_other_section = others.any(|other| other.section.is_some());
        drop(holds);

        let was_section = hold.section.is_some();
        if is_last_hold {
            self.free(hold);
            return Some(was_section);
        }

        // The lock stays held, but a close waits only for critical sections (C5). A nested release still reports a
        // loss.
        if !has_other_section {
            hold.lock().end_section();
        }
        if let Err(error) = hold.lock().check_end() {
            self.fail(exception(error));
        }
        Some(was_section)
    }

    /// Like [`Released::end`], for the hold whose acquire was given this object.
    fn end_by_key(&mut self, request: &Request, name: &LockName, key: &Py<Held>) -> Option<bool> {
        self.end(request, name, |holds| holds.iter().position(|hold| hold.key().is(key)))
    }
}

pub(crate) fn not_held(request: &Request, name: &LockName) -> PyErr {
    let message = match request.kind {
        Kind::Permit(_) => format!("this thread or task holds no permit for '{name}'; pass the permit to release()"),
        Kind::Locks | Kind::Reentrant => {
            format!(
                "the lock '{name}' is not held by the caller; call release() once per acquire(), on the same object"
            )
        }
    };
    with_name(name, Class::NotHeld.new_err(message))
}

/// Ends the holds that were created with these objects, one per name.
pub(crate) fn of_objects(request: &Request, objects: &[Py<Held>]) -> Released {
    let mut released = Released::default();
    for (name, object) in request.names().zip(objects) {
        match released.end_by_key(request, name, object) {
            Some(true) => request.has_released_section.store(true, Ordering::Relaxed),
            Some(false) => {}
            None => released
                .fail(with_name(name, Class::NotHeld.new_err(format!("the given permit is not held for '{name}'")))),
        }
    }
    released
}

/// Like [`of_objects`], for an acquire that may not have created a hold.
pub(crate) fn undo(request: &Request, objects: &[Py<Held>]) {
    for (name, object) in request.names().zip(objects) {
        Released::default().end_by_key(request, name, object);
    }
}

/// The common case, which needs no search: a single lock with a single hold, which `is_meant` accepts.
fn of_only_hold(this: &Bound<'_, Request>, is_meant: impl Fn(&Hold) -> bool) -> Option<Released> {
    let [(name, _)] = this.get().request.locks.as_slice() else { return None };
    let hold = this.get().holds().remove_only(name, |hold| hold.request.is(this) && is_meant(hold))?;
    let mut released = Released::default();
    released.free(hold);
    Some(released)
}

/// Ends the holds that a call to `release` refers to, one per name. An error for one name does not stop the others.
pub(crate) fn of_call(this: &Bound<'_, Request>, caller: Caller) -> Released {
    if let Some(released) = of_only_hold(this, |hold| is_of_caller(this.py(), hold, caller) && hold.section.is_none()) {
        return released;
    }

    let mut released = Released::default();
    for name in this.get().names() {
        end_hold_of_call(this, name, caller, &mut released);
    }
    released
}

/// Ends the acquisition of one lock that a call to `release` refers to, or adds an error to `released`.
///
/// The caller's own acquisition takes precedence over that of another thread or task. If a transfer has already ended
/// an acquisition, the application may still release it once, and that release must not end any other hold.
fn end_hold_of_call(this: &Bound<'_, Request>, name: &LockName, caller: Caller, released: &mut Released) {
    let request = this.get();
    let own_ended = released.end(request, name, |holds| own_hold_index(holds, this, caller));
    if let Some(was_section) = own_ended {
        if was_section {
            // The critical section continues without a hold. When it ends, `of_section` must not mistake another
            // section's hold for its own.
            request.has_released_section.store(true, Ordering::Relaxed);
        }
        return;
    }
    let has_caller_transferred = request.transferred_callers.lock().remove(&caller);
    if has_caller_transferred {
        return;
    }

    // The caller is releasing on behalf of another thread or task. If it could mean either a transferred acquisition or
    // a hold, a wrong guess would free a lock that is still in use.
    let may_mean_transfer = !request.transferred_callers.lock().is_empty();
    if may_mean_transfer && handed_over(request.holds().of(name), this).is_some() {
        let advice = "use a separate lock object for each acquisition";
        let message = format!(
            "'{name}' was not released, because release() could refer to either the transferred acquisition or a \
            later one; {advice}"
        );
        released.fail(with_name(name, Class::NotHeld.new_err(message)));
        return;
    }

    let other_ended = released.end(request, name, |holds| handed_over(holds, this));
    if other_ended.is_some() {
        return;
    }
    // There is no hold that the caller may end, so this call counts as the one permitted release of another caller's
    // transferred acquisition, if there is one.
    let other_transferred = request.transferred_callers.lock().pop_first();
    if other_transferred.is_none() {
        released.fail(not_held(request, name));
    }
}

/// Ends the holds of a critical section, one per name. If a name has no hold, the result fails with `NotHeld`.
///
/// `frame` returns the Python frame that leaves the section, and `caller` its thread or task. They are functions
/// because the usual case needs neither. Each returns `None` if Python cannot provide the value.
pub(crate) fn of_section<'py>(
    this: &Bound<'py, Request>,
    frame: impl FnOnce() -> Option<Bound<'py, PyAny>>,
    caller: impl Fn() -> Option<Caller>,
) -> Released {
    let request = this.get();
    let mut released = Released::default();
    // If `release` has ended the hold of a critical section, the only remaining hold may be that of another section.
    let has_all_sections = !request.has_released_section.load(Ordering::Relaxed);
    if let Some(released) = of_only_hold(this, |hold| hold.section.is_some() && has_all_sections) {
        return released;
    }

    let frame = frame();
    for name in request.names() {
        // A `with` statement enters and leaves its critical section in one frame, so that frame identifies the hold.
        // The second search is for an `ExitStack`, and for a section that has released its lock and acquired it again.
        let mut ended = released.end(request, name, |holds| of_frame(holds, this, frame.as_ref()));
        if ended.is_none()
            && let Some(caller) = caller()
            && let Some(copy) = without_frame(this, name, caller)
        {
            ended = released.end_by_key(request, name, copy.key());
        }
        if ended.is_none() {
            released.fail(not_held(request, name));
        }
    }
    released
}

/// A copy of the hold that [`of_section`] would end.
pub(crate) fn hold_of_section(
    this: &Bound<'_, Request>,
    name: &LockName,
    frame: Option<&Bound<'_, PyAny>>,
    caller: impl Fn() -> Option<Caller>,
) -> Option<Hold> {
    let copy = |holds: &[Hold]| Some(holds[of_frame(holds, this, frame)?].clone_ref(this.py()));
    let hold = copy(this.get().holds().of(name));
    hold.or_else(|| without_frame(this, name, caller()?))
}

/// The newest critical section that this frame has entered through this object.
fn of_frame(holds: &[Hold], this: &Bound<'_, Request>, frame: Option<&Bound<'_, PyAny>>) -> Option<usize> {
    let frame = frame?;
    holds.iter().rposition(|hold| hold.request.is(this) && hold.section.as_ref().is_some_and(|site| site.is_at(frame)))
}

/// The hold of a critical section that exits in a different frame from the one that entered it, as with `ExitStack`, or
/// whose code released the lock and acquired it again. This is never the hold of another `with` statement.
fn without_frame(this: &Bound<'_, Request>, name: &LockName, caller: Caller) -> Option<Hold> {
    let py = this.py();
    // Inspecting a frame can run Python code, which must not happen under the mutex, so work on copies.
    let mut holds: Vec<_> = this.get().holds().of(name).iter().map(|hold| hold.clone_ref(py)).collect();
    holds.retain(|hold| !hold.ends_in_its_frame(py));

    let at = if let Some(at) = own_hold_index(&holds, this, caller) {
        at
    } else if let Some(at) = holds.iter().position(|hold| hold.request.is(this) && hold.section.is_some()) {
        // The critical section began on another thread or task.
        at
    } else {
        handed_over(&holds, this)?
    };
    Some(holds.swap_remove(at))
}

/// The value of the `held` attribute: the caller's own hold, or this object's only hold.
pub(crate) fn held_attribute(this: &Bound<'_, Request>, name: &LockName, caller: Caller) -> Option<Py<Held>> {
    let mut holds = this.get().holds();
    let holds = holds.of(name);
    let at = own_hold_index(holds, this, caller).or_else(|| only_of_object(holds, this))?;
    let held = &holds[at].held;
    held.get().is_shown.store(true, Ordering::Relaxed);
    Some(held.clone_ref(this.py()))
}

/// The index of the only hold acquired through this object. `None` for a reentrant lock, whose hold belongs to its
/// owner.
fn only_of_object(holds: &[Hold], this: &Bound<'_, Request>) -> Option<usize> {
    if matches!(this.get().kind, Kind::Reentrant) {
        return None;
    }
    let mut positions = (0..holds.len()).filter(|at| holds[*at].request.is(this));
    let first = positions.next()?;
    let second = positions.next();
    if second.is_none() { Some(first) } else { None }
}

/// The index of the caller's newest hold acquired through this object. For a reentrant lock, any other object counts
/// too.
fn own_hold_index(holds: &[Hold], this: &Bound<'_, Request>, caller: Caller) -> Option<usize> {
    let py = this.py();
    let of_object = holds.iter().rposition(|hold| is_of_caller(py, hold, caller) && hold.request.is(this));
    if of_object.is_some() || !matches!(this.get().kind, Kind::Reentrant) {
        return of_object;
    }
    holds.iter().rposition(|hold| is_of_caller(py, hold, caller) && matches!(hold.kind, Kind::Reentrant))
}

/// For a reentrant lock, the caller must be the owner. For other locks the id is enough, because a task can move
/// between threads.
fn is_of_caller(py: Python<'_>, hold: &Hold, caller: Caller) -> bool {
    match hold.kind {
        Kind::Reentrant => hold.is_made_by(py, caller),
        Kind::Locks | Kind::Permit(_) => hold.caller == caller,
    }
}

/// The index of the oldest hold that another thread or task created by calling `acquire` on this object. Returns `None`
/// if there is none, or if the caller may not end it. Call this only after [`own_hold_index`] has found nothing.
fn handed_over(holds: &[Hold], this: &Bound<'_, Request>) -> Option<usize> {
    let acquired = (0..holds.len()).filter(|at| holds[*at].request.is(this) && holds[*at].section.is_none());
    match this.get().kind {
        Kind::Locks => {}
        // Only the owner may release a reentrant lock (C8).
        Kind::Reentrant => return None,
        // Permits differ in their slots, but that only matters once the application has looked at one. It must then say
        // which permit to release.
        Kind::Permit(_) => {
            let has_several = acquired.clone().count() > 1;
            if has_several && acquired.clone().any(|at| holds[at].held.get().is_shown.load(Ordering::Relaxed)) {
                return None;
            }
        }
    }

    // A forked child prefers its own holds to those that it has inherited.
    acquired.min_by_key(|at| holds[*at].lock().is_inherited())
}
