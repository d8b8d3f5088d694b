//! The futures and handles for a session's permits. They need neither a thread nor a timer.
//!
//! Like a guard, a permit belongs to the lease term in which its user acquired it, and becomes invalid when that term
//! or its grace period ends. The permits' mutex is taken before the outbox's.

pub(crate) mod held;

use std::sync::Arc;
use std::task::Waker;

use lock_protocol::{FencingToken, Outcome, Request, RequestNumber};

use crate::core::permits::{PermitState, Permits, Release};
use crate::core::shared_session::PermitEvents;
use crate::shell::shared::Shared;
use crate::shell::sync::{Mutex, Notify, until};

/// The state shared by one session's permits.
#[derive(Debug)]
pub(crate) struct PermitTable {
    shared: Arc<Shared>,
    core: Mutex<Permits<Waker>>,
    /// Notified when a user drops a permit, when a release is answered, and by
    /// [`PermitTable::wake_all`].
    changed: Notify,
}

impl PermitEvents for PermitTable {
    fn on_outcome(&self, request: Request, outcome: Outcome) {
        if let Outcome::PermitGranted { token, .. } = outcome {
            self.shared.on_token(token);
        }
        let is_release = outcome == Outcome::Cancelled;
        let waker = self.core.lock().on_outcome(request, outcome, &mut self.shared.outbox.lock());
        if let Some(waker) = waker {
            waker.wake();
        }
        if is_release {
            self.changed.notify_waiters();
        }
    }

    fn on_granted(&self, acquire: RequestNumber, token: FencingToken, slot: u32) {
        self.shared.on_token(token);
        let waker =
            self.core.lock().on_answer(acquire, PermitState::Granted { token, slot }, &mut self.shared.outbox.lock());
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn on_forced(&self, acquire: RequestNumber) {
        let Some(waker) = self.core.lock().on_forced(acquire, &mut self.shared.outbox.lock()) else { return };
        if let Some(waker) = waker {
            waker.wake();
        }
        self.shared.lease.changed.notify_waiters();
    }
}

impl PermitTable {
    pub(crate) fn new(shared: &Arc<Shared>) -> Arc<Self> {
        Arc::new(PermitTable { shared: Arc::clone(shared), core: Mutex::default(), changed: Notify::default() })
    }

    /// Called when the lease is in force again, a guarantee has expired, or the session is ending.
    pub(super) fn wake_all(&self) {
        let wakers = self.core.lock().wake_all();
        for waker in wakers {
            waker.wake();
        }
        self.changed.notify_waiters();
    }

    /// Waits until no user relies on a permit (L28). The permits must be invalid, so that they get
    /// no new guarantee.
    pub(super) async fn until_unused(&self) {
        let mut from = RequestNumber(0);
        self.until_permits(|permits| {
            let Some((acquire, until_ns)) = permits.next_guarantee(from, self.shared.lease.clock.boot_ns()) else {
                return true;
            };
            from = acquire;
            self.shared.on_stale(until_ns);
            false
        })
        .await;
    }

    /// Waits until the server has answered this release and the earlier ones for its semaphore. Returns false if the
    /// session ends first.
    pub(crate) async fn until_released(&self, release: &Release) -> bool {
        self.until_permits(|permits| permits.is_released(release)).await
    }

    /// Whether any user holds a permit, valid or not.
    pub(super) fn has_users(&self) -> bool {
        self.core.lock().has_users()
    }

    /// Whether any user holds a permit for this semaphore.
    pub(crate) fn is_granted(&self, name: &lock_protocol::LockName) -> bool {
        self.core.lock().is_granted(name)
    }

    /// Waits until the server has answered all releases, or the session has ended.
    pub(super) async fn until_all_released(&self) {
        self.until_permits(|permits| !permits.is_releasing()).await;
    }

    async fn until_permits(&self, mut holds: impl FnMut(&Permits<Waker>) -> bool) -> bool {
        let mut is_met = false;
        let is_done = || {
            is_met = holds(&self.core.lock());
            is_met || self.shared.is_over()
        };
        until(&self.changed, is_done).await;
        is_met
    }
}
