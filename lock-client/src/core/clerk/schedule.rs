//! A clerk's sessions, and when each of them needs attention.
//!
//! The cost of an event does not grow with the number of sessions, because the clerk visits only those that have work
//! or are due.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{SessionId, SessionProof, lease_margin};

use crate::core::clock::Clocks;
use crate::core::exchange::Exchange;
use crate::core::session::nanoseconds;
use crate::core::shared_session::SharedSession;

/// One of a clerk's sessions.
pub(super) struct Entry<L> {
    pub(super) locks: Arc<L>,
    pub(super) nonce: u128,
    /// Present while the session may send requests.
    pub(super) exchange: Option<Exchange>,
    /// The boot time for which the session is scheduled, in ns.
    pub(super) wake_ns: Option<u64>,
    is_ready: bool,
}

impl<L> fmt::Debug for Entry<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("exchange", &self.exchange)
            .field("wake_ns", &self.wake_ns)
            .finish_non_exhaustive()
    }
}

/// A clerk's sessions.
#[derive(Debug)]
pub(super) struct Schedule<L> {
    entries: BTreeMap<SessionId, Entry<L>>,
    by_time: BTreeSet<(u64, SessionId)>,
    /// Sessions that need attention immediately.
    ready: Vec<SessionId>,
    /// The sessions, ordered by lease.
    leases: BTreeSet<(Duration, SessionId)>,
    /// [`Clocks::lead_ns`] at the time all sessions were last visited.
    lead_ns: i64,
}

impl<L: SharedSession> Schedule<L> {
    pub(super) fn new(now: Clocks) -> Self {
        let entries = BTreeMap::new();
        let by_time = BTreeSet::new();
        let leases = BTreeSet::new();
        Schedule { entries, by_time, ready: Vec::new(), leases, lead_ns: now.lead_ns() }
    }

    pub(super) fn add(&mut self, locks: Arc<L>, nonce: u128) -> SessionId {
        let (id, lease) = {
            let session = locks.session();
            (session.id(), session.lease())
        };
        self.remove(id);
        self.leases.insert((lease, id));
        self.entries.insert(id, Entry { locks, nonce, exchange: None, wake_ns: None, is_ready: false });
        self.wake(id);
        id
    }

    pub(super) fn remove(&mut self, id: SessionId) {
        self.set_wake_time(id, None);
        let Some(entry) = self.entries.remove(&id) else { return };
        let lease = entry.locks.session().lease();
        self.leases.remove(&(lease, id));
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn shortest_lease(&self) -> Option<Duration> {
        self.leases.first().map(|(lease, _)| *lease)
    }

    /// The session with the shortest lease.
    pub(super) fn shortest_lease_session(&self) -> Option<&L> {
        let (_, id) = self.leases.first()?;
        Some(&self.entries.get(id)?.locks)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = SessionId> {
        self.entries.keys().copied()
    }

    /// The proofs for these sessions, omitting any that were removed.
    pub(super) fn proofs(&self, ids: impl IntoIterator<Item = SessionId>) -> Vec<SessionProof> {
        let proof = |session| Some(SessionProof { session, nonce: self.entries.get(&session)?.nonce });
        ids.into_iter().filter_map(proof).collect()
    }

    pub(super) fn get(&mut self, id: SessionId) -> Option<&mut Entry<L>> {
        self.entries.get_mut(&id)
    }

    pub(super) fn all(&mut self) -> impl Iterator<Item = &mut Entry<L>> {
        self.entries.values_mut()
    }

    /// Marks the session as due, and returns it unless it has ended.
    pub(super) fn wake(&mut self, id: SessionId) -> Option<&mut Entry<L>> {
        let entry = self.entries.get_mut(&id)?;
        if !std::mem::replace(&mut entry.is_ready, true) {
            self.ready.push(id);
        }
        Some(entry).filter(|entry| !entry.locks.stage().is_over())
    }

    /// Sets the boot time at which the session is due, in ns.
    pub(super) fn set_wake_time(&mut self, id: SessionId, wake_ns: Option<u64>) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.wake_ns != wake_ns) else { return };
        if let Some(planned_ns) = std::mem::replace(&mut entry.wake_ns, wake_ns) {
            self.by_time.remove(&(planned_ns, id));
        }
        self.by_time.extend(wake_ns.map(|wake_ns| (wake_ns, id)));
    }

    /// Moves the sessions that are due into `due`, which must be empty.
    pub(super) fn take_due(&mut self, now: Clocks, due: &mut Vec<SessionId>) {
        // A jump in wall-clock time can expire a lease before its deadline (L9).
        let step_max_ns = self.shortest_lease().map_or(u64::MAX, |lease| nanoseconds(lease_margin(lease)) / 2);
        if now.lead_ns().abs_diff(self.lead_ns) > step_max_ns {
            self.lead_ns = now.lead_ns();
            for id in self.ids().collect::<Vec<_>>() {
                self.wake(id);
            }
        }

        while let Some(&(wake_ns, id)) = self.by_time.first()
            && wake_ns <= now.boot_ns
        {
            self.set_wake_time(id, None);
            self.wake(id);
        }

        // Swapping reuses the allocations of both lists.
        std::mem::swap(&mut self.ready, due);
        for id in due {
            if let Some(entry) = self.entries.get_mut(id) {
                entry.is_ready = false;
            }
        }
    }

    /// The boot time at which the next session is due, in ns.
    pub(super) fn next_ns(&self) -> Option<u64> {
        if self.ready.is_empty() { self.by_time.first().map(|(wake_ns, _)| *wake_ns) } else { Some(0) }
    }
}
