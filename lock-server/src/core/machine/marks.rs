//! Marks: the latest period in which a job has run (L35).
//!
//! A job runs under the exclusive lock with its name. An *attempt* is one call that tries to run it, numbered within
//! its session. A period is *done* when its run starts or, with `marks_on_success`, when that run has succeeded.
//!
//! Why no period starts twice: a mark is only replaced by a period that begins later than the marked one, and only a
//! retry of the same attempt succeeds twice. A name's marked periods can only overlap after a schedule change; see
//! `schedule_change.rs`.
//!
//! A sweep removes a mark after its length plus [`MARK_GRACE`] of service time. Service time never runs faster than
//! real time, so by then the period has ended on every clock that is roughly right, and a late removal is harmless. The
//! mark of a scheduled job is kept, so that the job can be reported as overdue.
//!
//! `owner` is the client identity whose quota a mark counts against, or empty if the op specifies none. `quota` is the
//! maximum number of marks for that identity.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use lock_protocol::{
    BeginRun, Begun, ClientIdentity, DeletedMarks, FencingToken, LockName, Mark, Marked, PAGE_MAX_ENTRIES, Period,
    SetMark,
};
use serde::{Deserialize, Serialize};

use super::limits::MARK_ENTRIES;
use super::owners::quota_reached;
use super::queries::first_name;
use super::requests::no_entries_left;
use super::runs::{DonePeriod, Run};
use super::schedule_change::{has_other_timetable, may_replace};
use super::versioned::Versioned;
use super::{JobFault, Machine, Reply};

/// How long a mark is kept beyond the length of its period.
const MARK_GRACE: Duration = Duration::from_secs(24 * 3600);
/// A `kept_until_us` in the past, so that a mark is only kept as long as its own period needs it.
const NO_EXTENSION_US: u64 = 0;

/// A stored mark. Its encoding is part of the snapshot format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredMark {
    /// The latest run.
    pub(super) mark: Mark,
    /// See [`SetMark::number`].
    pub(super) number: u64,
    /// Service time from which a sweep may remove it, in µs.
    expires_us: u64,
    /// The op that last changed it.
    pub(super) last_changed_op: u64,
    #[serde(skip)]
    pub(super) run: Run,
}

/// All marks.
#[derive(Clone, Debug, Default)]
pub(super) struct Marks {
    pub(super) by_name: Versioned<LockName, StoredMark>,
    by_expiry: BTreeSet<(u64, LockName)>,
}

impl Marks {
    /// Adds a mark for a name that has none.
    pub(super) fn insert(&mut self, stored: StoredMark) {
        self.by_expiry.insert((stored.expires_us, stored.mark.name.clone()));
        self.by_name.entry(stored.mark.name.clone()).or_insert(stored);
    }

    pub(super) fn remove(&mut self, name: &LockName) -> Option<StoredMark> {
        let Entry::Occupied(entry) = self.by_name.entry(name.clone()) else { return None };
        let stored = entry.remove();
        self.by_expiry.remove(&(stored.expires_us, name.clone()));
        Some(stored)
    }

    /// The name of an expired mark.
    pub(super) fn first_due(&self, now_us: u64) -> Option<&LockName> {
        self.by_expiry.first().filter(|(expires_us, _)| *expires_us <= now_us).map(|(_, name)| name)
    }

    /// Whether any mark expires with service time. Those of scheduled jobs do not.
    pub(super) fn can_expire(&self) -> bool {
        self.first_due(u64::MAX - 1).is_some()
    }

    /// The marks with this prefix that come after a name.
    pub(super) fn after(&self, prefix: &str, after: Option<&LockName>) -> impl Iterator<Item = &StoredMark> {
        let start = first_name(prefix, after.map_or(Unbounded, Excluded));
        let marks = start.into_iter().flat_map(|start| self.by_name.range((start, Unbounded)));
        marks.take_while(move |(name, _)| name.as_str().starts_with(prefix)).map(|(_, stored)| stored)
    }
}

impl StoredMark {
    /// The mark of the latest period that counts as done.
    pub(super) fn done_mark(&self) -> Option<&Mark> {
        match &self.run.done {
            DonePeriod::OfThisRun => Some(&self.mark),
            DonePeriod::Earlier(mark) => mark.as_deref(),
        }
    }
}

impl Machine {
    pub(crate) fn mark_count(&self) -> usize {
        self.marks.by_name.len()
    }

    /// Total cost of all marks, in lock entries.
    pub(super) fn entries_of_marks(&self) -> u64 {
        self.entries_per_mark() * self.mark_count() as u64
    }

    fn entries_per_mark(&self) -> u64 {
        if self.has_teams_enabled { 0 } else { MARK_ENTRIES }
    }

    /// Like [`Machine::on_set_mark`]. If the attempt may not run, the reply also describes the latest run.
    pub(super) fn on_begin_run(
        &mut self,
        run: BeginRun,
        owner: &str,
        quota: Option<u64>,
        time_ms: Option<u64>,
    ) -> Reply {
        let name = run.mark.name.clone();
        let marked = self.on_set_mark(run, owner, quota, time_ms);
        let latest = if marked == Marked::Yours { None } else { self.job(&name) };
        Reply::Begun(Box::new(Begun { latest, marked }))
    }

    /// Decides whether an attempt may run the job in its period (L35). If so, returns `Yours` and stores the mark,
    /// unless the attempt is only a check.
    ///
    /// `time_ms` is the primary's wall-clock time, which lower-level ops do not carry. An op without it never replaces
    /// a mark that ends after the start of its period.
    pub(super) fn on_set_mark(
        &mut self,
        run: BeginRun,
        owner: &str,
        quota: Option<u64>,
        time_ms: Option<u64>,
    ) -> Marked {
        let SetMark { session, ref name, token, number, period, only_check, .. } = run.mark;
        if !self.holds_exclusively(session, name, token) {
            return Marked::NotHeld;
        }
        let Some(stored) = self.marks.by_name.get(name) else {
            return self.set_first_mark(run, owner, quota);
        };

        // A client repeats its attempt if the answer was lost.
        let is_same_session = stored.mark.session == session;
        if is_same_session && stored.number == number {
            return Marked::Yours;
        }

        // The operator is told about a changed schedule, whether the attempt is rejected here or replaces the mark
        // below.
        let is_schedule_changed = stored.done_mark().is_some_and(|done| has_other_timetable(&run, stored, done.period));

        // Reject the period that is done, and any earlier one.
        if let Some(done) = stored.done_mark()
            && !may_follow(&run, done, is_schedule_changed, time_ms)
        {
            let taken = Marked::Taken(done.clone());
            if is_schedule_changed {
                self.note_fault(name, JobFault::ScheduleChanged);
            }
            return taken;
        }
        // A late duplicate of a failed attempt must not replace the attempt that followed it. Without
        // `marks_on_success`, even a failed run marks its period as done, so the check above rejects the duplicate.
        if run.marks_on_success && is_same_session && number < stored.number {
            return Marked::NotHeld;
        }
        if only_check {
            return Marked::Yours;
        }

        // The new mark takes over rejecting the earlier periods, so it must be kept as long as the old one is needed.
        // An op without `time_ms` skips this, because older versions lack the rule and all members must reach the same
        // state.
        let kept_until_us = if time_ms.is_some() { self.needed_until_us(stored) } else { NO_EXTENSION_US };
        // The first attempt for a period has already reported the change.
        let is_retry = stored.mark.period == period;
        if is_schedule_changed && !is_retry {
            self.note_fault(name, JobFault::ScheduleChanged);
        }
        self.store_mark(run, owner, kept_until_us);
        Marked::Yours
    }

    /// Answers an attempt for a job that has no mark yet, the only case that needs room for another mark.
    fn set_first_mark(&mut self, run: BeginRun, owner: &str, quota: Option<u64>) -> Marked {
        if let Some(limit) = self.exceeded_mark_limit(owner, quota) {
            return Marked::LimitReached { limit };
        }
        if !run.mark.only_check {
            self.store_mark(run, owner, NO_EXTENSION_US);
        }
        Marked::Yours
    }

    /// Service time until which a stored mark's periods need a mark, in µs.
    fn needed_until_us(&self, stored: &StoredMark) -> u64 {
        if stored.run.schedule.is_none() {
            return stored.expires_us;
        }
        // A scheduled job's mark never expires, so its periods count as if this op had marked them.
        let of_done_period_us = stored.done_mark().map_or(0, |done| self.expiry_us(done.period));
        self.expiry_us(stored.mark.period).max(of_done_period_us)
    }

    /// The limit that a mark with a new name would exceed.
    fn exceeded_mark_limit(&self, owner: &str, quota: Option<u64>) -> Option<String> {
        let limits = &self.limits;
        // Until the cluster has enabled quotas, marks count as lock entries and have no limit of their own.
        if !self.has_teams_enabled {
            return if self.has_room_for(MARK_ENTRIES) { None } else { Some(no_entries_left(limits)) };
        }

        if let Some(most) = quota
            && self.sessions.owners.of(owner).marks >= most
        {
            return Some(quota_reached("marks", most, owner));
        }
        if self.mark_count() as u64 >= limits.marks() {
            return Some(format!("marks of the whole cluster: at most {}", limits.marks()));
        }
        None
    }

    /// Service time from which a period marked now no longer needs a mark, in µs.
    fn expiry_us(&self, period: Period) -> u64 {
        self.time.expiry_after_renewal(period.length() + MARK_GRACE)
    }

    /// Replaces the job's mark with that of a new run. It is kept at least until the service time `kept_until_us`.
    fn store_mark(&mut self, run: BeginRun, owner: &str, kept_until_us: u64) {
        let BeginRun { mark, schedule, marks_on_success, reports_end } = run;
        let SetMark { session, name, token, number, period, started_ms, .. } = mark;
        let before = self.remove_mark(&name);
        if let Some(before) = &before {
            debug_assert!(
                before.done_mark().is_none_or(|done| done.period.from_ms() < period.from_ms()),
                "L35: the mark of '{name}' does not advance"
            );
            // Only the old mark shows a missed start or an unreported end, so these faults are counted here.
            self.count_replaced(before, period);
        }

        // A job stays with its first owner, so a quota never stops an existing job.
        let first_owner = before.as_ref().map(|before| &*before.run.owner).filter(|first| !first.is_empty());
        // `shared` only avoids another allocation of the owner's name.
        let owner = self.sessions.owners.shared(first_owner.unwrap_or(owner));
        let done = if marks_on_success {
            // Until this run succeeds, the latest done period stays the same, so that a failed run can be retried.
            let done_before = before.as_ref().and_then(StoredMark::done_mark);
            DonePeriod::Earlier(done_before.cloned().map(Box::new))
        } else {
            DonePeriod::OfThisRun
        };
        // A scheduled job's mark never expires, because it shows when the job is overdue.
        let expires_us = match schedule {
            Some(_) => u64::MAX,
            None => self.expiry_us(period).max(kept_until_us),
        };

        self.sessions.entries.add(self.entries_per_mark());
        self.sessions.owners.change(&owner, |used| used.marks += 1);
        // With `marks_on_success`, `on_end_run` counts the mark when the run has succeeded.
        self.permit_statistics.stored_marks += u64::from(!marks_on_success);

        let ClientIdentity { client, host, pid } = self.identity(session);
        let mark = Mark { name, period, started_ms, session, client, host, pid, token };
        let run = Run { owner, schedule: schedule.map(Box::new), reports_end, end: None, done };
        let stored = StoredMark { mark, number, expires_us, last_changed_op: self.applied_op, run };
        self.note_run(&stored);
        self.marks.insert(stored);
    }

    /// Removes a job's mark if the token matches its done period or its latest run. Returns the matching mark.
    pub(super) fn on_delete_mark(&mut self, name: &LockName, token: FencingToken) -> Option<Mark> {
        let stored = self.marks.by_name.get(name)?;
        let mark = match stored.done_mark() {
            Some(done) if done.token == token => done,
            _ => &stored.mark,
        };
        if mark.token != token {
            return None;
        }

        let deleted = mark.clone();
        self.remove_mark(name);
        Some(deleted)
    }

    /// Removes one page of the marks with this prefix. After a full page, the answer says where the next one begins.
    pub(super) fn on_delete_marks(&mut self, prefix: &str, after: Option<&LockName>) -> DeletedMarks {
        let names = self.marks.after(prefix, after).take(PAGE_MAX_ENTRIES).map(|stored| stored.mark.name.clone());
        let names: Vec<LockName> = names.collect();
        for name in &names {
            self.remove_mark(name);
        }
        DeletedMarks { count: names.len() as u64, next: names.get(PAGE_MAX_ENTRIES - 1).cloned() }
    }

    /// Removes expired marks, using up to `steps` steps.
    pub(super) fn remove_due_marks(&mut self, steps: usize) {
        for _ in 0..steps {
            let Some(name) = self.marks.first_due(self.time.0).cloned() else { return };
            self.remove_mark(&name);
        }
    }

    fn remove_mark(&mut self, name: &LockName) -> Option<StoredMark> {
        let stored = self.marks.remove(name)?;
        self.sessions.entries.subtract(self.entries_per_mark());
        self.sessions.owners.change(&stored.run.owner, |used| used.marks -= 1);
        Some(stored)
    }
}

/// Whether a run may follow the period that is `done`. `time_ms` is the primary's wall-clock time, if the op has it.
fn may_follow(run: &BeginRun, done: &Mark, is_schedule_changed: bool, time_ms: Option<u64>) -> bool {
    if run.mark.period.from_ms() >= done.period.until_ms() {
        return true;
    }
    // A job that changes from monthly to hourly must not stop for the rest of the month.
    let Some(time_ms) = time_ms else { return false };
    is_schedule_changed && may_replace(run, done, time_ms)
}
