//! An entry is committed only if a majority of the view's in-sync members durably hold both it and the barrier. At most
//! one run of one member commits in a view. Committed entries never change.

use rsm::{Entry, Identity, Payload, StateMachine, View, Viewstamp};

use super::{Check, CommittedOp, Invariants, Run, Violation};
use crate::simulator::trace::brief_view;

impl Invariants {
    /// Checks a commit viewstamp that a member reported, and executes the newly committed entries.
    pub(crate) fn check_commit(&mut self, who: Identity, run: Run, entered: Option<&View>, commit: Viewstamp) -> Check {
        if commit.op <= self.ledger.last_committed().op {
            if self.ledger.is_committed(commit) {
                return Ok(());
            }
            let detail = format!("{} says {commit}, but {} was committed", who.member, self.ledger.last_committed());
            return Err(Violation::new("committed entries never change", detail));
        }
        let wrong = |rule, what: &str| Err(Violation::new(rule, format!("{commit} by {}: {what}", who.member)));
        let Some(view) = entered.filter(|view| view.primary == who.member) else {
            return wrong("only the primary of a view commits in it", "no primary reported it before");
        };
        match self.primaries.get(&view.number) {
            Some(server) if *server != (who.member, run) => {
                return wrong("at most one run of one member commits in a view", "another run served in it");
            }
            _ => {}
        }
        if commit.view != view.number {
            return wrong("the barrier commits what is below it", "it is of an older view");
        }
        let holders = view.in_sync().filter(|slot| self.ledger.ever_held(slot.incarnation, commit)).count();
        if holders < view.majority() {
            let what = format!("{holders} in-sync members of {} hold it durably", brief_view(view));
            return wrong("a majority holds each committed entry", &what);
        }
        self.ledger.commit(commit)?.iter().try_for_each(|entry| self.execute(entry))
    }

    /// Executes a committed entry on the reference machine and records the state after each op.
    fn execute(&mut self, entry: &Entry) -> Check {
        let mut reference = self.ledger.take_reference(entry);
        match &entry.payload {
            Payload::Barrier => self.ledger.note_executed(entry.viewstamp.op, reference.hash(), None)?,
            Payload::Batch(commands) => {
                for (command, op) in commands.iter().zip(entry.first_op()..) {
                    let reply = reference.apply(op, command);
                    self.ledger.note_executed(op, reference.hash(), Some(command))?;
                    if let Some(machine) = reference.locks_mut() {
                        let op = self.number_of(op, command, machine)?;
                        let effects = machine.take_effects();
                        if self.ledger.has_watchers() {
                            let changes = machine.take_changes();
                            self.note_changes(machine, op, changes)?;
                        }
                        let view = entry.viewstamp.view;
                        self.check_op(&CommittedOp { view, op, command, reply: &reply, machine, effects })?;
                    }
                }
            }
        }
        reference.take_executed();
        self.ledger.return_reference(reference);
        Ok(())
    }
}
