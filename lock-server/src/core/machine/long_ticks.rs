//! Ticks that exceed the cap of some sessions (L4).
//!
//! A session's timers rely on one tick consuming at most the cap for its own lease (see `time.rs`). Service time
//! advances by up to the cap for the longest lease, and each session with a smaller cap has the difference added to all
//! its timers. Every session thus sees the same time as if it were alone, and a short lease does not stretch the others
//! when flushes are slow.

use lock_protocol::{LEASE_MAX, SessionId};

use super::Machine;
use super::semaphores::PermitState;
use super::time::{ServiceTime, tick_cap_us};

impl Machine {
    /// Adds the elapsed time of a tick.
    pub(super) fn advance_time(&mut self, elapsed_us: u64) {
        let shortest = self.sessions.leases.shortest();
        if !self.has_teams_enabled || elapsed_us <= tick_cap_us(shortest.unwrap_or(LEASE_MAX)) {
            return self.time.advance(elapsed_us, shortest);
        }
        let step_us = |lease| {
            let mut step = ServiceTime(0);
            step.advance(elapsed_us, lease);
            step.0
        };
        let longest = self.sessions.leases.longest();
        self.time.advance(elapsed_us, longest);
        let excess = self.sessions.iter().map(|(id, session)| (id, step_us(longest) - step_us(Some(session.lease))));
        for (session, excess_us) in excess.filter(|(_, excess_us)| *excess_us > 0).collect::<Vec<_>>() {
            self.sessions.postpone(self.applied_op, session, excess_us);
            self.postpone_blocked_permits(session, excess_us);
        }
    }

    fn postpone_blocked_permits(&mut self, session: SessionId, by_us: u64) {
        for token in self.semaphores.of_session(session).map(|owned| owned.forced.clone()).unwrap_or_default() {
            let state = self.semaphores.permits.get(&token).map(|permit| permit.state);
            if let Some(PermitState::Blocked { slot, until_us }) = state {
                self.set_permit_state(token, PermitState::Blocked { slot, until_us: until_us.saturating_add(by_us) });
            }
        }
    }
}
