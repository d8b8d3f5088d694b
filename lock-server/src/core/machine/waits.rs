//! Reads the queued acquires of a session, so that its client need not repeat them (L11).
//!
//! Why it is right: a session joins a queue only with a new request, which changes its window. While
//! the window stays the same, waits can only end, and that changes their number. So the window and the
//! number of waits make a version. Ops can run between the pages of a list. An acquire that waits
//! all that time is listed, and any other change gives a later version.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use lock_protocol::{LockName, RequestNumber, SessionId, SessionWaits, WaitsVersion};

use super::Machine;
use super::semaphores::PermitState;
use super::table::Relation;

/// Most locks, and most permits, that one page reads.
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

/// A version that changes with each of these parts.
pub(crate) fn version_of(parts: impl Hash) -> WaitsVersion {
    WaitsVersion(BuildHasherDefault::<DefaultHasher>::default().hash_one(parts))
}

/// Reads the waits of one session page by page.
#[derive(Debug)]
pub struct WaitsReader {
    session: SessionId,
    waits: SessionWaits,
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
        let (session, below) = (self.session, self.waits.below);
        let Some(entry) = machine.sessions.live(session) else { return false };
        let mut add = |acquire, name| match is_allowed(name) {
            true => self.waits.waiting.push(acquire),
            false => self.denied.push(acquire),
        };

        let mut locks = entry.waiting.range((self.last_lock.clone().map_or(Unbounded, Excluded), Unbounded));
        for (name, &place) in locks.by_ref().take(PAGE_MAX) {
            self.last_lock = Some(name.clone());
            if let Relation::Waits { acquire } = machine.table.relation(session, name, Some(place))
                && acquire < below
            {
                add(acquire, name);
            }
        }

        let owned = machine.semaphores.of_session(session).filter(|owned| owned.counts.waiting > 0);
        let mut permits = owned.map(|owned| owned.by_acquire.range(self.next_permit..below)).unwrap_or_default();
        for (&acquire, token) in permits.by_ref().take(PAGE_MAX) {
            self.next_permit = RequestNumber(acquire.0 + 1);
            if let Some(permit) = machine.semaphores.permits.get(token)
                && permit.state == PermitState::Waiting
            {
                add(acquire, &permit.name);
            }
        }
        locks.next().is_some() || permits.next().is_some()
    }

    /// The list, after the last page. It lacks a lock set if one of its names is not allowed.
    pub fn finish(mut self) -> SessionWaits {
        self.denied.sort_unstable();
        self.waits.waiting.sort_unstable();
        self.waits.waiting.dedup();
        self.waits.waiting.retain(|acquire| self.denied.binary_search(acquire).is_err());
        self.waits
    }
}
