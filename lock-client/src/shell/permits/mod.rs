//! The futures and handles around the permits of a session. They need no thread and no timer.
//!
//! Like a guard, a permit belongs to the lease term in which its user got it, and is invalid when
//! that term ends. The mutex of the permits is taken before that of the outbox.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use lock_protocol::{FencingToken, LockName, Outcome, PermitSize, Request, RequestNumber};

use crate::core::permits::{PermitState, Permits, Release};
use crate::error::AcquireError;
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::{AtomicBool, Ordering};
use crate::shell::sync::{Mutex, Notify};

/// What the permits of one session share.
#[derive(Debug)]
pub(crate) struct PermitTable {
    core: Mutex<Permits<Waker>>,
    /// Whether a server has confirmed that all members know permits (L36).
    pub(crate) is_enabled: AtomicBool,
    /// Notified when a user drops a permit, when a release is answered, and by
    /// [`Shared::wake_permits`].
    changed: Arc<Notify>,
}

impl PermitTable {
    pub(crate) fn new() -> Self {
        PermitTable {
            core: Mutex::new(Permits::default()),
            is_enabled: AtomicBool::new(false),
            changed: Arc::default(),
        }
    }
}

impl Shared {
    pub(super) fn take_permit_outcome(&self, request: Request, outcome: Outcome) {
        let is_release = outcome == Outcome::Cancelled;
        let waker = self.permits.core.lock().on_outcome(request, outcome, &mut self.outbox.lock());
        waker.into_iter().for_each(Waker::wake);
        if is_release {
            self.permits.changed.notify_waiters();
        }
    }

    pub(super) fn take_permit_grant(&self, acquire: RequestNumber, token: FencingToken, slot: u32) {
        let waker = self.permits.core.lock().on_answer(acquire, PermitState::Granted { token, slot });
        waker.into_iter().for_each(Waker::wake);
    }

    pub(super) fn take_forced_permit(&self, acquire: RequestNumber) {
        let Some(waker) = self.permits.core.lock().on_forced(acquire) else { return };
        waker.into_iter().for_each(Waker::wake);
        self.lease.changed.notify_waiters();
    }

    pub(super) fn ask_permits_again(&self) {
        self.permits.core.lock().ask_again(&mut self.outbox.lock());
    }

    /// The lease is in force again, a promise has ended, or the session ends.
    pub(super) fn wake_permits(&self) {
        let wakers = self.permits.core.lock().wake_all();
        wakers.into_iter().for_each(Waker::wake);
        self.permits.changed.notify_waiters();
    }

    /// Waits until no user relies on a permit (L28). The permits must be invalid, so that they get
    /// no new promise.
    pub(super) async fn until_permits_unused(&self) {
        let mut from = RequestNumber(0);
        self.until_permits(|permits| {
            let Some((acquire, until_ns)) = permits.next_promise(from, self.lease.clock.boot_ns()) else { return true };
            from = acquire;
            self.on_stale(until_ns);
            false
        })
        .await;
    }

    /// Waits until the server has answered this release and the earlier ones of its semaphore.
    /// Returns false if the session ends before.
    pub(crate) async fn until_released(&self, release: &Release) -> bool {
        self.until_permits(|permits| permits.is_released(release)).await
    }

    async fn until_permits(&self, mut holds: impl FnMut(&Permits<Waker>) -> bool) -> bool {
        loop {
            let mut changed = std::pin::pin!(Arc::clone(&self.permits.changed).notified_owned());
            changed.as_mut().enable();
            if holds(&self.permits.core.lock()) {
                return true;
            }
            if self.is_over() {
                return false;
            }
            changed.await;
        }
    }
}

/// An acquire that the client knows. Its drop releases the permit.
#[derive(Debug)]
struct PermitRequest {
    shared: Arc<Shared>,
    acquire: RequestNumber,
}

impl PermitRequest {
    /// Does nothing the second time.
    fn end(&self) -> Option<Release> {
        let shared = &self.shared;
        if shared.lease.origin.is_forked() {
            return None;
        }
        let release = shared.permits.core.lock().end(self.acquire, &mut shared.outbox.lock())?;
        shared.signals.work.notify_one();
        if shared.ending().is_some() {
            shared.permits.changed.notify_waiters();
        }
        Some(release)
    }

    /// Waits for the answer. A grant is returned only while the lease is in force, with the lease
    /// term. The term is read before the stage, because a close sets the stage before it begins a
    /// new term.
    async fn answer(&self) -> Result<(PermitState, u64), AcquireError> {
        poll_fn(|context| {
            let mut permits = self.shared.permits.core.lock();
            let term = self.shared.lease.live_term().map(|(term, _)| term);
            if let Some(error) = self.shared.ending() {
                return Poll::Ready(Err(error));
            }
            match (permits.state(self.acquire), term) {
                (None | Some(PermitState::Asked | PermitState::Queued), _)
                | (Some(PermitState::Granted { .. }), None) => {
                    permits.wait(self.acquire, context.waker().clone());
                    Poll::Pending
                }
                (Some(state), term) => Poll::Ready(Ok((state.clone(), term.unwrap_or_default()))),
            }
        })
        .await
    }
}

impl Drop for PermitRequest {
    fn drop(&mut self) {
        self.end();
    }
}

/// Acquires a permit. Returns `None` if it would have to wait and `wait` is false.
pub(crate) async fn acquire_permit(
    shared: &Arc<Shared>,
    name: &LockName,
    size: PermitSize,
    wait: bool,
) -> Result<Option<HeldPermit>, AcquireError> {
    // Repeats only if an operator takes the permit before its user has it.
    loop {
        // A try must not overtake a release, or it would find the semaphore full.
        let release = if wait { None } else { shared.permits.core.lock().last_release(name) };
        if let Some(release) = release {
            shared.until_released(&release).await;
        }
        if let Some(error) = shared.ending() {
            return Err(error);
        }
        let acquire = shared.permits.core.lock().acquire(name, size, wait, &mut shared.outbox.lock());
        let request = PermitRequest { shared: Arc::clone(shared), acquire };
        shared.signals.work.notify_one();
        match request.answer().await? {
            (PermitState::Granted { token, slot }, term) => {
                return Ok(Some(HeldPermit { request, token, slot, term, dead: AtomicBool::new(false) }));
            }
            (PermitState::Full, _) => return Ok(None),
            (PermitState::Limited(limit), _) => return Err(AcquireError::Limit(limit)),
            (PermitState::Denied(reason), _) => return Err(AcquireError::Denied(reason)),
            (PermitState::Forced | PermitState::Asked | PermitState::Queued, _) => {}
        }
    }
}

/// A granted permit. Its drop releases it.
#[derive(Debug)]
pub struct HeldPermit {
    request: PermitRequest,
    /// Fencing token of the permit.
    pub token: FencingToken,
    /// Slot of the permit.
    pub slot: u32,
    term: u64,
    /// Set when the permit is first found to be invalid, and never cleared.
    dead: AtomicBool,
}

impl HeldPermit {
    /// As [`crate::Permit::valid_for`].
    pub fn valid_for(&self) -> Duration {
        self.check(true)
    }

    /// As [`crate::Permit::is_valid`].
    pub fn is_valid(&self) -> bool {
        !self.check(false).is_zero()
    }

    fn check(&self, promises: bool) -> Duration {
        if self.dead.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        let left = self.left(promises);
        self.dead.fetch_or(left.is_zero(), Ordering::Relaxed);
        left
    }

    /// How long the permit is valid from now on, whatever earlier calls have returned.
    ///
    /// The deadline is read first. A forced release is recorded before the lease is extended, so a
    /// forced permit never reports the new deadline. The promise is recorded under the mutex, so a
    /// close either sees it or has ended the term before.
    pub fn left(&self, promises: bool) -> Duration {
        let PermitRequest { shared, acquire } = &self.request;
        let (left, until_ns) = shared.lease.left_and_deadline();
        if left.is_zero() {
            return left;
        }
        let mut permits = shared.permits.core.lock();
        if self.term != shared.lease.term() || !matches!(permits.state(*acquire), Some(PermitState::Granted { .. })) {
            return Duration::ZERO;
        }
        if promises {
            permits.promise(*acquire, until_ns);
        }
        left
    }

    /// Like a drop. Returns the release that was sent.
    pub(crate) fn release(self) -> Option<Release> {
        self.request.end()
    }
}
