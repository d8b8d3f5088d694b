//! One local user's acquisition of a lock.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use lock_protocol::{FencingToken, LockName, LockValue, Mode, Publish, Published, RequestNumber};
use tokio::sync::oneshot;

use crate::core::cache::acquisitions::CacheMode;
use crate::core::cache::{GuardKey, Upgrade, WaiterId};
use crate::error::{AcquireError, PublishError};
use crate::shell::connection::cluster::ClusterIdentity;
use crate::shell::connection::dial::context;
use crate::shell::connection::line::Service;
use crate::shell::locks::local_lock::{LocalLock, Reply};
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::Ordering;
use crate::shell::validity::{GuardState, Loss, Validity};

/// Holds a lock until the guard is dropped or lost.
///
/// Dropping the guard frees the lock for the next caller in this process, so finish your writes first. The session
/// keeps the lock cached until another client wants it, unless caching has not paid off recently.
#[must_use = "the lock is free again as soon as the guard is dropped"]
pub struct LockGuard {
    pub(super) local: Arc<LocalLock>,
    pub(super) key: GuardKey,
    pub(super) cache_mode: CacheMode,
    validity: Validity,
    /// Whether dropping this guard removes a user from the lock. False after a release or a transfer, and during an
    /// upgrade, whose waiter counts as the user instead.
    counts_as_user: AtomicBool,
    /// Whether it was acquired together with other locks.
    pub(super) is_in_set: bool,
}

impl LockGuard {
    #[inline]
    fn new(local: &Arc<LocalLock>, key: GuardKey, cache_mode: CacheMode) -> Self {
        LockGuard {
            local: Arc::clone(local),
            key,
            cache_mode,
            validity: Validity::new(),
            counts_as_user: AtomicBool::new(true),
            is_in_set: false,
        }
    }

    /// Returns a guard if the lock is cached and free.
    #[inline]
    pub(crate) fn cached(local: &Arc<LocalLock>, mode: Mode, cache_mode: CacheMode) -> Option<Self> {
        local.start(mode, cache_mode).map(|key| LockGuard::new(local, key, cache_mode))
    }

    /// Returns the grant's fencing token. Later grants of this lock have higher tokens, but local holders of one grant
    /// share the *same* token. Send it with every read and write, and have the resource reject lower ones; see
    /// [`crate::FencedStore`].
    ///
    /// Except with [`CacheMode::Explicit`], reading the token makes the grant end with this acquisition, so the next
    /// one gets a higher token.
    #[inline]
    pub fn token(&self) -> FencingToken {
        self.local.on_token_read(self.key.token);
        self.key.token
    }

    /// Like [`LockGuard::token`], but a later acquisition may get the same token in any [`CacheMode`]. Use it for
    /// logging, not for fencing.
    #[inline]
    pub fn peek_token(&self) -> FencingToken {
        self.key.token
    }

    /// Makes the client's pending try-acquires fail if they conflict with this guard. Call this before the application
    /// gets the guard.
    pub(super) fn fail_conflicting_tries(&self) {
        self.local.wins.count(self.key.mode);
        if let Some(context) = self.local.context() {
            context.stepped.notify_waiters();
        }
    }

    pub(crate) fn key(&self) -> GuardKey {
        self.key
    }

    /// Invalidates the guard, and leaves it to the caller to end the acquisition. Returns false if another caller got
    /// there first.
    pub(super) fn take_acquisition(&self) -> bool {
        let is_first = self.counts_as_user.swap(false, Ordering::Relaxed);
        self.validity.end();
        is_first
    }

    pub(crate) fn is_transferred(&self) -> bool {
        !self.counts_as_user.load(Ordering::Relaxed)
    }

    /// Returns the mode in which the lock is held.
    pub fn mode(&self) -> Mode {
        self.key.mode
    }

    /// Returns the lock's name.
    pub fn name(&self) -> &LockName {
        self.local.name()
    }

    /// Returns whether the lock is still held. An invalid guard stays invalid unless it has a
    /// [grace period](LockGuard::set_outage_grace).
    ///
    /// The thread, process or machine can pause between this check and your next write, long enough for the lease to
    /// expire. Protect such writes with [`LockGuard::token`].
    pub fn is_valid(&self) -> bool {
        !self.time_left().is_zero()
    }

    /// Like [`LockGuard::valid_for`], but makes no guarantee.
    pub(crate) fn time_left(&self) -> Duration {
        self.validity.check(self.key.grace, || self.local.valid_for(self.key))
    }

    /// Returns how long the guard stays valid even if the lease is not renewed, or zero if it is invalid. Use it as an
    /// upper bound for I/O timeouts.
    ///
    /// The result is a guarantee: if the guard becomes invalid sooner, the client keeps the lock until this time has
    /// passed or the guard is dropped, and [`crate::LockClient::close`] waits too. Only an operator who forces a
    /// release without waiting can break it.
    pub fn valid_for(&self) -> Duration {
        self.validity.check(self.key.grace, || self.local.guarantee(self.key))
    }

    /// Returns why the guard is invalid, or `None` while it is valid.
    pub fn loss(&self) -> Option<Loss> {
        let is_forced = || self.local.is_forced(self.key.token);
        (!self.is_valid()).then(|| Loss::of(self.local.lease(), self.local.shared().as_deref(), is_forced))
    }

    /// The cluster of its session, unless that session was dropped.
    pub fn cluster(&self) -> Option<ClusterIdentity> {
        self.local.context()?.shared.identity.get().cloned()
    }

    /// Returns whether the guard was inherited through `fork()`. Such a guard is invalid, and dropping it does nothing.
    pub fn is_inherited(&self) -> bool {
        self.local.is_inherited()
    }

    /// Like dropping the guard, but does not leave the lock cached. The next holder, even in this process, gets a new
    /// grant with a higher token. If other local holders share the lock, the session keeps it.
    ///
    /// Use this if holders within one client need distinct tokens.
    pub fn release(mut self) {
        self.cache_mode = CacheMode::Never;
    }

    /// Like dropping the guard, or like [`LockGuard::release`]. Returns the session and the request if the lock is
    /// being released.
    #[inline]
    pub(crate) fn end(mut self, may_cache: bool) -> Option<(Arc<Shared>, RequestNumber)> {
        let cache_mode = if may_cache { self.cache_mode } else { CacheMode::Never };
        if !std::mem::take(self.counts_as_user.get_mut()) || !self.local.end(self.key, cache_mode, Shared::send) {
            return None;
        }
        let release = self.local.inspect(|cache| cache.releasing())?;
        Some((self.local.shared()?, release))
    }

    /// Publishes or replaces the lock's value, which can be up to [`LockValue::MAX_BYTES`] long and is visible to
    /// watchers and `lockctl inspect`. The value disappears when the grant ends. An upgrade starts a new grant.
    ///
    /// A lock with a value is released rather than cached when its last holder finishes, so the value disappears when a
    /// leader steps down.
    ///
    /// # Errors
    /// See [`PublishError`].
    pub async fn publish(&self, value: impl AsRef<str>) -> Result<(), PublishError> {
        let value = LockValue::new(value)?;
        // Do this before sending the request, because the answer can get lost.
        let shared = self.stop_caching().ok_or(PublishError::NotHeld)?;
        let number = shared.calls.next_value_number.fetch_add(1, Ordering::Relaxed);
        let session = shared.session_id();
        let name = self.name().clone();
        let token = self.key.token;
        let publish = Publish { session, name, token, number, value };
        let ask = async |service: Service| service.publish(context(), publish.clone()).await;
        match shared.ask(ask).await? {
            Published::Done => Ok(()),
            Published::NotHeld => Err(PublishError::NotHeld),
            Published::LimitReached { limit } => Err(PublishError::Limit(limit)),
        }
    }

    /// Makes the session release the grant after its last acquisition ends (L27). Returns the session, or `None` if the
    /// guard is lost.
    pub(crate) fn stop_caching(&self) -> Option<Arc<Shared>> {
        let shared = self.local.shared()?;
        if self.is_lost() {
            return None;
        }
        self.local.lock().on_published(self.key.token);
        Some(shared)
    }

    /// Downgrades an exclusive guard to shared, keeping its token. Other callers in this process can share the lock
    /// immediately, and other clients once the [`crate::LockClient::on_revoke`] hook has run.
    pub fn downgrade(&mut self) {
        let key = self.local.step(|cache, step| cache.downgrade(self.key, step));
        self.key = key.unwrap_or(GuardKey { mode: Mode::Shared, ..self.key });
    }

    /// Upgrades a shared guard to exclusive, if the lock has no other holders or waiters. It never waits for other
    /// holders, because two concurrent upgrades would deadlock.
    ///
    /// The guard gets a new token if the session held the lock in shared mode. After `NotAlone`, drop the guard,
    /// acquire the lock exclusively, and reread the data it protects. Dropping the future releases the lock.
    ///
    /// # Errors
    /// See [`UpgradeError`].
    pub async fn upgrade(self) -> Result<LockGuard, UpgradeError> {
        let origin = self.local.lease().origin.clone();
        origin.run_unless_forked(UpgradeError::Ended(AcquireError::SessionLost), self.upgrade_in_owner_process()).await
    }

    /// Does the work of [`LockGuard::upgrade`], in the process that owns the session.
    async fn upgrade_in_owner_process(mut self) -> Result<LockGuard, UpgradeError> {
        if self.mode() == Mode::Exclusive {
            return Ok(self);
        }

        let (reply, waiting) = Waiting::prepare(&self.local, self.cache_mode);
        let shared = self.local.shared();
        let upgrade = self.local.step(|cache, step| {
            // The session's stage is read while the mutex is held, so that a close cannot miss the new waiter.
            let is_open = shared.is_some_and(|shared| shared.ending_error().is_none());
            if is_open { cache.upgrade(self.key, reply, step) } else { Upgrade::Refused }
        });
        let waiter = match upgrade.unwrap_or(Upgrade::Refused) {
            Upgrade::Done(key) => {
                self.key = key;
                return Ok(self);
            }
            Upgrade::Refused => return Err(UpgradeError::NotAlone(self)),
            Upgrade::Waits(waiter) => waiter,
        };

        // The server decides. The waiter takes over the acquisition, so dropping this guard must not end it. The answer
        // is a new guard, which is still shared if the server rejected the upgrade.
        *self.counts_as_user.get_mut() = false;
        match waiting(waiter).await {
            Ok(guard) if guard.mode() == Mode::Exclusive => Ok(guard),
            Ok(guard) => Err(UpgradeError::NotAlone(guard)),
            Err(error) => Err(UpgradeError::Ended(error.unwrap_or(AcquireError::Closed))),
        }
    }

    /// Waits until the guard is lost: the lease or its grace period expired, the session was lost or closed, or an
    /// operator forced a release. [`LockGuard::is_valid`] can report this sooner, because this future has to be polled.
    ///
    /// Stop writing, then drop the guard. After a forced release, the lock is blocked for all clients until the guard
    /// is dropped, for at most one lease.
    pub async fn lost(&self) {
        self.until(GuardState::Lost).await;
    }
}

/// Why a shared guard could not be upgraded.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    /// The lock has other holders or waiters, or the guard was invalid. Contains the unchanged guard.
    #[error("cannot upgrade '{}', because others hold it or are waiting for it", .0.name())]
    NotAlone(LockGuard),
    /// The session ended during the upgrade, so the guard is gone.
    #[error(transparent)]
    Ended(AcquireError),
}

/// A place in a lock's local queue. The error is `None` if the waiter's set has dissolved or its ticket is spent.
pub(super) struct Waiting {
    local: Arc<LocalLock>,
    cache_mode: CacheMode,
    /// `None` once the waiter has its guard.
    waiter: Option<WaiterId>,
    answer: oneshot::Receiver<Result<GuardKey, AcquireError>>,
}

impl Waiting {
    /// Returns the reply to pass to the core, and a function that builds the wait from the core's waiter id.
    pub(super) fn prepare(
        local: &Arc<LocalLock>,
        cache_mode: CacheMode,
    ) -> (Reply, impl FnOnce(WaiterId) -> Self + use<>) {
        let (sender, answer) = oneshot::channel();
        let local = Arc::clone(local);
        (Reply { sender, cache_mode }, move |waiter| Waiting { local, cache_mode, waiter: Some(waiter), answer })
    }
}

impl Future for Waiting {
    type Output = Result<LockGuard, Option<AcquireError>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let key = ready!(Pin::new(&mut self.answer).poll(context)).map_err(|_| None)??;
        self.waiter = None;
        Poll::Ready(Ok(LockGuard::new(&self.local, key, self.cache_mode)))
    }
}

/// Leaves the queue, and frees a lock that was granted at the same moment.
impl Drop for Waiting {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter else { return };
        self.answer.close();
        if let Ok(Ok(key)) = self.answer.try_recv() {
            self.local.end(key, self.cache_mode, Shared::send);
        }
        self.local.step(|cache, step| cache.leave(waiter, step));
        self.local.after_acquisition();
    }
}

impl Drop for LockGuard {
    #[inline]
    fn drop(&mut self) {
        if *self.counts_as_user.get_mut() {
            // A drop does not wait for the write. If the user's next acquire beats the clerk, both requests share one
            // message, and so one flush on the members.
            self.local.end(self.key, self.cache_mode, Shared::wake_clerk);
        }
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard")
            .field("name", self.name())
            .field("mode", &self.key.mode)
            .field("token", &self.key.token)
            .finish_non_exhaustive()
    }
}
