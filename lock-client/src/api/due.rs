//! Decides whether a caller needs a job's lock at all, and how long it waits for it (L35).
//!
//! Most callers only learn that their period is done, so a caller looks up the job's latest run while it requests the
//! lock, and leaves the queue once it knows enough. A lookup can only make a caller skip the job: the right to run
//! always comes from [`LockGuard::begin_run`].
//!
//! A busy lock alone is no reason to skip. Its holder may be another caller that is about to find the period done, or a
//! process that is not running the job at all, and the period would then miss its run.

use std::pin::pin;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use futures::future::{Either, join, select};
use lock_protocol::{Holder, Job, Mark, Mode, Period, RunOutcome};

use crate::api::client::LockClient;
use crate::api::once::RunRequest;
use crate::error::{AcquireError, QueryError};
use crate::shell::locks::acquire::Acquire;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::tries::TRY_WAIT;
use crate::shell::locks::unused::Unused;

/// How long a job that is due waits for its lock, if the holder is not running the job.
pub const JOB_WAIT: Duration = Duration::from_secs(5);
/// The pause between lookups doubles from the first of these values up to the second.
const LOOKUP_PAUSE_MIN: Duration = Duration::from_millis(10);
const LOOKUP_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The result of [`LockClient::acquire_if_due`].
#[derive(Debug)]
pub enum Due {
    /// The caller holds the lock, and continues with [`LockGuard::begin_run`].
    Maybe {
        /// The job's lock.
        guard: LockGuard,
        /// Drop this once the run has begun, or else after the guard.
        unused: Unused,
        /// The latest run before the lock was granted, if it is known.
        latest: Option<Job>,
    },
    /// The job has already run in exactly this period, and that run has finished.
    Done(Mark),
    /// The lock is in use.
    Busy {
        /// The latest run, which is the lock's holder if it is [running](RunOutcome::Running).
        latest: Result<Option<Job>, QueryError>,
        /// `None` if the client lacks permission to list the holder, or if it has just left.
        holder: Option<Holder>,
    },
}

impl LockClient {
    /// Performs the first step of [`LockClient::run_once_with`]: acquires the job's lock, unless the period is done or
    /// the lock stays in use.
    ///
    /// During `wait`, the call waits for any holder. Afterwards, it gives up if the holder is running the job or has
    /// had the lock for [`JOB_WAIT`], if its own wait has lasted that long, or if the period ends.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire_if_due(&self, name: &str, request: &RunRequest, wait: Duration) -> Result<Due, AcquireError> {
        let wanted = self.wanted(name)?;
        // If the period is already done, no job runs, so another caller must not take the guard for an active run.
        let unused = Unused::new(wanted.local());
        let caller = Caller { client: self, lock: self.request(wanted.local(), Mode::Exclusive), name, request, wait };
        self.shared().run_unless_forked(AcquireError::SessionLost, caller.acquire_or_skip(unused)).await
    }
}

/// A single attempt to run a job.
struct Caller<'a> {
    client: &'a LockClient,
    lock: Acquire<'a>,
    name: &'a str,
    request: &'a RunRequest,
    wait: Duration,
}

impl Caller<'_> {
    async fn acquire_or_skip(&self, unused: Unused) -> Result<Due, AcquireError> {
        let first_lookup = Box::pin(self.look_up_job()).shared();
        let acquired = {
            // The lookup is polled first, so that its commit does not queue behind the acquire's.
            let skip = pin!(self.until_skipped(first_lookup.clone()));
            let acquire = pin!(self.lock.attempt_for_job(self.wait.max(self.holder_wait())));
            match select(skip, acquire).await {
                Either::Left((skip, _)) => return Ok(skip),
                Either::Right((acquired, _)) => acquired?,
            }
        };

        let Some(guard) = acquired else {
            // The `unused` mark covers the whole lock, so it would hide a local run from other clients.
            drop(unused);
            let (latest, holder) = join(self.client.latest_run(self.name), self.holder()).await;
            let done = latest.as_ref().ok().and_then(|latest| self.finished_run(latest.as_ref()));
            return Ok(done.map_or(Due::Busy { latest, holder }, Due::Done));
        };
        let latest = first_lookup.await;
        Ok(match self.finished_run(latest.as_ref()) {
            Some(mark) => Due::Done(mark),
            None => Due::Maybe { guard, unused, latest },
        })
    }

    /// Resolves once the lookups show that waiting for the lock is pointless.
    async fn until_skipped(&self, first_lookup: impl Future<Output = Option<Job>>) -> Due {
        let began = Instant::now();
        let mut latest = first_lookup.await;
        let mut pause = LOOKUP_PAUSE_MIN;
        loop {
            if let Some(mark) = self.finished_run(latest.as_ref()) {
                return Due::Done(mark);
            }

            // Only the holder knows whether it has finished. The cluster reports a run as "running" until its release
            // arrives, and cannot tell a cached lock from one that is in use.
            let wait_left = self.wait.saturating_sub(began.elapsed());
            if wait_left.is_zero() && self.lock.is_queued_behind_user().await {
                if let Some(running) = latest.as_ref().filter(|job| job.outcome == RunOutcome::Running) {
                    return Due::Busy { holder: holder_of(&running.run), latest: Ok(latest) };
                }
                let holder = self.holder().await;
                if holder.as_ref().is_some_and(|holder| Duration::from_millis(holder.since_ms) >= JOB_WAIT) {
                    return Due::Busy { holder, latest: self.client.latest_run(self.name).await };
                }
            }

            self.client.shared().sleep(pause.max(wait_left)).await;
            pause = LOOKUP_PAUSE_MAX.min(2 * pause);
            latest = self.look_up_job().await;
        }
    }

    /// A call that waited beyond its period could prevent the next period's run. A backfill has no known successor.
    fn holder_wait(&self) -> Duration {
        if self.request.is_backfill {
            return JOB_WAIT;
        }
        time_left_in(self.request.period).clamp(TRY_WAIT, JOB_WAIT)
    }

    /// Errors are ignored, because the acquire reports them too.
    async fn look_up_job(&self) -> Option<Job> {
        self.client.latest_run(self.name).await.ok().flatten()
    }

    async fn holder(&self) -> Option<Holder> {
        self.client.inspect(self.name).await.ok()?.holders.into_iter().next()
    }

    /// Only the cluster may judge a mark for any other period, because the job's schedule may have changed.
    fn finished_run(&self, latest: Option<&Job>) -> Option<Mark> {
        let job = latest.filter(|job| job.is_marked && job.outcome != RunOutcome::Running)?;
        (job.run.period == self.request.period).then(|| job.run.clone())
    }
}

/// Returns the time until the period ends, or zero if it is over.
pub(crate) fn time_left_in(period: Period) -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Duration::from_millis(period.until_ms()).saturating_sub(now)
}

/// Describes a running job as the holder of its lock, which saves committing a query.
fn holder_of(run: &Mark) -> Option<Holder> {
    let started = UNIX_EPOCH + Duration::from_millis(run.started_ms);
    let age = SystemTime::now().duration_since(started).unwrap_or_default();
    let holder = Holder {
        session: run.session,
        client: run.client.clone(),
        host: run.host.clone(),
        pid: run.pid,
        mode: Mode::Exclusive,
        token: run.token,
        since_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
    };
    // The cluster hides the session from a client that may not list the name.
    (run.session.0 != 0).then_some(holder)
}
