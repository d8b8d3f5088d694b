//! Jobs that run once per period.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lock_client::cores::Hold;
use lock_client::{Holder, LockName, Mark, Mode, Once, OnceError, Period, Retry, RunRequest};

use super::session::Session;
use super::{Error, EventKind, Held, Patience, Purpose, Sessions, Wait};
use crate::listener::Kind;

/// Warning for a job that another schedule blocks.
const OTHER_SCHEDULE: &str = "the job is skipped, because a run with another period or offset has marked this time; \
    give each job its own name, or use 'lockctl delete-mark' after a change";

/// A job in one period.
#[derive(Clone, Debug)]
pub struct Job {
    /// Name of the job and of its lock.
    pub name: LockName,
    /// The period in which the job runs at most once.
    pub period: Period,
    /// Whether the period counts as done only after [`Held::succeeded`].
    pub retry: bool,
    /// Longest use of the job's lock.
    pub max_hold: Option<Duration>,
}

/// Whether the caller runs a job.
pub enum Turn {
    /// The caller must run the job, call [`Held::succeeded`] or [`Held::failed`], and release the lock.
    Run(Held),
    /// The period has had its run.
    Done(Mark),
    /// Another run has not ended. Its holder is missing if the cluster has not reported it.
    Active(Option<Holder>),
}

impl Turn {
    fn uses(&self) -> &[Held] {
        if let Turn::Run(held) = self { std::slice::from_ref(held) } else { &[] }
    }
}

impl Sessions {
    /// Decides whether the caller runs the job. `is_regular` says that all its periods have one length and offset.
    ///
    /// # Errors
    /// The caller must not run the job.
    pub async fn run_once(
        &self,
        job: &Job,
        purpose: Purpose,
        is_regular: bool,
        grace: Duration,
    ) -> Result<Turn, Error> {
        let call = pin!(self.decide(job, purpose, is_regular, grace));
        self.observe(&[(job.name.clone(), Mode::Exclusive)], Kind::Run, call, Turn::uses).await
    }

    async fn decide(&self, job: &Job, purpose: Purpose, is_regular: bool, grace: Duration) -> Result<Turn, Error> {
        let retry = if job.retry { Retry::AfterFailure } else { Retry::Never };
        let may_pass = matches!(purpose, Purpose::Guard | Purpose::NestedBlock);
        let attempt = |session: Arc<Session>| async move {
            let (lock, warning) = ([(job.name.clone(), Mode::Exclusive)], std::sync::Once::new());
            if !may_pass && self.after_lost_blocks(&lock, Wait::Try, Instant::now(), &warning).await.is_err() {
                return self.check_not_closed().map(|()| (session, Ok(Once::Active(None))));
            }
            let request = RunRequest::new(job.period, retry).reporting_end().with_outage_grace(grace);
            let once = Box::pin(session.caching(Some(false)).run_once_with(job.name.as_str(), request));
            let once = match self.passing(&session, if may_pass { &lock } else { &[] }, once).await {
                Err(OnceError::Acquire(error)) => return Err(Wait::Try.error(error)),
                once => once,
            };
            Ok((session, once))
        };
        // A call that waited beyond its period could keep the call of the next period from its run.
        let end = UNIX_EPOCH + Duration::from_millis(job.period.until_ms());
        let after_end = if is_regular { Duration::ZERO } else { grace };
        let patience = end.duration_since(SystemTime::now()).map_or(after_end, |left| grace.min(left));
        // Only the try is repeated in a new session. A later step may have marked the period, and its
        // repetition would report a run that never began.
        let (session, once) = self
            .call_within(Patience::new(Wait::Try, patience), attempt)
            .await
            .map_err(|error| error.about(&job.name))?;
        Ok(match once.map_err(|error| Error::from(error).about(&job.name))? {
            Once::Run(run) => {
                let held = self.hold(Hold::Run(Box::new(run)), &session, job.max_hold, grace)?;
                // The period may be marked, so a run that must not begin is an error and not a skip.
                let is_lost = purpose != Purpose::Guard && !held.keep_for_block(|block| !block.is_lost());
                if is_lost || (!may_pass && self.excluding(&[(job.name.clone(), Mode::Exclusive)]).is_some()) {
                    self.check_not_closed().map_err(|error| error.about(&job.name))?;
                    return Err(held.loss());
                }
                Turn::Run(held)
            }
            Once::Done(mark) => {
                // Two regular periods of one job are equal or do not overlap. Chosen periods can overlap on purpose.
                if is_regular && mark.period != job.period && mark.period.from_ms() < job.period.until_ms() {
                    self.reporter.report(EventKind::Blocked, format_args!("'{}': {OTHER_SCHEDULE}", job.name));
                }
                Turn::Done(mark)
            }
            Once::Active(holder) => Turn::Active(holder),
        })
    }
}
