//! Reads a session's queued acquires, so that its client does not have to repeat them (L11).
//!
//! Why this is correct: a session only joins a queue with a new request, which changes its window. While the window
//! stays the same, waits can only end, which changes their count. The window and the number of waits therefore serve as
//! a version. Ops can run between the pages of a list, but an acquire that waits throughout is listed, and any other
//! change produces a later version.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use lock_protocol::{LockName, RequestNumber, SessionId, SessionWaits, WaitsVersion};

use super::Machine;
use super::semaphores::PermitState;
use super::sessions::Session;
use super::table::Relation;

/// Maximum number of locks, and of permits, that one page reads.
const PAGE_MAX: usize = 512;

impl Machine {
    /// The version of a live session's waits. It does not cover the access rules.
    pub fn waits_version(&self, session: SessionId) -> Option<WaitsVersion> {
        let entry = self.sessions.live(session)?;
        let permits = self.semaphores.of_session(session).map_or(0, |owned| owned.counts.waiting);
        Some(version_of((entry.window.floor().0, entry.window.len(), entry.waiting.len() as u64 + permits)))
    }

    pub(crate) fn has_longer_lease(&self, session: SessionId, lease: Duration) -> bool {
        self.sessions.live(session).is_some_and(|entry| entry.lease > lease)
    }
}

/// A version that changes whenever any of these parts does.
pub(crate) fn version_of(parts: impl Hash) -> WaitsVersion {
    WaitsVersion(BuildHasherDefault::<DefaultHasher>::default().hash_one(parts))
}

/// Reads the waits of one session page by page.
#[derive(Debug)]
pub struct WaitsReader {
    session: SessionId,
    /// The list so far. It covers the requests that arrived before the first page, whose numbers are below `below`.
    waits: SessionWaits,
    /// Queued acquires for a name that the session may not acquire.
    denied: Vec<RequestNumber>,
    last_lock: Option<LockName>,
    next_permit: RequestNumber,
}

impl WaitsReader {
    /// Returns `None` unless the session is live.
    pub fn new(machine: &Machine, session: SessionId) -> Option<Self> {
        let window = &machine.sessions.live(session)?.window;
        let below = window.iter().last().map_or(window.floor(), |(last, _)| RequestNumber(last.0.saturating_add(1)));
        let waits = SessionWaits { version: machine.waits_version(session)?, below, waiting: Vec::new() };
        Some(WaitsReader { session, waits, denied: Vec::new(), last_lock: None, next_permit: RequestNumber(0) })
    }

    /// Reads a page, and returns whether another one follows. `is_allowed` says whether the session may
    /// acquire a name.
    pub fn read_page(&mut self, machine: &Machine, is_allowed: impl Fn(&LockName) -> bool) -> bool {
        let Some(entry) = machine.sessions.live(self.session) else { return false };
        let has_more_locks = self.read_locks(machine, entry, &is_allowed);
        let has_more_permits = self.read_permits(machine, &is_allowed);
        has_more_locks || has_more_permits
    }

    /// Reads the next lock waits, by name. Returns whether more follow.
    fn read_locks(&mut self, machine: &Machine, entry: &Session, is_allowed: impl Fn(&LockName) -> bool) -> bool {
        let start = self.last_lock.clone().map_or(Unbounded, Excluded);
        let mut locks = entry.waiting.range((start, Unbounded));
        for (name, &place) in locks.by_ref().take(PAGE_MAX) {
            self.last_lock = Some(name.clone());
            if let Relation::Waits { acquire } = machine.table.relation(self.session, name, Some(place))
                && acquire < self.waits.below
            {
                self.add(acquire, is_allowed(name));
            }
        }
        locks.next().is_some()
    }

    /// Reads the next permits by request number, and adds the waiting ones. Returns whether more follow.
    fn read_permits(&mut self, machine: &Machine, is_allowed: impl Fn(&LockName) -> bool) -> bool {
        let Some(owned) = machine.semaphores.of_session(self.session) else { return false };
        if owned.counts.waiting == 0 {
            return false;
        }

        let mut permits = owned.by_acquire.range(self.next_permit..self.waits.below);
        for (&acquire, token) in permits.by_ref().take(PAGE_MAX) {
            self.next_permit = RequestNumber(acquire.0 + 1);
            if let Some(permit) = machine.semaphores.permits.get(token)
                && permit.state == PermitState::Waiting
            {
                self.add(acquire, is_allowed(&permit.name));
            }
        }
        permits.next().is_some()
    }

    /// Records a queued acquire. One that is not allowed is left out of the list, so its client repeats it and is
    /// rejected.
    fn add(&mut self, acquire: RequestNumber, is_allowed: bool) {
        if is_allowed {
            self.waits.waiting.push(acquire);
        } else {
            self.denied.push(acquire);
        }
    }

    /// Returns the list after the last page. A lock set is omitted if one of its names is not allowed.
    pub fn finish(mut self) -> SessionWaits {
        self.denied.sort_unstable();
        self.waits.waiting.sort_unstable();
        self.waits.waiting.dedup();
        self.waits.waiting.retain(|acquire| self.denied.binary_search(acquire).is_err());
        self.waits
    }
}
