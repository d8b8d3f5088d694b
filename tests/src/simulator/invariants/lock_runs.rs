//! Checks the marks and outcomes of jobs:
//!
//! - A job starts at most once in a marked period, unless an operator deletes the mark or the schedule changes.
//! - A run counts as running while its session holds the job's lock, during which it can report one outcome.
//!
//! A simulation lasts only seconds, so these checks ignore expired marks and periods that ended long ago.

use lock_protocol::{BeginRun, EndRun, FencingToken, LockName, Marked, Mode, RunOutcome, SetMark};

use super::lock_truth::{CommittedOp, LockModel};
use super::{Check, Invariants, ensure};

const DELETES: &str = "a deletion removes exactly the marks that it names";

/// The latest run of a job, as derived from ops and their replies.
#[derive(Debug)]
pub(super) struct LatestRun {
    pub(super) owner: String,
    begun: BeginRun,
    reported: Option<RunOutcome>,
    /// The latest attempt whose period counts as done.
    done: Option<SetMark>,
}

impl LatestRun {
    /// Whether `run` follows a different schedule, and its period starts after both the marked run and that run's
    /// period started.
    fn yields_to(&self, run: &BeginRun, done: &SetMark) -> bool {
        let is_regular = |run: &BeginRun| {
            let period = run.mark.period;
            run.schedule.is_some() || u128::from(period.from_ms()).is_multiple_of(period.length().as_millis())
        };
        let ends_first = run.mark.period.until_ms() < done.period.until_ms();
        run.mark.period.from_ms() > done.started_ms.max(done.period.from_ms())
            && (run.schedule.is_some() || (is_regular(run) && is_regular(&self.begun) && ends_first))
    }
}

impl LockModel {
    fn has_lock(&self, attempt: &SetMark) -> bool {
        let grant = self.held_grants.grant_of(attempt.session, &attempt.name);
        grant.is_some_and(|it| (it.token, it.mode, it.withheld_until_us) == (attempt.token, Mode::Exclusive, None))
            && !self.evicted.contains(&attempt.session)
    }

    fn outcome_of(&self, run: &LatestRun) -> RunOutcome {
        match run.reported {
            Some(outcome) => outcome,
            None if self.has_lock(&run.begun.mark) => RunOutcome::Running,
            None if run.begun.reports_end => RunOutcome::Lost,
            None => RunOutcome::Unknown,
        }
    }
}

impl Invariants {
    /// Checks the answer to an attempt. `is_timed` is true for `BeginRunAt`, which allows the schedule to change.
    pub(super) fn run_begun(&mut self, run: &BeginRun, owner: &str, is_timed: bool, marked: &Marked) -> Check {
        let attempt = &run.mark;
        let latest = self.locks.runs.get(&run.mark.name);
        let detail = || format!("{run:?} is answered {marked:?}, after {latest:?}");
        let own = latest.map(|latest| &latest.begun.mark).filter(|mark| mark.session == attempt.session);
        let is_repeated = own.is_some_and(|own| own.number == attempt.number);
        let is_overtaken = run.marks_on_success && own.is_some_and(|own| own.number > attempt.number);
        let has_lock = self.locks.has_lock(attempt);
        let is_right = if *marked == Marked::NotHeld { !has_lock || is_overtaken } else { has_lock };
        ensure(is_right, "exactly the exclusive holder can set a mark", detail)?;
        let done = latest.and_then(|latest| latest.done.clone());
        let overlaps = done.as_ref().is_some_and(|done| attempt.period.from_ms() < done.period.until_ms());
        let yields = is_timed && latest.zip(done.as_ref()).is_some_and(|(latest, done)| latest.yields_to(run, done));
        let is_done = overlaps && !yields;
        if let Marked::Taken(_) = marked {
            return ensure(is_done && !is_repeated, "only a period that is done is skipped", detail);
        }
        if *marked != Marked::Yours || is_repeated {
            return Ok(());
        }
        ensure(!is_done && !is_overtaken, "a period has at most one start", detail)?;
        if !attempt.only_check {
            let first = latest.map(|latest| latest.owner.as_str()).filter(|first| !first.is_empty());
            let done = if run.marks_on_success { done } else { Some(attempt.clone()) };
            let latest =
                LatestRun { owner: first.unwrap_or(owner).to_owned(), begun: run.clone(), reported: None, done };
            self.locks.runs.insert(attempt.name.clone(), latest);
            self.counters.hit("jobs started once");
            self.counters.add("jobs started after a change of the schedule", u64::from(overlaps));
        }
        Ok(())
    }

    pub(super) fn run_ended(&mut self, end: &EndRun, is_recorded: bool) -> Check {
        let is_own = |run: &&LatestRun| (run.begun.mark.session, run.begun.mark.number) == (end.session, end.number);
        let before = self.locks.runs.get(&end.name).filter(is_own).map(|run| self.locks.outcome_of(run));
        let is_running = before == Some(RunOutcome::Running);
        let detail = || format!("{end:?} after {before:?}: recorded {is_recorded}");
        let is_right = is_recorded == (is_running || before == Some(end.outcome));
        ensure(is_right, "a run reports one outcome, while it has its lock", detail)?;
        self.counters.hit(if is_recorded { "outcomes recorded" } else { "outcomes refused" });
        if is_running && let Some(run) = self.locks.runs.get_mut(&end.name) {
            run.reported = Some(end.outcome);
            if end.outcome == RunOutcome::Succeeded {
                run.done = Some(run.begun.mark.clone());
            }
        }
        Ok(())
    }

    pub(super) fn mark_deleted(&mut self, name: &LockName, token: FencingToken, is_deleted: bool) -> Check {
        let has_token = |run: &LatestRun| run.done.iter().chain([&run.begun.mark]).any(|mark| mark.token == token);
        let meant = self.locks.runs.extract_if(.., |of, run| of == name && has_token(run)).count() as u64;
        self.counters.add("marks deleted by name", meant);
        ensure(meant == u64::from(is_deleted), DELETES, || format!("{name} with {token:?}: deleted {is_deleted}"))
    }

    pub(super) fn marks_deleted(&mut self, prefix: &str, after: Option<&LockName>, count: u64) -> Check {
        let is_meant = |name: &LockName| name.as_str().starts_with(prefix) && Some(name) > after;
        let meant = self.locks.runs.extract_if(.., |name, _| is_meant(name)).count() as u64;
        self.counters.add("marks deleted by prefix", meant);
        ensure(meant == count, DELETES, || format!("'{prefix}' after {after:?}: {count} instead of {meant}"))
    }

    /// Compares each of the machine's jobs with the expected one. An outcome depends on the job's lock, so call this
    /// after recording the op's grants and releases.
    pub(super) fn jobs_show_their_runs(&self, seen: &CommittedOp<'_>) -> Check {
        self.locks.runs.iter().try_for_each(|(name, run)| {
            let job = seen.machine.job(name);
            let attempt = &run.begun.mark;
            let expected = (attempt.period, self.locks.outcome_of(run), run.done.as_ref() == Some(attempt));
            let is_right = job.as_ref().is_some_and(|job| (job.run.period, job.outcome, job.is_marked) == expected);
            ensure(is_right, "a job shows its latest run", || format!("op {}: {job:?}, not {expected:?}", seen.op))
        })
    }
}
