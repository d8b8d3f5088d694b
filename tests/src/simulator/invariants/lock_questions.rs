//! A client reports a lock as in use if and only if one of its users has a valid, conflicting guard (L45).

use lock_client::cores::SimulatedClient;
use lock_protocol::{Mode, Question};

use super::{Check, Violation};
use crate::simulator::workload::locks::users::User;
use crate::simulator::world::World;

/// Asking recalls a cached lock's loan, so most steps must not ask.
const EVENTS_PER_QUESTION: u64 = 7;

impl World {
    /// Asks the client about one lock. Call this when its users and its clerk have nothing left to do.
    pub(crate) fn check_answer_of(&mut self, client: usize) -> Check {
        if !self.events.is_multiple_of(EVENTS_PER_QUESTION) {
            return Ok(());
        }
        // The questions draw no random numbers, so they leave the rest of a seed's run unchanged.
        let number = self.events / EVENTS_PER_QUESTION;
        let mode = if number.is_multiple_of(2) { Mode::Shared } else { Mode::Exclusive };
        let name = self.locks.names[(number / 2) as usize % self.locks.names.len()].clone();

        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(self.now);
        let guards = it.users.iter().flat_map(User::guards);
        let rivals = guards.filter(|(of, key)| **of == name && !key.mode.is_compatible_with(mode));
        let keys: Vec<_> = rivals.map(|(_, key)| key).collect();
        // A set can learn of its grant one lock at a time, but its user only receives the guards after the last one.
        let may_have_part_of_set = it.users.iter().any(User::waits_for_set);
        let Some(opened) = it.opened_mut() else { return Ok(()) };
        let session: &mut SimulatedClient = &mut opened.session;

        let is_used = keys.into_iter().any(|key| !session.valid_for(&name, key, clocks).is_zero());
        let question = Question { number, session: session.id(), name, mode };
        let says_yes = self.mutation.reports_in_use(session, clocks, &question);
        let is_right = if says_yes { is_used || may_have_part_of_set } else { !is_used };
        if !is_right {
            let detail = format!("client {client} answers {says_yes} to {question:?}");
            return Err(Violation::new("a lock is in use exactly under a valid guard", detail));
        }
        if says_yes {
            self.invariants.counters.hit("locks reported as in use");
        }
        Ok(())
    }
}
