//! An expired session is not granted a lock. After the sweeps, only its retained locks are left.

use lock_protocol::{Query, QueryAnswer};

use super::lock_truth::{CommittedOp, Granted};
use super::{Check, Invariants, Violation};

impl Invariants {
    pub(super) fn grant_is_to_a_live_session(&self, grant: &Granted) -> Check {
        if self.locks.sessions.contains_key(&grant.session) {
            return Ok(());
        }
        Err(Violation::new("an expired session is not granted a lock", format!("{grant:?}")))
    }

    /// Called after the last sweep. Dead sessions hold only their retained locks and wait for nothing.
    pub(super) fn dead_sessions_are_swept(&self, seen: &CommittedOp<'_>) -> Check {
        let time_us = seen.machine.service_time_us();
        for name in self.locks.last_token.keys() {
            let QueryAnswer::Inspect(entry) = seen.machine.on_read(&Query::Inspect { name: name.clone() }) else {
                continue;
            };
            let is_kept = |session| self.locks.retained.keeps(session, name, time_us);
            let mut sessions = entry
                .holders
                .iter()
                .map(|holder| holder.session)
                .filter(|session| !is_kept(*session))
                .chain(entry.waiters.iter().map(|waiter| waiter.session));
            if let Some(dead) = sessions.find(|session| !self.locks.sessions.contains_key(session)) {
                let detail = format!("{name} by session {dead}, after the sweep of op {}", seen.op);
                return Err(Violation::new("an expired session keeps no lock", detail));
            }
        }
        Ok(())
    }
}
