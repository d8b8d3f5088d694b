//! Suspends guards that have an outage grace (C14).
//!
//! Most random faults that end a lease also end its session. In a *lapse*, a step of the wall clock ends the
//! lease early, and the client then hears nothing for a while. So its session often survives.

use lock_protocol::ForceRelease;
use lock_server::machine::Op;

use super::LockEvent;
use super::calls::{Asking, Caller};
use super::users::User;
use crate::simulator::invariants::Check;
use crate::simulator::world::{Event, World};

/// Chance that a new guard meets a lapse, per million.
const LAPSES: u64 = 250_000;
/// Chance that an operator takes a lock in a lapse, and that an administrator evicts its session.
const FORCES: u64 = 250_000;
/// Chance that the client is paused in a lapse, instead of cut off.
const PAUSES: u64 = 300_000;

impl World {
    /// A user of the client has got a guard.
    pub(super) fn plan_lapse(&mut self, client: usize) {
        if self.plan.locks.has_graces && self.dice.chance(LAPSES) {
            let wait = self.dice.between((0, self.plan.locks.hold_us.0));
            self.schedule(wait, Event::Lock(LockEvent::Lapse(client)));
            let evicted = self.plan.locks.teams.as_ref().and(self.locks.clients[client].session());
            if let Some(session) = evicted.filter(|_| self.unsafe_now && self.dice.chance(FORCES)) {
                self.call(Caller::Operator, Asking::Op(Op::Evict { session, now: false }));
            }
        }
    }

    pub(super) fn on_lapse(&mut self, client: usize) -> Check {
        let lease_us = self.plan.locks.lease_ms * 1_000;
        let it = &mut self.locks.clients[client];
        if !self.unsafe_now || it.stands_until() > self.now {
            return Ok(());
        }
        it.clock.jump(lease_us);
        let run = it.run;
        let held = it.users.iter().flat_map(User::guards).next();
        let force = held.map(|(name, guard)| ForceRelease { name: name.clone(), token: guard.token, now: false });
        // The client sends a renewal now.
        self.on_client_time(client, run)?;
        let time = self.dice.spread((lease_us / 20, 2 * lease_us));
        if self.dice.chance(PAUSES) {
            self.locks.clients[client].paused_until = self.now + time;
        } else {
            self.locks.lines.block(client, 0..self.members.len(), (true, true));
            self.schedule(time, Event::Lock(LockEvent::Heal(client)));
        }
        if let Some(force) = force.filter(|_| self.dice.chance(FORCES)) {
            self.call(Caller::Operator, Asking::Op(Op::ForceRelease(force)));
        }
        Ok(())
    }
}
