//! Lock sets: several locks that are acquired in one step.
//!
//! A set waits in the queue of each of its locks at the same place, which is the number of its op. While waiting, it
//! holds nothing and blocks later waiters that conflict with it. It is granted in the op after which no holder or
//! earlier waiter conflicts with it in any of its queues.
//!
//! # Why every waiter is served, if no session waits while it holds a lock
//!
//! Consider the waiter with the lowest place across all queues. Only holders can block it, and they are asked to
//! release, which they do once their users have finished. That waiter is then granted its locks, and the next one has
//! the lowest place. Two sets cannot wait for each other, because the same one is ahead in every queue that they share.
//!
//! This argument can fail if a session holds one lock while waiting for another, just as it can when locks are acquired
//! one by one, and a fixed name order does not help here. For example, P is using `b`, and Q's set of `a` and `b` is
//! first in the queue for `a`. If P now asks for `a`, then Q waits for P and P waits behind Q, although `a` is free.
//! Letting P overtake the set would allow many sessions like P to starve sets, so applications have to avoid this, and
//! `docs/concepts/guarantees.md` explains how.
//!
//! # Why no set is forgotten
//!
//! A set becomes free either in its own op or through a change to one of its queues. Every change ends in
//! [`super::table::pass_on`], which notes each set that this queue blocked before the change and no longer blocks.
//! [`Table::settle_sets`] examines all of them before the op ends. Sets that the queue did not block before are waiting
//! for another lock and may number in the thousands, so they are not examined again. Later waiters cannot block a set,
//! so each queue frees a set only once.
//!
//! A set whose session is dead is never granted. Like a dead holder, it blocks others until a sweep removes it. If
//! other ops removed such sets, a single op might have to clean up after all the sessions that died together.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use lock_protocol::history::Ended;
use lock_protocol::{FencingToken, LockName, LockSet, Mode, RequestNumber, SessionId};

use super::effects::Effect;
use super::lock::{FullLock, Grant, Lock};
use super::queue::{Queue, Waiter};
use super::steps::step;
use super::table::{Acquired, OpContext, Table, pass_on};

/// The waiting lock sets, by place.
#[derive(Clone, Debug, Default)]
pub(super) struct Sets(BTreeMap<u64, LockSet>);

impl Sets {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn take(&mut self, place: u64) -> Option<LockSet> {
        self.0.remove(&place)
    }
}

impl Table {
    /// Acquires all of these locks, or joins all their queues. The session must not hold or be waiting for any of them.
    pub(super) fn acquire_all(
        &mut self,
        context: &mut OpContext<'_>,
        session: SessionId,
        acquire: RequestNumber,
        set: &LockSet,
    ) -> Acquired {
        let place = context.op;
        let since_us = context.now_us;
        self.sets.0.insert(place, set.clone());
        context.own_acquire = Some((session, acquire));
        context.sets_to_check.insert(place);
        for (name, mode) in set.iter() {
            let mut entry = match self.locks.entry(name.clone()) {
                Entry::Occupied(entry) => entry,
                Entry::Vacant(entry) => entry.insert_entry(Lock::Full(Box::new(FullLock::unheld(place)))),
            };
            let shared_name = entry.key().clone();
            let before = entry.get().before_change();
            let lock = entry.get_mut().make_full(context.op);
            lock.queue.join(place, Waiter { session, acquire, mode, since_us, is_set: true });
            context.add_waiter(session, shared_name);
            pass_on(lock, name, context, before, Vec::new());
        }
        self.settle_sets(context);

        let is_granted = !self.sets.0.contains_key(&place);
        if is_granted {
            return Acquired::Granted { token: FencingToken(place), others_waiting: false };
        }
        for (name, mode) in set.iter() {
            context.report_waiting(name, session, mode);
        }
        Acquired::Queued
    }

    /// Grants each lock set that this op has freed, and then reports all of this op's grants, because only then is it
    /// certain which sessions are waiting behind them.
    pub(super) fn settle_sets(&mut self, context: &mut OpContext<'_>) {
        // `context.sets` holds the places of the sets that one of their locks has stopped blocking, oldest first.
        while let Some(place) = context.sets_to_check.pop_first() {
            // This op may have granted or removed the set since it was noted.
            let Some(set) = self.sets.0.get(&place) else { continue };
            // A dead session is not eligible. From cluster level 7 on, neither is one that an operator is ending.
            let is_eligible = context.sessions.is_eligible(self.session_at(set.first(), place));
            if is_eligible && set.iter().all(|(name, mode)| self.is_free(name, place, mode)) {
                self.grant_set(context, place);
            }
        }

        for (name, grant) in std::mem::take(&mut context.unreported_grants) {
            // The acquire that this op executes gets its grant in the reply, and needs no notice.
            if context.own_acquire != Some((grant.session, grant.acquire)) {
                let others_waiting = self.get(&name).is_some_and(|lock| lock.others_waiting(grant.mode()));
                let session = grant.session;
                let acquire = grant.acquire;
                let token = grant.token();
                context.effects.report(|| Effect::Granted { session, name, acquire, token, others_waiting });
            }
        }
    }

    fn session_at(&self, name: &LockName, place: u64) -> SessionId {
        let waiter = self.get(name).and_then(Lock::queue).and_then(|queue| queue.at(place));
        waiter.unwrap_or_else(|| panic!("the lock set at {place} does not wait for '{name}'")).session
    }

    /// Whether no holder and no earlier waiter of this lock conflicts with the set at this place.
    fn is_free(&self, name: &LockName, place: u64, mode: Mode) -> bool {
        step();
        let Some(Lock::Full(lock)) = self.get(name) else { return false };
        lock.admits(mode) && !lock.queue.is_blocked(place, mode)
    }

    fn grant_set(&mut self, context: &mut OpContext<'_>, place: u64) {
        let Some(set) = self.sets.take(place) else { return };
        for (name, mode) in set.iter() {
            let lock = self.locks.get_mut(name);
            let lock = lock.unwrap_or_else(|| panic!("the lock set at {place} waits for '{name}', which has no queue"));
            let before = lock.before_change();
            let lock = lock.make_full(context.op);
            let waiter = lock.queue.leave(place);
            let waiter = waiter.unwrap_or_else(|| panic!("the lock set at {place} does not wait for '{name}'"));
            context.note_wait(name, lock, place, &waiter, Ended::Granted);
            let (shared_name, _) = context.remove_waiter(waiter.session, name);
            let token = FencingToken(context.op);
            let grant = Grant::new(waiter.session, waiter.acquire, context.now_us, token, mode);
            debug_assert!(lock.admits(mode), "L19: a lock set gets '{name}' while it is in use");
            lock.holders.insert(waiter.session, grant);
            context.report_grant(name, &grant);
            context.add_holder(waiter.session, shared_name, mode);
            context.record_wait(&waiter);
            pass_on(lock, name, context, before, vec![grant]);
            self.remove_or_compact(name);
        }
    }

    /// Derives the lock sets from the queues of a snapshot.
    ///
    /// # Errors
    /// Fails if the queues contradict each other.
    pub(super) fn derive_sets(&mut self) -> Result<(), &'static str> {
        let mut found: BTreeMap<u64, (Waiter, Vec<(LockName, Mode)>)> = BTreeMap::new();
        for (name, lock) in self.locks.iter() {
            let queue = lock.queue().into_iter().flat_map(Queue::iter);
            for (place, waiter) in queue.filter(|(_, waiter)| waiter.is_set) {
                let (first, locks) = found.entry(place).or_insert_with(|| (*waiter, Vec::new()));
                if (first.session, first.acquire) != (waiter.session, waiter.acquire) {
                    return Err("one place in two queues belongs to two sessions");
                }
                locks.push((name.clone(), waiter.mode));
            }
        }
        for (place, (_, locks)) in found {
            let set = LockSet::try_from(locks).map_err(|_| "a lock set has too many locks")?;
            self.sets.0.insert(place, set);
        }
        Ok(())
    }
}
