//! An answered command is executed exactly once, with that answer, and after every command that had been answered by
//! the time it was sent.

use super::{Check, Invariants, Violation};
use crate::simulator::workload::register::{CommandId, Register};

impl Invariants {
    /// The highest op that clients know of. Any command sent from now on must come after it.
    pub(crate) fn highest_known_op(&self) -> u64 {
        self.highest_answered_op
    }

    /// Checks that the command was executed once with this result, after the `horizon` at which it
    /// was sent.
    pub(crate) fn check_answer(&self, command: CommandId, horizon: u64, answer: &[u8]) -> Check {
        let wrong = |what: String| {
            Err(Violation::new(
                "an answered command is executed once, in real-time order",
                format!("{command:?}: {what}"),
            ))
        };
        let Some(state) = Register::peek(answer) else { return wrong("the answer is none".to_owned()) };
        if self.ledger.op_of(command) != Some(state.op) {
            return wrong(format!("answered as op {}, executed as {:?}", state.op, self.ledger.op_of(command)));
        }
        if self.ledger.op(state.op).is_none_or(|op| op.hash != state.hash || op.command != Some(command)) {
            return wrong(format!("the answer at op {} does not fit the history", state.op));
        }
        if state.op <= horizon {
            return wrong(format!("op {} was ordered before op {horizon}, answered before it was asked", state.op));
        }
        Ok(())
    }

    /// Records that a client received an answer.
    pub(crate) fn note_answer(&mut self, answer: &[u8]) {
        self.highest_answered_op = self.highest_answered_op.max(Register::peek(answer).map_or(0, |state| state.op));
    }
}
