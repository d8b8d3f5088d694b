//! Cleans up after dead sessions, and frees blocked locks that are due.
//!
//! A session that dies with a hundred thousand locks must not hold up the others, so each op takes a bounded number of
//! steps. It starts with the lowest dead session, and removes its places in queues by name, then its locks by name,
//! then the session itself. The primary submits sweeps one at a time while [`Machine::needs_sweep`]. A sweep op does
//! not specify a session, because the state already determines which sessions are dead.

use lock_protocol::{LockName, SessionEnd, SessionId};

use super::Machine;
use super::op::Reply;
use super::sessions::Ending;

/// Maximum number of steps per op. A step frees a lock, skips a retained one, leaves a queue, ends a permit, or removes
/// a mark or a session. Leaving all of a lock set's queues is one step.
pub const SWEEP_MAX_STEPS: usize = 1000;

impl Machine {
    /// Whether a sweep op has something to do.
    pub fn needs_sweep(&self) -> bool {
        self.sessions.first_unswept().is_some()
            || self.is_unblocking_due()
            || self.has_delay_ended()
            || self.semaphores.first_due(self.time.0).is_some()
            || self.marks.first_due(self.time.0).is_some()
    }

    pub(super) fn on_sweep(&mut self) -> Reply {
        let steps = self.free_due_blocked(SWEEP_MAX_STEPS);
        let steps = self.free_due_permits(steps);
        let mut steps = self.end_due_delays(steps);
        while steps > 0
            && let Some(session) = self.sessions.first_unswept()
        {
            steps = self.clean_up(session, steps);
        }
        self.remove_due_marks(steps);
        Reply::Swept { more: self.needs_sweep() }
    }

    /// A close does not say whether the client has flushed its work, so it is rejected if a recovery could be needed.
    pub(super) fn on_close(&mut self, session: SessionId) -> Reply {
        let entry = self.sessions.live(session);
        if entry.is_some_and(|entry| entry.is_recovery_required() && entry.exclusive_count > 0) {
            return Reply::Refused(
                "a session whose death requires a recovery ends by saying that its locks were flushed".into(),
            );
        }
        self.on_end(session, SessionEnd::Flushed)
    }

    /// Ends the session and immediately cleans up as much as one op may. Sweeps do the rest.
    pub(super) fn end_now(&mut self, session: SessionId, ending: Ending) -> Reply {
        if let Some(entry) = self.sessions.live(session) {
            self.statistics.closed_sessions += u64::from(!entry.is_parking);
            let forced = self.sessions.end(self.applied_op, session, ending, self.time);
            self.free_forced(forced);
            self.clean_up(session, SWEEP_MAX_STEPS);
        }
        Reply::Closed
    }

    /// Takes up to `steps` steps for a dead session. Returns how many are left.
    pub(super) fn clean_up(&mut self, session: SessionId, mut steps: usize) -> usize {
        while steps > 0
            && let Some(entry) = self.sessions.get(session).filter(|entry| !entry.is_swept())
        {
            steps -= 1;
            if let Some(token) = self.next_permit_to_sweep(session) {
                self.sweep_permit(session, token);
                continue;
            }
            let waits = entry.waiting.first_key_value().map(|(name, _)| name.clone());
            let holds = entry.next_lock_to_sweep().cloned();
            match (waits, holds) {
                (Some(name), _) => {
                    let (table, mut context) = self.table_and_context();
                    table.leave(&mut context, session, &name);
                }
                (None, Some(name)) if self.is_retained(session, &name) => {
                    self.sessions.record_sweep_skip(self.applied_op, session, name);
                }
                (None, Some(name)) => self.release_lock(session, &name),
                (None, None) => self.sessions.finish_sweep(self.applied_op, session),
            }
        }
        steps
    }

    /// Ends the session's grant of this lock, and passes the lock on.
    pub(super) fn release_lock(&mut self, session: SessionId, name: &LockName) {
        let (table, mut context) = self.table_and_context();
        table.release(&mut context, session, name, None);
    }
}
