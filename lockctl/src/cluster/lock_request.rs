//! Acquires the locks that a command line asks for, and holds them together.
//!
//! Several locks are acquired in one step (`acquire_all`). If a client held the first while it
//! waits for the second, two clients could wait for each other for ever.
//!
//! A request fails with "in use" only if the cluster says so. After the time limit, a request waits
//! until the cluster answers or is known to be down. Otherwise a free lock would be reported as
//! busy on a slow link.

use std::time::Duration;

use futures::future::{FutureExt, select_all};
use lock_client::{AcquireError, LockClient, LockGuard, LockName, LockValue, Mode};

use crate::cluster::session::{close, connect};
use crate::cluster::waiting::Waiting;
use crate::options::arguments::Common;
use crate::options::locking::LockOptions;
use crate::output::failure::Failure;

/// How long to wait for the locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitLimit {
    None,
    For(Duration),
    /// Fail at once if a lock is in use.
    Try,
}

/// The locks that a command line asks for.
#[derive(Debug)]
pub(crate) struct LockRequest<'a> {
    /// In the order typed. Never empty.
    pub(crate) names: &'a [LockName],
    pub(crate) mode: Mode,
    pub(crate) lease: Duration,
    pub(crate) limit: WaitLimit,
    /// Published with each lock.
    pub(crate) value: Option<&'a LockValue>,
}

impl<'a> LockRequest<'a> {
    pub(crate) fn new(names: &'a [LockName], how: &'a LockOptions) -> Self {
        LockRequest {
            names,
            mode: if how.shared { Mode::Shared } else { Mode::Exclusive },
            lease: how.lease,
            limit: match (how.try_only, how.wait) {
                (true, _) => WaitLimit::Try,
                (false, Some(limit)) => WaitLimit::For(limit),
                (false, None) => WaitLimit::None,
            },
            value: how.value.as_ref(),
        }
    }
}

/// All locks of a request.
#[derive(Debug)]
pub(crate) struct HeldLocks {
    pub(crate) client: LockClient,
    /// In the order of the request.
    guards: Vec<LockGuard>,
    /// Time from the request to the last grant.
    pub(crate) waited: Duration,
}

impl HeldLocks {
    /// Time for which all of them are certainly held.
    pub(crate) fn valid_for(&self) -> Duration {
        self.guards.iter().map(LockGuard::valid_for).min().unwrap_or_default()
    }

    /// Resolves when one of them is lost.
    pub(crate) async fn lost(&self) {
        if !self.guards.is_empty() {
            select_all(self.guards.iter().map(|guard| guard.lost().boxed())).await;
        }
    }

    /// The fencing tokens, in the order of the request.
    pub(crate) fn tokens(&self) -> Vec<u64> {
        self.guards.iter().map(|guard| guard.token().0).collect()
    }

    /// Releases the locks and closes the session. Returns false if the cluster does not confirm it.
    /// Then the locks are free when the lease ends.
    pub(crate) async fn release(self) -> bool {
        drop(self.guards);
        close(&self.client).await
    }
}

enum NotAcquired {
    /// The request continues in a new session.
    SessionLost,
    Failed(Failure),
}

impl From<AcquireError> for NotAcquired {
    fn from(error: AcquireError) -> Self {
        match error {
            AcquireError::SessionLost => NotAcquired::SessionLost,
            error => NotAcquired::Failed(error.into()),
        }
    }
}

/// Acquires all locks, or none. If `interrupted` returns first, stops waiting and returns its
/// failure.
pub(crate) async fn acquire(
    request: &LockRequest<'_>,
    common: &Common,
    mut interrupted: impl AsyncFnMut() -> Failure,
) -> Result<HeldLocks, Failure> {
    let mut waiting = Waiting::new(request.names);
    loop {
        let client = tokio::select! {
            client = connect(common, request.lease, common.connect_timeout) => client?,
            failure = interrupted() => return Err(failure),
        };
        let acquired = tokio::select! {
            acquired = acquire_and_publish(&client, request, &mut waiting) => acquired,
            failure = interrupted() => Err(NotAcquired::Failed(failure)),
        };
        waiting.clear();
        match acquired {
            Ok(guards) => {
                let held = HeldLocks { client, guards, waited: waiting.elapsed() };
                let names: Vec<_> = request.names.iter().map(LockName::as_str).collect();
                tracing::debug!(?names, tokens = ?held.tokens(), waited = ?held.waited, "acquired");
                return Ok(held);
            }
            Err(NotAcquired::SessionLost) => client.abandon(),
            Err(NotAcquired::Failed(failure)) => {
                close(&client).await;
                return Err(failure);
            }
        }
    }
}

async fn acquire_and_publish(
    client: &LockClient,
    request: &LockRequest<'_>,
    waiting: &mut Waiting<'_>,
) -> Result<Vec<LockGuard>, NotAcquired> {
    let guards = acquire_in(client, request, waiting).await?;
    if let Some(value) = request.value {
        for guard in &guards {
            guard.publish(value.as_str()).await.map_err(|error| NotAcquired::Failed(error.into()))?;
        }
    }
    Ok(guards)
}

async fn acquire_in(
    client: &LockClient,
    request: &LockRequest<'_>,
    waiting: &mut Waiting<'_>,
) -> Result<Vec<LockGuard>, NotAcquired> {
    if let ([name], WaitLimit::Try) = (request.names, request.limit) {
        return match client.try_acquire(name.as_str(), request.mode).await {
            Ok(Some(guard)) => Ok(vec![guard]),
            Ok(None) => Err(NotAcquired::Failed(waiting.in_use(client).await)),
            Err(AcquireError::Timeout { reason, .. }) => Err(NotAcquired::Failed(waiting.unanswered(reason))),
            Err(error) => Err(error.into()),
        };
    }
    let limit = match request.limit {
        WaitLimit::None => None,
        WaitLimit::For(limit) => Some(limit),
        WaitLimit::Try => Some(Duration::ZERO),
    };
    tokio::select! {
        guards = acquire_all(client, request) => Ok(guards?),
        failure = waiting.report_until(client, limit) => Err(NotAcquired::Failed(failure)),
    }
}

async fn acquire_all(client: &LockClient, request: &LockRequest<'_>) -> Result<Vec<LockGuard>, AcquireError> {
    if let [name] = request.names {
        return Ok(vec![client.acquire(name.as_str(), request.mode).await?]);
    }
    let mut guards = client.acquire_all(request.names.iter().map(|name| (name.as_str(), request.mode))).await?;
    guards.sort_by_key(|guard| request.names.iter().position(|name| name == guard.name()));
    Ok(guards)
}
