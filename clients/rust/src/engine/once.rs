//! Jobs that run once per period.

use std::time::{Duration, SystemTime};

use lock_client::{LockClient, LockName, Once, OnceError, Period, Retry};

use crate::engine::guard::Guard;
use crate::engine::{Client, Error, Held, Wait};

/// A period drops fractions of a ms, and a time from a floating-point number can be a few ns short of a whole ms.
const ROUNDING: Duration = Duration::from_micros(1);

/// A job and its periods.
#[derive(Clone, Debug)]
pub struct Job {
    /// Name of the job and of its lock.
    pub name: LockName,
    /// Length of each period.
    pub period: Duration,
    /// Start of the first period, after the start of 1970 in UTC.
    pub offset: Duration,
    /// Whether the period counts as done only after [`Held::succeeded`].
    pub retry: bool,
    /// Longest use of the job's lock.
    pub max_hold: Option<Duration>,
}

/// Whether the caller runs a job.
pub enum Turn {
    /// The caller must run the job, call [`Held::succeeded`] after a success, and release the lock.
    Run(Held),
    /// The caller must not run the job.
    Skip {
        /// `done` if the period has had its run, or `active` if a run has not ended.
        status: &'static str,
        /// Client name, host and process id of that run, if the cluster has reported them.
        by: Option<(String, String, u32)>,
    },
}

impl Client {
    /// Decides whether the caller runs the job in the period that contains the time of this call.
    pub fn run_once(&self, job: Job) -> impl Future<Output = Result<Turn, Error>> + use<> {
        let (length, offset) = (job.period.saturating_add(ROUNDING), job.offset.saturating_add(ROUNDING));
        let (sessions, period) = (self.sessions(), Period::containing(SystemTime::now(), length, offset));
        async move {
            let (sessions, job, period) = (&sessions, &job, period.map_err(Error::invalid)?);
            let retry = if job.retry { Retry::AfterFailure } else { Retry::Never };
            let attempt = |session: LockClient| async move {
                let once = match session.run_once(job.name.as_str(), period, retry).await {
                    Err(OnceError::Acquire(error)) => return Err(Wait::Try.error(error)),
                    once => once,
                };
                Ok((session, once))
            };
            // Only the try is repeated in a new session. A later step may have marked the period, and its
            // repetition would report a run that never began.
            let (session, once) = sessions.call(attempt).await.map_err(|error| error.about(&job.name))?;
            Ok(match once.map_err(|error| Error::from(error).about(&job.name))? {
                Once::Run(run) => {
                    Turn::Run(Held::new(Guard::Run(Box::new(run)), false).limited(job.max_hold, &session, sessions)?)
                }
                Once::Done(mark) => Turn::Skip { status: "done", by: Some((mark.client, mark.host, mark.pid)) },
                Once::Active(holder) => {
                    Turn::Skip { status: "active", by: holder.map(|holder| (holder.client, holder.host, holder.pid)) }
                }
            })
        }
    }
}
