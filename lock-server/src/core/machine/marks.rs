//! Marks: the latest period in which a job has run (L35).
//!
//! Why no period has two starts: a mark is replaced only by a period that begins later than the
//! marked one. Only a repetition of the same attempt succeeds twice. The marked periods of a name
//! overlap only after a change of the schedule; see `schedule_change.rs`.
//!
//! A sweep removes a mark after its length and [`MARK_GRACE`] of service time. Service time never
//! runs faster than real time, so the period has ended by then on every clock that is roughly right.
//! A late removal is harmless. The mark of a job with a schedule stays, so that the job can be overdue.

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
use crate::mutant::{self, Mutant};

/// Time for which a mark is stored beyond the length of its period.
const MARK_GRACE: Duration = Duration::from_secs(24 * 3600);

/// A mark. Its bytes are part of snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredMark {
    /// The latest run.
    pub(super) mark: Mark,
    /// See [`SetMark::number`].
    pub(super) number: u64,
    /// Service time from which a sweep may remove it, µs.
    expires_us: u64,
    /// The op that last changed it.
    pub(super) changed: u64,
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
    /// Adds the mark of a name that has none.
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

    /// The name of a mark whose time is over.
    pub(super) fn first_due(&self, now_us: u64) -> Option<&LockName> {
        self.by_expiry.first().filter(|(expires_us, _)| *expires_us <= now_us).map(|(_, name)| name)
    }

    /// Whether a mark waits for service time. Those of jobs with a schedule do not.
    pub(super) fn can_expire(&self) -> bool {
        self.first_due(u64::MAX - 1).is_some()
    }

    /// The marks with this prefix behind a name.
    pub(super) fn behind(&self, prefix: &str, after: Option<&LockName>) -> impl Iterator<Item = &StoredMark> {
        let start = first_name(prefix, after.map_or(Unbounded, Excluded));
        let marks = start.into_iter().flat_map(|start| self.by_name.range((start, Unbounded)));
        marks.take_while(move |(name, _)| name.as_str().starts_with(prefix)).map(|(_, stored)| stored)
    }
}

impl StoredMark {
    /// The mark of the latest period that counts as done.
    pub(super) fn done(&self) -> Option<&Mark> {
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

    /// Number of lock entries that all marks count as.
    pub(super) fn entries_of_marks(&self) -> u64 {
        self.entries_of_a_mark() * self.mark_count() as u64
    }

    fn entries_of_a_mark(&self) -> u64 {
        if self.has_teams_enabled { 0 } else { MARK_ENTRIES }
    }

    /// `time_ms` is the primary's time of day. An op without it never replaces a mark that ends after the start of
    /// its period.
    pub(super) fn on_begin_run(
        &mut self,
        run: BeginRun,
        owner: &str,
        quota: Option<u64>,
        time_ms: Option<u64>,
    ) -> Reply {
        let name = run.mark.name.clone();
        let marked = self.on_set_mark(run, owner, quota, time_ms);
        Reply::Begun(Box::new(Begun { latest: self.job(&name).filter(|_| marked != Marked::Yours), marked }))
    }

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
        let stored = self.marks.by_name.get(name);
        let own_number = stored.filter(|stored| stored.mark.session == session).map(|stored| stored.number);
        let done = stored.and_then(StoredMark::done);
        let is_changed = stored.zip(done).is_some_and(|(stored, done)| has_other_timetable(&run, stored, done.period));
        let replaces = is_changed && done.zip(time_ms).is_some_and(|(done, time_ms)| may_replace(&run, done, time_ms));
        match done {
            _ if own_number == Some(number) => return Marked::Yours,
            Some(done) if mutant::is(Mutant::MarkGoesBack) && done.period != period => {}
            Some(done) if period.from_ms() < done.period.until_ms() && !replaces => {
                let taken = Marked::Taken(done.clone());
                if is_changed {
                    self.note_fault(name, JobFault::ScheduleChanged);
                }
                return taken;
            }
            // A late copy of a failed attempt must not replace the attempt that followed it.
            _ if run.marks_on_success && own_number > Some(number) => return Marked::NotHeld,
            _ => {}
        }
        if let Some(limit) = self.no_room_for_mark(owner, quota).filter(|_| stored.is_none()) {
            return Marked::LimitReached { limit };
        }
        if !only_check {
            let is_retry = stored.is_some_and(|stored| stored.mark.period == period);
            // The new mark also stands for the periods before it, which can end later than its own.
            let kept_until_us = stored.filter(|_| time_ms.is_some()).map_or(0, |stored| match stored.run.schedule {
                Some(_) => self.expiry_us(stored.mark.period).max(done.map_or(0, |done| self.expiry_us(done.period))),
                None => stored.expires_us,
            });
            if is_changed && !is_retry {
                self.note_fault(name, JobFault::ScheduleChanged);
            }
            self.store_mark(run, owner, kept_until_us);
        }
        Marked::Yours
    }

    /// The limit that a mark with a new name would exceed.
    fn no_room_for_mark(&self, owner: &str, quota: Option<u64>) -> Option<String> {
        let limits = &self.limits;
        if !self.has_teams_enabled {
            return (!self.sessions.entries.has_room_for(MARK_ENTRIES, limits)).then(|| no_entries_left(limits));
        }
        if let Some(most) = quota.filter(|&most| self.sessions.owners.of(owner).marks >= most) {
            return Some(quota_reached("marks", most, owner));
        }
        (self.mark_count() as u64 >= limits.marks())
            .then(|| format!("marks of the whole cluster: at most {}", limits.marks()))
    }

    /// Service time from which a period that is marked now needs no mark, µs.
    fn expiry_us(&self, period: Period) -> u64 {
        self.time.renewed_until(period.length() + MARK_GRACE)
    }

    fn store_mark(&mut self, run: BeginRun, owner: &str, kept_until_us: u64) {
        let BeginRun { mark, schedule, marks_on_success, reports_end } = run;
        let SetMark { session, name, token, number, period, started_ms, .. } = mark;
        let before = self.remove_mark(&name);
        if let Some(before) = &before {
            self.count_replaced(before, period);
        }
        // A job stays with its first owner, so no quota stops a job that exists.
        let first_owner = before.as_ref().map(|before| &*before.run.owner).filter(|first| !first.is_empty());
        let owner = self.sessions.owners.shared(first_owner.unwrap_or(owner));
        let done = match marks_on_success {
            true => DonePeriod::Earlier(before.as_ref().and_then(StoredMark::done).cloned().map(Box::new)),
            false => DonePeriod::OfThisRun,
        };
        let expires_us = match schedule {
            Some(_) => u64::MAX,
            None => self.expiry_us(period).max(kept_until_us),
        };
        self.sessions.entries.add(self.entries_of_a_mark());
        self.sessions.owners.change(&owner, |used| used.marks += 1);
        self.permit_statistics.marked += u64::from(!marks_on_success);
        let ClientIdentity { client, host, pid } = self.identity(session);
        let mark = Mark { name, period, started_ms, session, client, host, pid, token };
        let run = Run { owner, schedule: schedule.map(Box::new), reports_end, end: None, done };
        let stored = StoredMark { mark, number, expires_us, changed: self.applied, run };
        self.note_run(&stored);
        self.marks.insert(stored);
    }

    pub(super) fn on_delete_mark(&mut self, name: &LockName, token: FencingToken) -> Option<Mark> {
        let stored = self.marks.by_name.get(name)?;
        let mark = stored.done().into_iter().chain([&stored.mark]).find(|mark| mark.token == token)?.clone();
        self.remove_mark(name).map(|_| mark)
    }

    pub(super) fn on_delete_marks(&mut self, prefix: &str, after: Option<&LockName>) -> DeletedMarks {
        let names = self.marks.behind(prefix, after).take(PAGE_MAX_ENTRIES).map(|stored| stored.mark.name.clone());
        let names: Vec<LockName> = names.collect();
        for name in &names {
            self.remove_mark(name);
        }
        DeletedMarks { count: names.len() as u64, next: names.get(PAGE_MAX_ENTRIES - 1).cloned() }
    }

    /// Removes marks whose time is over, in up to `steps` steps.
    pub(super) fn remove_due_marks(&mut self, steps: usize) {
        for _ in 0..steps {
            let Some(name) = self.marks.first_due(self.time.0).cloned() else { return };
            self.remove_mark(&name);
        }
    }

    fn remove_mark(&mut self, name: &LockName) -> Option<StoredMark> {
        let stored = self.marks.remove(name)?;
        self.sessions.entries.subtract(self.entries_of_a_mark());
        self.sessions.owners.change(&stored.run.owner, |used| used.marks -= 1);
        Some(stored)
    }
}
