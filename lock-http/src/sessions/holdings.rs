//! The locks that one session holds or has lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lock_client::{LockName, lease_margin};

use super::promise::{Order, Promise, Sent};
use super::{Effect, Grant, HeldLock, LOCKS_MAX, Locks, LostLock, Outcome, Refusal, SessionKey, Wanted};

enum Lock<G> {
    /// Held or lost, as the grant says.
    Granted(G, Promise),
    /// The caller knows of the loss.
    ConfirmedLost { token: u64 },
}

pub(super) struct Holdings<G> {
    session: SessionKey,
    lease: Duration,
    locks: BTreeMap<LockName, Lock<G>>,
    /// Granted locks that are given back when their promise is over. Renewals do not extend them.
    ending: BTreeSet<LockName>,
    /// Tokens of ending or ended locks whose loss no answer has reported. At most [`LOCKS_MAX`].
    unreported: BTreeMap<LockName, u64>,
}

impl<G: Grant> Holdings<G> {
    pub(super) fn new(session: SessionKey, lease: Duration) -> Self {
        Holdings { session, lease, locks: BTreeMap::new(), ending: BTreeSet::new(), unreported: BTreeMap::new() }
    }

    /// Adds a new grant. It replaces an earlier one of the same lock.
    pub(super) fn insert(&mut self, grant: G, outcome: &mut Outcome<G>) {
        let name = grant.name().clone();
        self.forget(&name, outcome);
        outcome.holders.entry(name.clone()).or_default().insert(self.session);
        outcome.effects.push(Effect::OtherHolders(name.clone()));
        self.locks.insert(name, Lock::Granted(grant, Promise::default()));
    }

    /// The answer to a renewal.
    pub(super) fn report(&mut self, now: Duration, sent: Sent) -> Locks {
        let mut locks = Locks::default();
        for (name, token) in std::mem::take(&mut self.unreported) {
            if let Some(Lock::Granted(grant, promise)) = self.locks.get_mut(&name)
                && grant.token() == token
            {
                promise.on_loss_reported(sent);
            }
            locks.lost.push(LostLock { name, token });
        }
        for (name, lock) in self.locks.iter_mut().filter(|(name, _)| !self.ending.contains(*name)) {
            match lock {
                Lock::Granted(grant, promise) if grant.valid_for().is_zero() => {
                    promise.on_loss_reported(sent);
                    locks.lost.push(LostLock { name: name.clone(), token: grant.token() });
                }
                Lock::Granted(grant, promise) => locks.held.push(promised(grant, promise, self.lease, now, sent)),
                Lock::ConfirmedLost { .. } => {}
            }
        }
        locks
    }

    /// Returns the locks if the session holds all of them, and `None` if it holds none. Fails if it
    /// holds only some, or holds them in a weaker mode or with another value.
    pub(super) fn acquire(
        &mut self,
        now: Duration,
        sent: Sent,
        wanted: &Wanted,
    ) -> Result<Option<Vec<HeldLock>>, Refusal> {
        let held = |name| match self.locks.get(name) {
            Some(Lock::Granted(grant, _)) if !grant.valid_for().is_zero() => Some(grant),
            _ => None,
        };
        let grants: Vec<&G> = wanted.names.iter().filter_map(held).collect();
        let Some(first) = grants.first() else { return Ok(None) };
        if grants.len() < wanted.names.len() {
            let reason = "release it first, because waiting for one lock while holding another can block for ever";
            return Err(Refusal::Conflict(format!("the session already holds '{}': {reason}", first.name())));
        }
        if let Some(weak) = grants.iter().find(|grant| !grant.mode().covers(wanted.mode)) {
            let name = weak.name();
            return Err(Refusal::Conflict(format!("the session holds '{name}' in shared mode: release it first")));
        }
        if let Some(other) = grants.iter().find(|grant| grant.value() != wanted.value.as_ref()) {
            let name = other.name();
            return Err(Refusal::Conflict(format!("the session holds '{name}' with another value: release it first")));
        }
        let mut locks = Vec::new();
        for name in &wanted.names {
            let Some(Lock::Granted(grant, promise)) = self.locks.get_mut(name) else { continue };
            if self.ending.remove(name) {
                self.unreported.remove(name);
            }
            promise.on_acquire(sent, now);
            locks.push(promised(grant, promise, self.lease, now, sent));
        }
        Ok(Some(locks))
    }

    /// The caller asks again for a lock. That confirms its loss only if an answer has reported it.
    /// Otherwise the lock stays closed until its promise is over.
    pub(super) fn on_asked_again(&mut self, sent: Sent, name: &LockName, outcome: &mut Outcome<G>) {
        match self.locks.get(name) {
            Some(Lock::Granted(grant, _)) if !grant.valid_for().is_zero() => {}
            Some(Lock::Granted(grant, promise)) if !promise.knows_loss(sent) => self.end_as_lost(name, grant.token()),
            _ => self.forget(name, outcome),
        }
    }

    fn end_as_lost(&mut self, name: &LockName, token: u64) {
        self.ending.insert(name.clone());
        if self.unreported.len() < LOCKS_MAX {
            self.unreported.insert(name.clone(), token);
        }
    }

    /// Releases a lock as far as the order of the requests allows. Returns it if it was lost before.
    pub(super) fn release(&mut self, sent: Sent, name: &LockName, outcome: &mut Outcome<G>) -> Option<LostLock> {
        let token = match self.locks.get(name) {
            Some(Lock::Granted(grant, promise)) => {
                let (token, is_lost) = (grant.token(), grant.valid_for().is_zero());
                match promise.order_of(sent) {
                    Order::BeforeAcquire => {}
                    Order::BeforeRenewal if !is_lost => drop(self.ending.insert(name.clone())),
                    Order::BeforeRenewal | Order::Unknown => self.end_as_lost(name, token),
                    Order::Last => {
                        self.forget(name, outcome);
                        self.unreported.remove(name);
                        if is_lost {
                            self.locks.insert(name.clone(), Lock::ConfirmedLost { token });
                        }
                    }
                }
                is_lost.then_some(token)
            }
            Some(Lock::ConfirmedLost { token }) => Some(*token),
            None => self.unreported.remove(name),
        };
        token.map(|token| LostLock { name: name.clone(), token })
    }

    /// Whether the session has acquired one of its locks after it sent this request.
    pub(super) fn has_acquired_after(&self, sent: Sent) -> bool {
        let is_later = |promise: &Promise| promise.order_of(sent) == Order::BeforeAcquire;
        self.locks.values().any(|lock| matches!(lock, Lock::Granted(_, promise) if is_later(promise)))
    }

    /// Releases all locks. Returns those whose loss the caller has not confirmed.
    pub(super) fn release_all(&mut self, sent: Sent, outcome: &mut Outcome<G>) -> Vec<LostLock> {
        self.locks.retain(|_, lock| matches!(lock, Lock::Granted(..)));
        let names: BTreeSet<LockName> = self.locks.keys().chain(self.unreported.keys()).cloned().collect();
        names.iter().filter_map(|name| self.release(sent, name, outcome)).collect()
    }

    /// Gives back the ending locks whose promise is over.
    pub(super) fn expire(&mut self, now: Duration, outcome: &mut Outcome<G>) {
        let runs = |name| matches!(self.locks.get(name), Some(Lock::Granted(_, promise)) if now < promise.until);
        for name in self.ending.iter().filter(|name| !runs(*name)).cloned().collect::<Vec<_>>() {
            self.forget(&name, outcome);
        }
    }

    /// Whether a lock waits for the end of its promise.
    pub(super) fn has_ending(&self) -> bool {
        !self.ending.is_empty()
    }

    /// Gives back all locks. The session's lease is over, and with it all promises.
    pub(super) fn forget_all(&mut self, outcome: &mut Outcome<G>) {
        for name in self.locks.keys().cloned().collect::<Vec<_>>() {
            self.forget(&name, outcome);
        }
    }

    /// Gives a lock back at once.
    pub(super) fn forget(&mut self, name: &LockName, outcome: &mut Outcome<G>) {
        self.ending.remove(name);
        let Some(Lock::Granted(grant, _)) = self.locks.remove(name) else { return };
        if let Some(holders) = outcome.holders.get_mut(name) {
            holders.remove(&self.session);
            if holders.is_empty() {
                outcome.holders.remove(name);
            } else {
                outcome.effects.push(Effect::OtherHolders(name.clone()));
            }
        }
        outcome.effects.push(Effect::Release(grant));
    }

    /// Makes room for this number of further locks. Forgets all confirmed losses if necessary.
    pub(super) fn make_room(&mut self, further: usize) -> Result<(), Refusal> {
        let room = LOCKS_MAX.saturating_sub(further);
        if self.locks.len() > room {
            self.locks.retain(|_, lock| matches!(lock, Lock::Granted(..)));
        }
        match self.locks.len() <= room {
            true => Ok(()),
            false => Err(Refusal::Limit(format!("a session has at most {LOCKS_MAX} locks"))),
        }
    }
}

/// A held lock for an answer. Every `valid_ms` comes from here, so that the promise knows all of them.
fn promised(grant: &impl Grant, promise: &mut Promise, lease: Duration, now: Duration, sent: Sent) -> HeldLock {
    // The request that is answered here has renewed the session, so its whole lease is left.
    let valid = grant.valid_for().min(lease);
    promise.extend(sent, now + valid);
    let valid_ms = u64::try_from(valid.saturating_sub(lease_margin(valid)).as_millis()).unwrap_or(u64::MAX);
    HeldLock { name: grant.name().clone(), mode: grant.mode(), token: grant.token(), valid_ms }
}
