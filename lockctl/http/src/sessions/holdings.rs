//! The locks that one session holds or has lost.
//!
//! Each response tells the caller how long a lock stays valid, which we call a *guarantee*. Requests can overtake each
//! other, so a release does not end a guarantee that was made after it was sent. [`Sent`] defines the order of the
//! requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lock_client::{Mode, lease_margin};

use super::guarantee::{Guarantee, Order, Sent};
use super::{ChangeResult, Effect, Grant, GrantKind, HeldLock, Item, LOCKS_MAX, Locks, LostLock, Refusal, Wanted};

enum Lock<G> {
    /// Held or lost, depending on the grant's state.
    Granted(G, Guarantee),
    /// The caller knows about the loss.
    ConfirmedLost { token: u64 },
    /// The grant has ended, but keeps the result of its transfer in case the request is retried.
    Transferred(G),
}

pub(super) struct Holdings<G> {
    lease: Duration,
    locks: BTreeMap<Item, Lock<G>>,
    /// Granted locks that will be released when their guarantee expires. Renewals do not extend them.
    ending: BTreeSet<Item>,
    /// Tokens of ending or ended locks whose loss has not been reported in any response. At most [`LOCKS_MAX`].
    unreported_losses: BTreeMap<Item, u64>,
    /// Lost permits, and when their guarantee expires. Unlike a lock, a new permit can be granted before then.
    replaced_permits: Vec<(G, Duration)>,
}

impl<G: Grant> Holdings<G> {
    pub(super) fn new(lease: Duration) -> Self {
        let locks = BTreeMap::new();
        let unreported = BTreeMap::new();
        Holdings { lease, locks, ending: BTreeSet::new(), unreported_losses: unreported, replaced_permits: Vec::new() }
    }

    /// Adds a new grant, replacing any earlier grant of the same lock.
    pub(super) fn insert(&mut self, grant: G, effects: &mut Vec<Effect<G>>) {
        let item = grant.item().clone();
        if let (Item::Permit { .. }, Some(Lock::Granted(old, guarantee))) = (&item, self.locks.get(&item)) {
            self.replaced_permits.push((old.clone(), guarantee.until));
            self.locks.remove(&item);
        }
        self.forget(&item, effects);
        self.locks.insert(item, Lock::Granted(grant, Guarantee::default()));
    }

    /// Whether the session holds this lock, or has lost or transferred it.
    pub(super) fn knows(&self, item: &Item) -> bool {
        self.locks.contains_key(item) || self.unreported_losses.contains_key(item)
    }

    /// Builds the response to a renewal.
    pub(super) fn report(&mut self, now: Duration, sent: Sent) -> Locks {
        let mut locks = Locks::default();
        for (item, token) in std::mem::take(&mut self.unreported_losses) {
            if let Some(Lock::Granted(grant, guarantee)) = self.locks.get_mut(&item)
                && grant.token() == token
            {
                guarantee.on_loss_reported(sent);
            }
            locks.lost.push(LostLock { item, token });
        }
        for (item, lock) in self.locks.iter_mut().filter(|(item, _)| !self.ending.contains(*item)) {
            match lock {
                Lock::Granted(grant, guarantee) if grant.valid_for().is_zero() => {
                    guarantee.on_loss_reported(sent);
                    locks.lost.push(LostLock { item: item.clone(), token: grant.token() });
                }
                Lock::Granted(grant, guarantee) => {
                    locks.held.push(describe_held_lock(grant, guarantee, self.lease, now, sent))
                }
                Lock::ConfirmedLost { .. } | Lock::Transferred(_) => {}
            }
        }
        locks
    }

    /// Answers an acquire from what the session already holds, as is needed for a retry. Returns the locks with a new
    /// guarantee if it holds all of them, and `None` if it holds none. Fails like [`Holdings::check_held`].
    pub(super) fn acquire(
        &mut self,
        now: Duration,
        sent: Sent,
        wanted: &Wanted,
    ) -> Result<Option<Vec<HeldLock>>, Refusal> {
        let holds_all = self.check_held(wanted)?;
        if !holds_all {
            return Ok(None);
        }

        let mut locks = Vec::new();
        for item in &wanted.items {
            let Some(Lock::Granted(grant, guarantee)) = self.locks.get_mut(item) else { continue };
            // This response guarantees the lock again, so a delayed release must neither end it nor report it as lost.
            let was_ending = self.ending.remove(item);
            if was_ending {
                self.unreported_losses.remove(item);
            }
            guarantee.on_acquire(sent, now);
            locks.push(describe_held_lock(grant, guarantee, self.lease, now, sent));
        }
        Ok(Some(locks))
    }

    /// Returns true if the session holds all the wanted locks, and false if it holds none. Fails if it holds only some,
    /// or holds them with a different [`GrantKind`].
    fn check_held(&self, wanted: &Wanted) -> Result<bool, Refusal> {
        let grants: Vec<&G> = wanted.items.iter().filter_map(|item| self.valid_grant(item)).collect();
        let Some(first) = grants.first() else { return Ok(false) };
        if grants.len() < wanted.items.len() {
            let reason = "release it first, because waiting for one lock while holding another can deadlock";
            return Err(Refusal::Conflict(format!("the session already holds {}; {reason}", first.item())));
        }

        for grant in grants {
            let Some(how) = grant.kind().mismatch(&wanted.kind) else { continue };
            // The session got the lock through another request, so the lock is not parked for this claim's ticket.
            if matches!(wanted.kind, GrantKind::Claim { .. }) {
                return Err(Refusal::Spent);
            }
            return Err(Refusal::Conflict(format!(
                "the session already holds {} {how}; release it first",
                grant.item()
            )));
        }
        Ok(true)
    }

    /// Returns the grant of a lock that the session holds and has not lost.
    fn valid_grant(&self, item: &Item) -> Option<&G> {
        match self.locks.get(item) {
            Some(Lock::Granted(grant, _)) if !grant.valid_for().is_zero() => Some(grant),
            _ => None,
        }
    }

    /// Handles the caller asking for a lock again. This only confirms the loss of the lock if a response has reported
    /// it. Otherwise, the lock stays blocked until its guarantee expires.
    pub(super) fn on_repeated_acquire(&mut self, sent: Sent, item: &Item, effects: &mut Vec<Effect<G>>) {
        match self.locks.get(item) {
            Some(Lock::Granted(grant, _)) if !grant.valid_for().is_zero() => {}
            Some(Lock::Granted(grant, guarantee)) if !guarantee.was_loss_reported(sent) => {
                self.expire_as_lost(item, grant.token())
            }
            Some(Lock::Transferred(_)) => {}
            _ => self.forget(item, effects),
        }
    }

    /// Arranges for the lock to end when its guarantee expires, and for the next renewal to report it as lost.
    fn expire_as_lost(&mut self, item: &Item, token: u64) {
        self.ending.insert(item.clone());
        if self.unreported_losses.len() < LOCKS_MAX {
            self.unreported_losses.insert(item.clone(), token);
        }
    }

    /// Releases a lock, as far as the order of the requests allows. Returns the lock if it had already been lost.
    pub(super) fn release(&mut self, sent: Sent, item: &Item, effects: &mut Vec<Effect<G>>) -> Option<LostLock> {
        let token = match self.locks.get(item) {
            Some(Lock::Granted(grant, guarantee)) => {
                let token = grant.token();
                let is_lost = grant.valid_for().is_zero();
                match guarantee.order_of(sent) {
                    Order::BeforeAcquire => {}
                    Order::BeforeRenewal if !is_lost => drop(self.ending.insert(item.clone())),
                    Order::BeforeRenewal | Order::Unknown => self.expire_as_lost(item, token),
                    Order::Last => {
                        self.forget(item, effects);
                        self.unreported_losses.remove(item);
                        if is_lost {
                            self.locks.insert(item.clone(), Lock::ConfirmedLost { token });
                        }
                    }
                }
                is_lost.then_some(token)
            }
            Some(Lock::ConfirmedLost { token }) => Some(*token),
            Some(Lock::Transferred(_)) | None => self.unreported_losses.remove(item),
        };
        token.map(|token| LostLock { item: item.clone(), token })
    }

    /// See [`Sessions::transfer`](super::Sessions::transfer).
    pub(super) fn transfer(
        &mut self,
        sent: Sent,
        item: &Item,
        begin: impl FnOnce(&mut G) -> Result<(), Refusal>,
    ) -> Result<Option<G>, Refusal> {
        match self.locks.get_mut(item) {
            Some(Lock::Transferred(grant)) => Ok(Some(grant.clone())),
            Some(Lock::Granted(grant, guarantee)) if !grant.valid_for().is_zero() && !self.ending.contains(item) => {
                if guarantee.order_of(sent) != Order::Last {
                    return Err(Refusal::Concurrent);
                }
                begin(grant)?;
                let grant = grant.clone();
                self.locks.insert(item.clone(), Lock::Transferred(grant.clone()));
                Ok(Some(grant))
            }
            _ => self.change(sent, item).map(|_| None),
        }
    }

    /// Whether the session acquired any of its locks after it sent this request.
    pub(super) fn has_acquired_after(&self, sent: Sent) -> bool {
        let is_later = |guarantee: &Guarantee| guarantee.order_of(sent) == Order::BeforeAcquire;
        self.locks.values().any(|lock| matches!(lock, Lock::Granted(_, guarantee) if is_later(guarantee)))
    }

    /// Releases all locks. Returns those whose loss the caller has not confirmed.
    pub(super) fn release_all(&mut self, sent: Sent, effects: &mut Vec<Effect<G>>) -> Vec<LostLock> {
        self.locks.retain(|_, lock| matches!(lock, Lock::Granted(..)));
        let items: BTreeSet<Item> = self.locks.keys().chain(self.unreported_losses.keys()).cloned().collect();
        items.iter().filter_map(|item| self.release(sent, item, effects)).collect()
    }

    /// Returns the grant for a request that changes a held lock.
    pub(super) fn change(&mut self, sent: Sent, item: &Item) -> Result<ChangeResult<G>, Refusal> {
        match self.locks.get_mut(item) {
            Some(Lock::Granted(grant, guarantee)) if !grant.valid_for().is_zero() && !self.ending.contains(item) => {
                Ok(if guarantee.on_change(sent) { ChangeResult::Held(grant.clone()) } else { ChangeResult::Overtaken })
            }
            Some(Lock::Granted(..) | Lock::ConfirmedLost { .. }) => Ok(ChangeResult::Lost),
            None if self.unreported_losses.contains_key(item) => Ok(ChangeResult::Lost),
            _ => Err(Refusal::Conflict(format!("the session does not hold {item}"))),
        }
    }

    /// Releases the ending locks whose guarantee has expired. Returns the time at which the next one expires.
    pub(super) fn expire(&mut self, now: Duration, effects: &mut Vec<Effect<G>>) -> Option<Duration> {
        let over: Vec<Item> = self.ending.iter().filter(|item| self.guaranteed_until(item) <= now).cloned().collect();
        for item in &over {
            self.forget(item, effects);
        }
        effects.extend(
            self.replaced_permits.extract_if(.., |(_, until)| *until <= now).map(|(old, _)| Effect::Release(old)),
        );
        let ending = self.ending.iter().map(|item| self.guaranteed_until(item));
        ending.chain(self.replaced_permits.iter().map(|(_, until)| *until)).min()
    }

    fn guaranteed_until(&self, item: &Item) -> Duration {
        match self.locks.get(item) {
            Some(Lock::Granted(_, guarantee)) => guarantee.until,
            _ => Duration::ZERO,
        }
    }

    /// Number of grants that the caller may rely on.
    pub(super) fn valid_grant_count(&self) -> usize {
        self.locks.values().filter(|lock| matches!(lock, Lock::Granted(..))).count() + self.replaced_permits.len()
    }

    pub(super) fn into_grants(self) -> Vec<G> {
        let grants = self.locks.into_values().filter_map(|lock| match lock {
            Lock::Granted(grant, _) => Some(grant),
            Lock::ConfirmedLost { .. } | Lock::Transferred(_) => None,
        });
        grants.chain(self.replaced_permits.into_iter().map(|(old, _)| old)).collect()
    }

    /// Releases a lock immediately.
    pub(super) fn forget(&mut self, item: &Item, effects: &mut Vec<Effect<G>>) {
        self.ending.remove(item);
        if let Some(Lock::Granted(grant, _)) = self.locks.remove(item) {
            effects.push(Effect::Release(grant));
        }
    }

    /// Makes room for this many additional locks, forgetting all confirmed losses and transfers if necessary.
    pub(super) fn make_room(&mut self, further: usize) -> Result<(), Refusal> {
        let room = LOCKS_MAX.saturating_sub(further);
        if self.locks.len() > room {
            self.locks.retain(|_, lock| matches!(lock, Lock::Granted(..)));
        }
        if self.locks.len() <= room {
            Ok(())
        } else {
            Err(Refusal::Limit(format!(
                "a session can hold at most {LOCKS_MAX} locks and permits; use several sessions"
            )))
        }
    }
}

/// Describes a held lock for a response. Every `valid_ms` comes from here, so that the guarantee covers all of them.
fn describe_held_lock(
    grant: &impl Grant,
    guarantee: &mut Guarantee,
    lease: Duration,
    now: Duration,
    sent: Sent,
) -> HeldLock {
    // This request has just renewed the session, so its whole lease remains.
    let valid = grant.valid_for().min(lease);
    guarantee.extend(sent, now + valid);
    let valid_ms = u64::try_from(valid.saturating_sub(lease_margin(valid)).as_millis()).unwrap_or(u64::MAX);
    let (mode, period) = match grant.kind() {
        GrantKind::Lock { mode, .. } => (mode, None),
        GrantKind::Permit(_) => (Mode::Shared, None),
        GrantKind::Claim { .. } => (Mode::Exclusive, None),
        GrantKind::Run { period, .. } => (Mode::Exclusive, Some(period)),
    };
    HeldLock { item: grant.item().clone(), mode, token: grant.token(), valid_ms, slot: grant.slot(), period }
}
