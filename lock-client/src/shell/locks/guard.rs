//! The use of a lock by one local user.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{FencingToken, LockName, LockServiceClient, LockValue, Mode, Publish, Published, RequestNumber};

use crate::core::cache::uses::CacheMode;
use crate::core::cache::{GuardKey, Upgrade, WaiterId};
use crate::error::{AcquireError, PublishError, QueryError};
use crate::shell::connection::calls::{QUERY_TIMEOUT, WATCH_REVISION};
use crate::shell::connection::dial::context;
use crate::shell::locks::local_lock::{LocalLock, Reply};
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::Ordering;
use crate::shell::validity::{self, Loss, Validity};

/// The use of a lock, until the guard is dropped or lost.
///
/// Dropping the guard frees the lock for the next user in this process. The session keeps the lock
/// cached until another client wants it, unless caching has not paid recently. Finish your writes
/// before you drop the guard.
#[must_use = "the lock is free again as soon as the guard is dropped"]
pub struct LockGuard {
    pub(super) local: Arc<LocalLock>,
    key: GuardKey,
    pub(super) cache_mode: CacheMode,
    validity: Validity,
    /// Whether dropping this guard ends a user of the lock. False after a release, and during an
    /// upgrade, whose waiter counts as the user instead.
    counts: bool,
}

impl LockGuard {
    pub(crate) fn new(local: Arc<LocalLock>, key: GuardKey, cache_mode: CacheMode) -> Self {
        LockGuard { local, key, cache_mode, validity: Validity::new(), counts: true }
    }

    /// Fencing token of the grant. A later grant of this lock has a greater token. Local users of
    /// one grant have the *same* token. Present it with each read and each write, and let the
    /// resource refuse smaller ones: see [`crate::FencedStore`].
    ///
    /// Without [`CacheMode::Explicit`], this call ends the grant after this use, so the next use has a
    /// greater token.
    #[inline]
    pub fn token(&self) -> FencingToken {
        self.local.on_token_read(self.key.token);
        self.key.token
    }

    /// Like [`LockGuard::token`], but a later use may have the same token in any [`CacheMode`]. Use it
    /// for logs, not for fencing.
    #[inline]
    pub fn peek_token(&self) -> FencingToken {
        self.key.token
    }

    pub(crate) fn key(&self) -> GuardKey {
        self.key
    }

    /// Mode in which the lock is used.
    pub fn mode(&self) -> Mode {
        self.key.mode
    }

    /// Name of the lock.
    pub fn name(&self) -> &LockName {
        self.local.name()
    }

    /// Returns whether the lock is still held. An invalid guard stays invalid.
    ///
    /// The thread, process or machine can stop between this call and your next write, and the lease
    /// can end in that time. [`LockGuard::token`] protects such a write.
    pub fn is_valid(&self) -> bool {
        !self.time_left().is_zero()
    }

    /// Like [`LockGuard::valid_for`], but makes no promise.
    pub(crate) fn time_left(&self) -> Duration {
        self.validity.check(|| self.local.valid_for(self.key))
    }

    /// Time for which the guard stays valid even if the lease is not renewed; zero if it is
    /// invalid. Use it as the limit of an I/O timeout.
    ///
    /// The result is a promise. If the guard becomes invalid earlier, the client keeps the lock until
    /// this time has passed or the guard is dropped. [`crate::LockClient::close`] waits for that, too.
    /// Only an operator who takes the lock by force without waiting can break the promise.
    pub fn valid_for(&self) -> Duration {
        self.validity.check(|| self.local.promise(self.key))
    }

    /// Why the guard is invalid. `None` while it is valid.
    pub fn loss(&self) -> Option<Loss> {
        let is_forced = || self.local.is_forced(self.key.token);
        (!self.is_valid()).then(|| Loss::of(self.local.lease(), self.local.shared().as_deref(), is_forced))
    }

    /// Whether this process has inherited the guard through `fork()`. Such a guard is invalid, and its
    /// drop does nothing.
    pub fn is_inherited(&self) -> bool {
        self.local.is_inherited()
    }

    /// Frees the lock like a drop, but the session does not keep it cached. The next user gets a
    /// new grant with a greater token, also in this process. If other users of this process share
    /// the lock, the session keeps it.
    ///
    /// Use it if the users of one client must be told apart by their tokens.
    pub fn release(mut self) {
        self.cache_mode = CacheMode::Never;
    }

    /// Like a drop, or like [`LockGuard::release`]. Returns the session and the request if the lock is
    /// being released.
    #[inline]
    pub(crate) fn end(mut self, may_cache: bool) -> Option<(Arc<Shared>, RequestNumber)> {
        self.counts = false;
        if !self.local.end(self.key, if may_cache { self.cache_mode } else { CacheMode::Never }) {
            return None;
        }
        let release = self.local.look(|cache| cache.releasing())?;
        Some((self.local.shared()?, release))
    }

    /// Publishes a text of at most [`LockValue::MAX_BYTES`] with the lock, or replaces it. Watchers
    /// and `lockctl inspect` show it. The text disappears when the grant ends. An upgrade begins a
    /// new grant.
    ///
    /// The session releases a lock with a value after its last use instead of keeping it cached. So
    /// the value disappears when a leader stops.
    ///
    /// # Errors
    /// See [`PublishError`].
    pub async fn publish(&self, value: impl AsRef<str>) -> Result<(), PublishError> {
        let value = LockValue::new(value)?;
        // This comes before the request, because the answer can get lost.
        let shared = self.stop_caching().ok_or(PublishError::NotHeld)?;
        let number = shared.calls.next_value.fetch_add(1, Ordering::Relaxed);
        let (session, name, token) = (shared.session_id(), self.name().clone(), self.key.token);
        let publish = Publish { session, name, token, number, value };
        let ask = |service: LockServiceClient| {
            let publish = publish.clone();
            async move { service.publish(context(), publish).await }
        };
        match shared
            .call_revision(WATCH_REVISION, &shared.calls.questions, QUERY_TIMEOUT, ask)
            .await
            .map_err(QueryError::from)?
        {
            Published::Done => Ok(()),
            Published::NotHeld => Err(PublishError::NotHeld),
            Published::LimitReached { limit } => Err(PublishError::Limit(limit)),
        }
    }

    /// Lets the session release the grant after its last use (L27). Returns the session, or `None` if
    /// the guard is invalid.
    pub(crate) fn stop_caching(&self) -> Option<Arc<Shared>> {
        self.local.shared().filter(|_| self.is_valid()).inspect(|_| self.local.on_published(self.key))
    }

    /// Makes an exclusive guard shared. Its token stays the same. Other users of this process can
    /// then share the lock at once. Users of other clients can share it after the hook of
    /// [`crate::LockClient::on_revoke`] has run.
    pub fn downgrade(&mut self) {
        self.key = self.local.downgrade(self.key);
    }

    /// Makes a shared guard exclusive, if the lock has no other users or waiters. It never waits
    /// for other users, because two users that upgrade would wait for each other.
    ///
    /// The guard has a new token if the session held the lock in shared mode. After `NotAlone`,
    /// drop the guard, acquire the lock exclusively and read again what it protects. Dropping the
    /// future releases the lock.
    ///
    /// # Errors
    /// See [`UpgradeError`].
    pub async fn upgrade(self) -> Result<LockGuard, UpgradeError> {
        let origin = self.local.lease().origin.clone();
        origin.confine(UpgradeError::Ended(AcquireError::SessionLost), self.upgrade_here()).await
    }

    async fn upgrade_here(mut self) -> Result<LockGuard, UpgradeError> {
        if self.mode() == Mode::Exclusive {
            return Ok(self);
        }
        let (reply, answer) = Reply::channel(self.cache_mode);
        let waiter = match self.local.upgrade(self.key, reply) {
            Upgrade::Done(key) => {
                self.key = key;
                return Ok(self);
            }
            Upgrade::Refused => return Err(UpgradeError::NotAlone(self)),
            Upgrade::Waits(waiter) => waiter,
        };
        self.counts = false;
        let mut upgrading = Upgrading { local: Arc::clone(&self.local), waiter: Some(waiter) };
        let answer = answer.await;
        upgrading.waiter = None;
        match answer.unwrap_or(Err(AcquireError::Closed)) {
            Ok(guard) if guard.mode() == Mode::Exclusive => Ok(guard),
            Ok(guard) => Err(UpgradeError::NotAlone(guard)),
            Err(error) => Err(UpgradeError::Ended(error)),
        }
    }

    /// Resolves when the guard is invalid: the lease ended, the session was lost or closed, or an
    /// operator took the lock by force. [`LockGuard::is_valid`] can report this earlier, because
    /// this future must be polled.
    ///
    /// Stop writing, then drop the guard. A lock that was taken by force is blocked for all clients
    /// until the drop, at most for the time of a lease.
    pub async fn lost(&self) {
        validity::lost(self.local.lease(), || self.is_valid()).await;
    }
}

/// Why a shared guard did not become exclusive.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    /// Others hold the lock or wait for it, or the guard was invalid. Contains the unchanged guard.
    #[error("others hold '{}' or wait for it", .0.name())]
    NotAlone(LockGuard),
    /// The session ended during the upgrade, and the guard with it.
    #[error(transparent)]
    Ended(AcquireError),
}

/// Releases the lock when the future of an upgrade is dropped. If the upgrade was answered at the
/// same moment, the guard is inside the channel, and its drop frees the lock.
struct Upgrading {
    local: Arc<LocalLock>,
    waiter: Option<WaiterId>,
}

impl Drop for Upgrading {
    fn drop(&mut self) {
        if let Some(waiter) = self.waiter {
            self.local.leave(waiter);
        }
    }
}

impl Drop for LockGuard {
    #[inline]
    fn drop(&mut self) {
        if self.counts {
            self.local.end(self.key, self.cache_mode);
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
