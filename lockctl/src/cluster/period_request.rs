//! Decides whether this invocation of a scheduled job starts its command, and reports the outcome.
//!
//! A job's *mark* in the cluster records the latest *period* that is done, in which the job will not start again. A run
//! sets the mark before it starts or, with `--retry-failed`, only after it succeeds.
//!
//! A run holds the exclusive lock named after the job, so two runs never overlap. Only the holder checks and sets the
//! mark, so two runs never both find the same period free.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_client::{
    AcquireError, Due, Hold, Holder, JOB_WAIT, Job, LockClient, Mark, OnceError, Period, Retry, Run, RunOutcome,
    RunRequest, Unused, Wait, wait_before_run,
};

use crate::cluster::held_locks::HeldLocks;
use crate::cluster::lock_request::{LockRequest, borrow, in_session, wait_for_fresh_lease};
use crate::cluster::nesting;
use crate::cluster::session::{NotAcquired, close};
use crate::cluster::waiting::WaitProgress;
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::say;

/// Why a run is skipped. The holder is unknown if it has just left, or if we are not allowed to list it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Skip {
    /// There is a mark that ends after this period starts.
    Done { mark: Mark, is_active: bool },
    /// A run without such a mark holds the lock.
    Active { run: Mark, holder: Option<Holder> },
    /// The lock's holder has not started any run that the cluster knows about.
    Held {
        holder: Option<Holder>,
        /// Whether the period has had no run, and the cluster will not report that as a missed start.
        is_unreported: bool,
    },
    /// An enclosing run holds the lock, as described by this message.
    Nested(String),
}

impl Skip {
    /// The reason for skipping when the job's lock turns out to be in use.
    fn for_lock_in_use(latest: Option<Job>, holder: Option<Holder>, period: Period) -> Self {
        let Some(job) = latest else { return Skip::Held { holder, is_unreported: true } };
        let is_active = job.outcome == RunOutcome::Running;
        if job.is_marked && period.from_ms() < job.run.period.until_ms() {
            return Skip::Done { mark: job.run, is_active };
        }
        if is_active {
            return Skip::Active { run: job.run, holder };
        }
        // The cluster reports a missed start only if it knows the job's schedule.
        Skip::Held { holder, is_unreported: job.schedule.is_none() }
    }

    /// Whether the job has had its run for exactly this period. Any other skip needs the user's attention.
    pub(crate) fn has_run_of(&self, period: Period) -> bool {
        matches!(self, Skip::Done { mark: run, .. } | Skip::Active { run, .. } if run.period == period)
    }

    /// The exit status. It is 0 only if another run explains the skip, or the cluster reports the missed start.
    pub(crate) fn exit_status(&self, period: Period) -> u8 {
        match self {
            Skip::Done { mark: run, .. } | Skip::Active { run, .. } if has_other_schedule(run, period) => {
                exit::OTHER_SCHEDULE
            }
            Skip::Held { is_unreported: true, .. } => exit::NOT_ACQUIRED,
            _ => exit::OK,
        }
    }
}

/// Two periods of the same schedule are either equal or disjoint.
fn has_other_schedule(run: &Mark, period: Period) -> bool {
    run.period != period && period.from_ms() < run.period.until_ms() && run.period.from_ms() < period.until_ms()
}

/// A run that has started.
pub(crate) struct Start {
    pub(crate) held: HeldLocks,
    /// The previous run, if it used a different schedule.
    pub(crate) previous: Option<Mark>,
    /// Until this is dropped, other callers wait for the lock instead of mistaking this for an active run.
    unused: Unused,
}

impl Start {
    /// Call this if the command actually starts.
    pub(crate) fn into_held_locks(self) -> HeldLocks {
        drop(self.unused);
        self.held
    }
}

/// Acquires the job's lock and claims the period, or returns why the run is skipped.
pub(crate) async fn begin(
    once: &RunRequest,
    request: &LockRequest<'_>,
    common: &Common,
    mut interrupted: impl AsyncFnMut() -> Failure,
) -> Result<Result<Start, Skip>, Failure> {
    // Do this before the request, so that it does not count against `--wait`.
    while let Some(wait) = wait_before_run(once.period, SystemTime::now()) {
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            failure = interrupted() => return Err(failure),
        }
    }

    let period_end = UNIX_EPOCH.checked_add(Duration::from_millis(once.period.until_ms()));
    let request = &LockRequest { period_end, ..*request };
    let attempt = async |client: &LockClient, waiting: &WaitProgress<'_>| match nesting::enter(client, request, common)
        .await
    {
        Ok(()) => begin_in(client, once, request, waiting).await,
        Err(reason) if once.schedule.is_some() => Err(NotAcquired::Failed(Failure::new(exit::NOT_ACQUIRED, reason))),
        // A job's command can invoke its own command line again, which is a normal skip.
        Err(reason) => {
            let latest = client.latest_run(request.names[0].as_str()).await?;
            if Skip::for_lock_in_use(latest, None, once.period).exit_status(once.period) == exit::OK {
                Ok(Err(Skip::Nested(reason)))
            } else {
                Err(NotAcquired::Failed(Failure::new(exit::NOT_ACQUIRED, reason)))
            }
        }
    };
    match in_session(request, common, interrupted, attempt).await? {
        (client, Ok((run, previous, unused)), waited) => {
            let holds = vec![Hold::Run(Box::new(run))];
            let has_outage_grace = !request.outage_grace.is_zero();
            let held = HeldLocks { client, holds, has_outage_grace, is_claimed: false, waited };
            Ok(Ok(Start { held, previous, unused }))
        }
        (client, Err(skip), _) => {
            close(&client).await;
            Ok(Err(skip))
        }
    }
}

/// One attempt of [`begin`] in this session. Acquires the job's lock, which is the request's only name, and starts the
/// run. `once` contains the run's period and its retry policy. The inner error says why the run is skipped.
async fn begin_in(
    client: &LockClient,
    once: &RunRequest,
    request: &LockRequest<'_>,
    waiting: &WaitProgress<'_>,
) -> Result<Result<(Run, Option<Mark>, Unused), Skip>, NotAcquired> {
    borrow(client, request).await?;
    let (mut guard, unused, latest) = match acquire_if_due(client, once, request, waiting).await? {
        Due::Maybe { guard, unused, latest } => (guard, unused, latest),
        Due::Done(mark) => return Ok(Err(Skip::Done { mark, is_active: false })),
        Due::Busy { latest, holder } => return Ok(Err(Skip::for_lock_in_use(latest?, holder, once.period))),
    };
    let previous = latest.map(|job| job.run).filter(|run| has_other_schedule(run, once.period));

    // Don't use up the period on a lease that is about to expire.
    guard.set_outage_grace(request.outage_grace);
    if !wait_for_fresh_lease(client, guard.lost()).await {
        return Err(NotAcquired::GrantLost);
    }
    match guard.begin_run(once).await.map_err(|error| begin_failure(once, error))? {
        // An earlier run's mark ends after the start of this period, so the period counts as done.
        Err(mark) => Ok(Err(Skip::Done { mark, is_active: false })),
        // An outage may have delayed this response, and the command must not start with a lease that is about to
        // expire.
        Ok(run) if wait_for_fresh_lease(client, run.guard().lost()).await => Ok(Ok((run, previous, unused))),
        Ok(_) => Err(begin_failure(once, OnceError::NotHeld)),
    }
}

async fn acquire_if_due(
    client: &LockClient,
    once: &RunRequest,
    request: &LockRequest<'_>,
    waiting: &WaitProgress<'_>,
) -> Result<Due, NotAcquired> {
    let wait = match request.limit.since(waiting.since) {
        Wait::AtMost(left) => left,
        Wait::Unlimited | Wait::Try => Duration::ZERO,
    };
    let due = tokio::select! {
        due = client.acquire_if_due(request.names[0].as_str(), once, wait) => due,
        failure = waiting.report_until(client, Wait::Unlimited), if !wait.is_zero() => return Err(failure),
    };
    due.map_err(|error| match error {
        AcquireError::Timeout { reason, .. } => waiting.unanswered_error(reason),
        error => error.into(),
    })
}

fn begin_failure(once: &RunRequest, error: OnceError) -> NotAcquired {
    use lock_client::QueryError::{Closed, NoPrimary};
    let is_unanswered = matches!(error, OnceError::NotHeld | OnceError::Query(NoPrimary { .. } | Closed));
    let is_in_doubt = once.retry == Retry::Never && is_unanswered;
    let doubt = if is_in_doubt {
        ", but the job may be recorded as having run in this period (see 'lockctl marks')"
    } else {
        ""
    };
    let Failure { exit_status: exit, line, .. } = error.into();
    let failure = Failure::new(exit, format!("the command was not started{doubt}: {line}"));
    // If this attempt is in doubt, a retry could find its mark, and report a normal skip.
    if is_unanswered && !is_in_doubt { NotAcquired::Unanswered(failure) } else { NotAcquired::Failed(failure) }
}

/// Reports the outcome while the lock is held. Waits through an outage until the lock is lost.
pub(crate) async fn end(held: &HeldLocks, outcome: RunOutcome) -> Result<(), Failure> {
    let [Hold::Run(run)] = &held.holds[..] else { return Ok(()) };
    if outcome == RunOutcome::Lost {
        // A run without an outcome counts as lost anyway, so this report needs no outage grace period.
        return Ok(tokio::time::timeout(held.valid_for(), run.end(outcome)).await.unwrap_or(Ok(()))?);
    }
    Ok(run.end(outcome).await?)
}

/// Handles a failure of [`end`]. Fails only if a successful run's mark depends on the report.
pub(crate) fn handle_report_failure(once: &RunRequest, outcome: RunOutcome, failure: Failure) -> Result<(), Failure> {
    let Failure { exit_status: exit, line, .. } = failure;
    if once.retry == Retry::AfterFailure && outcome == RunOutcome::Succeeded {
        let line = format!(
            "the command succeeded, but its success may not have been recorded, so the job may run \
             again in this period: {line}"
        );
        return Err(Failure::new(exit, line));
    }
    say(&format!("the outcome may not have been recorded, so 'lockctl marks' may show this run as lost: {line}"));
    Ok(())
}

/// Records a failed run for a command that this host cannot start. The period stays open for other hosts.
pub(crate) async fn record_failure(
    once: &RunRequest,
    request: &LockRequest<'_>,
    status: u8,
    common: &Common,
    mut interrupted: impl AsyncFnMut() -> Failure,
) -> Result<(), Failure> {
    // Let hosts that have the command go first, because some clients skip their run if the lock is in use.
    tokio::select! {
        () = tokio::time::sleep(JOB_WAIT) => {}
        failure = interrupted() => return Err(failure),
    }
    let mut once = once.clone();
    once.retry = Retry::AfterFailure;
    let request = LockRequest { limit: Wait::Try, ..*request };
    // No job is running, so the lock stays marked as unused.
    let Start { held, unused: _unused, .. } = match begin(&once, &request, common, &mut interrupted).await? {
        Ok(start) => start,
        Err(skip) if skip.has_run_of(once.period) => return Ok(()),
        Err(_) => {
            return Err(Failure::new(
                status,
                "another client holds the job's lock, or has run the job for a different period; run 'lockctl marks' \
                 to see the job's latest run",
            ));
        }
    };
    let recorded = async {
        let ended = end(&held, RunOutcome::Failed { status: Some(status.into()) }).await;
        held.release().await;
        ended
    };
    tokio::select! {
        recorded = recorded => recorded,
        failure = interrupted() => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::lock_pages::examples::mark;

    #[test]
    fn a_skip_fails_only_for_a_run_of_another_schedule() {
        let hour = mark("job").period;
        let part = Period::new(hour.from_ms() + 1, hour.until_ms()).expect("a period");
        let done = |is_active| Skip::Done { mark: mark("job"), is_active };
        for skip in [done(false), done(true), Skip::Active { run: mark("job"), holder: None }] {
            assert_eq!((skip.exit_status(hour), skip.exit_status(part)), (0, 78), "{skip:?}");
        }
    }
}
