//! Tracks which of a client's critical sections or `acquire` calls holds each lock.
//!
//! The list belongs to the client, not to a lock object, so a lock stays held if the application drops that object, and
//! a hold is recognised through any object with the same name.

use hashbrown::HashMap;
use lock_client::{LockName, PermitSize};
use pyo3::prelude::*;

use crate::context_marker::ContextMarker;
use crate::held::Held;
use crate::owner::{Caller, Owner};
use crate::site::{Site, Stack};

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// One lock or a set.
    Locks,
    Reentrant,
    /// A permit of the semaphore that is the request's only name.
    Permit(PermitSize),
}

/// One successful acquire of one lock.
pub(crate) struct Hold {
    /// The thread or task that created the hold. It is the owner only for a reentrant lock. For other locks, it decides
    /// which of several holds a release refers to.
    pub(crate) caller: Caller,
    /// Distinguishes the caller from a later one with the same id.
    pub(crate) owner: Owner,
    /// Set for a reentrant lock.
    pub(crate) context_marker: Option<ContextMarker>,
    /// `None` if the hold was created by `acquire`.
    pub(crate) section: Option<Site>,
    /// Nested holds of a reentrant lock share this object.
    pub(crate) held: Py<Held>,
    /// For a nested hold, the object that was passed to the acquire and stayed empty.
    pub(crate) unused: Option<Py<Held>>,
    /// The lock object. It references the client, so a client with holds is never garbage-collected.
    pub(crate) request: Py<PyAny>,
    pub(crate) kind: Kind,
}

impl Hold {
    /// The object that identifies this hold: the one that was passed to its acquire.
    pub(crate) fn key(&self) -> &Py<Held> {
        self.unused.as_ref().unwrap_or(&self.held)
    }

    pub(crate) fn lock(&self) -> &plumeria::binding::Held {
        self.held.get().filled().expect("a hold has a lock")
    }

    /// A copy that can be inspected without holding the list's mutex.
    pub(crate) fn clone_ref(&self, py: Python<'_>) -> Self {
        Hold {
            caller: self.caller,
            owner: self.owner.clone_ref(py),
            context_marker: self.context_marker.clone(),
            kind: self.kind,
            section: self.section.as_ref().map(|site| site.clone_ref(py)),
            held: self.held.clone_ref(py),
            unused: self.unused.as_ref().map(|unused| unused.clone_ref(py)),
            request: self.request.clone_ref(py),
        }
    }

    /// Whether the hold was created by a `with` statement or a job. Do not hold the mutex when calling this.
    pub(crate) fn ends_in_its_frame(&self, py: Python<'_>) -> bool {
        self.section.as_ref().is_some_and(|site| site.ends_in_its_frame(py))
    }

    /// Whether the hold was created by the current thread or greenlet, whose id is `caller`.
    pub(crate) fn is_made_by(&self, py: Python<'_>, caller: Caller) -> bool {
        self.caller == caller && self.owner.still_has_its_id(py)
    }

    /// Whether the calling code is the code that uses the hold. Do not hold the mutex when calling this.
    pub(crate) fn is_used_by(&self, py: Python<'_>, caller: Caller, stack: &Stack<'_>) -> bool {
        match &self.section {
            Some(site) if site.ends_in_its_frame(py) => stack.contains(site),
            _ => self.is_made_by(py, caller),
        }
    }
}

/// The holds of each lock, oldest first. Dropping a hold can run Python code, so every method
/// returns the holds that it removes.
#[derive(Default)]
pub(crate) struct Holds {
    /// The most recent hold, kept here until another call looks at the list. A critical section in a tight loop ends
    /// before that happens.
    newest: Option<Hold>,
    by_name: HashMap<LockName, Vec<Hold>>,
}

impl Holds {
    pub(crate) fn add(&mut self, hold: Hold) {
        self.move_newest_to_map();
        self.newest = Some(hold);
    }

    fn move_newest_to_map(&mut self) {
        if let Some(hold) = self.newest.take() {
            self.by_name.entry(hold.lock().name().clone()).or_default().push(hold);
        }
    }

    pub(crate) fn of(&mut self, name: &LockName) -> &[Hold] {
        self.move_newest_to_map();
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Hold> {
        self.by_name.values().flatten().chain(&self.newest)
    }

    /// Removes the hold of a lock if it is the only one and `is_meant` accepts it.
    pub(crate) fn remove_only(&mut self, name: &LockName, is_meant: impl Fn(&Hold) -> bool) -> Option<Hold> {
        if self.newest.as_ref().is_some_and(&is_meant) && !self.by_name.contains_key(name) {
            return self.newest.take();
        }
        self.remove(name, |holds| matches!(holds, [hold] if is_meant(hold)).then_some(0))
    }

    /// Removes the hold at the position that `choose` returns.
    pub(crate) fn remove(&mut self, name: &LockName, choose: impl FnOnce(&[Hold]) -> Option<usize>) -> Option<Hold> {
        self.move_newest_to_map();
        let hashbrown::hash_map::EntryRef::Occupied(mut holds) = self.by_name.entry_ref(name) else { return None };
        let position = choose(holds.get())?;
        let hold = holds.get_mut().remove(position);
        if holds.get().is_empty() {
            holds.remove();
        }
        Some(hold)
    }
}
