//! The table of semaphores and their permits (L33).
//!
//! Semaphores have their own table because a session can hold several permits while waiting for more, but can only hold
//! or wait for a lock once. Using one lock per slot would cost ops for every slot on each acquire.
//!
//! # Invariants
//!
//! - A permit's token is the number of the op that requested it. Only the first waiter is ever granted, so all of a
//!   semaphore's holders have lower tokens than its waiters.
//! - After a grant, the total weight of all holders is within the granted request's limit. A permit that is blocked
//!   after a forced release counts as held.
//! - Either the first waiter does not fit, or its session is dead.
//! - A semaphore's holders all have different slots.
//!
//! Only the permits are part of snapshots, and everything else here is derived from them. Every change is a
//! [`Semaphores::remove`] followed by a [`Semaphores::insert`], which keep all indexes up to date.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{FencingToken, LockName, PermitSize, RequestNumber, SessionId};
use serde::{Deserialize, Serialize};

use super::versioned::Versioned;

/// A permit that is held, waiting, or unconfirmed. Its encoding is part of the snapshot format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Permit {
    pub(super) name: LockName,
    pub(super) session: SessionId,
    /// Request number of the acquire.
    pub(super) acquire: RequestNumber,
    pub(super) size: PermitSize,
    pub(super) state: PermitState,
    /// Service time of the grant, or of the acquire if the permit is still waiting, in µs.
    pub(super) since_us: u64,
    /// The op that last changed this permit.
    pub(super) last_changed_op: u64,
}

/// Append-only, because it is part of snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PermitState {
    Waiting,
    Held {
        slot: u32,
    },
    /// Forcibly released, but still counted until its holder confirms, or until this service time (in µs) at the
    /// latest.
    Blocked {
        slot: u32,
        until_us: u64,
    },
    /// Forcibly released and free, but the session still has to confirm.
    Unconfirmed,
}

impl PermitState {
    /// The slot, if the permit counts against the limit.
    pub(super) fn slot(self) -> Option<u32> {
        match self {
            PermitState::Held { slot } | PermitState::Blocked { slot, .. } => Some(slot),
            PermitState::Waiting | PermitState::Unconfirmed => None,
        }
    }

    pub(super) fn is_forced(self) -> bool {
        matches!(self, PermitState::Blocked { .. } | PermitState::Unconfirmed)
    }
}

/// A semaphore that has holders or waiters.
#[derive(Clone, Debug, Default)]
pub(super) struct Semaphore {
    pub(super) holders: BTreeSet<FencingToken>,
    pub(super) waiters: BTreeSet<FencingToken>,
    /// Sum of the holders' weights.
    pub(super) used: u64,
    pub(super) slots: Slots,
}

/// The permits of one session.
#[derive(Clone, Debug, Default)]
pub(super) struct SessionPermits {
    pub(super) by_acquire: BTreeMap<RequestNumber, FencingToken>,
    /// Permits that were forcibly released and have not been confirmed.
    pub(super) forced: BTreeSet<FencingToken>,
    pub(super) counts: PermitCounts,
}

/// Permit counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PermitCounts {
    pub(crate) held: u64,
    pub(crate) waiting: u64,
}

impl PermitCounts {
    fn add(&mut self, state: PermitState) {
        match state {
            PermitState::Waiting => self.waiting += 1,
            PermitState::Held { .. } | PermitState::Blocked { .. } => self.held += 1,
            PermitState::Unconfirmed => {}
        }
    }

    fn subtract(&mut self, state: PermitState) {
        match state {
            PermitState::Waiting => self.waiting -= 1,
            PermitState::Held { .. } | PermitState::Blocked { .. } => self.held -= 1,
            PermitState::Unconfirmed => {}
        }
    }
}

/// All permits, with indexes.
#[derive(Clone, Debug, Default)]
pub(super) struct Semaphores {
    pub(super) permits: Versioned<FencingToken, Permit>,
    pub(super) by_name: BTreeMap<LockName, Semaphore>,
    by_session: BTreeMap<SessionId, SessionPermits>,
    /// Waiting permits. The first one has waited longest.
    pub(super) waiting: BTreeSet<FencingToken>,
    /// Blocked permits, keyed by the service time at which they become free, in µs.
    blocked: BTreeSet<(u64, FencingToken)>,
    pub(super) counts: PermitCounts,
}

impl Semaphores {
    /// The permits of a session. `None` if it has none.
    pub(super) fn of_session(&self, session: SessionId) -> Option<&SessionPermits> {
        self.by_session.get(&session)
    }

    /// The permit that this acquire asked for.
    pub(super) fn find(&self, session: SessionId, acquire: RequestNumber) -> Option<(FencingToken, &Permit)> {
        let token = *self.of_session(session)?.by_acquire.get(&acquire)?;
        Some((token, self.permits.get(&token)?))
    }

    /// The slot for a new request, if it does not have to wait.
    pub(super) fn immediate_slot(&self, name: &LockName, size: PermitSize) -> Option<u32> {
        let Some(semaphore) = self.by_name.get(name) else { return Some(0) };
        if !semaphore.waiters.is_empty() {
            return None;
        }
        semaphore.slot_for(size)
    }

    /// The first waiter with its slot, if it fits.
    pub(super) fn next_fitting(&self, name: &LockName) -> Option<(FencingToken, SessionId, u32)> {
        let semaphore = self.by_name.get(name)?;
        let token = *semaphore.waiters.first()?;
        let permit = self.permits.get(&token)?;
        Some((token, permit.session, semaphore.slot_for(permit.size)?))
    }

    /// Whether granting this request would keep the total weight of all holders within its limit.
    pub(super) fn has_room_for(&self, name: &LockName, size: PermitSize) -> bool {
        size.fits(self.by_name.get(name).map_or(0, |semaphore| semaphore.used))
    }

    /// A blocked permit that is due to be freed.
    pub(super) fn first_due(&self, now_us: u64) -> Option<FencingToken> {
        self.blocked.first().filter(|(until_us, _)| *until_us <= now_us).map(|(_, token)| *token)
    }

    /// Adds a permit. Its token, its acquire and its slot must be unused.
    pub(super) fn insert(&mut self, token: FencingToken, permit: Permit) {
        let owned = self.by_session.entry(permit.session).or_default();
        owned.by_acquire.insert(permit.acquire, token);
        if permit.state.is_forced() {
            owned.forced.insert(token);
        }
        owned.counts.add(permit.state);
        self.counts.add(permit.state);
        if let PermitState::Blocked { until_us, .. } = permit.state {
            self.blocked.insert((until_us, token));
        }
        if permit.state == PermitState::Waiting {
            self.waiting.insert(token);
        }
        if permit.state != PermitState::Unconfirmed {
            self.by_name.entry(permit.name.clone()).or_default().index_permit(token, &permit);
        }
        self.permits.entry(token).or_insert(permit);
    }

    /// Removes a permit from the table and all indexes, and returns it. Does not grant anything to the waiters.
    pub(super) fn remove(&mut self, token: FencingToken) -> Option<Permit> {
        let Entry::Occupied(entry) = self.permits.entry(token) else { return None };
        let permit = entry.remove();
        self.waiting.remove(&token);

        if let Entry::Occupied(mut entry) = self.by_session.entry(permit.session) {
            let owned = entry.get_mut();
            owned.by_acquire.remove(&permit.acquire);
            owned.forced.remove(&token);
            owned.counts.subtract(permit.state);
            self.counts.subtract(permit.state);
            if owned.by_acquire.is_empty() {
                entry.remove();
            }
        }
        if let PermitState::Blocked { until_us, .. } = permit.state {
            self.blocked.remove(&(until_us, token));
        }

        // A semaphore exists only while it has holders or waiters. An unconfirmed permit can outlast it.
        if let Some(semaphore) = self.by_name.get_mut(&permit.name) {
            semaphore.unindex_permit(token, &permit);
            if semaphore.holders.is_empty() && semaphore.waiters.is_empty() {
                self.by_name.remove(&permit.name);
            }
        }
        Some(permit)
    }
}

impl Semaphore {
    /// The lowest free slot, if the request fits. It is below the limit, because each holder has a
    /// weight of at least 1.
    fn slot_for(&self, size: PermitSize) -> Option<u32> {
        size.fits(self.used).then(|| self.slots.lowest_free())
    }

    fn index_permit(&mut self, token: FencingToken, permit: &Permit) {
        let Some(slot) = permit.state.slot() else {
            self.waiters.insert(token);
            return;
        };
        debug_assert!(!self.slots.is_taken(slot), "L33: two permits have the slot {slot}");
        self.holders.insert(token);
        self.used += u64::from(permit.size.weight());
        self.slots.take(slot);
    }

    fn unindex_permit(&mut self, token: FencingToken, permit: &Permit) {
        let Some(slot) = permit.state.slot() else {
            self.waiters.remove(&token);
            return;
        };
        self.holders.remove(&token);
        self.used -= u64::from(permit.size.weight());
        self.slots.free(slot);
    }
}

/// The slots in use, stored as runs from a first slot up to the next free one, so that memory and time depend on the
/// number of holders rather than the limit. Runs are never adjacent.
#[derive(Clone, Debug, Default)]
pub(super) struct Slots(BTreeMap<u32, u32>);

impl Slots {
    fn lowest_free(&self) -> u32 {
        self.0.get(&0).copied().unwrap_or(0)
    }

    pub(super) fn is_taken(&self, slot: u32) -> bool {
        self.0.range(..=slot).next_back().is_some_and(|(_, end)| slot < *end)
    }

    /// Takes a free slot. Slots are below a limit, so it cannot be `u32::MAX`.
    fn take(&mut self, slot: u32) {
        // Merge the slot with the run that begins right after it, and the run that ends right before it.
        let end = self.0.remove(&(slot + 1)).unwrap_or(slot + 1);
        match self.0.range_mut(..slot).next_back() {
            Some((_, before)) if *before == slot => *before = end,
            _ => drop(self.0.insert(slot, end)),
        }
    }

    /// Frees a taken slot, which splits its run into the parts before and after it.
    fn free(&mut self, slot: u32) {
        let Some((&first, &end)) = self.0.range(..=slot).next_back() else { return };
        if first == slot {
            self.0.remove(&first);
        } else {
            self.0.insert(first, slot);
        }
        if slot + 1 < end {
            self.0.insert(slot + 1, end);
        }
    }
}
