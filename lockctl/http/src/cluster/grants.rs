//! Locks, permits and runs that a caller's cluster session acquires.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use futures::future::{FutureExt, Shared, try_join_all};
use lock_client::{
    AcquireError, AttemptError, ClaimError, Due, Hold, LockClient, LockValue, Mode, OnceError, OutageLimit, Period,
    PermitError, PermitSize, PublishError, QueryError, Retry, RunOutcome, RunRequest, Ticket, TransferError, Unused,
    Wait, across_sessions, wait_before_run,
};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::{Callers, NOT_CONNECTED, SessionLink};
use crate::blockers::values_of;
use crate::changes::Change;
use crate::listed::ListedHolder;
use crate::sessions::{Grant, GrantKind, Item, Refusal, Skipped, Wanted};

/// How long a caller waits for the outcome of its run to be recorded.
const OUTCOME_WAIT: Duration = Duration::from_secs(5);

/// A grant from the cluster. Dropping the last clone releases it.
#[derive(Clone)]
pub(crate) struct Held(Arc<Granted>);

struct Granted {
    item: Item,
    kind: Mutex<GrantKind>,
    guard: Guard,
    /// Set by [`Held::mark_unused`]. It is dropped after the guard.
    unused: OnceLock<Unused>,
    /// See [`SessionLink::reports`].
    reports: watch::Sender<()>,
    /// Locked by the task that reports the outcome of its run.
    reporting: Arc<tokio::sync::Mutex<()>>,
}

enum Guard {
    Held(Hold),
    /// A lock that is being transferred, or has been.
    Transferred {
        token: u64,
        result: Shared<oneshot::Receiver<Result<Ticket, TransferError>>>,
    },
}

impl Held {
    fn new(item: Item, kind: &GrantKind, hold: Hold, link: &SessionLink) -> Self {
        let kind = Mutex::new(kind.clone());
        let reports = link.reports.clone();
        Held(Arc::new(Granted {
            item,
            kind,
            guard: Guard::Held(hold),
            unused: OnceLock::default(),
            reports,
            reporting: Arc::default(),
        }))
    }

    /// Marks the lock as no longer used by the caller. A task may keep the guard a little longer, and a try-acquire
    /// that follows the caller's release has to wait for that instead of failing (L45).
    pub(crate) fn mark_unused(&self) {
        if let Guard::Held(hold) = &self.0.guard
            && let Some(guard) = hold.lock()
        {
            self.0.unused.get_or_init(|| Unused::of(guard));
        }
    }

    /// Publishes a value with a lock. Returns false if the lock is lost.
    pub(crate) async fn publish(&self, new: LockValue) -> Result<bool, Refusal> {
        let Guard::Held(hold) = &self.0.guard else { return Ok(false) };
        let guard = hold.lock().ok_or_else(|| {
            Refusal::Conflict("a value can only be published on a lock, not on a semaphore permit".to_owned())
        })?;
        match guard.publish(new.as_str()).await {
            Ok(()) => {}
            Err(PublishError::NotHeld) => return Ok(false),
            Err(PublishError::Limit(limit)) => return Err(Refusal::Limit(limit)),
            Err(PublishError::Query(error)) => return Err(Change::PUBLISH.refusal(error)),
            Err(error) => return Err(Refusal::Conflict(error.to_string())),
        }
        if let GrantKind::Lock { value, .. } = &mut *self.0.kind.lock() {
            *value = Some(new);
        }
        Ok(true)
    }

    /// Starts the transfer in a task, so that it continues even if the caller's connection closes. On error, the grant
    /// is unchanged.
    pub(crate) fn begin_transfer(&mut self, within: Duration) -> Result<(), Refusal> {
        let Guard::Held(Hold::Lock(guard)) = &self.0.guard else {
            return Err(Refusal::Conflict("a lock acquired with POST /v1/once cannot be transferred".to_owned()));
        };
        if let Err(error @ TransferError::Invalid(_)) = guard.check_transfer(within) {
            return Err(Refusal::Conflict(error.to_string()));
        }
        let (done, result) = oneshot::channel();
        let transferred = Guard::Transferred { token: self.token(), result: result.shared() };
        // A request that is publishing a value holds a clone.
        let granted = Arc::get_mut(&mut self.0).ok_or(Refusal::Concurrent)?;
        if let Guard::Held(Hold::Lock(guard)) = std::mem::replace(&mut granted.guard, transferred) {
            drop(tokio::spawn(async move { drop(done.send(guard.transfer(within).await)) }));
        }
        Ok(())
    }

    /// Waits for the result of [`Held::begin_transfer`].
    pub(crate) async fn transfer_result(&self) -> Result<Ticket, TransferError> {
        let Guard::Transferred { result, .. } = &self.0.guard else { return Err(TransferError::Unsent) };
        result.clone().await.unwrap_or(Err(TransferError::Unsent))
    }

    /// Records the outcome of a run. Returns false if its lock is lost. During an outage, a task keeps the lock and
    /// retries the report until the lock is lost, even if the caller releases it or disconnects.
    pub(crate) async fn end_run(&self, outcome: RunOutcome) -> Result<bool, Refusal> {
        let reported = async {
            let turn = Arc::clone(&self.0.reporting).lock_owned().await;
            let held = self.clone();
            let pending = self.0.reports.subscribe();
            let report = async move {
                let reported = held.report(outcome).await;
                drop((held, turn, pending));
                reported
            };
            tokio::spawn(report).await
        };
        match timeout(OUTCOME_WAIT, reported).await {
            Ok(Ok(reported)) => reported,
            // The period has already been marked.
            _ if outcome == RunOutcome::Succeeded && matches!(self.kind(), GrantKind::Run { retry: false, .. }) => {
                Ok(true)
            }
            _ => Err(Change::REPORT.unknown()),
        }
    }

    /// Like [`Held::end_run`], but dropping the future cancels the report.
    pub(super) async fn report(&self, outcome: RunOutcome) -> Result<bool, Refusal> {
        let Guard::Held(Hold::Run(run)) = &self.0.guard else {
            return Err(Refusal::Conflict(format!(
                "the session did not acquire {} with POST /v1/once, so there is no job outcome to report",
                self.0.item
            )));
        };
        let ended = if outcome == RunOutcome::Succeeded { run.succeeded().await } else { run.end(outcome).await };
        match ended.map_err(job_failure) {
            Ok(()) => Ok(true),
            Err(Failure::GrantLost | Failure::SessionEnded) => Ok(false),
            Err(Failure::Failed(refusal) | Failure::Unanswered(refusal)) => Err(refusal),
        }
    }
}

impl Grant for Held {
    fn item(&self) -> &Item {
        &self.0.item
    }

    fn kind(&self) -> GrantKind {
        self.0.kind.lock().clone()
    }

    fn token(&self) -> u64 {
        match &self.0.guard {
            Guard::Held(hold) => hold.token().0,
            Guard::Transferred { token, .. } => *token,
        }
    }

    fn slot(&self) -> Option<u32> {
        if let Guard::Held(hold) = &self.0.guard { hold.slot() } else { None }
    }

    fn valid_for(&self) -> Duration {
        match &self.0.guard {
            Guard::Held(hold) => hold.valid_for(),
            Guard::Transferred { .. } => Duration::ZERO,
        }
    }
}

/// Acquires what a request asks for. Waits indefinitely, even if the cluster is unavailable.
pub(crate) async fn acquire(
    link: SessionLink,
    Wanted { items, kind }: Wanted,
    callers: Callers,
) -> Result<Vec<Held>, Refusal> {
    let attempt = |client| acquire_in(client, &items, &kind, &callers);
    let holds = across_sessions(&link, OutageLimit::each(Duration::MAX), attempt).await?;
    // Both lists are ordered by name.
    Ok(items.into_iter().zip(holds).map(|(item, hold)| Held::new(item, &kind, hold, &link)).collect())
}

async fn acquire_in(
    client: LockClient,
    items: &[Item],
    kind: &GrantKind,
    callers: &Callers,
) -> Result<Vec<Hold>, Failure> {
    let name = items[0].name().as_str();
    let holds = match kind {
        GrantKind::Lock { mode, value } => locks(&client, items, *mode, value.as_ref()).await?,
        GrantKind::Permit(size) => vec![permit(&client, name, *size).await?],
        GrantKind::Run { period, retry } => vec![run(&client, name, *period, *retry, callers).await?],
        GrantKind::Claim { ticket, .. } => vec![claim(&client, ticket).await?],
    };
    // Otherwise a caller could start its work right after an outage, with a lease that is about to expire.
    client.until_lease_is_fresh().await;
    Ok(holds)
}

async fn locks(
    client: &LockClient,
    items: &[Item],
    mode: Mode,
    value: Option<&LockValue>,
) -> Result<Vec<Hold>, Failure> {
    let locks: Vec<_> = items.iter().map(|item| (item.name(), mode)).collect();
    let guards = client.acquire_with(&locks, Wait::Unlimited).await?;
    if let Some(value) = value {
        try_join_all(guards.iter().map(|guard| guard.publish(value.as_str()))).await.map_err(|error| match error {
            PublishError::Limit(limit) => Failure::Failed(Refusal::Limit(limit)),
            PublishError::Query(QueryError::Refused(reason) | QueryError::Denied(reason)) => {
                Failure::Failed(Refusal::Denied(reason))
            }
            // The locks are lost, or no primary is responding.
            _ => Failure::GrantLost,
        })?;
    }
    Ok(guards.into_iter().map(Hold::Lock).collect())
}

pub(crate) async fn permit(client: &LockClient, name: &str, size: PermitSize) -> Result<Hold, Failure> {
    Ok(Hold::Permit(Box::new(client.semaphore(name, size.limit())?.with_weight(size.weight())?.acquire().await?)))
}

async fn claim(client: &LockClient, ticket: &Ticket) -> Result<Hold, Failure> {
    client.claim(ticket).await.map(Hold::Lock).map_err(|error| match error {
        ClaimError::Acquire(error) => error.into(),
        ClaimError::Spent => Failure::Failed(Refusal::Spent),
        error => Failure::Failed(Refusal::Conflict(error.to_string())),
    })
}

/// Acquires a job's lock and starts its run. Fails with [`Refusal::Skipped`] if the job has already run in this period,
/// or if the lock stays in use. A run uses up its period, so it only starts while a caller is there to do the job.
async fn run(client: &LockClient, name: &str, period: Period, retry: bool, callers: &Callers) -> Result<Hold, Failure> {
    while let Some(wait) = wait_before_run(period, SystemTime::now()) {
        sleep(wait).await;
    }
    let request = RunRequest::new(period, if retry { Retry::AfterFailure } else { Retry::Never }).for_current_period();
    let acquire = || async {
        let due = client.acquire_if_due(name, &request, Duration::ZERO).await;
        if matches!(due, Ok(Due::Maybe { .. })) {
            // Don't use up the period on a lease that is about to expire.
            client.until_lease_is_fresh().await;
        }
        due
    };
    let skipped = match callers.while_callers_wait(acquire).await? {
        Due::Maybe { guard, unused: _unused, .. } => match guard.begin_run(&request).await.map_err(job_failure)? {
            Ok(run) => return Ok(Hold::Run(Box::new(run))),
            Err(mark) => Skipped::Done { mark },
        },
        Due::Done(mark) => Skipped::Done { mark },
        Due::Busy { holder: None, .. } => Skipped::Active { holder: None },
        Due::Busy { holder: Some(holder), .. } => {
            let value = values_of(&client.operator(), name).await.remove(&holder.token);
            Skipped::Active { holder: Some(ListedHolder::for_job(holder, value)) }
        }
    };
    Err(Failure::Failed(Refusal::Skipped(Box::new(skipped))))
}

/// Why an attempt failed.
pub(crate) type Failure = AttemptError<Refusal>;

fn job_failure(error: OnceError) -> Failure {
    match error {
        OnceError::Acquire(error) => error.into(),
        OnceError::NotHeld => Failure::GrantLost,
        OnceError::Limit(limit) => Failure::Failed(Refusal::Limit(limit)),
        OnceError::Query(error) => Failure::Failed(error.into()),
        error => Failure::Failed(Refusal::Unavailable(error.to_string())),
    }
}

impl From<AcquireError> for Refusal {
    fn from(error: AcquireError) -> Self {
        match error {
            AcquireError::Denied(reason) => Refusal::Denied(reason),
            AcquireError::Limit(_) | AcquireError::Name(_) | AcquireError::Set(_) => Refusal::Limit(error.to_string()),
            error => Refusal::Unavailable(error.to_string()),
        }
    }
}

impl From<PermitError> for Refusal {
    fn from(error: PermitError) -> Self {
        match error {
            PermitError::Acquire(error) => error.into(),
            error => Refusal::Unavailable(error.to_string()),
        }
    }
}

impl From<QueryError> for Refusal {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Denied(reason) => Refusal::Denied(reason),
            QueryError::Closed => Refusal::Unavailable(NOT_CONNECTED.to_owned()),
            error => Refusal::Unavailable(error.to_string()),
        }
    }
}
