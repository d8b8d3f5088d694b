//! A dead session is recovered by one live session in its group at a time. It counts as recovered once that session's
//! hook has finished.

use std::collections::BTreeSet;

use lock_protocol::{DeadSession, RecoveryAnswer, RecoveryReport, RecoveryStep, RecoveryToken, SessionId};
use lock_server::machine::Op;

use super::lock_truth::CommittedOp;
use super::{Check, Invariants, Violation};

/// Finished recovery hooks: recovering session, dead session, recovery right.
pub(crate) type HooksEnded = BTreeSet<(SessionId, SessionId, RecoveryToken)>;

impl Invariants {
    /// Records that a client's hook has recovered a dead session.
    pub(crate) fn hook_ended(&mut self, by: SessionId, dead: SessionId, token: RecoveryToken) {
        self.locks.hooks_ended.insert((by, dead, token));
    }

    /// The recovery right goes to a live session in the group, and only while there is something to recover.
    pub(super) fn recovery_assigned(
        &mut self,
        seen: &CommittedOp<'_>,
        op: &Op,
        to: SessionId,
        announced: &DeadSession,
    ) -> Check {
        let DeadSession { session, token, group, .. } = announced;
        // A cluster below level 7 makes the same choice as version 0.1.3.
        if self.locks.has_level_7 {
            self.chosen_is_not_evicted(to, "a recovery")?;
        }
        let options = self.locks.retained.options.get(&to);
        let is_of_group = options.and_then(|it| it.recovery.as_ref()).is_some_and(|own| own.name == *group);
        let dead = self.locks.retained.dead.get_mut(session).filter(|dead| dead.group.as_ref() == Some(group));
        let Some(dead) =
            dead.filter(|dead| is_of_group && token.0 == seen.op && dead.last_recovery_token < Some(*token))
        else {
            let detail = format!("op {}: {announced:?} to session {to} with {options:?}", seen.op);
            return Err(Violation::new("a living session of the group recovers a dead one", detail));
        };
        self.counters.hit(match (op, dead.last_recovery_token) {
            (Op::OpenWith(_), _) => "recoveries assigned to the next that joined",
            (_, Some(_)) => "recoveries passed on to another",
            (_, None) => "recoveries assigned",
        });
        dead.recoverer = Some((to, *token));
        dead.last_recovery_token = Some(*token);
        Ok(())
    }

    /// Only the assigned session's report counts.
    pub(super) fn recovery_reported(
        &mut self,
        seen: &CommittedOp<'_>,
        report: &RecoveryReport,
        answer: RecoveryAnswer,
    ) -> Check {
        let RecoveryReport { session, dead, token, step } = *report;
        let time_us = seen.machine.service_time_us();
        let noted = self.locks.retained.dead.get_mut(&dead).filter(|noted| noted.recoverer == Some((session, token)));
        let has_locks = noted.as_ref().is_some_and(|noted| !noted.locks.is_empty());
        let wrong = |rule| Err(Violation::new(rule, format!("op {}: {report:?} is answered {answer:?}", seen.op)));
        let noted = match (answer, noted) {
            (RecoveryAnswer::Accepted, Some(noted)) => noted,
            (RecoveryAnswer::Accepted, None) => {
                return wrong("only the assigned session can report a recovery");
            }
            (RecoveryAnswer::NotAssigned, _) if has_locks && !self.locks.evicted.contains(&session) => {
                return wrong("the report of the assigned session counts");
            }
            (RecoveryAnswer::NotAssigned, _) => {
                self.counters.hit("reports of those whose turn it was not");
                return Ok(());
            }
        };
        self.counters.hit(match step {
            RecoveryStep::Progress => "recoveries in progress",
            RecoveryStep::Recovered => "recoveries ended",
            RecoveryStep::Declined => "recoveries declined",
        });
        if step != RecoveryStep::Progress {
            noted.recoverer = None;
        }
        if step == RecoveryStep::Recovered {
            noted.group = None;
            if !self.locks.hooks_ended.contains(&(session, dead, token)) {
                return wrong("a session is recovered when a hook has finished");
            }
            self.locks.retained.forget_if_due(dead, time_us);
        }
        Ok(())
    }

    /// A dead session loses its recovery rights.
    pub(super) fn drop_recovery_rights(&mut self, session: SessionId) {
        for dead in self.locks.retained.dead.values_mut() {
            dead.recoverer = dead.recoverer.filter(|(to, _)| *to != session);
        }
    }
}
