//! One lock: its grants and its queue.
//!
//! A million locks that are simply held must fit in 200 bytes each, so a lock that has not changed since it was granted
//! uses a short form: one holder, no waiters, and last changed by the op that is its fencing token. Any other lock
//! keeps its data in a box. A [`Lock`] takes only 32 bytes, because the compiler tells the two forms apart by a bit
//! pattern that no grant can have.
//!
//! A *widely held lock* has hundreds of shared holders.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use lock_protocol::{FencingToken, Mode, RequestNumber, SessionId};

use super::queue::Queue;
use super::values::GrantValue;

/// A period in which a session holds a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Grant {
    pub(super) session: SessionId,
    /// Request number of the acquire, or of the release that carried the requeue.
    pub(super) acquire: RequestNumber,
    /// Service time of the grant, in µs.
    pub(super) since_us: u64,
    /// Fencing token and mode, packed as token * 2, plus 1 if exclusive. Tokens are op numbers, at least 1 and below
    /// 2^53.
    token_and_mode: NonZeroU64,
}

impl Grant {
    pub(super) fn new(
        session: SessionId,
        acquire: RequestNumber,
        since_us: u64,
        token: FencingToken,
        mode: Mode,
    ) -> Self {
        let bits = token.0 << 1 | u64::from(mode == Mode::Exclusive);
        let bits = NonZeroU64::new(bits).filter(|_| token.0 != 0 && token.0 >> 63 == 0);
        Grant { session, acquire, since_us, token_and_mode: bits.expect("tokens are op numbers: from 1 to below 2^53") }
    }

    pub(super) fn token(&self) -> FencingToken {
        FencingToken(self.token_and_mode.get() >> 1)
    }

    pub(super) fn mode(&self) -> Mode {
        if self.token_and_mode.get() & 1 == 1 { Mode::Exclusive } else { Mode::Shared }
    }

    /// The same grant in shared mode.
    pub(super) fn downgraded(self) -> Self {
        Grant::new(self.session, self.acquire, self.since_us, self.token(), Mode::Shared)
    }
}

/// A lock that is held or waited for.
#[derive(Clone, Debug)]
pub(super) enum Lock {
    /// The short form: unchanged since its grant.
    Simple(Grant),
    /// The long form: any other lock.
    Full(Box<FullLock>),
}

const _: () = assert!(size_of::<Lock>() == 32);

/// A lock that has several holders, has waiters, or has changed since it was granted.
#[derive(Clone, Debug)]
pub(super) struct FullLock {
    /// The grants by session: either one, or several that are all shared. Empty if the lock is free but a lock set at
    /// the head of the queue is waiting for other locks.
    pub(super) holders: BTreeMap<SessionId, Grant>,
    pub(super) queue: Queue,
    /// What the holders have published.
    pub(super) values: BTreeMap<SessionId, GrantValue>,
    /// The op that last changed this lock.
    pub(super) last_changed_op: u64,
}

/// What a lock's queue demands of its holders. If there is an exclusive waiter anywhere in the queue, all holders have
/// to release, and are told so right away. Telling an exclusive holder to downgrade first would cost another round
/// trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    Nothing,
    /// Only shared waiters: a shared grant can stay.
    Downgrade,
    /// An exclusive waiter.
    Release,
}

/// A lock before a change. [`super::table::pass_on`] compares it with the lock afterwards.
#[derive(Clone, Copy, Debug)]
pub(super) struct LockBefore {
    pub(super) demand: Demand,
    /// See [`FullLock::shared_unblocked_up_to`].
    pub(super) shared_unblocked_up_to: u64,
    pub(super) holders: usize,
}

impl Demand {
    /// What a holder in this mode may keep: nothing (`Some(None)`), or the lock in shared mode
    /// (`Some(Some(Shared))`). `None` if the holder does not have to do anything.
    pub(super) fn target(self, held: Mode) -> Option<Option<Mode>> {
        match (self, held) {
            (Demand::Nothing, _) | (Demand::Downgrade, Mode::Shared) => None,
            (Demand::Downgrade, Mode::Exclusive) => Some(Some(Mode::Shared)),
            (Demand::Release, _) => Some(None),
        }
    }
}

impl Lock {
    pub(super) fn holder(&self, session: SessionId) -> Option<&Grant> {
        match self {
            Lock::Simple(grant) => (grant.session == session).then_some(grant),
            Lock::Full(full) => full.holders.get(&session),
        }
    }

    /// All grants, by session.
    pub(super) fn holders(&self) -> impl Iterator<Item = &Grant> {
        let (simple, full) = match self {
            Lock::Simple(grant) => (Some(grant), None),
            Lock::Full(full) => (None, Some(full.holders.values())),
        };
        simple.into_iter().chain(full.into_iter().flatten())
    }

    pub(super) fn queue(&self) -> Option<&Queue> {
        match self {
            Lock::Simple(_) => None,
            Lock::Full(full) => Some(&full.queue),
        }
    }

    /// What this holder has published.
    pub(super) fn value(&self, session: SessionId) -> Option<&GrantValue> {
        match self {
            Lock::Simple(_) => None,
            Lock::Full(full) => full.values.get(&session),
        }
    }

    /// The op that last changed this lock.
    pub(super) fn last_changed(&self) -> u64 {
        match self {
            Lock::Simple(grant) => grant.token().0,
            Lock::Full(full) => full.last_changed_op,
        }
    }

    pub(super) fn demand(&self) -> Demand {
        match self {
            Lock::Simple(_) => Demand::Nothing,
            Lock::Full(full) => full.demand(),
        }
    }

    pub(super) fn before_change(&self) -> LockBefore {
        match self {
            // Without waiters, the value of `shared_unblocked_up_to` does not matter.
            Lock::Simple(_) => LockBefore { demand: Demand::Nothing, shared_unblocked_up_to: 0, holders: 1 },
            Lock::Full(full) => full.before_change(),
        }
    }

    /// Whether a new acquire has to wait.
    pub(super) fn must_queue(&self, mode: Mode) -> bool {
        match self {
            Lock::Simple(grant) => !grant.mode().is_compatible_with(mode),
            Lock::Full(full) => !full.queue.is_empty() || !full.admits(mode),
        }
    }

    /// Whether a waiter conflicts with a grant in this mode.
    pub(super) fn others_waiting(&self, mode: Mode) -> bool {
        self.queue().is_some_and(|queue| queue.conflicts_with(mode))
    }

    /// Converts the lock to the long form if necessary, and returns it for `op` to modify.
    pub(super) fn make_full(&mut self, op: u64) -> &mut FullLock {
        if let Lock::Simple(grant) = *self {
            let holders = BTreeMap::from([(grant.session, grant)]);
            *self = Lock::Full(Box::new(FullLock { holders, ..FullLock::unheld(op) }));
        }
        match self {
            Lock::Full(full) => {
                full.last_changed_op = op;
                full
            }
            Lock::Simple(_) => unreachable!("changed to the long form above"),
        }
    }

    /// Converts back to the short form if that can represent the lock.
    pub(super) fn compact(&mut self) {
        debug_assert!(self.is_consistent(), "{self:?}");
        let Lock::Full(full) = self else { return };
        if full.holders.len() != 1 || !full.queue.is_empty() || !full.values.is_empty() {
            return;
        }

        // The short form has no field for the last change, which snapshots need, so the token has to stand in for it.
        if let Some(&grant) = full.holders.values().next()
            && grant.token().0 == full.last_changed_op
        {
            *self = Lock::Simple(grant);
        }
    }

    /// Whether an exclusive holder is alone, and each value has a holder. Only the first and the last
    /// holder are checked, so that this takes constant time.
    fn is_consistent(&self) -> bool {
        let Lock::Full(full) = self else { return true };
        let mut ends = full.holders.values().next().into_iter().chain(full.holders.values().next_back());
        (full.holders.len() == 1 || ends.all(|grant| grant.mode() == Mode::Shared))
            && full.values.len() <= full.holders.len()
    }
}

impl FullLock {
    /// A lock with no holders or waiters.
    pub(super) fn unheld(op: u64) -> FullLock {
        FullLock { holders: BTreeMap::new(), queue: Queue::default(), values: BTreeMap::new(), last_changed_op: op }
    }

    /// Whether another session could hold the lock in this mode alongside the current holders, ignoring the queue.
    /// Checking one holder is enough, because multiple holders are all shared.
    pub(super) fn admits(&self, mode: Mode) -> bool {
        self.holders.values().next().is_none_or(|holder| holder.mode().is_compatible_with(mode))
    }

    pub(super) fn before_change(&self) -> LockBefore {
        LockBefore {
            demand: self.demand(),
            shared_unblocked_up_to: self.shared_unblocked_up_to(),
            holders: self.holders.len(),
        }
    }

    /// The place in the queue up to which this lock does not block shared waiters. 0 if it blocks
    /// all of them.
    fn shared_unblocked_up_to(&self) -> u64 {
        if self.admits(Mode::Shared) { self.queue.first_exclusive().unwrap_or(u64::MAX) } else { 0 }
    }

    /// The lock sets that this lock blocked before a change and no longer blocks. A shared set that it did not block
    /// before must be waiting for another lock, and is left out because there may be thousands of those. An exclusive
    /// set is only unblocked at the head of the queue.
    pub(super) fn unblocked_sets(&self, before: LockBefore) -> impl Iterator<Item = u64> {
        let shared_sets = self.queue.sets(before.shared_unblocked_up_to..self.shared_unblocked_up_to());
        let exclusive_set = match self.queue.head() {
            Some((place, head)) if head.is_set && head.mode == Mode::Exclusive && self.holders.is_empty() => {
                Some(place)
            }
            _ => None,
        };
        shared_sets.chain(exclusive_set)
    }

    pub(super) fn demand(&self) -> Demand {
        if self.queue.is_empty() {
            Demand::Nothing
        } else if self.queue.wants_exclusive() {
            Demand::Release
        } else {
            Demand::Downgrade
        }
    }
}
