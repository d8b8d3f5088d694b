//! Reads the ongoing holds, waits and runs, one slice at a time.
//!
//! Each of them is a *use*. A *slice* is the bounded part of the table that one call reads.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use lock_protocol::history::{HistoryQuery, Kind, RECORDS_MAX, Record};
use lock_protocol::{LockName, Resource};

use super::blockers::Hold;
use crate::core::history::{HistoryEntry, Moment};
use crate::core::machine::Machine;
use crate::core::machine::lock::Lock;
use crate::core::machine::semaphores::Semaphore;

/// A slice ends at the lock or semaphore where it has examined this many holders and waiters.
const SLICE_STEPS: usize = 512;
/// Maximum number of holders, and of waiters, read from one lock or semaphore. It is enough to overflow a page.
const PARTIES_MAX: usize = RECORDS_MAX + 1;

struct Slice<'a> {
    machine: &'a Machine,
    wants: &'a dyn Fn(Kind, Moment) -> bool,
    /// The op after the last one, so that all current holders count as blockers.
    now: Moment,
    steps: usize,
    entries: Vec<HistoryEntry>,
}

impl Machine {
    /// Returns the ongoing uses that match the query's names and whose kind and start `wants` accepts. Also returns
    /// `after` for the next slice, or `None` at the end.
    pub(crate) fn ongoing_history_entries(
        &self,
        query: &HistoryQuery,
        after: Option<Resource>,
        wants: &dyn Fn(Kind, Moment) -> bool,
    ) -> (Vec<HistoryEntry>, Option<Resource>) {
        let first: Bound<LockName> = LockName::new(&query.prefix).map_or(Unbounded, Included);
        // All locks come before all semaphores, so no locks are left if the last slice ended at a semaphore.
        let (locks_from, semaphores_from) = match after {
            None => (Some(first.clone()), first),
            Some(Resource::Lock(name)) => (Some(Excluded(name)), first),
            Some(Resource::Semaphore(name)) => (None, Excluded(name)),
        };
        let now = Moment { op: self.applied_op + 1, ..self.moment() };
        let mut slice = Slice { machine: self, wants, now, steps: 0, entries: Vec::new() };

        if let Some(start) = locks_from {
            for (name, lock) in self.table.from(start).take_while(|(name, _)| query.covers(name)) {
                slice.read_lock(name, lock);
                if slice.steps >= SLICE_STEPS {
                    return (slice.entries, Some(Resource::Lock(name.clone())));
                }
            }
        }

        let semaphores = self.semaphores.by_name.range((semaphores_from, Unbounded));
        for (name, semaphore) in semaphores.take_while(|(name, _)| query.covers(name)) {
            slice.read_semaphore(name, semaphore);
            if slice.steps >= SLICE_STEPS {
                return (slice.entries, Some(Resource::Semaphore(name.clone())));
            }
        }
        (slice.entries, None)
    }
}

impl Slice<'_> {
    /// Counts one step of the slice, and returns whether the caller wants this use.
    fn wants(&mut self, kind: Kind, start: Moment) -> bool {
        self.steps += 1;
        (self.wants)(kind, start)
    }

    /// Adds a lock's wanted uses to the slice: its holds, the run of the job with the same name, and its waits.
    fn read_lock(&mut self, name: &LockName, lock: &Lock) {
        let Machine { sessions, effects, .. } = self.machine;
        for grant in lock.holders().take(PARTIES_MAX) {
            let Hold { session, token, start } = grant.into();
            if self.wants(Kind::Hold, start) {
                let record = sessions.ongoing_record(Resource::Lock(name.clone()), Kind::Hold, session, token.0);
                let mode = Some(grant.mode());
                let value = lock.value(session).map(|value| value.value.clone());
                self.entries.push(sessions.new_history_entry(Record { mode, value, ..record }, start));
            }
        }

        if let Some(run) = effects.history.runs.get(name)
            && self.wants(Kind::Run, run.start)
        {
            let value = lock.value(run.session).map(|published| published.value.clone());
            self.entries.push(run.ongoing(sessions, name, value));
        }

        // The other variant, `Simple`, has no waiters. A waiter's place is the op at which its wait began.
        let Lock::Full(lock) = lock else { return };
        for (place, waiter) in lock.queue.iter().take(PARTIES_MAX) {
            if self.wants(Kind::Wait, Moment { op: place, service_us: waiter.since_us }) {
                self.entries.push(effects.history.lock_wait(sessions, name, lock, (place, waiter), self.now));
            }
        }
    }

    /// Adds the wanted holds and waits of a semaphore to the slice.
    fn read_semaphore(&mut self, name: &LockName, semaphore: &Semaphore) {
        let machine = self.machine;
        let permit = |&token| Some((token, machine.semaphores.permits.get(&token)?));
        for (token, permit) in semaphore.holders.iter().take(PARTIES_MAX).filter_map(permit) {
            let Hold { session, start, .. } = machine.permit_hold(token, permit);
            if self.wants(Kind::Hold, start) {
                let record =
                    machine.sessions.ongoing_record(Resource::Semaphore(name.clone()), Kind::Hold, session, token.0);
                self.entries.push(machine.sessions.new_history_entry(record, start));
            }
        }
        for (token, permit) in semaphore.waiters.iter().take(PARTIES_MAX).filter_map(permit) {
            if self.wants(Kind::Wait, Moment { op: token.0, service_us: permit.since_us }) {
                self.entries.push(machine.permit_wait(token, permit, self.now));
            }
        }
    }
}
