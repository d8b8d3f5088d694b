//! The outcome of each job's latest run (L39).
//!
//! Only a reported end is stored. Otherwise the outcome follows from the lock table: the run lasts exactly as long as
//! its grant, so no code path that ends a grant can overlook the run.
//!
//! A job's mark is the stored record of its latest run and that run's period. A run is identified by its session and a
//! `number` within that session.

use lock_protocol::{EndRun, FencingToken, Job, LockName, Mark, Mode, Period, RunOutcome, Schedule, SessionId};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::marks::StoredMark;
use super::owners::Owner;

/// Maximum number of faults buffered for [`Machine::take_job_faults`]. Later ones are dropped.
const FAULTS_MAX: usize = 1024;

/// A job event that needs an operator's attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JobFault {
    /// A run failed or was lost. An unreported loss is counted when the next run begins.
    Failed,
    /// A run followed at least one missed scheduled start.
    MissedStart,
    /// A call found a mark from a different schedule, and either replaced it or was skipped.
    ScheduleChanged,
}

/// What snapshot format 9 stores with a mark.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) owner: Owner,
    pub(super) schedule: Option<Box<Schedule>>,
    /// See [`lock_protocol::BeginRun::reports_end`].
    pub(super) reports_end: bool,
    /// The reported outcome, with its time in ms since 1970.
    pub(super) end: Option<(RunOutcome, u64)>,
    pub(super) done: DonePeriod,
}

/// The latest period of a job that counts as done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum DonePeriod {
    #[default]
    OfThisRun,
    /// This run has to succeed first. Until then, the mark of an earlier run applies, if there is one.
    Earlier(Option<Box<Mark>>),
}

impl Machine {
    /// The job with its latest run.
    pub fn job(&self, name: &LockName) -> Option<Job> {
        self.marks.by_name.get(name).map(|stored| self.job_of(stored))
    }

    pub(super) fn job_of(&self, stored: &StoredMark) -> Job {
        let StoredMark { mark, run, .. } = stored;
        let outcome = match run.end {
            Some((outcome, _)) => outcome,
            None if self.holds_exclusively(mark.session, &mark.name, mark.token) => RunOutcome::Running,
            None if run.reports_end => RunOutcome::Lost,
            None => RunOutcome::Unknown,
        };
        Job {
            run: mark.clone(),
            is_marked: run.done == DonePeriod::OfThisRun,
            outcome,
            ended_ms: run.end.map(|(_, ended_ms)| ended_ms),
            schedule: run.schedule.as_deref().cloned(),
        }
    }

    /// Called when a run in this period replaces the latest one. Counts the faults that the job will no longer show
    /// afterwards.
    pub(super) fn count_replaced(&mut self, latest: &StoredMark, period: Period) {
        let Run { schedule, reports_end, end, .. } = &latest.run;
        if schedule.as_ref().is_some_and(|schedule| schedule.next_start_ms < period.from_ms()) {
            self.note_fault(&latest.mark.name, JobFault::MissedStart);
        }
        if *reports_end && end.is_none() {
            self.note_fault(&latest.mark.name, JobFault::Failed);
        }
    }

    pub(super) fn note_fault(&mut self, name: &LockName, fault: JobFault) {
        self.permit_statistics.failed_runs += u64::from(fault == JobFault::Failed);
        self.permit_statistics.missed_starts += u64::from(fault == JobFault::MissedStart);
        if self.job_faults.len() < FAULTS_MAX {
            self.job_faults.push((name.clone(), fault));
        }
    }

    /// Returns the faults since the last call, including those from ops replayed after a restart.
    pub(crate) fn take_job_faults(&mut self) -> Vec<(LockName, JobFault)> {
        std::mem::take(&mut self.job_faults)
    }

    /// Whether the session may still use this exclusive grant.
    pub(super) fn holds_exclusively(&self, session: SessionId, name: &LockName, token: FencingToken) -> bool {
        let grant = self.table.get(name).and_then(|lock| lock.holder(session));
        grant.is_some_and(|grant| (grant.token(), grant.mode()) == (token, Mode::Exclusive))
            && self.is_served(session)
            && self.forced(session, name).is_none()
    }

    /// Stores the outcome that a client reports for its run, if that run is still in progress. Returns whether the run
    /// now has this outcome.
    pub(super) fn on_end_run(&mut self, end: &EndRun) -> bool {
        // The history tracks the run even if an operator has deleted its mark.
        self.note_end_of_run(end);

        let EndRun { session, ref name, number, outcome, ended_ms } = *end;
        let Some(stored) = self.marks.by_name.get(name) else { return false };
        let is_latest_run = stored.mark.session == session && stored.number == number;
        if !is_latest_run {
            return false;
        }

        // A finished run keeps its outcome, and a report of `Running` does not end a run. A repeated report changes
        // nothing, but succeeds again.
        let before = self.job_of(stored).outcome;
        if before != RunOutcome::Running || outcome == RunOutcome::Running {
            return before == outcome;
        }

        // The mark was found above. This second lookup only borrows it mutably.
        let Some(stored) = self.marks.by_name.get_mut(name) else { return false };
        stored.run.end = Some((outcome, ended_ms));
        stored.last_changed_op = self.applied_op;

        // Some jobs count a period as done only after a success, so that a failed run can be retried.
        if outcome == RunOutcome::Succeeded && stored.run.done != DonePeriod::OfThisRun {
            stored.run.done = DonePeriod::OfThisRun;
            self.permit_statistics.stored_marks += 1;
        }
        if matches!(outcome, RunOutcome::Failed { .. } | RunOutcome::Lost) {
            self.note_fault(name, JobFault::Failed);
        }
        true
    }
}
