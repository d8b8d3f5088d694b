//! Sessions and their leases.
//!
//! A session is dead as soon as a tick advances service time to its deadline, or it is closed. From then on
//! [`Sessions::live`] no longer finds it, so none of its requests are executed, it is granted no locks, and nothing
//! revives it (L7). It stays in the table until sweeps have cleaned up after it, which they do in session id order.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use lock_protocol::{
    ClientIdentity, GroupName, LEASE_MAX, LEASE_MIN, LOCK_DELAY_MAX, LockName, Mode, Nesting, Open, RequestNumber,
    SessionId, SessionOptions,
};

use super::force::{BlockedLocks, UnconfirmedGrant};
use super::leases::Leases;
use super::limits::{EntryCount, PLACE_ENTRIES};
use super::owners::{Owner, Owners};
use super::recovery::Recoveries;
use super::reservations::{Participation, Reservations};
use super::retained::{Retention, RetentionIndex, SweepProgress, retention_of};
use super::statistics::Statistics;
use super::time::ServiceTime;
use super::versioned::Versioned;
use super::window::{RequestRecord, Window};

/// Client and host names are truncated to this size.
const IDENTITY_MAX_BYTES: usize = 255;

/// A session.
#[derive(Clone, Debug)]
pub(super) struct Session {
    /// The secret with which the client proves that the session is its own.
    pub(super) nonce: u128,
    pub(super) lease: Duration,
    /// Service time at which it expires, in µs.
    pub(super) deadline_us: u64,
    pub(super) dead: bool,
    /// How it died. `None` if it is live, or if this member loaded it from a snapshot.
    pub(super) ending: Option<Ending>,
    pub(super) identity: ClientIdentity,
    pub(super) owner: Owner,
    /// See [`Nesting`].
    pub(super) parent: Option<SessionId>,
    /// Whether an operator has ended it; see `eviction.rs`.
    pub(super) is_evicted: bool,
    /// Whether it has no client, because it is a parked lock (`parking.rs`) or a reservation.
    pub(super) is_parking: bool,
    pub(super) participation: Option<Box<Participation>>,
    /// Lock entries that count against its owner's quota. Not part of snapshots.
    pub(super) entries: u64,
    pub(super) options: SessionOptions,
    /// Why its exclusive locks are still held; `None` if it is live, or dead without retained
    /// locks.
    pub(super) retention: Option<Retention>,
    pub(super) window: Window,
    /// The op that last changed this session. Grants and renewals count as changes.
    pub(super) last_changed_op: u64,
    /// The locks that it holds.
    pub(super) held: BTreeSet<LockName>,
    /// How many of them are exclusive. Not part of snapshots.
    pub(super) exclusive_count: u64,
    /// The locks that it is waiting for, each with its place in the queue.
    pub(super) waiting: BTreeMap<LockName, u64>,
    /// Forcibly released grants, kept until the client confirms them.
    pub(super) forced: BTreeMap<LockName, UnconfirmedGrant>,
}

/// All sessions, with indexes.
#[derive(Clone, Debug, Default)]
pub(super) struct Sessions {
    by_id: Versioned<SessionId, Session>,
    nonces: BTreeMap<u128, SessionId>,
    /// Deadlines of live sessions, in µs of service time.
    deadlines: BTreeSet<(u64, SessionId)>,
    /// Dead sessions that have to be swept.
    unswept: BTreeSet<SessionId>,
    pub(super) leases: Leases,
    pub(super) retained: RetentionIndex,
    pub(super) recoveries: Recoveries,
    pub(super) blocked: BlockedLocks,
    pub(super) entries: EntryCount,
    pub(super) owners: Owners,
    /// Number of parking sessions, including dead ones.
    pub(super) parking_count: usize,
    /// The locks that are waiting to be claimed.
    pub(super) parked: BTreeSet<LockName>,
    pub(super) reservations: Reservations,
    /// Whether the log has ever contained an op of level 7 or higher. [`Sessions::is_eligible`] depends on it.
    pub(super) has_level_7: bool,
}

/// How a session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// Its client closed it normally, so it retains nothing.
    Closed,
    /// Its lease expired in a tick.
    Expired,
    /// Its client abandoned it. This has the same effect as an expiry.
    Abandoned,
}

impl Session {
    pub(super) fn new(op: u64, now: ServiceTime, open: Open, owner: Owner) -> Session {
        let lease = Duration::from_millis(open.lease_ms).clamp(LEASE_MIN, LEASE_MAX);
        let mut window = Window::default();
        window.raise_floor(RequestNumber(1));
        Session {
            nonce: open.nonce,
            lease,
            deadline_us: now.expiry_after_open(lease),
            dead: false,
            ending: None,
            identity: ClientIdentity {
                client: truncate_identity(open.identity.client),
                host: truncate_identity(open.identity.host),
                pid: open.identity.pid,
            },
            owner,
            parent: None,
            is_evicted: false,
            is_parking: false,
            participation: None,
            entries: 0,
            options: SessionOptions::default(),
            retention: None,
            window,
            last_changed_op: op,
            held: BTreeSet::new(),
            exclusive_count: 0,
            waiting: BTreeMap::new(),
            forced: BTreeMap::new(),
        }
    }

    pub(super) fn lock_delay(&self) -> Duration {
        Duration::from_millis(self.options.lock_delay_ms)
    }

    pub(super) fn is_recovery_required(&self) -> bool {
        self.options.recovery.as_ref().is_some_and(|group| group.required)
    }

    /// Forgets outcomes below the floor. Returns how many.
    fn raise_floor(&mut self, floor: RequestNumber) -> u64 {
        let before = self.window.len();
        self.window.raise_floor(floor);
        before - self.window.len()
    }
}

/// Whether service time has reached a live session's deadline, given in µs.
fn has_expired(deadline_us: u64, now: ServiceTime) -> bool {
    deadline_us <= now.0
}

impl Sessions {
    /// The sessions, as versioned objects for a snapshot.
    pub(super) fn versioned(&mut self) -> &mut Versioned<SessionId, Session> {
        &mut self.by_id
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// The session with this id, if it is live.
    pub(super) fn live(&self, id: SessionId) -> Option<&Session> {
        self.by_id.get(&id).filter(|session| !session.dead)
    }

    /// The session with this id, live or dead.
    pub(super) fn get(&self, id: SessionId) -> Option<&Session> {
        self.by_id.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        self.by_id.get_mut(&id)
    }

    /// The live session that was opened with this nonce.
    pub(super) fn by_nonce(&self, nonce: u128) -> Option<(SessionId, &Session)> {
        let id = *self.nonces.get(&nonce)?;
        self.live(id).map(|session| (id, session))
    }

    /// Whether this group has dead sessions waiting for recovery, and no live session to recover them.
    pub(super) fn is_awaited(&self, group: &GroupName) -> bool {
        self.recoveries.needs_recoverer(group)
    }

    /// All sessions by id, live or dead.
    pub(super) fn iter(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.by_id.iter().map(|(&id, session)| (id, session))
    }

    /// Like [`Sessions::iter`], starting after this session.
    pub(super) fn after(&self, last: Option<SessionId>) -> impl Iterator<Item = (SessionId, &Session)> {
        self.by_id.range((last.map_or(Unbounded, Excluded), Unbounded)).map(|(&id, session)| (id, session))
    }

    /// Opens a session. Its id is the number of the op.
    pub(super) fn open(
        &mut self,
        op: u64,
        now: ServiceTime,
        open: Open,
        mut options: SessionOptions,
        owner: &str,
    ) -> &Session {
        options.lock_delay_ms = options.lock_delay_ms.min(LOCK_DELAY_MAX.as_millis() as u64);
        let session = Session { options, ..Session::new(op, now, open, self.owners.shared(owner)) };
        self.insert(SessionId(op), session)
    }

    /// Inserts a session into all indexes. If a dead session has the same nonce, the nonce now maps to the new session.
    pub(super) fn insert(&mut self, id: SessionId, session: Session) -> &Session {
        if session.dead {
            if !session.is_swept() {
                self.unswept.insert(id);
            }
            if let Some(retention) = &session.retention {
                self.retained.insert(id, retention);
            }
            if let Some((group, recovery)) = session.recovery() {
                self.recoveries.add_to_indexes(group, id, recovery);
            }
        } else {
            if let Some(group) = session.group() {
                self.recoveries.on_joined(group, id);
            }
            self.deadlines.insert((session.deadline_us, id));
            // A repeated open must never return a parking session.
            if !session.is_parking {
                self.nonces.insert(session.nonce, id);
            }
        }
        self.leases.add(&session);
        self.owners.change(&session.owner, |used| used.sessions += u64::from(!session.is_parking));
        self.parking_count += usize::from(session.is_parking);
        self.by_id.entry(id).or_insert(session)
    }

    /// Charges lock entries to the cluster, the session and its owner.
    pub(super) fn charge(&mut self, id: SessionId, entries: u64) {
        self.entries.add(entries);
        let Some(session) = self.by_id.get_mut(&id) else { return };
        session.entries += entries;
        self.owners.change(&session.owner, |used| used.lock_entries += entries);
    }

    /// Undoes [`Sessions::charge`].
    pub(super) fn refund(&mut self, id: SessionId, entries: u64) {
        self.entries.subtract(entries);
        let Some(session) = self.by_id.get_mut(&id) else { return };
        session.entries -= entries;
        self.owners.change(&session.owner, |used| used.lock_entries -= entries);
    }

    /// Records that a session runs within another one. Returns false unless both are live and the parent is older.
    pub(super) fn set_parent(&mut self, op: u64, Nesting { session, parent }: Nesting) -> bool {
        let is_valid = parent < session && self.live(parent).is_some();
        let Some(inner) = self.by_id.get_mut(&session) else { return false };
        if !is_valid || inner.dead {
            return false;
        }
        inner.parent = Some(parent);
        inner.last_changed_op = op;
        true
    }

    /// Gives a live session a new lease and deadline.
    pub(super) fn reschedule(&mut self, op: u64, id: SessionId, lease: Duration, deadline_us: u64) {
        let Some(session) = self.by_id.get_mut(&id) else { return };
        debug_assert!(
            deadline_us >= session.deadline_us || session.is_evicted,
            "L41: only an operator shortens a term"
        );
        self.deadlines.remove(&(session.deadline_us, id));
        self.leases.remove(session);
        session.lease = lease;
        session.deadline_us = deadline_us;
        session.last_changed_op = op;
        self.deadlines.insert((deadline_us, id));
        self.leases.add(session);
    }

    /// Postpones the end of a session's lease, guarantee, lock delay and blocked locks.
    pub(super) fn postpone(&mut self, op: u64, id: SessionId, by_us: u64) {
        let Some(session) = self.by_id.get_mut(&id) else { return };
        session.last_changed_op = op;
        session.postpone_guarantee(by_us);
        if self.deadlines.remove(&(session.deadline_us, id)) {
            session.deadline_us = session.deadline_us.saturating_add(by_us);
            self.deadlines.insert((session.deadline_us, id));
        }
        if let Some(retention) = &mut session.retention {
            self.retained.remove(id, retention);
            retention.until_us = retention.until_us.saturating_add(by_us);
            self.retained.insert(id, retention);
        }
        for (name, forced) in &mut session.forced {
            let Some(until_us) = &mut forced.blocked_until_us else { continue };
            self.blocked.remove(*until_us, id, name);
            *until_us = until_us.saturating_add(by_us);
            self.blocked.insert(*until_us, id, name.clone());
        }
    }

    /// Renews a lease for a keep-alive. Returns false if the session is dead, evicted, parking or unknown.
    ///
    /// `floor` is the client's lowest unanswered request number. The outcomes below it are forgotten.
    pub(super) fn renew(&mut self, op: u64, id: SessionId, floor: RequestNumber, now: ServiceTime) -> bool {
        // A session that an operator has ended must expire (L38). A parking session has no client.
        let Some(session) = self.by_id.get_mut(&id) else { return false };
        if session.dead || session.is_parking || session.is_evicted {
            return false;
        }

        debug_assert!(!has_expired(session.deadline_us, now), "L7: a keep-alive revives session {id}");
        session.last_changed_op = op;
        // Outcomes are stored to answer repeated requests. Each counts as one entry towards the cluster's memory limit.
        let forgotten_outcomes = session.raise_floor(floor);
        self.entries.subtract(forgotten_outcomes);

        let until_us = now.expiry_after_renewal(session.lease);
        // A session's first deadline includes a margin, so it can be later than the new one. A renewal never shortens a
        // lease.
        if until_us > session.deadline_us {
            self.deadlines.remove(&(session.deadline_us, id));
            self.deadlines.insert((until_us, id));
            session.deadline_us = until_us;
        }
        true
    }

    /// Raises a live session's floor to that of an incoming request.
    pub(super) fn advance_request_floor(&mut self, op: u64, id: SessionId, floor: RequestNumber) {
        if let Some(session) = self.by_id.get_mut(&id).filter(|session| !session.dead) {
            session.last_changed_op = op;
            self.entries.subtract(session.raise_floor(floor));
        }
    }

    /// Remembers the outcome of a live session's request.
    pub(super) fn record(&mut self, id: SessionId, number: RequestNumber, done: RequestRecord) {
        if let Some(session) = self.by_id.get_mut(&id).filter(|session| !session.dead) {
            debug_assert!(number >= session.window.floor(), "L20: a request below the floor was executed");
            let before = session.window.len();
            session.window.record(number, done);
            self.entries.add(session.window.len() - before);
        }
    }

    /// Counts the locks, places and outcomes of sessions loaded from a snapshot. `others` is the number of entries that
    /// belong to no session.
    pub(super) fn count_entries(&mut self, others: u64) {
        self.entries = EntryCount::new(others + self.iter().map(|(_, session)| session.window.len()).sum::<u64>());
        let entries = |session: &Session| session.held.len() as u64 + PLACE_ENTRIES * session.waiting.len() as u64;
        for (id, entries) in self.iter().map(|(id, session)| (id, entries(session))).collect::<Vec<_>>() {
            self.charge(id, entries);
        }
    }

    /// Ends all expired sessions. Returns how many there were, and the locks that [`Sessions::end`] returned for them.
    /// Parking sessions are only counted in `unclaimed`.
    pub(super) fn expire(
        &mut self,
        op: u64,
        now: ServiceTime,
        statistics: &mut Statistics,
        unclaimed: &mut u64,
    ) -> (u64, Vec<(SessionId, LockName)>) {
        let mut expired = 0;
        let mut forced = Vec::new();
        while let Some(&(_, id)) = self.deadlines.first().filter(|(deadline_us, _)| has_expired(*deadline_us, now)) {
            if self.is_parking(id) {
                *unclaimed += u64::from(self.get(id).is_some_and(Session::has_ticket));
            } else {
                statistics.lost_locks += self.get(id).map_or(0, |session| session.held.len() as u64);
                expired += 1;
            }
            forced.extend(self.end(op, id, Ending::Expired, now));
        }
        statistics.expired_sessions += expired;
        (expired, forced)
    }

    /// Ends a session, or does nothing if it is dead or unknown. Returns the forcibly released, blocked locks that must
    /// not wait for the lock delay. The caller must release them in the same op, after ending all the sessions that die
    /// in this op.
    pub(super) fn end(
        &mut self,
        op: u64,
        id: SessionId,
        ending: Ending,
        now: ServiceTime,
    ) -> Vec<(SessionId, LockName)> {
        // Remove the session from the reservation indexes first, because `unindex_participant` ignores dead sessions.
        self.unindex_participant(id);
        let Some(session) = self.by_id.get_mut(&id).filter(|session| !session.dead) else { return Vec::new() };
        session.dead = true;
        session.ending = Some(ending);
        session.last_changed_op = op;
        // A dead session does not answer repeated requests, so it needs no outcomes.
        let outcomes = std::mem::take(&mut session.window);
        self.entries.subtract(outcomes.len());

        // Its exclusive locks can stay held for a lock delay, or until its group has recovered its work (L25).
        session.retention = retention_of(session, ending, now);
        if let Some(group) = session.group() {
            self.recoveries.on_left(group, id);
        }
        if let Some(retention) = &session.retention {
            self.retained.insert(id, retention);
        }
        if session.recovery().is_some() {
            self.recoveries.on_died(id);
        }

        // A forcibly released lock was only blocked for this session's lease, so it must not wait for the lock delay.
        // The sweep skips exclusive locks during that delay, so the caller has to release it. In all other cases the
        // sweep frees it, after the recovery if there is one.
        let has_only_lock_delay = session.retention.as_ref().is_some_and(|retention| retention.recovery.is_none());
        let mut released = Vec::new();
        for (name, forced) in std::mem::take(&mut session.forced) {
            let Some(until_us) = forced.blocked_until_us else { continue };
            self.blocked.remove(until_us, id, &name);
            if has_only_lock_delay && forced.mode == Mode::Exclusive {
                released.push((id, name));
            }
        }

        self.deadlines.remove(&(session.deadline_us, id));
        self.unswept.insert(id);
        released
    }

    /// The next dead session to sweep.
    pub(super) fn first_unswept(&self) -> Option<SessionId> {
        self.unswept.first().copied()
    }

    /// Ends a dead session's retention, so that it is swept again.
    pub(super) fn end_retention(&mut self, op: u64, id: SessionId) {
        let Some(session) = self.by_id.get_mut(&id) else { return };
        if let Some((group, recovery)) = session.recovery() {
            self.recoveries.remove(group, id, recovery);
        }
        let Some(retention) = session.retention.take() else { return };
        session.last_changed_op = op;
        self.retained.remove(id, &retention);
        self.unswept.insert(id);
    }

    /// Records that the sweep skipped a retained lock.
    pub(super) fn record_sweep_skip(&mut self, op: u64, id: SessionId, name: LockName) {
        let Some(session) = self.by_id.get_mut(&id) else { return };
        session.last_changed_op = op;
        if let Some(retention) = &mut session.retention {
            retention.sweep_progress = SweepProgress::UpTo(name);
        }
    }

    /// Called when the sweep reaches the end of a dead session's locks. If none are left, there is nothing to recover
    /// and the session is removed.
    pub(super) fn finish_sweep(&mut self, op: u64, id: SessionId) {
        let Some(session) = self.by_id.get_mut(&id) else { return };
        session.last_changed_op = op;
        if session.held.is_empty() {
            self.end_retention(op, id);
            return self.remove(id);
        }
        if let Some(retention) = &mut session.retention {
            retention.sweep_progress = SweepProgress::All;
        }
        self.unswept.remove(&id);
    }

    /// Removes a dead session that neither holds nor waits for a lock.
    fn remove(&mut self, id: SessionId) {
        let Entry::Occupied(entry) = self.by_id.entry(id) else { return };
        let session = entry.remove();
        assert!(
            session.dead && session.held.is_empty() && session.waiting.is_empty() && session.retention.is_none(),
            "session {id} is removed while it is live or has locks"
        );
        self.unswept.remove(&id);
        self.owners.change(&session.owner, |used| used.sessions -= u64::from(!session.is_parking));
        self.parking_count -= usize::from(session.is_parking);
        if self.nonces.get(&session.nonce) == Some(&id) {
            self.nonces.remove(&session.nonce);
        }
        self.leases.remove(&session);
    }
}

/// Truncates a string at a character boundary.
fn truncate_identity(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(IDENTITY_MAX_BYTES));
    text.shrink_to_fit();
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_client_name_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate_identity("é".repeat(200)).len(), 254);
        assert_eq!(truncate_identity("short".into()), "short");
    }
}
