//! Jobs that run once per period.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_client::{Holder, LockName, Mark, Period, period_of_call};

use crate::engine::{self, Turn};
use crate::{Client, Error, Form, Guard, Warning, nesting};

/// A job for [`Client::run_once`]. Each run holds the lock of the same name, so runs never overlap.
#[derive(Clone, Debug)]
#[must_use]
pub struct Job {
    name: String,
    periods: Periods,
    offset: Option<Duration>,
    retry: bool,
    max_hold: Option<Duration>,
    grace: Duration,
    allows_no_table: bool,
}

#[derive(Clone, Copy, Debug)]
enum Periods {
    Every(Duration),
    Between(SystemTime, SystemTime),
}

impl Job {
    /// Creates a job that runs once per `period`. Periods are counted from the Unix epoch, using this host's
    /// clock. A call in the last second of a period, or its last tenth if that is shorter, waits for the next period
    /// and counts towards it.
    pub fn every(name: impl Into<String>, period: Duration) -> Self {
        Job {
            name: name.into(),
            periods: Periods::Every(period),
            offset: None,
            retry: false,
            max_hold: None,
            grace: Duration::ZERO,
            allows_no_table: false,
        }
    }

    /// Creates a job that runs once between `start` and `end`, such as a month or a local day.
    pub fn between(name: impl Into<String>, start: SystemTime, end: SystemTime) -> Self {
        Job { periods: Periods::Between(start, end), ..Job::every(name, Duration::ZERO) }
    }

    /// Shifts the periods of [`Job::every`].
    pub fn offset(self, offset: Duration) -> Self {
        Job { offset: Some(offset), ..self }
    }

    /// Sets whether another caller may retry a failed job in the same period. By default, starting a run
    /// uses up the period.
    pub fn retry(self, retry: bool) -> Self {
        Job { retry, ..self }
    }

    /// See [`Lock::max_hold`](crate::Lock::max_hold).
    pub fn max_hold(self, max_hold: Duration) -> Self {
        Job { max_hold: Some(max_hold), ..self }
    }

    /// See [`Lock::outage_grace`](crate::Lock::outage_grace). The call also waits this long for a primary,
    /// but gives up if the job's period ends first.
    pub fn outage_grace(self, grace: Duration) -> Self {
        Job { grace, ..self }
    }

    /// See [`Lock::allow`](crate::Lock::allow).
    pub fn allow(self, warning: Warning) -> Self {
        Job { allows_no_table: self.allows_no_table || warning == Warning::NoTable, ..self }
    }

    fn current_period(&self) -> Result<Period, Error> {
        let ms = |time: SystemTime| match time.duration_since(UNIX_EPOCH) {
            Ok(since) => Ok(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)),
            Err(_) => Err(Error::invalid("the period must start and end after 1970")),
        };
        match (self.periods, self.offset) {
            (Periods::Every(length), offset) => {
                let offset = offset.unwrap_or_default();
                period_of_call(SystemTime::now(), length, offset)
                    .map_err(|error| Error::invalid_period(error, length, offset))
            }
            (Periods::Between(start, end), None) => engine::period_between(ms(start)?, ms(end)?),
            (Periods::Between(..), Some(_)) => {
                Err(Error::invalid("an offset cannot be combined with explicit start and end times"))
            }
        }
    }
}

/// Whether a job has run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<T> {
    /// This caller ran the job, with this result.
    Ran(T),
    /// The job has already run in this period. The mark identifies the client, host and process.
    Done(Mark),
    /// Another run is still active, or something else has kept the job's lock for 5 s. The holder is `None` if the
    /// cluster did not report it.
    Active(Option<Holder>),
}

impl Client {
    /// Runs a job unless any host has already run it in this period. It never waits for another run, but up to
    /// 5 s for any other holder of the job's lock.
    ///
    /// The job is a critical section, as in [`Client::with_lock`], and the cluster records whether it
    /// returns `Ok` or `Err`. A job that panics, is cancelled or exceeds its maximum hold time counts as
    /// lost.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn write_report() -> Result<(), Box<dyn std::error::Error>> { Ok(()) }
    /// # async fn example(client: plumeria::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let report = plumeria::Job::every("report", Duration::from_secs(3600));
    /// client.run_once(&report, async |_guard| write_report().await).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the job's own error or a client error. [`Lost`](crate::ErrorKind::Lost) means that the job succeeded,
    /// but lost its lock before it finished.
    pub async fn run_once<T, E: From<Error>>(
        &self,
        job: &Job,
        work: impl AsyncFnOnce(&Guard) -> Result<T, E>,
    ) -> Result<Outcome<T>, E> {
        let guard = match self.begin_run(job).await? {
            Ok(guard) => guard,
            Err(skipped) => return Ok(skipped),
        };
        let result = nesting::poll(std::slice::from_ref(&guard), work(&guard)).await;
        let recorded = guard.end_run(result.is_ok()).await;
        let released = guard.release().await;
        let value = result?;
        recorded.and(released)?;
        Ok(Outcome::Ran(value))
    }

    /// Returns the run's guard, or the reason the job is skipped.
    pub(crate) async fn begin_run<F: Form, T>(&self, job: &Job) -> Result<Result<Guard<F>, Outcome<T>>, Error> {
        let name = LockName::new(&job.name).map_err(Error::invalid)?;
        let period = job.current_period().map_err(|error| error.with_name_prefix(&name))?;
        let is_regular = matches!(job.periods, Periods::Every(_));
        let grace = engine::outage_grace(job.grace)?;
        let allows_no_table = job.allows_no_table;
        let job = engine::Job { name, period, retry: job.retry, max_hold: job.max_hold };
        let sessions = self.sessions_outside_hook()?;
        let purpose = nesting::purpose(sessions, [&job.name]);
        Ok(match Box::pin(sessions.run_once(&job, purpose, is_regular, grace)).await? {
            Turn::Run(held) if held.begin_section() => Ok(self.guard(held, allows_no_table)),
            Turn::Run(_) => return Err(Error::closed().with_name_prefix(&job.name)),
            Turn::Done(mark) => Err(Outcome::Done(mark)),
            Turn::Active(holder) => Err(Outcome::Active(holder)),
        })
    }
}
