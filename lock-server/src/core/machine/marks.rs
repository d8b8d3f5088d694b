//! Marks: the latest period in which a job has run (L35).
//!
//! Why no period has two starts: a mark is replaced only by a period that begins at or after its
//! end, so the marked periods of a name never overlap. Only a repetition of the same attempt
//! succeeds twice.
//!
//! A sweep removes a mark after its length and [`MARK_GRACE`] of service time. Service time never
//! runs faster than real time, so the period has ended by then on every clock that is roughly right.
//! A late removal is harmless.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::time::Duration;

use lock_protocol::{ClientIdentity, FencingToken, LockName, Mark, Marked, Mode, SetMark};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::limits::MARK_ENTRIES;
use super::requests::no_entries_left;
use super::versioned::Versioned;
use crate::mutant::{self, Mutant};

/// Time for which a mark is stored beyond the length of its period.
const MARK_GRACE: Duration = Duration::from_secs(24 * 3600);

/// A mark. Its bytes are part of snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredMark {
    pub(super) mark: Mark,
    /// See [`SetMark::number`].
    number: u64,
    /// Service time from which a sweep may remove it, µs.
    expires_us: u64,
    /// The op that stored it.
    pub(super) changed: u64,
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

    fn remove(&mut self, name: &LockName) -> Option<Mark> {
        let Entry::Occupied(entry) = self.by_name.entry(name.clone()) else { return None };
        let stored = entry.remove();
        self.by_expiry.remove(&(stored.expires_us, name.clone()));
        Some(stored.mark)
    }

    /// The name of a mark whose time is over.
    pub(super) fn first_due(&self, now_us: u64) -> Option<&LockName> {
        self.by_expiry.first().filter(|(expires_us, _)| *expires_us <= now_us).map(|(_, name)| name)
    }

    /// Number of lock entries that the marks count as.
    pub(super) fn entries(&self) -> u64 {
        MARK_ENTRIES * self.by_name.len() as u64
    }
}

impl Machine {
    pub(crate) fn mark_count(&self) -> usize {
        self.marks.by_name.len()
    }

    pub(super) fn on_set_mark(&mut self, set: SetMark) -> Marked {
        let SetMark { session, name, token, number, period, started_ms, only_check } = set;
        let grant = self.table.get(&name).and_then(|lock| lock.holder(session));
        let is_held = grant.is_some_and(|grant| (grant.token(), grant.mode()) == (token, Mode::Exclusive));
        if !is_held || !self.lives(session) || self.forced(session, &name).is_some() {
            return Marked::NotHeld;
        }
        match self.marks.by_name.get(&name) {
            Some(stored) if (stored.mark.session, stored.number) == (session, number) => return Marked::Yours,
            Some(stored) if mutant::is(Mutant::MarkGoesBack) && stored.mark.period != period => {}
            Some(stored) if period.from_ms() < stored.mark.period.until_ms() => {
                return Marked::Taken(stored.mark.clone());
            }
            None if !self.sessions.entries.has_room_for(MARK_ENTRIES, &self.limits) => {
                return Marked::LimitReached { limit: no_entries_left(&self.limits) };
            }
            _ => {}
        }
        if !only_check {
            self.remove_mark(&name);
            let ClientIdentity { client, host, pid } = self.identity(session);
            let mark = Mark { name, period, started_ms, session, client, host, pid, token };
            let expires_us = self.time.renewed_until(period.length() + MARK_GRACE);
            self.marks.insert(StoredMark { mark, number, expires_us, changed: self.applied });
            self.sessions.entries.add(MARK_ENTRIES);
            self.permit_statistics.marked += 1;
        }
        Marked::Yours
    }

    pub(super) fn on_delete_mark(&mut self, name: &LockName, token: FencingToken) -> Option<Mark> {
        self.marks.by_name.get(name).filter(|stored| stored.mark.token == token)?;
        self.remove_mark(name)
    }

    /// Removes marks whose time is over, in up to `steps` steps.
    pub(super) fn remove_due_marks(&mut self, steps: usize) {
        for _ in 0..steps {
            let Some(name) = self.marks.first_due(self.time.0).cloned() else { return };
            self.remove_mark(&name);
        }
    }

    fn remove_mark(&mut self, name: &LockName) -> Option<Mark> {
        self.marks.remove(name).inspect(|_| self.sessions.entries.subtract(MARK_ENTRIES))
    }
}
