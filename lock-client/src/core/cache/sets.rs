//! A lock as part of a lock set: several locks that a user acquires atomically.
//!
//! While a set waits, the client holds none of its locks. Each lock waits until the set is first in its local queue,
//! gives back its grant if it has one, and reports that it is ready. When all locks are ready, the client sends one
//! request for all of them, so no other request about these locks is unanswered (L13). Because a set joins all of its
//! queues in one step, two sets have the same order in every queue and never wait for each other.
//!
//! The server grants the whole set in one op. If one lock loses its place or its grant, the set *dissolves*: the user
//! leaves the other locks and starts again. The user therefore never waits for one lock in the set while holding
//! another.

use lock_protocol::{Mode, RequestNumber};

use super::{CachedLock, Effect, LocalWaiter, State, Step, WaiterId, Want};

/// A lock set that a local user is waiting for, numbered in the order in which the sets joined their queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SetId(pub u64);

impl<W> CachedLock<W> {
    /// Queues a local user for the lock as part of a set. The caller must add the user to the queues of all locks in
    /// the set before doing anything else with them.
    pub fn join(&mut self, set: SetId, mode: Mode, waiter: W, step: &mut Step<'_, W>) -> WaiterId {
        self.enqueue(mode, Want::Set(set), waiter, step)
    }

    /// Whether the lock is ready for the set's request: the set is first in the queue, and the session neither holds
    /// nor has requested the lock.
    pub fn is_gathered(&self, set: SetId) -> bool {
        self.state == State::Gathering { set }
    }

    /// Records the number of the request for the whole set.
    pub fn asked(&mut self, set: SetId, number: RequestNumber) {
        if self.is_gathered(set)
            && let Some(front) = self.waiters.front()
        {
            self.early_revoke = None;
            self.state = State::Asking { number, mode: front.mode, queued: false };
            self.assembling_set = Some(set);
        }
    }

    pub(super) fn gather(&mut self, set: SetId, step: &mut Step<'_, W>) {
        self.state = State::Gathering { set };
        step.effects.push(Effect::Ready { set });
    }

    /// The mode that the first waiter wants. `None` for a set or a claimer, which needs a request of
    /// its own.
    pub(super) fn wanted_mode(&self) -> Option<Mode> {
        self.waiters.front().filter(|waiter| waiter.want == Want::Any).map(|waiter| waiter.mode)
    }

    pub(super) fn front_set(&self) -> Option<SetId> {
        if let Want::Set(set) = self.waiters.front()?.want { Some(set) } else { None }
    }

    /// Whether the set that requested the lock has stopped waiting for it.
    pub(super) fn is_abandoned_by_set(&self) -> bool {
        self.assembling_set.is_some() && self.front_set() != self.assembling_set
    }

    /// Dissolves the set that requested the lock, if it cannot get the grant.
    pub(super) fn end_assembly(&mut self, step: &mut Step<'_, W>) {
        if self.assembling_set.is_none() {
            return;
        }
        let is_set_waiting = self.front_set() == self.assembling_set;
        match self.state {
            State::Asking { .. } => return,
            State::Held { .. } if is_set_waiting => return,
            _ => {}
        }

        self.assembling_set = None;
        if is_set_waiting && let Some(LocalWaiter { waiter, .. }) = self.waiters.pop_front() {
            step.effects.push(Effect::Dissolve { waiter });
        }
    }
}
