//! Jobs that run once per period (L35).

use std::time::{SystemTime, UNIX_EPOCH};

use lock_protocol::{Holder, LockServiceClient, Mark, Marked, Mode, PERMIT_REVISION, Period, SetMark};

use crate::api::client::LockClient;
use crate::api::releasing::Releasing;
use crate::error::{AcquireError, QueryError};
use crate::shell::connection::calls::QUERY_TIMEOUT;
use crate::shell::connection::dial::context;
use crate::shell::locks::guard::LockGuard;
use crate::shell::sync::atomic::Ordering;

/// Whether another caller may run the job again in the same period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The period is marked before the job starts. So it has at most one start, and a run that
    /// crashes is lost.
    Never,
    /// The period is marked by [`Run::succeeded`]. A job can run twice if its host fails between
    /// the end of the work and that call.
    AfterFailure,
}

/// The result of [`LockClient::run_once`].
#[derive(Debug)]
#[must_use = "the caller must run the job if the result is `Run`"]
pub enum Once {
    /// The caller must run the job.
    Run(Run),
    /// This period, or a later one, has had its run.
    Done(Mark),
    /// Another run is still active. It can belong to an earlier period. The holder is `None` if the
    /// client may not list it, or if the run has just ended.
    Active(Option<Holder>),
}

/// The right to run a job. It holds the job's lock until it is dropped.
#[derive(Debug)]
pub struct Run {
    guard: LockGuard,
    period: Period,
    started: SystemTime,
    retry: Retry,
}

/// Why it is unknown whether the caller may run the job, or why a period was not marked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OnceError {
    /// The job's lock could not be tried.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
    /// The job's lock is lost, or it is held in shared mode.
    #[error("the job's lock is not held exclusively, or was lost")]
    NotHeld,
    /// A limit of the cluster is reached.
    #[error("a limit is reached: {0}")]
    Limit(String),
    /// The request failed. If the primary did not answer, it may have marked the period.
    #[error(transparent)]
    Query(#[from] QueryError),
}

impl LockClient {
    /// Decides whether the caller runs a job in this period. Of all callers with the same name and
    /// period, at most one gets [`Once::Run`], unless `retry` allows more. The function does not wait
    /// for another run.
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
    /// A run holds the exclusive lock with this name, so runs never overlap.
    ///
    /// # Errors
    /// See [`OnceError`]. The caller must not run the job.
    pub async fn run_once(&self, name: impl AsRef<str>, period: Period, retry: Retry) -> Result<Once, OnceError> {
        let (name, started) = (name.as_ref(), SystemTime::now());
        let Some(guard) = self.try_acquire(name, Mode::Exclusive).await? else {
            return Ok(Once::Active(self.inspect(name).await.ok().and_then(|lock| lock.holders.into_iter().next())));
        };
        Ok(match guard.ask_mark(period, started, retry == Retry::AfterFailure).await? {
            None => Once::Run(Run { guard, period, started, retry }),
            Some(mark) => Once::Done(mark),
        })
    }
}

impl Run {
    /// The guard of the job's lock. Stop the job when it becomes invalid.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// Like [`LockGuard::finish`].
    pub fn finish(self) -> Releasing {
        self.guard.finish()
    }

    /// The period of this run.
    pub fn period(&self) -> Period {
        self.period
    }

    /// Reports that the job is done. With [`Retry::AfterFailure`] this marks the period. With
    /// [`Retry::Never`] the period is marked already, and this does nothing.
    ///
    /// # Errors
    /// See [`OnceError`]. Another caller may then run the job again.
    pub async fn succeeded(&self) -> Result<(), OnceError> {
        match self.retry {
            Retry::Never => Ok(()),
            // While the lock is held, only an earlier call of this function can have set a mark.
            Retry::AfterFailure => self.guard.set_mark(self.period, self.started).await.map(drop),
        }
    }
}

impl LockGuard {
    /// Marks a period as done for the name of this exclusive lock. This is the second step of
    /// [`LockClient::run_once`]. Returns `None` on success, and otherwise the mark that ends after the
    /// start of this period. The session releases the lock after its use instead of caching it.
    ///
    /// # Errors
    /// See [`OnceError`].
    pub async fn set_mark(&self, period: Period, started: SystemTime) -> Result<Option<Mark>, OnceError> {
        self.ask_mark(period, started, false).await
    }

    /// Like [`LockGuard::set_mark`], but stores nothing.
    ///
    /// # Errors
    /// See [`OnceError`].
    pub async fn check_mark(&self, period: Period) -> Result<Option<Mark>, OnceError> {
        self.ask_mark(period, UNIX_EPOCH, true).await
    }

    async fn ask_mark(&self, period: Period, started: SystemTime, only_check: bool) -> Result<Option<Mark>, OnceError> {
        let shared = self.stop_caching().filter(|_| self.mode() == Mode::Exclusive).ok_or(OnceError::NotHeld)?;
        let started_ms = started.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let mark = SetMark {
            session: shared.session_id(),
            name: self.name().clone(),
            token: self.token(),
            number: shared.calls.next_value.fetch_add(1, Ordering::Relaxed),
            period,
            started_ms: u64::try_from(started_ms).unwrap_or(u64::MAX),
            only_check,
        };
        let ask = |service: LockServiceClient| {
            let mark = mark.clone();
            async move { service.set_mark(context(), mark).await }
        };
        let answer = shared.call_revision(PERMIT_REVISION, &shared.calls.questions, QUERY_TIMEOUT, ask).await;
        match answer.map_err(QueryError::from)? {
            Marked::Yours => Ok(None),
            Marked::Taken(mark) => Ok(Some(mark)),
            Marked::NotHeld => Err(OnceError::NotHeld),
            Marked::LimitReached { limit } => Err(OnceError::Limit(limit)),
        }
    }
}
