//! Jobs that run once per period (L35), and the outcomes of their runs (L39).

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_protocol::{
    BeginRun, Begun, EndRun, FencingToken, Holder, Job, LockName, Mark, Marked, Mode, Period, RunOutcome, Schedule,
    SetMark, lease_margin,
};

use crate::api::client::LockClient;
use crate::api::due::{Due, time_left_in};
use crate::api::releasing::Releasing;
use crate::error::{AcquireError, QueryError};
use crate::shell::connection::dial::context;
use crate::shell::connection::line::Service;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::pending_tries::ActiveRun;
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::Ordering;

/// Whether another caller may run the job again in the same period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The period is marked before the job starts, so the job starts at most once and a crashed run is lost.
    Never,
    /// The period is marked by [`Run::succeeded`]. A job can run twice if its host fails between
    /// the end of the work and that call.
    AfterFailure,
}

/// A request to run a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunRequest {
    /// The period in which the job runs once.
    pub period: Period,
    /// Whether a failed run uses up the period.
    pub retry: Retry,
    /// The job's schedule, if any.
    pub schedule: Option<Schedule>,
    reports_end: bool,
    grace: Duration,
    /// Whether the period was already over when the request was created, which means that it was chosen on purpose.
    pub(crate) is_backfill: bool,
}

impl RunRequest {
    /// Creates the request that [`LockClient::run_once`] would send.
    pub fn new(period: Period, retry: Retry) -> Self {
        let is_backfill = time_left_in(period).is_zero();
        RunRequest { period, retry, schedule: None, reports_end: false, grace: Duration::ZERO, is_backfill }
    }

    /// Declares that the period was taken from the clock. If it is over by now, the caller was delayed, so the call
    /// does not wait for a holder as it does for a past period that was chosen on purpose.
    #[must_use]
    pub fn for_current_period(self) -> Self {
        RunRequest { is_backfill: false, ..self }
    }

    /// Lets the cluster report the job as overdue, and keep its mark until an operator deletes it.
    #[must_use]
    pub fn with_schedule(self, schedule: Schedule) -> Self {
        RunRequest { schedule: Some(schedule), ..self }
    }

    /// Gives the run's guard a [grace period](LockGuard::set_outage_grace), which applies even before the period is
    /// marked.
    #[must_use]
    pub fn with_outage_grace(self, grace: Duration) -> Self {
        RunRequest { grace, ..self }
    }

    /// Declares that you will call [`Run::end`] or [`Run::succeeded`]. If you do not, the run counts as lost rather
    /// than unknown.
    #[must_use]
    pub fn reporting_end(self) -> Self {
        RunRequest { reports_end: true, ..self }
    }
}

/// The result of [`LockClient::run_once`].
#[derive(Debug)]
#[must_use = "the caller must run the job if the result is `Run`"]
pub enum Once {
    /// The caller must run the job.
    Run(Run),
    /// The job has already run in this period or a later one.
    Done(Mark),
    /// Another run is still active, possibly from an earlier period, or something else keeps the job's lock. The
    /// holder is `None` if the client lacks permission to list it, or if it has just left.
    Active(Option<Holder>),
}

/// The right to run a job. It holds the job's lock until it is dropped.
#[derive(Debug)]
pub struct Run {
    guard: LockGuard,
    period: Period,
    started: SystemTime,
    retry: Retry,
    /// See [`SetMark::number`].
    number: u64,
    _active: ActiveRun,
}

/// Why the client could not decide whether to run the job, or could not mark a period.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OnceError {
    /// The attempt to acquire the job's lock failed.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
    /// The job's lock is lost, or it is held in shared mode.
    #[error("the job's lock is not held exclusively, or was lost")]
    NotHeld,
    /// A cluster limit was reached.
    #[error("limit reached: {0}")]
    Limit(String),
    /// The request failed. If the primary did not respond, it may still have marked the period.
    #[error(transparent)]
    Query(#[from] QueryError),
}

impl LockClient {
    /// Decides whether the caller should run a job in this period. Among callers with the same name and period, at most
    /// one gets [`Once::Run`], unless `retry` allows more. It never waits for another run, but up to
    /// [`JOB_WAIT`](crate::JOB_WAIT) for any other holder of the lock.
    ///
    /// ```no_run
    /// # async fn example(client: lock_client::LockClient) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::{Duration, SystemTime};
    ///
    /// use lock_client::{Once, Period, Retry};
    ///
    /// let hour = Period::containing(SystemTime::now(), Duration::from_secs(3600), Duration::ZERO)?;
    /// match client.run_once("report", hour, Retry::Never).await? {
    ///     Once::Run(run) => println!("writing the report with token {}", run.guard().token()),
    ///     Once::Done(mark) => println!("{} has written it", mark.host),
    ///     Once::Active(_) => println!("another run is still active"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// A run holds the exclusive lock of the same name, so runs never overlap. The call uses exactly the period that
    /// you pass, so if a scheduler starts it, take the period from the scheduled time instead of the clock.
    ///
    /// # Errors
    /// See [`OnceError`]. The caller must not run the job.
    pub async fn run_once(&self, name: impl AsRef<str>, period: Period, retry: Retry) -> Result<Once, OnceError> {
        self.run_once_with(name, RunRequest::new(period, retry)).await
    }

    /// Like [`LockClient::run_once`], but with more options.
    ///
    /// # Errors
    /// See [`OnceError`]. The caller must not run the job.
    pub async fn run_once_with(&self, name: impl AsRef<str>, request: RunRequest) -> Result<Once, OnceError> {
        let name = name.as_ref();
        loop {
            let (mut guard, _unused) = match self.acquire_if_due(name, &request, Duration::ZERO).await? {
                Due::Maybe { guard, unused, .. } => (guard, unused),
                Due::Done(mark) => return Ok(Once::Done(mark)),
                Due::Busy { holder, .. } => return Ok(Once::Active(holder)),
            };
            guard.set_outage_grace(request.grace);
            // The lease can run out between the grant and this step.
            if request.grace.is_zero() || !guard.is_lost() {
                return Ok(guard.begin_run(&request).await?.map_or_else(Once::Done, Once::Run));
            }
        }
    }

    /// Returns a job's latest run. This requires only the `acquire` permission for the name, but without `list`, the
    /// session, client, host and process are omitted.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn latest_run(&self, name: impl AsRef<str>) -> Result<Option<Job>, QueryError> {
        let period = Period::new(0, 1).expect("1 ms is a valid length");
        let question = check_only_request(self.shared(), LockName::new(name.as_ref())?, FencingToken(0), period);
        Ok(begin_run(self.shared(), &question.into()).await?.latest)
    }
}

impl Run {
    /// Returns the guard for the job's lock. Stop the job if it becomes invalid.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// Like [`LockGuard::finish`].
    pub fn finish(self) -> Releasing {
        self.guard.finish()
    }

    /// Returns this run's period.
    pub fn period(&self) -> Period {
        self.period
    }

    /// Reports that the job succeeded. With [`Retry::AfterFailure`], this marks the period. With [`Retry::Never`], the
    /// period is already marked, so a failed report is not an error. Like [`Run::end`], the call waits out an outage.
    ///
    /// # Errors
    /// See [`OnceError`]. Another caller may then run the job again.
    pub async fn succeeded(&self) -> Result<(), OnceError> {
        let report = self.end(RunOutcome::Succeeded);
        if self.retry == Retry::AfterFailure {
            return report.await;
        }
        if self.guard.has_grace() {
            drop(report.await);
        } else if let Ok(shared) = self.guard.exclusive_session() {
            // The wait ends before the lease expires. Otherwise the caller would report a loss for work that has
            // finished.
            let left = self.guard.time_left();
            let limit = left - lease_margin(shared.lease_length()).min(left / 2);
            drop(shared.run_unless_forked((), async { shared.within(limit, report).await.ok_or(()) }).await);
        }
        Ok(())
    }

    /// Reports the outcome; only the first report counts. With [`Retry::AfterFailure`], a success marks the period.
    /// During an outage, the call retries until the guard is lost.
    ///
    /// # Errors
    /// See [`OnceError`].
    pub async fn end(&self, outcome: RunOutcome) -> Result<(), OnceError> {
        let ended_ms = unix_time_ms(SystemTime::now());
        self.guard.retry_until_answered(|| self.report(outcome, ended_ms)).await
    }

    /// Like [`Run::end`] for a failure, but makes only one attempt.
    pub(crate) async fn fail_promptly(&self) -> Result<(), OnceError> {
        self.report(RunOutcome::Failed { status: None }, unix_time_ms(SystemTime::now())).await
    }

    async fn report(&self, outcome: RunOutcome, ended_ms: u64) -> Result<(), OnceError> {
        let shared = self.guard.exclusive_session()?;
        let session = shared.session_id();
        let number = self.number;
        let end = EndRun { session, name: self.guard.name().clone(), number, outcome, ended_ms };
        let ask = async |service: Service| service.end_run(context(), end.clone()).await;
        let is_stored = shared.ask(ask).await?;
        // The cluster has no record of a run that began before an upgrade, or that an operator has deleted.
        if !is_stored && self.retry == Retry::AfterFailure && outcome == RunOutcome::Succeeded {
            // While the lock is held, only an earlier call to this function can have set a mark.
            self.guard.set_mark(self.period, self.started).await?;
        }
        Ok(())
    }
}

impl LockGuard {
    /// Performs the second step of [`LockClient::run_once_with`], after [`LockClient::acquire_if_due`]. Returns
    /// the run, or the existing mark if that ends after this period starts. During an outage, the call retries until
    /// the guard is lost.
    ///
    /// # Errors
    /// See [`OnceError`].
    pub async fn begin_run(mut self, request: &RunRequest) -> Result<Result<Run, Mark>, OnceError> {
        let RunRequest { period, retry, schedule, reports_end, grace, .. } = request.clone();
        self.set_outage_grace(grace);
        let shared = self.exclusive_session()?;
        let started = SystemTime::now();
        let mark = self.attempt(&shared, period, started);
        let number = mark.number;
        let marks_on_success = retry == Retry::AfterFailure;
        let begin = BeginRun { mark, schedule, marks_on_success, reports_end };
        let ask = || async { other_mark(begin_run(&shared, &begin).await?.marked) };
        if let Some(other) = self.retry_until_answered(ask).await? {
            return Ok(Err(other));
        }
        // After an outage, this reply can arrive before the reply to the renewal.
        if self.has_grace() {
            self.confirm().await.map_err(|_| OnceError::NotHeld)?;
        }
        let active = ActiveRun::begin(&self);
        Ok(Ok(Run { guard: self, period, started, retry, number, _active: active }))
    }

    /// Retries an unanswered request until the guard is lost.
    async fn retry_until_answered<T, F>(&self, ask: impl Fn() -> F) -> Result<T, OnceError>
    where
        F: Future<Output = Result<T, OnceError>>,
    {
        loop {
            // Without a grace period, the last attempt gets its full timeout.
            let answer = tokio::select! {
                biased;
                answer = ask() => answer,
                () = self.lost(), if self.has_grace() => Err(OnceError::NotHeld),
            };
            match answer {
                Err(OnceError::Query(QueryError::NoPrimary { .. })) if !self.is_lost() => {}
                answer => return answer,
            }
        }
    }

    /// Marks a period as done for the job named after this exclusive lock, without an outcome. Returns `None` on
    /// success, or the existing mark if that ends after this period starts. The session then releases the lock after
    /// use instead of caching it.
    ///
    /// # Errors
    /// See [`OnceError`].
    pub async fn set_mark(&self, period: Period, started: SystemTime) -> Result<Option<Mark>, OnceError> {
        let shared = self.exclusive_session()?;
        set_mark(&shared, self.attempt(&shared, period, started)).await
    }

    /// Like [`LockGuard::set_mark`], but stores nothing.
    ///
    /// # Errors
    /// See [`OnceError`].
    pub async fn check_mark(&self, period: Period) -> Result<Option<Mark>, OnceError> {
        let shared = self.exclusive_session()?;
        set_mark(&shared, check_only_request(&shared, self.name().clone(), self.token(), period)).await
    }

    fn exclusive_session(&self) -> Result<Arc<Shared>, OnceError> {
        let shared = self.stop_caching().ok_or(OnceError::NotHeld)?;
        if self.mode() != Mode::Exclusive {
            return Err(OnceError::NotHeld);
        }
        Ok(shared)
    }

    fn attempt(&self, shared: &Shared, period: Period, started: SystemTime) -> SetMark {
        let check = check_only_request(shared, self.name().clone(), self.token(), period);
        SetMark { started_ms: unix_time_ms(started), only_check: false, ..check }
    }
}

/// Builds a request that has a new number and stores nothing.
fn check_only_request(shared: &Shared, name: LockName, token: FencingToken, period: Period) -> SetMark {
    let number = shared.calls.next_value_number.fetch_add(1, Ordering::Relaxed);
    SetMark { session: shared.session_id(), name, token, number, period, started_ms: 0, only_check: true }
}

async fn begin_run(shared: &Shared, begin: &BeginRun) -> Result<Box<Begun>, QueryError> {
    let ask = |service: Service| async move { service.begin_run(context(), begin.clone()).await };
    let problem = "the primary neither began nor rejected the run; this is a bug, so please report it";
    shared.ask(ask).await?.ok_or_else(|| QueryError::Refused(problem.into()))
}

async fn set_mark(shared: &Shared, mark: SetMark) -> Result<Option<Mark>, OnceError> {
    let mark = &mark;
    let ask = |service: Service| async move { service.set_mark(context(), mark.clone()).await };
    other_mark(shared.ask(ask).await?)
}

fn other_mark(marked: Marked) -> Result<Option<Mark>, OnceError> {
    match marked {
        Marked::Yours => Ok(None),
        Marked::Taken(mark) => Ok(Some(mark)),
        Marked::NotHeld => Err(OnceError::NotHeld),
        Marked::LimitReached { limit } => Err(OnceError::Limit(limit)),
    }
}

fn unix_time_ms(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
