//! Acquiring one lock: at once if it is cached and free, otherwise by waiting.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{Either, select};
use lock_protocol::Mode;
use tokio::sync::oneshot;

use crate::core::cache::WaiterId;
use crate::error::AcquireError;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::shared::Shared;

/// How long [`crate::LockClient::try_acquire`] waits after the server reported that the lock is in
/// use. A lock that is only cached by another client arrives within this time. The round trip to
/// the server is added, because the other client's release takes as long.
pub const TRY_WAIT: Duration = Duration::from_millis(100);
/// Longest wait of a try for the server's report, which includes a search for a new primary. This
/// limit and the next one grow if the cluster is slow, see [`Shared::timeout`].
const REPORT_WAIT_MAX: Duration = Duration::from_secs(5);
/// Longest round trip that is added to [`TRY_WAIT`]. A longer one was a search for the primary.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// Leaves the queue when the future is dropped. If the lock was granted at the same moment, the
/// guard is inside the channel, and its drop frees the lock.
struct Waiting<'a> {
    shared: &'a Shared,
    local: &'a Arc<LocalLock>,
    waiter: Option<WaiterId>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(waiter) = self.waiter {
            self.local.leave(waiter);
        }
        self.shared.leave();
    }
}

pub(crate) async fn acquire(shared: &Shared, local: &Arc<LocalLock>, mode: Mode) -> Result<LockGuard, AcquireError> {
    match local.start(mode) {
        Some(guard) => Ok(guard),
        None => shared.confine(AcquireError::SessionLost, wait(shared, local, mode)).await,
    }
}

async fn wait(shared: &Shared, local: &Arc<LocalLock>, mode: Mode) -> Result<LockGuard, AcquireError> {
    let (reply, answer) = oneshot::channel();
    shared.enter()?;
    let mut waiting = Waiting { shared, local, waiter: None };
    waiting.waiter = Some(local.wait(mode, reply)?);
    let answer = answer.await;
    waiting.waiter = None;
    answer.unwrap_or(Err(AcquireError::Closed))
}

pub(crate) async fn acquire_timeout(
    shared: &Shared,
    local: &Arc<LocalLock>,
    mode: Mode,
    timeout: Duration,
) -> Result<LockGuard, AcquireError> {
    match local.start(mode) {
        Some(guard) => Ok(guard),
        None => with_timeout(shared, timeout, wait(shared, local, mode)).await,
    }
}

/// Runs an acquire for at most `timeout`.
pub(crate) async fn with_timeout<T>(
    shared: &Shared,
    timeout: Duration,
    acquire: impl Future<Output = Result<T, AcquireError>>,
) -> Result<T, AcquireError> {
    let limited = async { shared.within(timeout, acquire).await.unwrap_or_else(|| Err(timed_out(shared, timeout))) };
    shared.confine(AcquireError::SessionLost, limited).await
}

/// Returns `None` only if a local user has the lock, or if the server reported that the lock is in
/// use.
pub(crate) async fn try_acquire(
    shared: &Shared,
    local: &Arc<LocalLock>,
    mode: Mode,
) -> Result<Option<LockGuard>, AcquireError> {
    match local.start(mode) {
        Some(guard) => Ok(Some(guard)),
        None => shared.confine(AcquireError::SessionLost, try_uncached(shared, local, mode)).await,
    }
}

/// Like [`try_acquire`], but does not wait for a local user that has the lock.
pub(crate) async fn try_acquire_fast(
    shared: &Shared,
    local: &Arc<LocalLock>,
    mode: Mode,
) -> Result<Option<LockGuard>, AcquireError> {
    if shared.lease.live_term().is_some() && local.look(|cache| cache.is_used_against(mode)) {
        return Ok(None);
    }
    try_acquire(shared, local, mode).await
}

async fn try_uncached(shared: &Shared, local: &Arc<LocalLock>, mode: Mode) -> Result<Option<LockGuard>, AcquireError> {
    let (asked, report_wait) = (Instant::now(), shared.timeout(REPORT_WAIT_MAX));
    let mut acquired = pin!(wait(shared, local, mode));
    let is_reported = {
        let in_use = pin!(in_use(shared, local));
        match shared.within(report_wait, select(acquired.as_mut(), in_use)).await {
            Some(Either::Left((acquired, _))) => return acquired.map(Some),
            reported => reported.is_some(),
        }
    };
    if !is_reported {
        let reason = unserved(shared).unwrap_or("no primary reported whether it is in use");
        return Err(AcquireError::Timeout { waited: report_wait, reason });
    }
    let round_trip = asked.elapsed().min(shared.timeout(ROUND_TRIP_MAX));
    match (shared.within(TRY_WAIT + round_trip, acquired).await, unserved(shared)) {
        (Some(acquired), _) => acquired.map(Some),
        (None, None) => Ok(None),
        (None, Some(reason)) => Err(AcquireError::Timeout { waited: asked.elapsed(), reason }),
    }
}

/// Resolves when the lock is known to be in use or to have earlier waiters.
async fn in_use(shared: &Shared, local: &LocalLock) {
    loop {
        let mut stepped = pin!(Arc::clone(&shared.signals.stepped).notified_owned());
        stepped.as_mut().enable();
        if local.look(|cache| cache.is_in_use()) {
            return;
        }
        stepped.await;
    }
}

/// The error of a wait that took too long, with the cause as far as the client knows it.
fn timed_out(shared: &Shared, waited: Duration) -> AcquireError {
    let reason = unserved(shared).unwrap_or("others hold it or were first in its queue");
    AcquireError::Timeout { waited, reason }
}

/// Why no server can report whether a lock is in use; `None` if one can.
fn unserved(shared: &Shared) -> Option<&'static str> {
    match (shared.lease.live_term(), shared.calls.server.borrow().is_some()) {
        (None, _) => Some("the session is suspended, no primary answers its keep-alives"),
        (Some(_), false) => Some("there is no connection to a primary"),
        (Some(_), true) => None,
    }
}
