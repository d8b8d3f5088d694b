//! A guard that survives an outage (C14). `core/grace.rs` explains why that is safe.

use std::time::Duration;

use crate::core::cache::GuardKey;
use crate::core::grace::Grace;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::validity::{GuardState, Loss};

impl LockGuard {
    /// Lets the guard survive an outage that ends less than `grace` after the lease runs out. The grace period is
    /// capped at [`crate::OUTAGE_GRACE_MAX`]. Call this right after acquiring the lock; it does nothing if the guard is
    /// lost or already has a grace period.
    ///
    /// When the lease runs out, the guard is *suspended*: invalid, but not [lost](LockGuard::lost). It becomes valid
    /// again, with the same token, once a primary confirms that its grant never ended.
    ///
    /// A disconnected client cannot tell whether another holder has taken over, so either fence each step of your work
    /// or call [`LockGuard::confirm`] before it.
    pub fn set_outage_grace(&mut self, grace: Duration) {
        if !grace.is_zero() && self.key.grace.is_none() && self.is_valid() {
            self.key = self.local.lock().begin_grace(self.key, Grace::new(grace)).unwrap_or(self.key);
        }
    }

    /// Returns whether the guard is permanently invalid.
    pub fn is_lost(&self) -> bool {
        self.guard_state() == GuardState::Lost
    }

    /// Waits while the guard is suspended. If it is valid, returns immediately without sending a request.
    ///
    /// # Errors
    /// Fails if the guard is lost.
    pub async fn confirm(&self) -> Result<(), Loss> {
        if self.until(GuardState::Valid).await { Ok(()) } else { Err(self.loss().unwrap_or(Loss::LeaseEnded)) }
    }

    pub(crate) fn has_grace(&self) -> bool {
        !self.key.grace.is_none()
    }

    fn guard_state(&self) -> GuardState {
        self.local.guard_state(self.key, self.is_valid())
    }

    pub(super) async fn until(&self, wanted: GuardState) -> bool {
        let on_stale = |until_ns| {
            if let Some(shared) = self.local.shared() {
                shared.on_stale(until_ns);
            }
        };
        GuardState::until(wanted, (self.local.lease(), self.key.grace), || self.guard_state(), on_stale).await
    }
}

impl LocalLock {
    pub(super) fn guard_state(&self, guard: GuardKey, is_valid: bool) -> GuardState {
        GuardState::of(guard.grace, is_valid, || {
            let lease = self.lease();
            self.is_inherited() || self.is_forced(guard.token) || lease.has_lost(guard.term, guard.grace, lease.term())
        })
    }
}
