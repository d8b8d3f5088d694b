//! Acquiring with a wait that the caller chooses at run time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_protocol::Mode;

use crate::api::client::LockClient;
use crate::error::{AcquireError, IN_USE};
use crate::shell::locks::acquire::with_timeout;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::sets;

/// How long an acquire waits for a lock that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Until the lock is granted.
    Unlimited,
    /// At most this long.
    AtMost(Duration),
    /// Only until the lock is known to be in use.
    Try,
}

impl Wait {
    /// The longest timeout, 30 years. [`Wait::of`] clamps longer ones, so that no deadline overflows.
    pub const TIMEOUT_MAX: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

    /// No timeout means no limit, and a timeout of 0 means a try-acquire.
    pub fn of(timeout: Option<Duration>) -> Self {
        match timeout {
            None => Wait::Unlimited,
            Some(Duration::ZERO) => Wait::Try,
            Some(limit) => Wait::AtMost(limit.min(Wait::TIMEOUT_MAX)),
        }
    }

    /// Returns what remains of a wait that began at `started`.
    #[must_use]
    pub fn since(self, started: Instant) -> Self {
        match self {
            Wait::AtMost(limit) => Wait::AtMost(limit.saturating_sub(started.elapsed())),
            Wait::Unlimited | Wait::Try => self,
        }
    }
}

impl LockClient {
    /// Acquires one lock like [`LockClient::acquire`], or several like [`LockClient::acquire_all`], but waits only as
    /// long as `wait` allows. Unlike [`LockClient::try_acquire`], a try-acquire here does not wait for a holder in this
    /// client.
    ///
    /// # Errors
    /// See [`AcquireError`]. A try-acquire also fails with `Timeout`, and [`AcquireError::is_unavailable`]
    /// distinguishes an outage from a lock that is in use.
    pub async fn acquire_with<N: AsRef<str>>(
        &self,
        locks: &[(N, Mode)],
        wait: Wait,
    ) -> Result<Vec<LockGuard>, AcquireError> {
        // Boxing keeps the future small for a single lock.
        let [(name, mode)] = locks else { return Box::pin(self.acquire_set(locks, wait)).await };
        let wanted = self.wanted(name.as_ref())?;
        let request = self.request(wanted.local(), *mode);
        let guard = match wait {
            Wait::Unlimited => request.unlimited().await?,
            Wait::AtMost(timeout) => request.within(timeout).await?,
            Wait::Try => request.attempt_fast().await?.ok_or(TRY_FAILED_IN_USE)?,
        };
        Ok(vec![guard])
    }

    async fn acquire_set<N: AsRef<str>>(
        &self,
        locks: &[(N, Mode)],
        wait: Wait,
    ) -> Result<Vec<LockGuard>, AcquireError> {
        let (_wanted, locals) = self.locals(locks)?;
        let shared = self.shared();
        let locks = &self.parts().locks;
        let acquire = || sets::acquire_all(locks, Arc::clone(&locals), self.cache_mode);
        match wait {
            Wait::Unlimited => shared.run_unless_forked(AcquireError::SessionLost, acquire()).await,
            Wait::AtMost(timeout) => with_timeout(shared, &locals, timeout, acquire()).await,
            Wait::Try => sets::attempt_all(locks, &locals, self.cache_mode).await?.ok_or(TRY_FAILED_IN_USE),
        }
    }
}

const TRY_FAILED_IN_USE: AcquireError = AcquireError::Timeout { waited: Duration::ZERO, reason: IN_USE };
