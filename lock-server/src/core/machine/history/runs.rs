//! Tracks each run from its mark to its reported end, or to the end of its grant.

use lock_protocol::history::{Ended, Kind, Record};
use lock_protocol::{EndRun, FencingToken, LockName, LockValue, Mode, Resource, RunOutcome, SessionId};

use super::{Importance, Recorder};
use crate::core::history::{HistoryEntry, Moment};
use crate::core::machine::Machine;
use crate::core::machine::marks::StoredMark;
use crate::core::machine::sessions::Sessions;

/// A run in progress. The recorder keeps its own copy, because an operator can delete the mark.
#[derive(Clone, Copy, Debug)]
pub(super) struct OngoingRun {
    pub(super) session: SessionId,
    token: FencingToken,
    number: u64,
    reports_end: bool,
    pub(super) start: Moment,
}

impl OngoingRun {
    pub(super) fn new(stored: &StoredMark, service_us: u64) -> OngoingRun {
        let StoredMark { ref mark, number, last_changed_op: changed, ref run, .. } = *stored;
        let start = Moment { op: changed, service_us };
        OngoingRun { session: mark.session, token: mark.token, number, reports_end: run.reports_end, start }
    }

    pub(super) fn ongoing(self, sessions: &Sessions, name: &LockName, value: Option<LockValue>) -> HistoryEntry {
        let record = sessions.ongoing_record(Resource::Lock(name.clone()), Kind::Run, self.session, self.start.op);
        sessions.new_history_entry(Record { mode: Some(Mode::Exclusive), value, ..record }, self.start)
    }
}

impl Recorder {
    /// Ends this job's run, if it has one. The outcome is `None` if none was reported.
    pub(super) fn end_run(
        &mut self,
        sessions: &Sessions,
        name: &LockName,
        outcome: Option<RunOutcome>,
        value: Option<LockValue>,
    ) {
        let Some(running) = self.runs.remove(name) else { return };
        let mut run = running.ongoing(sessions, name, value);
        (run.record.outcome, run.record.status) = match outcome {
            Some(RunOutcome::Succeeded) => (Ended::Succeeded, None),
            Some(RunOutcome::Failed { status }) => (Ended::Failed, status),
            Some(RunOutcome::Lost) => (Ended::Lost, None),
            None if running.reports_end => (Ended::Lost, None),
            None | Some(RunOutcome::Running | RunOutcome::Unknown) => (Ended::Started, None),
        };
        if self.admit(&run.record.resource, Importance::Major) {
            self.entries.push(run);
        }
    }
}

impl Machine {
    /// Called when a run begins, which ends any earlier run under the same grant.
    pub(in crate::core::machine) fn note_run(&mut self, stored: &StoredMark) {
        let recorder = &mut self.effects.history;
        let name = &stored.mark.name;
        if recorder.is_on {
            recorder.end_run(&self.sessions, name, None, None);
            recorder.runs.insert(name.clone(), OngoingRun::new(stored, self.time.0));
        }
    }

    /// Called when a client reports the end of a run.
    pub(in crate::core::machine) fn note_end_of_run(&mut self, end: &EndRun) {
        if let Some(running) = self.effects.history.runs.get(&end.name)
            && (running.session, running.number) == (end.session, end.number)
            && end.outcome != RunOutcome::Running
            && self.holds_exclusively(end.session, &end.name, running.token)
        {
            let value = self.table.get(&end.name).and_then(|lock| Some(lock.value(end.session)?.value.clone()));
            self.effects.history.end_run(&self.sessions, &end.name, Some(end.outcome), value);
        }
    }
}
