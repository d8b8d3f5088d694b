//! Acquires the locks or the permit that a command line asks for, and holds them together.
//!
//! Several locks are acquired in one step (`acquire_all`). If a client held the first while it
//! waits for the second, two clients could wait for each other for ever.
//!
//! A request fails with "in use" only if the cluster says so. After the time limit, a request waits
//! until the cluster answers or is known to be down. Otherwise a free lock would be reported as
//! busy on a slow link.

use std::time::Duration;

use futures::future::{FutureExt, select_all};
use lock_client::{
    AcquireError, ClaimError, LockClient, LockGuard, LockName, LockValue, Mode, Permit, PermitError, PermitSize, Run,
    Ticket, TransferError,
};

use crate::cluster::nesting;
use crate::cluster::session::{close, connect};
use crate::cluster::waiting::Waiting;
use crate::options::arguments::Common;
use crate::options::locking::LockOptions;
use crate::output::failure::{Failure, exit};

/// How long to wait for the locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitLimit {
    None,
    For(Duration),
    /// Fail at once if a lock is in use.
    Try,
}

impl WaitLimit {
    fn duration(self) -> Option<Duration> {
        match self {
            WaitLimit::None => None,
            WaitLimit::For(limit) => Some(limit),
            WaitLimit::Try => Some(Duration::ZERO),
        }
    }
}

/// The locks that a command line asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockRequest<'a> {
    /// In the order typed. Never empty.
    pub(crate) names: &'a [LockName],
    pub(crate) mode: Mode,
    /// If set, the only name is that of a semaphore.
    pub(crate) permit: Option<PermitSize>,
    pub(crate) lease: Duration,
    pub(crate) limit: WaitLimit,
    /// Published with each lock.
    pub(crate) value: Option<&'a LockValue>,
    /// If set, the only lock is claimed with this ticket.
    pub(crate) ticket: Option<&'a Ticket>,
    /// The wait is not reported, except at a terminal.
    pub(crate) is_quiet: bool,
}

impl<'a> LockRequest<'a> {
    pub(crate) fn new(names: &'a [LockName], how: &'a LockOptions) -> Result<Self, Failure> {
        let permit = how.permit().map_err(Failure::usage)?;
        if permit.is_some() && names.len() > 1 {
            return Err(Failure::usage("--limit takes one name: a permit is not acquired together with others"));
        }
        Ok(LockRequest {
            names,
            permit,
            mode: if how.shared { Mode::Shared } else { Mode::Exclusive },
            lease: how.lease,
            limit: match (how.try_only, how.wait) {
                (true, _) => WaitLimit::Try,
                (false, Some(limit)) => WaitLimit::For(limit),
                (false, None) => WaitLimit::None,
            },
            value: how.value.as_ref(),
            ticket: None,
            is_quiet: false,
        })
    }
}

/// All locks of a request, its permit, or the run of its job.
#[derive(Debug)]
pub(crate) struct HeldLocks {
    pub(crate) client: LockClient,
    /// In the order of the request.
    pub(super) guards: Vec<LockGuard>,
    pub(super) permit: Option<Permit>,
    pub(super) run: Option<Run>,
    /// Time from the request to the last grant.
    pub(crate) waited: Duration,
}

impl HeldLocks {
    /// Time for which all of them are certainly held.
    pub(crate) fn valid_for(&self) -> Duration {
        self.guards()
            .map(LockGuard::valid_for)
            .chain(self.permit.iter().map(Permit::valid_for))
            .min()
            .unwrap_or_default()
    }

    /// Resolves when one of them is lost.
    pub(crate) async fn lost(&self) {
        if let Some(permit) = &self.permit {
            permit.lost().await;
        } else if self.guards().next().is_some() {
            select_all(self.guards().map(|guard| guard.lost().boxed())).await;
        }
    }

    /// The fencing tokens, in the order of the request.
    pub(crate) fn tokens(&self) -> Vec<u64> {
        self.guards().map(LockGuard::token).chain(self.permit.iter().map(Permit::token)).map(|token| token.0).collect()
    }

    fn guards(&self) -> impl Iterator<Item = &LockGuard> {
        self.guards.iter().chain(self.run.iter().map(Run::guard))
    }

    /// The slot of the permit.
    pub(crate) fn slot(&self) -> Option<u32> {
        self.permit.as_ref().map(Permit::slot)
    }

    /// Parks the only lock.
    pub(crate) async fn transfer(&mut self, within: Duration) -> Result<Ticket, TransferError> {
        self.guards.pop().ok_or(TransferError::NotHeld)?.transfer(within).await
    }

    /// Releases the locks and closes the session. Returns false if the cluster does not confirm it.
    /// Then the locks are free when the lease ends.
    pub(crate) async fn release(self) -> bool {
        drop((self.guards, self.permit, self.run));
        close(&self.client).await
    }
}

pub(super) enum NotAcquired {
    /// The request continues in a new session.
    SessionLost,
    /// The cluster says that others hold it.
    InUse(Failure),
    Failed(Failure),
}

impl NotAcquired {
    /// For the failure with which [`Waiting`] ends a wait.
    fn after_wait(failure: Failure) -> Self {
        if failure.exit == exit::NOT_HAD { NotAcquired::InUse(failure) } else { NotAcquired::Failed(failure) }
    }
}

impl From<PermitError> for NotAcquired {
    fn from(error: PermitError) -> Self {
        match error {
            PermitError::Acquire(error) => error.into(),
            error => NotAcquired::Failed(error.into()),
        }
    }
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
    interrupted: impl AsyncFnMut() -> Failure,
) -> Result<HeldLocks, Failure> {
    let attempt = async |client: &LockClient, waiting: &mut Waiting<'_>| {
        // If an outer run holds the lock, the ticket is spent.
        let status = if request.ticket.is_some() { exit::LOST } else { exit::NOT_HAD };
        let never = |reason| NotAcquired::Failed(Failure::new(status, reason));
        nesting::enter(client, request, common).await.map_err(never)?;
        match (request.permit, request.names) {
            (Some(size), [name]) => {
                Ok((Vec::new(), Some(acquire_permit(client, name, size, request.limit, waiting).await?)))
            }
            _ => Ok((acquire_locks(client, request, waiting).await?, None)),
        }
    };
    let (client, (guards, permit), waited) = in_session(request, common, interrupted, attempt).await?;
    let held = HeldLocks { client, guards, permit, run: None, waited };
    let names: Vec<_> = request.names.iter().map(LockName::as_str).collect();
    tracing::debug!(?names, tokens = ?held.tokens(), ?waited, "acquired");
    Ok(held)
}

/// Makes the attempt in a new session, and again after each loss of the session. Returns the
/// session, the result and the time taken.
pub(super) async fn in_session<T>(
    request: &LockRequest<'_>,
    common: &Common,
    mut interrupted: impl AsyncFnMut() -> Failure,
    attempt: impl AsyncFn(&LockClient, &mut Waiting<'_>) -> Result<T, NotAcquired>,
) -> Result<(LockClient, T, Duration), Failure> {
    let mut waiting = Waiting::new(request);
    loop {
        let client = tokio::select! {
            client = connect(common, request.lease, common.connect_timeout) => client?,
            failure = interrupted() => return Err(failure),
        };
        let acquired = tokio::select! {
            acquired = attempt(&client, &mut waiting) => acquired,
            failure = interrupted() => Err(NotAcquired::Failed(failure)),
        };
        waiting.clear();
        match acquired {
            Ok(acquired) => return Ok((client, acquired, waiting.elapsed())),
            Err(NotAcquired::SessionLost) => client.abandon(),
            Err(NotAcquired::InUse(failure) | NotAcquired::Failed(failure)) => {
                close(&client).await;
                return Err(failure);
            }
        }
    }
}

async fn acquire_permit(
    client: &LockClient,
    name: &LockName,
    size: PermitSize,
    limit: WaitLimit,
    waiting: &mut Waiting<'_>,
) -> Result<Permit, NotAcquired> {
    let semaphore = client.semaphore(name.as_str(), size.limit())?.with_weight(size.weight())?;
    if limit == WaitLimit::Try {
        return match semaphore.try_acquire().await {
            Ok(Some(permit)) => Ok(permit),
            Ok(None) => Err(NotAcquired::InUse(waiting.in_use(client).await)),
            Err(PermitError::Acquire(AcquireError::Timeout { reason, .. })) => {
                Err(NotAcquired::Failed(waiting.unanswered(reason)))
            }
            Err(error) => Err(error.into()),
        };
    }
    tokio::select! {
        permit = semaphore.acquire() => Ok(permit?),
        failure = waiting.report_until(client, limit.duration()) => Err(NotAcquired::after_wait(failure)),
    }
}

/// Acquires the locks of the request, and publishes its value.
pub(super) async fn acquire_locks(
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
    if let Some(ticket) = request.ticket {
        return Ok(vec![claim(client, ticket).await?]);
    }
    if let ([name], WaitLimit::Try) = (request.names, request.limit) {
        return match client.try_acquire(name.as_str(), request.mode).await {
            Ok(Some(guard)) => Ok(vec![guard]),
            Ok(None) => Err(NotAcquired::InUse(waiting.in_use(client).await)),
            Err(AcquireError::Timeout { reason, .. }) => Err(NotAcquired::Failed(waiting.unanswered(reason))),
            Err(error) => Err(error.into()),
        };
    }
    tokio::select! {
        guards = acquire_all(client, request) => Ok(guards?),
        failure = waiting.report_until(client, request.limit.duration()) => Err(NotAcquired::after_wait(failure)),
    }
}

/// A claim never waits for another holder, so its timeout means an outage.
async fn claim(client: &LockClient, ticket: &Ticket) -> Result<LockGuard, NotAcquired> {
    client.claim_timeout(ticket, client.lease()).await.map_err(|error| {
        let status = match error {
            ClaimError::Acquire(AcquireError::Timeout { .. }) => exit::UNAVAILABLE,
            ClaimError::Acquire(error) => return error.into(),
            ClaimError::Spent => exit::LOST,
            _ => exit::USAGE,
        };
        NotAcquired::Failed(Failure::new(status, format!("'{}' was not claimed: {error}", ticket.name())))
    })
}

async fn acquire_all(client: &LockClient, request: &LockRequest<'_>) -> Result<Vec<LockGuard>, AcquireError> {
    if let [name] = request.names {
        return Ok(vec![client.acquire(name.as_str(), request.mode).await?]);
    }
    let mut guards = client.acquire_all(request.names.iter().map(|name| (name.as_str(), request.mode))).await?;
    guards.sort_by_key(|guard| request.names.iter().position(|name| name == guard.name()));
    Ok(guards)
}
