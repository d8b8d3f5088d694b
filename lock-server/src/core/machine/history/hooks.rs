//! The hooks through which ops tell the recorder that a hold or wait has ended.
//!
//! The history records a hold or wait if it is *long*, meaning that it began at or before the op that the member passed
//! to [`Machine::record_history`]. It also records every hold that ends in a *fault*: a forced release, or a session
//! that died without closing. *Minor* records are dropped first when space runs short. The *blockers* of a wait are the
//! holders that delayed it.
//!
//! A lock's token is the number of the op that granted it, while a queue position and a permit's token are the number
//! of the op that made the request. The `usual` parameter is the outcome to record if there is no fault.

use lock_protocol::history::{Ended, Kind, Record};
use lock_protocol::{FencingToken, LockName, Resource};

use super::blockers::Hold;
use super::{Importance, Recorder};
use crate::core::history::{HistoryEntry, Moment};
use crate::core::machine::Machine;
use crate::core::machine::lock::{FullLock, Grant};
use crate::core::machine::queue::Waiter;
use crate::core::machine::semaphores::{Permit, PermitState};
use crate::core::machine::sessions::Sessions;
use crate::core::machine::table::OpContext;

/// A dead session's losses are minor while it has more locks than this.
const FEW_LOCKS: usize = 100;

impl From<&Grant> for Hold {
    fn from(grant: &Grant) -> Hold {
        let start = Moment { op: grant.token().0, service_us: grant.since_us };
        Hold { session: grant.session, token: grant.token(), start }
    }
}

impl Recorder {
    /// Ends a hold. `first_wait` is the op of the oldest wait for the resource. Returns the record, if
    /// the hold gets one.
    fn end_hold(
        &mut self,
        sessions: &Sessions,
        resource: Resource,
        hold: Hold,
        first_wait: Option<u64>,
        now: Moment,
        usual: Ended,
    ) -> Option<&mut Record> {
        // The record of a long wait lists its blockers, even those whose own holds were short.
        let has_long_waiter = first_wait.is_some_and(|op| self.is_long(op));
        if has_long_waiter {
            self.blockers.remember(sessions, &resource, hold, now);
        }

        // `self.forced` is missing permits that were forced before recording began, so `note_permit` also checks the
        // permit's state and passes `Ended::Forced`.
        let forced_release = self.forced.remove(&(hold.token, hold.session, resource.clone()));
        let is_forced = forced_release.is_some() || usual == Ended::Forced;
        let fault = if is_forced { Some(Ended::Forced) } else { sessions.abnormal_end(hold.session) };
        if fault.is_none() && !self.is_long(hold.start.op) {
            return None;
        }

        // A hold matters most if it delayed a long wait or ends in a fault.
        let is_minor = if has_long_waiter || is_forced {
            false
        } else if fault.is_some() {
            // The death of one session with many locks must not crowd out all other records.
            sessions.get(hold.session).is_some_and(|entry| entry.held.len() > FEW_LOCKS)
        } else {
            true
        };
        let importance = if is_minor { Importance::Minor } else { Importance::Major };
        if !self.admit(&resource, importance) {
            return None;
        }

        let record = sessions.ongoing_record(resource, Kind::Hold, hold.session, hold.token.0);
        let record = Record { outcome: fault.unwrap_or(usual), ..record };
        self.entries.push(HistoryEntry { is_minor, ..sessions.new_history_entry(record, hold.start) });
        self.entries.last_mut().map(|last| &mut last.record)
    }

    fn end_wait(&mut self, sessions: &Sessions, mut wait: HistoryEntry, usual: Ended) {
        wait.record.outcome = sessions.abnormal_end(wait.record.session).unwrap_or(usual);
        self.entries.push(wait);
    }

    /// An ongoing wait for a lock.
    pub(super) fn lock_wait(
        &self,
        sessions: &Sessions,
        name: &LockName,
        lock: &FullLock,
        (place, waiter): (u64, &Waiter),
        now: Moment,
    ) -> HistoryEntry {
        let resource = Resource::Lock(name.clone());
        let start = Moment { op: place, service_us: waiter.since_us };
        let blockers =
            self.blockers.main_blockers(sessions, &resource, lock.holders.values().map(Hold::from), start, now);
        let record = sessions.ongoing_record(resource, Kind::Wait, waiter.session, place);
        sessions.new_history_entry(Record { mode: Some(waiter.mode), blockers, ..record }, start)
    }
}

impl OpContext<'_> {
    fn moment(&self) -> Moment {
        Moment { op: self.op, service_us: self.now_us }
    }

    /// Records the end of a grant, and of any job run under it. `lock` still has the grant's published value, and is
    /// `None` for a lock in the short form, which has no values or waiters. `is_dead` says whether the grant's session
    /// has ended, in which case the hold may end in a fault.
    pub(in crate::core::machine) fn note_hold(
        &mut self,
        name: &LockName,
        lock: Option<&FullLock>,
        grant: &Grant,
        is_dead: bool,
        usual: Ended,
    ) {
        let now = self.moment();
        let recorder = &mut self.effects.history;
        let value = || Some(lock?.values.get(&grant.session)?.value.clone());

        // A run whose client never reported an outcome ends with its grant (L39).
        if recorder.runs.get(name).is_some_and(|run| run.session == grant.session) {
            recorder.end_run(self.sessions, name, None, value());
        }

        // Every release comes through here, so a short hold that ends normally and delays no long wait must be cheap.
        let first_wait = lock.and_then(|lock| lock.queue.head()).map(|(place, _)| place);
        let has_long_waiter = first_wait.is_some_and(|op| recorder.is_long(op));
        let granted_op = grant.token().0;
        let may_be_forced = !recorder.forced.is_empty();
        let may_matter = recorder.is_long(granted_op) || has_long_waiter || is_dead || may_be_forced;
        if !recorder.is_on || !may_matter {
            return;
        }

        let record =
            recorder.end_hold(self.sessions, Resource::Lock(name.clone()), grant.into(), first_wait, now, usual);
        if let Some(record) = record {
            record.mode = Some(grant.mode());
            record.value = value();
        }
    }

    /// Called when a waiter has left a lock's queue.
    pub(in crate::core::machine) fn note_wait(
        &mut self,
        name: &LockName,
        lock: &FullLock,
        place: u64,
        waiter: &Waiter,
        usual: Ended,
    ) {
        let now = self.moment();
        let recorder = &mut self.effects.history;
        if recorder.is_long(place) && place < now.op && recorder.admit(&Resource::Lock(name.clone()), Importance::Major)
        {
            let wait = recorder.lock_wait(self.sessions, name, lock, (place, waiter), now);
            recorder.end_wait(self.sessions, wait, usual);
        }
    }
}

impl Machine {
    /// Records the end of a permit's hold or wait, if it was long or the permit was lost.
    pub(in crate::core::machine) fn note_permit(&mut self, token: FencingToken, permit: &Permit, usual: Ended) {
        // If the request is recent, its wait and hold are short, and so are all the waits behind it, which began later.
        // A hold that ends in a fault matters even if it is short. The caller passes `Ended::Lost` in that case, even
        // for a forced permit.
        let recorder = &self.effects.history;
        let request_op = token.0;
        let may_matter = recorder.is_long(request_op) || usual == Ended::Lost;
        if !recorder.is_on || !may_matter {
            return;
        }

        let resource = Resource::Semaphore(permit.name.clone());
        if permit.state == PermitState::Waiting {
            let has_room = self.effects.history.admit(&resource, Importance::Major);
            if has_room {
                let wait = self.permit_wait(token, permit, self.moment());
                self.effects.history.end_wait(&self.sessions, wait, usual);
            }
            return;
        }

        let semaphore = self.semaphores.by_name.get(&permit.name);
        let first_wait = semaphore.and_then(|semaphore| semaphore.waiters.first()).map(|token| token.0);
        let hold = self.permit_hold(token, permit);
        let now = self.moment();
        let usual = if permit.state.is_forced() { Ended::Forced } else { usual };
        self.effects.history.end_hold(&self.sessions, resource, hold, first_wait, now, usual);
    }

    /// The hold of a granted permit. It began with the permit's last change, unless that change was a forced release.
    pub(super) fn permit_hold(&self, token: FencingToken, permit: &Permit) -> Hold {
        let forced =
            self.effects.history.forced.get(&(token, permit.session, Resource::Semaphore(permit.name.clone())));
        let start = Moment { op: forced.copied().unwrap_or(permit.last_changed_op), service_us: permit.since_us };
        Hold { session: permit.session, token, start }
    }

    /// An ongoing wait for a permit.
    pub(super) fn permit_wait(&self, token: FencingToken, permit: &Permit, now: Moment) -> HistoryEntry {
        let resource = Resource::Semaphore(permit.name.clone());
        let start = Moment { op: token.0, service_us: permit.since_us };
        let holders = self.semaphores.by_name.get(&permit.name).into_iter().flat_map(|semaphore| &semaphore.holders);
        let holds = holders.filter_map(|token| Some(self.permit_hold(*token, self.semaphores.permits.get(token)?)));
        let blockers = self.effects.history.blockers.main_blockers(&self.sessions, &resource, holds, start, now);
        let record = self.sessions.ongoing_record(resource, Kind::Wait, permit.session, token.0);
        self.sessions.new_history_entry(Record { blockers, ..record }, start)
    }
}
