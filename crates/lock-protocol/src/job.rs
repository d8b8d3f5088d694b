//! Jobs: the latest run of each, with its schedule and outcome (L39).

use serde::{Deserialize, Serialize};

use crate::{LockName, Mark, Marked, SessionId, SetMark};

/// Maximum length of a [`Schedule`]'s expression, in bytes.
pub const SCHEDULE_MAX_BYTES: usize = 255;
/// Maximum length of a [`Schedule`]'s time zone, in bytes.
pub const TIME_ZONE_MAX_BYTES: usize = 64;
/// How late a run may start before its job is overdue, in ms.
const START_GRACE_MAX_MS: u64 = 60_000;

/// A job's schedule. Members store these strings without interpreting them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Cron expression, at most [`SCHEDULE_MAX_BYTES`].
    pub expression: String,
    /// Name of the time zone, at most [`TIME_ZONE_MAX_BYTES`].
    pub time_zone: String,
    /// The next scheduled start after the run, in ms since 1970. This is also the end of the run's period, unless
    /// [`crate::PERIOD_MAX`] cuts the period short.
    pub next_start_ms: u64,
}

/// Begins a run, under the same conditions as a [`SetMark`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginRun {
    /// The attempt and its period. A client that does not hold the lock can send token 0 and `only_check` to find out
    /// about the latest run.
    pub mark: SetMark,
    /// A job with a schedule is stored until an operator deletes it.
    pub schedule: Option<Schedule>,
    /// If true, the period only counts as done once the run has succeeded.
    pub marks_on_success: bool,
    /// Whether the client always sends an [`EndRun`] before releasing the lock. If so, a run without one counts as
    /// lost. Otherwise its outcome is unknown.
    pub reports_end: bool,
}

/// A run that only sets a mark.
impl From<SetMark> for BeginRun {
    fn from(mark: SetMark) -> Self {
        BeginRun { mark, schedule: None, marks_on_success: false, reports_end: false }
    }
}

/// The answer to a [`BeginRun`]. If the client may not list the name, its marks omit the session, client, host and
/// process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begun {
    /// Whether the period belongs to this attempt.
    pub marked: Marked,
    /// The job's latest run. `None` if it has none, or if the period belongs to this attempt.
    pub latest: Option<Job>,
}

/// Reports the end of a run, while its session still holds the lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndRun {
    /// The session that began the run.
    pub session: SessionId,
    /// Name of the job.
    pub name: LockName,
    /// [`SetMark::number`] of the run.
    pub number: u64,
    /// Any outcome except [`RunOutcome::Running`].
    pub outcome: RunOutcome,
    /// When the run ended, in ms since 1970 by its host's clock.
    pub ended_ms: u64,
}

/// The outcome of a run. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunOutcome {
    /// The run still holds its lock.
    Running,
    /// The work is done.
    Succeeded,
    /// The work failed.
    Failed {
        /// Exit code, as a shell would report it. `None` if the work was not a process.
        status: Option<i32>,
    },
    /// The run lost its lock before it ended.
    Lost,
    /// The run ended, but its client reported no outcome.
    Unknown,
}

impl RunOutcome {
    /// The name of the variant in lower case.
    pub fn label(self) -> &'static str {
        match self {
            RunOutcome::Running => "running",
            RunOutcome::Succeeded => "succeeded",
            RunOutcome::Failed { .. } => "failed",
            RunOutcome::Lost => "lost",
            RunOutcome::Unknown => "unknown",
        }
    }
}

/// A job with its latest run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Name, period, start and client of the run. `delete_mark` accepts its token.
    pub run: Mark,
    /// Whether the run's period counts as done; see [`BeginRun::marks_on_success`].
    pub is_marked: bool,
    /// The run's outcome.
    pub outcome: RunOutcome,
    /// See [`EndRun::ended_ms`]. `None` if the client has not reported the end of the run.
    pub ended_ms: Option<u64>,
    /// The schedule that the run specified.
    pub schedule: Option<Schedule>,
}

impl Job {
    /// Whether a scheduled start has been missed as of `now_ms`, in ms since 1970.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        self.schedule.is_some() && self.has_next_start_passed(now_ms)
    }

    /// Whether the run is still in progress although the next one is due as of `now_ms`, in ms since 1970.
    pub fn is_hung(&self, now_ms: u64) -> bool {
        self.outcome == RunOutcome::Running && self.has_next_start_passed(now_ms)
    }

    /// Gives the scheduler a minute to start the job, or half a period if that is shorter.
    fn has_next_start_passed(&self, now_ms: u64) -> bool {
        let period = self.run.period;
        let next_ms = self.schedule.as_ref().map_or(period.until_ms(), |schedule| schedule.next_start_ms);
        now_ms >= next_ms.saturating_add(START_GRACE_MAX_MS.min((period.until_ms() - period.from_ms()) / 2))
    }
}

/// The result of one step in deleting marks by prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedMarks {
    /// Number of marks that this step deleted.
    pub count: u64,
    /// Name after which the next step begins. `None` after the last step.
    pub next: Option<LockName>,
}
