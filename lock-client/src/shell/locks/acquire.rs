//! Acquiring a single lock: immediately if it is cached and free, and otherwise by waiting.
//!
//! A try-acquire or a timed wait reports "in use" only if a local user or the server has said so. Otherwise it reports
//! that the service is unavailable (C6).

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_protocol::Mode;

use crate::core::cache::acquisitions::CacheMode;
use crate::core::session::nanoseconds;
use crate::error::{AcquireError, IN_USE};
use crate::shell::locks::guard::{LockGuard, Waiting};
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::locks::maintenance::Locks;
use crate::shell::shared::Shared;

/// The longest delay that counts as a round trip. Anything longer was a search for the primary. The limit grows if the
/// cluster is slow; see [`Shared::timeout`].
pub(super) const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// A shorter wait is extended until the first answer, up to this long. Otherwise any wait shorter than a round trip
/// would report an outage.
const FIRST_ANSWER_WAIT_MAX: Duration = Duration::from_millis(250);
/// How often such a wait checks for that answer.
const ANSWER_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The reason given for a timeout when there is neither an answer nor a known outage.
const NO_RESPONSE: &str = "the primary did not respond in time";

/// Removes a lock from the table if an acquire ends without getting it (C7).
pub(crate) struct TableEntryGuard<'a> {
    locks: &'a Locks,
    local: Option<Arc<LocalLock>>,
}

impl<'a> TableEntryGuard<'a> {
    pub(crate) fn new(locks: &'a Locks, local: Arc<LocalLock>) -> Self {
        TableEntryGuard { locks, local: Some(local) }
    }

    pub(crate) fn local(&self) -> &Arc<LocalLock> {
        self.local.as_ref().expect("taken by drop only")
    }
}

impl Drop for TableEntryGuard<'_> {
    fn drop(&mut self) {
        // The table holds one reference. A guard or another user would hold a third.
        if let Some(local) = self.local.take_if(|local| Arc::strong_count(local) == 2 && !local.is_inherited()) {
            self.locks.table.remove_if_unused(local);
        }
    }
}

/// One user's request to acquire one lock.
#[derive(Clone, Copy)]
pub(crate) struct Acquire<'a> {
    pub(crate) locks: &'a Locks,
    pub(crate) local: &'a Arc<LocalLock>,
    pub(crate) mode: Mode,
    pub(crate) cache_mode: CacheMode,
}

impl Acquire<'_> {
    /// Waits indefinitely.
    pub(crate) async fn unlimited(self) -> Result<LockGuard, AcquireError> {
        match self.cached() {
            Some(guard) => Ok(guard),
            None => self.locks.shared.run_unless_forked(AcquireError::SessionLost, self.wait_in_order()).await,
        }
    }

    /// Waits at most `timeout`.
    pub(crate) async fn within(self, timeout: Duration) -> Result<LockGuard, AcquireError> {
        match self.cached() {
            Some(guard) => Ok(guard),
            None => with_timeout(&self.locks.shared, &self.as_set(), timeout, self.wait_in_order()).await,
        }
    }

    #[inline]
    pub(super) fn cached(self) -> Option<LockGuard> {
        LockGuard::cached(self.local, self.mode, self.cache_mode)
    }

    pub(super) fn as_set(self) -> [(Arc<LocalLock>, Mode); 1] {
        [(Arc::clone(self.local), self.mode)]
    }

    async fn wait_in_order(self) -> Result<LockGuard, AcquireError> {
        self.local.first_questions.wait().await;
        self.wait().await.inspect(LockGuard::fail_conflicting_tries)
    }

    pub(super) async fn wait(self) -> Result<LockGuard, AcquireError> {
        let Acquire { locks, local, mode, cache_mode } = self;
        let _counted = locks.count_waiters(1)?;
        let (reply, waiting) = Waiting::prepare(local, cache_mode);
        // The stage is read while the mutex is held; see `closing.rs`.
        let waiter = local.step(|cache, step| {
            locks.shared.ending_error().map_or(Ok(()), Err)?;
            cache.on_user(cache_mode);
            Ok(cache.wait(mode, reply, step))
        });
        waiting(waiter.unwrap_or(Err(AcquireError::Closed))?)
            .await
            .map_err(|error| error.unwrap_or(AcquireError::Closed))
    }
}

/// The locks requested by one acquire.
pub(super) type LocalLocks = [(Arc<LocalLock>, Mode)];

/// Runs an acquire of these locks for at most `timeout`.
pub(crate) async fn with_timeout<T>(
    shared: &Shared,
    locals: &LocalLocks,
    timeout: Duration,
    acquire: impl Future<Output = Result<T, AcquireError>>,
) -> Result<T, AcquireError> {
    let limited = async {
        let began_ns = shared.lease.clock.boot_ns();
        let reason = || {
            // A busy lock has a request in flight whenever it changes hands, which does not indicate an outage.
            let recent_ns = shared.lease.clock.boot_ns().saturating_sub(nanoseconds(shared.timeout(ROUND_TRIP_MAX)));
            timeout_reason(shared, has_local_user(shared, locals) || was_in_use(locals, began_ns.max(recent_ns)))
        };
        timed(shared, timeout, acquire, reason).await?
    };
    shared.run_unless_forked(AcquireError::SessionLost, limited).await
}

/// Runs an acquire for at most `timeout`, or until its first answer. `reason` explains why it is still waiting.
pub(crate) async fn timed<T>(
    shared: &Shared,
    timeout: Duration,
    acquire: impl Future<Output = T>,
    reason: impl Fn() -> &'static str,
) -> Result<T, AcquireError> {
    let began = Instant::now();
    let mut acquire = pin!(acquire);
    let mut limit = timeout;
    loop {
        if let Some(acquired) = shared.within(limit, acquire.as_mut()).await {
            return Ok(acquired);
        }
        match reason() {
            NO_RESPONSE if !timeout.is_zero() && began.elapsed() < FIRST_ANSWER_WAIT_MAX => {
                limit = ANSWER_POLL_INTERVAL
            }
            reason => return Err(AcquireError::Timeout { waited: timeout, reason }),
        }
    }
}

/// Whether a local user holds one of the locks in a conflicting mode. A suspended user counts too.
pub(super) fn has_local_user(shared: &Shared, locals: &LocalLocks) -> bool {
    if shared.lease.origin.is_forked() {
        return false;
    }
    let is_live = shared.lease.live_term().is_some();
    locals.iter().any(|(local, mode)| {
        local.inspect(|cache| (is_live || cache.has_grace_users()) && cache.is_used_against(*mode))
    })
}

pub(super) fn was_in_use(locals: &LocalLocks, since_ns: u64) -> bool {
    locals.iter().any(|(local, _)| local.inspect(|cache| cache.was_in_use_since(since_ns)))
}

/// The cause of a timeout. `is_in_use` means that the server or a local user has reported the lock in use.
pub(crate) fn timeout_reason(shared: &Shared, is_in_use: bool) -> &'static str {
    outage_reason(shared).unwrap_or(if is_in_use { IN_USE } else { NO_RESPONSE })
}

/// Why no server can report whether a lock is in use; `None` if one can.
pub(super) fn outage_reason(shared: &Shared) -> Option<&'static str> {
    match (shared.lease.live_term(), shared.calls.is_disconnected()) {
        (None, _) => Some("the session is suspended, because no primary has renewed its lease"),
        (Some(_), true) => Some("there is no connection to a primary"),
        (Some(_), false) => None,
    }
}
