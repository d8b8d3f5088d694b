//! Jobs that run once per period.
//!
//! A run holds the job's lock. The cluster marks the period, so that no other client runs the job in it. A stale
//! critical section can be an earlier run of the same job, so a new run must not begin while there is one (C11).

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lock_client::{Hold, Holder, LockName, Mark, Mode, Once, OnceError, Period, Retry, RunRequest, wait_before_run};

use super::request::{check_max_hold, wait_error};
use super::session::Session;
use super::{Error, EventKind, Held, Purpose, Sessions, Wait, WaitLimits};
use crate::listener::Kind;

/// The warning for a job that is blocked by another schedule.
const OTHER_SCHEDULE_WARNING: &str = "the job was skipped, because a job with the same name has already run on a \
    different schedule; give each job its own name, or run 'lockctl delete-mark' if you changed its period or offset";

/// Returns the period between two times in ms since 1970.
///
/// # Errors
/// Fails if the period is empty or too long.
pub fn period_between(start_ms: u64, end_ms: u64) -> Result<Period, Error> {
    let Some(length) = end_ms.checked_sub(start_ms).map(Duration::from_millis) else {
        return Err(Error::invalid("the period must end after it starts"));
    };
    Period::new(start_ms, end_ms).map_err(|error| Error::invalid_period(error, length, Duration::ZERO))
}

/// A job in one period.
#[derive(Clone, Debug)]
pub struct Job {
    /// The name of the job and its lock.
    pub name: LockName,
    /// The period in which the job runs at most once.
    pub period: Period,
    /// Whether the period counts as done only after [`Held::succeeded`].
    pub retry: bool,
    /// The maximum hold time for the job's lock.
    pub max_hold: Option<Duration>,
}

/// Whether the caller runs a job.
pub enum Turn {
    /// The caller must run the job, call [`Held::succeeded`] or [`Held::failed`], and release the lock.
    Run(Held),
    /// The job has already run in this period.
    Done(Mark),
    /// Another run is still in progress. Its holder is missing if the cluster has not reported it.
    Active(Option<Holder>),
}

impl Turn {
    fn acquisitions(&self) -> &[Held] {
        if let Turn::Run(held) = self { std::slice::from_ref(held) } else { &[] }
    }
}

impl Sessions {
    /// Decides whether the caller runs the job. `is_regular` means that all its periods have the same length and
    /// offset.
    ///
    /// # Errors
    /// If this fails, the caller must not run the job.
    pub async fn run_once(
        &self,
        job: &Job,
        purpose: Purpose,
        is_regular: bool,
        grace: Duration,
    ) -> Result<Turn, Error> {
        check_max_hold(job.max_hold).map_err(|error| error.with_name_prefix(&job.name))?;
        let call = pin!(self.decide(job, purpose, is_regular, grace));
        self.observe(&[(job.name.clone(), Mode::Exclusive)], Kind::Run, call, Turn::acquisitions).await
    }

    /// [`Sessions::run_once`] without reporting to the listener.
    async fn decide(&self, job: &Job, purpose: Purpose, is_regular: bool, grace: Duration) -> Result<Turn, Error> {
        let retry = if job.retry { Retry::AfterFailure } else { Retry::Never };
        // This comes before any wait, so that a period that ends meanwhile is not taken for a backfill.
        let mut request = RunRequest::new(job.period, retry).reporting_end().with_outage_grace(grace);
        if is_regular {
            request = request.for_current_period();
            self.wait_for_period(job.period).await.map_err(|error| error.with_name_prefix(&job.name))?;
        }
        let limits = WaitLimits::new(Wait::Try, outage_wait_max(job, is_regular, grace));
        let attempt = |session| self.request_run(session, job, purpose, request.clone());
        let (session, answer) =
            self.call_within(limits, attempt).await.map_err(|error| error.with_name_prefix(&job.name))?;

        match answer {
            Ok(Once::Run(run)) => {
                let held = self.new_held(Hold::Run(Box::new(run)), &session, job.max_hold, grace)?;
                self.admit_run(job, purpose, &held)?;
                Ok(Turn::Run(held))
            }
            Ok(Once::Done(mark)) => {
                // Two regular periods of one job are either equal or disjoint. Custom periods can overlap on purpose.
                let is_other_overlapping_period =
                    mark.period != job.period && mark.period.from_ms() < job.period.until_ms();
                if is_regular && is_other_overlapping_period {
                    self.reporter.report(EventKind::Blocked, format_args!("'{}': {OTHER_SCHEDULE_WARNING}", job.name));
                }
                Ok(Turn::Done(mark))
            }
            Ok(Once::Active(holder)) => Ok(Turn::Active(holder)),
            Err(error) => Err(Error::from(error).with_name_prefix(&job.name)),
        }
    }

    /// Delays a call that arrives just before its period starts.
    async fn wait_for_period(&self, period: Period) -> Result<(), Error> {
        while let Some(wait) = wait_before_run(period, SystemTime::now()) {
            self.check_not_closed()?;
            self.unless_closed(self.timer()?.within(wait, pending::<()>())).await?;
        }
        Ok(())
    }

    /// Asks for the run in one session. Returns that session and the answer.
    ///
    /// A failed attempt to acquire the lock is the outer error, after which [`Sessions::call_within`] can retry the
    /// request in a new session. An error in a later step is part of the answer, so it is not retried. That step may
    /// have marked the period, and retrying it would report a run that never began.
    async fn request_run(
        &self,
        session: Arc<Session>,
        job: &Job,
        purpose: Purpose,
        request: RunRequest,
    ) -> Result<(Arc<Session>, Result<Once, OnceError>), Error> {
        let lock = [(job.name.clone(), Mode::Exclusive)];
        let may_pass = purpose.bypasses_stale_sections();
        if !may_pass {
            // A stale critical section counts as a run that is still active.
            let warning = std::sync::Once::new();
            let is_excluded = self.wait_for_stale_sections(&lock, Wait::Try, Instant::now(), &warning).await.is_err();
            if is_excluded {
                self.check_not_closed()?;
                return Ok((session, Ok(Once::Active(None))));
            }
        }

        let call = Box::pin(session.client_for_cache_option(Some(false)).run_once_with(job.name.as_str(), request));
        // During the call, the session does not keep these locks for their stale critical sections.
        let passed_locks: &[_] = if may_pass { &lock } else { &[] };
        let answer = self.bypass_stale_sections(&session, passed_locks, call).await;
        match answer {
            Err(OnceError::Acquire(error)) => Err(wait_error(Wait::Try, error)),
            answer => Ok((session, answer)),
        }
    }

    /// Registers a granted run as a critical section, unless it is a manual guard, and checks that it may begin (C11).
    ///
    /// The period may already be marked, so a run that must not begin is an error rather than a skip.
    fn admit_run(&self, job: &Job, purpose: Purpose, held: &Held) -> Result<(), Error> {
        if purpose == Purpose::Guard {
            return Ok(());
        }

        let mut may_begin = held.keep_for_section(|section| !section.is_lost());
        if may_begin && !purpose.bypasses_stale_sections() {
            // Another critical section may have lost the lock since the check that preceded the request.
            may_begin = self.find_stale_conflict(&[(job.name.clone(), Mode::Exclusive)]).is_none();
        }
        if may_begin {
            return Ok(());
        }

        // Closing the client also invalidates all guards, and has its own error.
        self.check_not_closed().map_err(|error| error.with_name_prefix(&job.name))?;
        Err(held.loss())
    }
}

/// How long a run request waits for an outage to end.
fn outage_wait_max(job: &Job, is_regular: bool, grace: Duration) -> Duration {
    // A call that waited beyond its period could stop the next period's call from running.
    let period_end = UNIX_EPOCH + Duration::from_millis(job.period.until_ms());
    if let Ok(rest_of_period) = period_end.duration_since(SystemTime::now()) {
        return grace.min(rest_of_period);
    }

    // The period is over. A regular job is now in its next period, but a custom period has no known successor.
    if is_regular { Duration::ZERO } else { grace }
}
