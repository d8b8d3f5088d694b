//! Decides whether this call of a scheduled job starts its command, and reports the outcome.
//!
//! A job's *mark* in the cluster records the latest *period* that is done, in which the job does not start again. A run
//! sets the mark before it starts. With `--retry-failed`, it does so only after its success.
//!
//! A run holds the exclusive lock of the job's name, so two runs never overlap. Only the holder
//! checks and sets the mark, so two runs never both find a period free.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lock_client::{
    Hold, Holder, LockClient, LockName, Mark, OnceError, Period, Retry, Run, RunOutcome, RunRequest, Wait,
    wait_before_run,
};

use crate::cluster::held_locks::HeldLocks;
use crate::cluster::lock_request::{LockRequest, acquire_locks, in_session, is_fresh};
use crate::cluster::nesting;
use crate::cluster::session::{NotAcquired, close};
use crate::cluster::waiting::Waiting;
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::say;

/// Time that a new holder of the lock has to begin its run. Until then, a host that was a moment
/// faster looks like a program that is no run of the job.
const BEGIN_MAX: Duration = Duration::from_secs(5);
/// Time between two looks at such a holder.
const BEGIN_POLL: Duration = Duration::from_millis(100);

/// Why a run is skipped. A holder is unknown if it has just left or may not be listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Skip {
    /// A mark ends after the start of this period.
    Done { mark: Mark, is_active: bool },
    /// A run without such a mark holds the lock.
    Active { run: Mark, holder: Option<Holder> },
    /// The holder of the lock has begun no run that the cluster knows.
    Held {
        holder: Option<Holder>,
        /// Whether the period has no run, and the cluster will not report that as a missed start.
        is_unreported: bool,
    },
    /// A run around this call holds the lock, as this text says.
    Nested(String),
}

impl Skip {
    /// Whether exactly this period has its run. Every other skip needs the attention of a user.
    pub(crate) fn has_run_of(&self, period: Period) -> bool {
        matches!(self, Skip::Done { mark: run, .. } | Skip::Active { run, .. } if run.period == period)
    }

    /// `None` if the skip is final. Otherwise the holder may soon begin a run or leave, and has had at least
    /// the returned time for that.
    fn undecided_for(&self, once: &RunRequest) -> Option<Duration> {
        let is_undecided = match self {
            Skip::Held { holder: Some(holder), .. } => return Some(Duration::from_millis(holder.since_ms)),
            Skip::Held { holder: None, .. } => true,
            // Without `--retry-failed`, only `record_failure` begins a run that leaves the period unmarked.
            Skip::Active { run, .. } => run.period == once.period && once.retry == Retry::Never,
            // The holder can be a faster host that is about to replace this mark.
            Skip::Done { mark, is_active } => !is_active && has_other_schedule(mark, once.period),
            Skip::Nested(_) => false,
        };
        is_undecided.then_some(Duration::ZERO)
    }

    /// The exit status. It is 0 only if another run explains the skip, or the cluster reports the missed start.
    pub(crate) fn exit(&self, period: Period) -> u8 {
        match self {
            Skip::Done { mark: run, .. } | Skip::Active { run, .. } if has_other_schedule(run, period) => {
                exit::OTHER_SCHEDULE
            }
            Skip::Held { is_unreported: true, .. } => exit::NOT_HAD,
            _ => exit::OK,
        }
    }
}

/// Two periods of one schedule are equal or do not overlap.
fn has_other_schedule(run: &Mark, period: Period) -> bool {
    run.period != period && period.from_ms() < run.period.until_ms() && run.period.from_ms() < period.until_ms()
}

/// Acquires the lock of the job and the period, or says why the run is skipped. The locks come with the
/// previous run, if that had another schedule.
pub(crate) async fn begin(
    once: &RunRequest,
    request: &LockRequest<'_>,
    common: &Common,
    mut interrupted: impl AsyncFnMut() -> Failure,
) -> Result<Result<(HeldLocks, Option<Mark>), Skip>, Failure> {
    // This comes before the request, so that it uses up none of the time of `--wait`.
    while let Some(wait) = wait_before_run(once.period, SystemTime::now()) {
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            failure = interrupted() => return Err(failure),
        }
    }

    let period_end = UNIX_EPOCH.checked_add(Duration::from_millis(once.period.until_ms()));
    let request = &LockRequest { period_end, ..*request };
    let attempt = async |client: &LockClient, waiting: &Waiting<'_>| match nesting::enter(client, request, common).await
    {
        Ok(()) => begin_in(client, once, *request, waiting).await,
        Err(reason) if once.schedule.is_some() => Err(NotAcquired::Failed(Failure::new(exit::NOT_HAD, reason))),
        // A job's command can call its own line again, which is a normal skip.
        Err(reason) => match why_in_use(client, &request.names[0], once.period).await? {
            skip if skip.exit(once.period) == exit::OK => Ok(Err(Skip::Nested(reason))),
            _ => Err(NotAcquired::Failed(Failure::new(exit::NOT_HAD, reason))),
        },
    };
    match in_session(request, common, interrupted, attempt).await? {
        (client, Ok((run, previous)), waited) => {
            let (holds, has_outage_grace) = (vec![Hold::Run(Box::new(run))], !request.outage_grace.is_zero());
            Ok(Ok((HeldLocks { client, holds, has_outage_grace, is_claimed: false, waited }, previous)))
        }
        (client, Err(skip), _) => {
            close(&client).await;
            Ok(Err(skip))
        }
    }
}

/// One attempt of [`begin`] in this session: acquires the job's lock, which is the request's only name, and begins the
/// run. `once` has the run's period and its rule for retries. The inner error says why the run is skipped.
async fn begin_in(
    client: &LockClient,
    once: &RunRequest,
    mut request: LockRequest<'_>,
    waiting: &Waiting<'_>,
) -> Result<Result<(Run, Option<Mark>), Skip>, NotAcquired> {
    // The previous run only serves the warning about a changed schedule, so an error is ignored.
    let previous = client.latest_run(request.names[0].as_str()).await.ok().flatten();
    let previous = previous.map(|job| job.run).filter(|run| has_other_schedule(run, once.period));

    // If the period turns out to be done, no job runs, so another caller must not take the guard for an active run.
    let unused = client.mark_unused(request.names[0].as_str());
    let mut first_refusal = None;
    let guard = loop {
        let skip = match acquire_locks(client, &request, waiting).await {
            Err(NotAcquired::Failed(Failure { exit: exit::NOT_HAD, .. })) => {
                why_in_use(client, &request.names[0], once.period).await?
            }
            Err(error) => return Err(error),
            Ok((mut guards, _)) => break guards.remove(0),
        };

        // Skipping at once can be wrong. The holder may be a faster host that has not begun its run yet, so the skip
        // would be reported as a problem. Or it may leave without running the job, as in `record_failure`, so the
        // period would lose its run. Such a holder gets `BEGIN_MAX` to begin or leave.
        let Some(held_for) = skip.undecided_for(once) else { return Ok(Err(skip)) };
        // `held_for` alone would not end the loop: it is zero for an unknown holder, and restarts with each new one.
        let retried_for = first_refusal.get_or_insert_with(Instant::now).elapsed();
        if held_for >= BEGIN_MAX || retried_for >= BEGIN_MAX {
            return Ok(Err(skip));
        }
        tracing::debug!("the lock's holder has not started the job yet");
        tokio::time::sleep(BEGIN_POLL).await;
        // The first attempt has used up the time that the user allows for a wait.
        request.limit = Wait::Try;
    };

    let begun = guard.begin_run(once).await.map_err(|error| not_begun(once, error))?;
    drop(unused);
    match begun {
        // An earlier run's mark ends after the start of this period, so the period counts as done.
        Err(mark) => Ok(Err(Skip::Done { mark, is_active: false })),
        // An outage can have delayed this answer, and the command must not start with a lease that is nearly over.
        Ok(run) if is_fresh(client, run.guard().lost()).await => Ok(Ok((run, previous))),
        Ok(_) => Err(not_begun(once, OnceError::NotHeld)),
    }
}

/// Returns why this call is skipped, after it has found the job's lock in use.
async fn why_in_use(client: &LockClient, name: &LockName, period: Period) -> Result<Skip, NotAcquired> {
    let (lock, latest) = tokio::join!(client.inspect(name.as_str()), client.latest_run(name.as_str()));
    // The access rules may hide the holder, so an error only leaves it unknown.
    let holder = match lock {
        Ok(lock) => lock.holders.into_iter().find(|holder| holder.session != client.session()),
        Err(_) => None,
    };

    let Some(job) = latest? else { return Ok(Skip::Held { holder, is_unreported: true }) };
    let is_active = job.outcome == RunOutcome::Running;
    if job.is_marked && period.from_ms() < job.run.period.until_ms() {
        return Ok(Skip::Done { mark: job.run, is_active });
    }
    if is_active {
        return Ok(Skip::Active { run: job.run, holder });
    }
    // The cluster reports a missed start only if it knows the job's schedule.
    Ok(Skip::Held { holder, is_unreported: job.schedule.is_none() })
}

fn not_begun(once: &RunRequest, error: OnceError) -> NotAcquired {
    use lock_client::QueryError::{Closed, NoPrimary};
    let is_unanswered = matches!(error, OnceError::NotHeld | OnceError::Query(NoPrimary { .. } | Closed));
    let is_in_doubt = once.retry == Retry::Never && is_unanswered;
    let doubt = if is_in_doubt {
        ", but the job may be recorded as having run in this period (see 'lockctl marks')"
    } else {
        ""
    };
    let Failure { exit, line, .. } = error.into();
    let failure = Failure::new(exit, format!("the command was not started{doubt}: {line}"));
    // In doubt, another attempt could find the mark of this one, and report a normal skip.
    if is_unanswered && !is_in_doubt { NotAcquired::Unanswered(failure) } else { NotAcquired::Failed(failure) }
}

/// Reports the outcome, while the lock is held. It waits through an outage until the lock is lost.
pub(crate) async fn end(held: &HeldLocks, outcome: RunOutcome) -> Result<(), Failure> {
    let [Hold::Run(run)] = &held.holds[..] else { return Ok(()) };
    if outcome == RunOutcome::Lost {
        // A run without an outcome counts as lost, too, so this report needs no outage grace.
        return Ok(tokio::time::timeout(held.valid_for(), run.end(outcome)).await.unwrap_or(Ok(()))?);
    }
    Ok(run.end(outcome).await?)
}

/// Handles the failure of [`end`]. Fails only if the mark of a successful run depends on the report.
pub(crate) fn unreported(once: &RunRequest, outcome: RunOutcome, failure: Failure) -> Result<(), Failure> {
    let Failure { exit, line, .. } = failure;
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
    // Hosts that have the command go first, because some clients skip their run if the lock is in use.
    tokio::select! {
        () = tokio::time::sleep(BEGIN_MAX) => {}
        failure = interrupted() => return Err(failure),
    }
    let mut once = once.clone();
    once.retry = Retry::AfterFailure;
    let request = LockRequest { limit: Wait::Try, value: None, ..*request };
    let held = match begin(&once, &request, common, &mut interrupted).await? {
        Ok((held, _)) => held,
        Err(skip) if skip.has_run_of(once.period) => return Ok(()),
        Err(_) => {
            return Err(Failure::new(
                status,
                "another client holds the job's lock, or has run the job for a different period; run 'lockctl marks' \
                 to see the job's latest run",
            ));
        }
    };
    // No job runs, so another caller must not take this guard for an active run.
    let _unused = held.mark_unused();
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
    fn a_call_looks_again_only_if_the_holder_may_soon_leave_and_fails_for_a_run_of_another_schedule() {
        let hour = mark("job").period;
        let part = Period::new(hour.from_ms() + 1, hour.until_ms()).expect("a period");
        let done = |is_active| Skip::Done { mark: mark("job"), is_active };
        let active = || Skip::Active { run: mark("job"), holder: None };
        for (skip, period, retry, expected) in [
            (done(false), hour, Retry::Never, (false, 0)),
            (done(false), part, Retry::Never, (true, 78)),
            (done(true), part, Retry::Never, (false, 78)),
            (active(), hour, Retry::Never, (true, 0)),
            (active(), hour, Retry::AfterFailure, (false, 0)),
            (active(), part, Retry::AfterFailure, (false, 78)),
        ] {
            let looks_again = skip.undecided_for(&RunRequest::new(period, retry)).is_some();
            assert_eq!((looks_again, skip.exit(period)), expected, "{skip:?} for {period:?}");
        }
    }
}
