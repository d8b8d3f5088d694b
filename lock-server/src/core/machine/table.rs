//! The lock table: who holds each lock, who waits for it, and who gets it next.
//!
//! Every change that frees a lock, or part of it, ends in [`pass_on`] within the same op. That function keeps granting
//! the lock to the head of the queue until it reaches a waiter that conflicts with the holders. The queue is thus
//! served in order, no waiter overtakes an exclusive one, and shared waiters at the head are granted together. If the
//! head's session is not eligible, the waiter is removed instead. Lock sets wait in the same queues; see `sets.rs`. A
//! reserved lock does not follow its queue; see `reservations/borrowing.rs`.

use std::collections::BTreeSet;
use std::collections::btree_map::{Entry, VacantEntry};
use std::ops::Bound;

use lock_protocol::history::Ended;
use lock_protocol::{FencingToken, LockName, LockSet, Mode, RequestNumber, SessionId};

use super::effects::Effects;
use super::limits::PLACE_ENTRIES;
use super::lock::{FullLock, Grant, Lock, LockBefore};
use super::queue::{Queue, Waiter};
use super::sessions::{Session, Sessions};
use super::sets::Sets;
use super::statistics::Statistics;
use super::values::GrantValue;
use super::versioned::Versioned;

/// The locks that are held or waited for.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    pub(super) locks: Versioned<LockName, Lock>,
    pub(super) sets: Sets,
}

/// The op that changes the table, and the parts of the machine that change with it.
pub(super) struct OpContext<'a> {
    pub(super) sessions: &'a mut Sessions,
    pub(super) effects: &'a mut Effects,
    pub(super) statistics: &'a mut Statistics,
    /// Number of the op.
    pub(super) op: u64,
    /// Service time, in µs.
    pub(super) now_us: u64,
    /// The acquire that this op executes. Its session learns of the grant from the reply rather than from a notice.
    pub(super) own_acquire: Option<(SessionId, RequestNumber)>,
    /// Places of lock sets that this op may have freed.
    pub(super) sets_to_check: BTreeSet<u64>,
    /// Grants made by this op whose sessions have not been told yet.
    pub(super) unreported_grants: Vec<(LockName, Grant)>,
}

/// The outcome of an acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Acquired {
    Granted { token: FencingToken, others_waiting: bool },
    Queued,
}

/// How a session relates to a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    Holds(Grant),
    Waits { acquire: RequestNumber },
    Neither,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    pub(super) fn get(&self, name: &LockName) -> Option<&Lock> {
        self.locks.get(name)
    }

    /// Whether a new acquire of this lock has to wait.
    pub(super) fn must_queue(&self, name: &LockName, mode: Mode) -> bool {
        self.get(name).is_some_and(|lock| lock.must_queue(mode))
    }

    /// The locks from `start` on, by name.
    pub(super) fn from(&self, start: Bound<LockName>) -> impl Iterator<Item = (&LockName, &Lock)> {
        self.locks.range((start, Bound::Unbounded))
    }

    /// Builds the table from a snapshot's locks, which are in order.
    pub(super) fn restored(locks: Vec<(LockName, Lock)>) -> Table {
        Table { locks: Versioned::restored(locks), sets: Sets::default() }
    }

    /// How the session relates to the lock. `place` is the session's place in the queue, according to its own index.
    pub(super) fn relation(&self, session: SessionId, name: &LockName, place: Option<u64>) -> Relation {
        let Some(lock) = self.locks.get(name) else { return Relation::Neither };
        if let Some(grant) = lock.holder(session) {
            return Relation::Holds(*grant);
        }
        match place.and_then(|place| lock.queue()?.at(place)) {
            Some(waiter) => Relation::Waits { acquire: waiter.acquire },
            None => Relation::Neither,
        }
    }

    /// Acquires the lock, or joins its queue. The session must not hold the lock or be waiting for it.
    pub(super) fn acquire(
        &mut self,
        context: &mut OpContext<'_>,
        session: SessionId,
        name: LockName,
        acquire: RequestNumber,
        mode: Mode,
    ) -> Acquired {
        let since_us = context.now_us;
        match self.locks.entry(name) {
            Entry::Vacant(entry) => grant_free(entry, context, session, acquire, mode),
            Entry::Occupied(mut entry) => {
                // A clone of the key shares its allocation, so each name is stored once, however
                // many indexes contain it.
                let name = entry.key().clone();
                let before = entry.get().before_change();
                let lock = entry.get_mut().make_full(context.op);
                lock.queue.join(context.op, Waiter { session, acquire, mode, since_us, is_set: false });
                context.add_waiter(session, name.clone());
                context.own_acquire = Some((session, acquire));
                pass_on(lock, &name, context, before, Vec::new());
                entry.get_mut().compact();
                self.settle_sets(context);
                self.acquire_outcome(context, session, &name, mode)
            }
        }
    }

    /// Acquires the lock if it has no holders or waiters, and otherwise changes nothing.
    pub(super) fn acquire_free(
        &mut self,
        context: &mut OpContext<'_>,
        session: SessionId,
        name: &LockName,
        acquire: RequestNumber,
        mode: Mode,
    ) -> Option<Acquired> {
        let Entry::Vacant(entry) = self.locks.entry(name.clone()) else { return None };
        Some(grant_free(entry, context, session, acquire, mode))
    }

    /// Releases the session's grant, requeues the session if requested, and passes the lock on. The session must hold
    /// the lock. The requeue comes first, so that the next holder is told whether others are waiting.
    pub(super) fn release(
        &mut self,
        context: &mut OpContext<'_>,
        session: SessionId,
        name: &LockName,
        requeue: Option<(RequestNumber, Mode)>,
    ) -> Option<Acquired> {
        let Entry::Occupied(mut entry) = self.locks.entry(name.clone()) else {
            panic!("session {session} releases '{name}', which is free")
        };
        let shared_name = entry.key().clone();

        // A reserved lock must reach `pass_on` even without waiters, because it returns to its reservation (L43).
        if context.sessions.reservations.of_lock(name).is_some() {
            entry.get_mut().make_full(context.op);
        }
        let lock = match entry.get_mut() {
            Lock::Simple(grant) => {
                context.remove_holder(session, name, grant, None);
                entry.remove();
                let (acquire, mode) = requeue?;
                return Some(self.acquire(context, session, shared_name, acquire, mode));
            }
            Lock::Full(lock) => lock,
        };
        let before = lock.before_change();
        lock.last_changed_op = context.op;
        context.end_grant(lock, session, name);
        if let Some((acquire, mode)) = requeue {
            let since_us = context.now_us;
            lock.queue.join(context.op, Waiter { session, acquire, mode, since_us, is_set: false });
            context.add_waiter(session, shared_name);
            context.own_acquire = Some((session, acquire));
        }
        pass_on(lock, name, context, before, Vec::new());
        self.remove_or_compact(name);
        self.settle_sets(context);
        requeue.map(|(_, mode)| self.acquire_outcome(context, session, name, mode))
    }

    /// Leaves the queue, or all of a lock set's queues. This can unblock shared waiters behind an exclusive one.
    pub(super) fn leave(&mut self, context: &mut OpContext<'_>, session: SessionId, name: &LockName) {
        self.leave_without_settling(context, session, name);
        self.settle_sets(context);
    }

    /// Leaves the queue of each of these locks that the session is waiting for, whichever request joined it.
    pub(super) fn leave_all_queues(&mut self, context: &mut OpContext<'_>, session: SessionId, set: &LockSet) {
        for (name, _) in set.iter() {
            if context.sessions.get(session).is_some_and(|entry| entry.waiting.contains_key(name)) {
                self.leave_without_settling(context, session, name);
            }
        }
        self.settle_sets(context);
    }

    /// Like [`Table::leave`], but the caller has to call [`Table::settle_sets`] afterwards.
    fn leave_without_settling(&mut self, context: &mut OpContext<'_>, session: SessionId, name: &LockName) {
        let place = context.session(session).waiting.get(name).copied();
        let place = place.unwrap_or_else(|| panic!("session {session} leaves the queue of '{name}' without waiting"));
        match self.sets.take(place) {
            Some(set) => {
                for (name, _) in set.iter() {
                    self.leave_one(context, session, name);
                }
            }
            None => self.leave_one(context, session, name),
        }
    }

    fn leave_one(&mut self, context: &mut OpContext<'_>, session: SessionId, name: &LockName) {
        let (_, place) = context.remove_waiter(session, name);
        context.report_wait_ended(name, session);
        let lock = self.locks.get_mut(name);
        let lock = lock.unwrap_or_else(|| panic!("session {session} waits for '{name}', which has no queue"));
        let before = lock.before_change();
        let lock = lock.make_full(context.op);
        let left = lock.queue.leave(place).filter(|waiter| waiter.session == session);
        let left = left.unwrap_or_else(|| panic!("place {place} of '{name}' is another session's"));
        context.note_wait(name, lock, place, &left, Ended::GaveUp);
        pass_on(lock, name, context, before, Vec::new());
        self.remove_or_compact(name);
    }

    /// Removes the lock if it has no holders or waiters, and converts it back to the short form if possible.
    pub(super) fn remove_or_compact(&mut self, name: &LockName) {
        if let Entry::Occupied(mut entry) = self.locks.entry(name.clone()) {
            match entry.get_mut() {
                Lock::Full(lock) if lock.holders.is_empty() && lock.queue.is_empty() => drop(entry.remove()),
                lock => lock.compact(),
            }
        }
    }

    /// The outcome of the session's acquire at the end of this op.
    fn acquire_outcome(
        &self,
        context: &mut OpContext<'_>,
        session: SessionId,
        name: &LockName,
        mode: Mode,
    ) -> Acquired {
        if let Some(lock) = self.locks.get(name)
            && let Some(grant) = lock.holder(session)
        {
            return Acquired::Granted { token: grant.token(), others_waiting: lock.others_waiting(mode) };
        }
        context.report_waiting(name, session, mode);
        Acquired::Queued
    }

    /// Downgrades the session's exclusive grant, and grants the lock to shared waiters at the head of the queue.
    pub(super) fn downgrade(&mut self, context: &mut OpContext<'_>, session: SessionId, name: &LockName) {
        let lock = self.locks.get_mut(name);
        let lock = lock.unwrap_or_else(|| panic!("session {session} downgrades '{name}', which is free"));
        let before = lock.before_change();
        let full = lock.make_full(context.op);
        let grant = full.holders.get_mut(&session);
        let grant = grant.unwrap_or_else(|| panic!("session {session} downgrades '{name}' without holding it"));
        *grant = grant.downgraded();
        context.report_downgrade(name, session, grant.token());
        context.session(session).exclusive_count -= 1;
        pass_on(full, name, context, before, Vec::new());
        // A queued lock set may still be waiting for another lock. The demand is then unchanged, but this grant no
        // longer blocks the set.
        if full.demand().target(Mode::Shared).is_none() {
            context.effects.withdraw_revoke(session, name);
        }
        lock.compact();
        self.settle_sets(context);
    }

    /// Replaces the session's shared grant with an exclusive one for the request `acquire`. Returns `None` and changes
    /// nothing if another session, even a dead one, holds the lock or is waiting for it.
    pub(super) fn upgrade(
        &mut self,
        context: &mut OpContext<'_>,
        session: SessionId,
        name: &LockName,
        acquire: RequestNumber,
    ) -> Option<FencingToken> {
        let lock = self.locks.get_mut(name);
        let lock = lock.unwrap_or_else(|| panic!("session {session} upgrades '{name}', which is free"));
        let grant = lock.holder(session).copied();
        let grant = grant.unwrap_or_else(|| panic!("session {session} upgrades '{name}' without holding it"));

        // An upgrade never waits, because two holders that both upgrade would wait for each other (L15).
        let is_only_holder = lock.holders().nth(1).is_none();
        let is_queue_empty = lock.queue().is_none_or(Queue::is_empty);
        if !is_only_holder || !is_queue_empty {
            return None;
        }

        // The shared grant ends, and its published value with it (L27).
        context.record_end(&grant);
        match lock {
            Lock::Simple(_) => context.note_hold(name, None, &grant, false, Ended::Upgraded),
            Lock::Full(full) => {
                context.note_hold(name, Some(full), &grant, false, Ended::Upgraded);
                context.remove_value(full, session);
            }
        }

        context.statistics.granted_at_once += 1;
        context.session(session).exclusive_count += 1;
        let token = FencingToken(context.op);
        let grant = Grant::new(session, acquire, context.now_us, token, Mode::Exclusive);
        *lock = Lock::Simple(grant);
        context.report_grant(name, &grant);
        Some(token)
    }

    /// Sets the value of the session's grant. The session must hold the lock.
    pub(super) fn publish(&mut self, op: u64, session: SessionId, name: &LockName, value: GrantValue) {
        let lock = self.locks.get_mut(name);
        let lock = lock.unwrap_or_else(|| panic!("session {session} publishes a value with '{name}', which is free"));
        lock.make_full(op).values.insert(session, value);
    }

    /// Derives the revoke index from the locks.
    pub(super) fn derive_revokes(&self, effects: &mut Effects) {
        let unheld = FullLock::unheld(0).before_change();
        for (name, lock) in self.locks.iter() {
            if let Lock::Full(lock) = lock {
                effects.update_revokes(name, lock, unheld, &[]);
            }
        }
    }
}

fn grant_free(
    entry: VacantEntry<'_, LockName, Lock>,
    context: &mut OpContext<'_>,
    session: SessionId,
    acquire: RequestNumber,
    mode: Mode,
) -> Acquired {
    let token = FencingToken(context.op);
    let shared_name = entry.key().clone();
    let grant = Grant::new(session, acquire, context.now_us, token, mode);
    entry.insert(Lock::Simple(grant));
    context.report_grant(&shared_name, &grant);
    context.add_holder(session, shared_name, mode);
    context.statistics.granted_at_once += 1;
    Acquired::Granted { token, others_waiting: false }
}

/// Grants the lock from the head of the queue for as long as the holders allow it, and updates the revokes. `before`
/// describes the lock before the caller changed it, and `granted` contains the grants that this op has already made.
/// Lock sets are not granted here: if the change has freed any, [`Table::settle_sets`] examines them later in the op.
pub(super) fn pass_on(
    lock: &mut FullLock,
    name: &LockName,
    context: &mut OpContext<'_>,
    before: LockBefore,
    mut granted: Vec<Grant>,
) {
    let token = FencingToken(context.op);
    // A reserved lock gets its exclusive holder first, so the loop cannot grant it to another waiter (L43).
    granted.extend(context.pass_reserved(lock, name));

    while let Some((place, head)) = next_single(lock) {
        // A dead session is not eligible. From cluster level 7 on, neither is one that an operator is ending. Its
        // waiter leaves the queue without a grant, even if the lock is held.
        let is_eligible = context.sessions.is_eligible(head.session);
        if is_eligible && !lock.admits(head.mode) {
            break;
        }

        lock.queue.leave(place);
        // `note_wait` adds a long wait to the history. `record_wait` below updates the statistics.
        context.note_wait(name, lock, place, &head, if is_eligible { Ended::Granted } else { Ended::GaveUp });
        // `shared_name` equals `name`. The holder's entry reuses its allocation.
        let (shared_name, _) = context.remove_waiter(head.session, name);
        if is_eligible {
            let grant = Grant::new(head.session, head.acquire, context.now_us, token, head.mode);
            lock.holders.insert(head.session, grant);
            context.report_grant(name, &grant);
            context.add_holder(head.session, shared_name, head.mode);
            context.record_wait(&head);
            granted.push(grant);
        } else {
            context.report_wait_ended(name, head.session);
        }
    }

    // `settle_sets` grants the freed sets and notifies the new holders, once the op has changed all its locks.
    context.sets_to_check.extend(lock.unblocked_sets(before));
    context.unreported_grants.extend(granted.iter().map(|grant| (name.clone(), *grant)));
    // Updates the revokes, which ask the holders to release or downgrade the lock for the remaining waiters.
    context.effects.update_revokes(name, lock, before, &granted);
}

/// Returns the first waiter that does not belong to a lock set, with its place in the queue. Returns `None` if there is
/// no such waiter, or if an earlier set blocks it. A shared set blocks only exclusive waiters.
fn next_single(lock: &FullLock) -> Option<(u64, Waiter)> {
    let (place, waiter) = lock.queue.first_single()?;
    if lock.queue.is_blocked(place, waiter.mode) {
        return None;
    }
    Some((place, *waiter))
}

/// These methods keep each session's own index of its locks and queues up to date.
impl OpContext<'_> {
    fn record_end(&mut self, grant: &Grant) {
        self.statistics.holds.record(self.now_us.saturating_sub(grant.since_us));
    }

    /// Records how long a waiter waited until it was granted the lock.
    pub(super) fn record_wait(&mut self, waiter: &Waiter) {
        let has_joined_in_this_op = self.own_acquire == Some((waiter.session, waiter.acquire));
        if has_joined_in_this_op {
            self.statistics.granted_at_once += 1;
        } else {
            self.statistics.waits.record(self.now_us.saturating_sub(waiter.since_us));
        }
    }

    pub(super) fn add_holder(&mut self, session: SessionId, name: LockName, mode: Mode) {
        debug_assert!(
            self.sessions.may_hold(session, &name),
            "L43: the reserved lock '{name}' goes to session {session}"
        );
        self.sessions.charge(session, 1);
        let session = self.session(session);
        debug_assert!(!session.dead, "L7: '{name}' is granted to a dead session");
        session.exclusive_count += u64::from(mode == Mode::Exclusive);
        assert!(session.held.insert(name), "a session holds a lock twice");
    }

    /// Ends a grant, along with its value and its revoke, without passing the lock on.
    pub(super) fn end_grant(&mut self, lock: &mut FullLock, session: SessionId, name: &LockName) {
        let grant = lock.holders.remove(&session);
        let grant = grant.unwrap_or_else(|| panic!("session {session} releases '{name}' without holding it"));
        self.remove_holder(session, name, &grant, Some(lock));
        self.remove_value(lock, session);
        self.effects.withdraw_revoke(session, name);
    }

    fn remove_holder(&mut self, session: SessionId, name: &LockName, grant: &Grant, lock: Option<&FullLock>) {
        self.record_end(grant);
        self.report_end(name, session, grant.token());
        self.sessions.refund(session, 1);
        let session = self.session(session);
        session.exclusive_count -= u64::from(grant.mode() == Mode::Exclusive);
        assert!(session.held.remove(name), "'{name}' is released by a session that does not hold it");
        let is_dead = session.dead;
        if session.has_ticket() {
            self.sessions.remove_parked(grant.session, name);
        }
        self.note_hold(name, lock, grant, is_dead, Ended::Released);
    }

    fn remove_value(&mut self, lock: &mut FullLock, session: SessionId) {
        if let Some(value) = lock.values.remove(&session) {
            self.sessions.refund(session, value.entries());
        }
    }

    pub(super) fn add_waiter(&mut self, session: SessionId, name: LockName) {
        let op = self.op;
        self.statistics.waiters += 1;
        self.sessions.charge(session, PLACE_ENTRIES);
        assert!(self.session(session).waiting.insert(name, op).is_none(), "a session waits twice for a lock");
    }

    /// Returns the name in its shared allocation, and the place.
    pub(super) fn remove_waiter(&mut self, session: SessionId, name: &LockName) -> (LockName, u64) {
        self.statistics.waiters -= 1;
        self.sessions.refund(session, PLACE_ENTRIES);
        let waiting = self.session(session).waiting.remove_entry(name);
        waiting.unwrap_or_else(|| panic!("session {session} leaves the queue of '{name}' without waiting in it"))
    }

    fn session(&mut self, session: SessionId) -> &mut Session {
        let op = self.op;
        let entry = self.sessions.get_mut(session);
        let entry = entry.unwrap_or_else(|| panic!("session {session} has locks or waits, but does not exist"));
        entry.last_changed_op = op;
        entry
    }
}
