//! Suspends guards that have a grace period (C14).
//!
//! Most random faults that make a lease expire also end its session. In a *lapse*, a wall-clock step makes the lease
//! expire early, and the client then hears nothing for a while, so its session often survives.

use lock_protocol::ForceRelease;
use lock_server::machine::Op;

use super::LockEvent;
use super::calls::{CallRequest, Caller};
use super::users::User;
use crate::simulator::invariants::Check;
use crate::simulator::world::{Event, World};

/// Probability that a new guard suffers a lapse, per million.
const LAPSE_CHANCE: u64 = 250_000;
/// Probabilities that, during a lapse, an operator releases a lock by force, and that an administrator evicts its
/// session.
const FORCE_RELEASE_CHANCE: u64 = 250_000;
/// Probability that the client is paused during a lapse, instead of being cut off.
const PAUSE_CHANCE: u64 = 300_000;

impl World {
    /// Called when one of the client's users receives a guard.
    pub(super) fn plan_lapse(&mut self, client: usize) {
        if self.plan.locks.has_graces && self.dice.chance(LAPSE_CHANCE) {
            let wait = self.dice.between((0, self.plan.locks.hold_us.0));
            self.schedule(wait, Event::Lock(LockEvent::Lapse(client)));
            let evicted = self.plan.locks.teams.as_ref().and(self.locks.clients[client].session());
            if let Some(session) = evicted
                && self.faults_enabled
                && self.dice.chance(FORCE_RELEASE_CHANCE)
            {
                self.call(Caller::Operator, CallRequest::Op(Op::Evict { session, now: false }));
            }
        }
    }

    pub(super) fn on_lapse(&mut self, client: usize) -> Check {
        let lease_us = self.plan.locks.lease_ms * 1_000;
        let it = &mut self.locks.clients[client];
        if !self.faults_enabled || it.stands_until() > self.now {
            return Ok(());
        }
        it.clock.jump(lease_us);
        let run = it.run;
        let held = it.users.iter().flat_map(User::guards).next();
        let force = held.map(|(name, guard)| ForceRelease { name: name.clone(), token: guard.token, now: false });
        // The client sends a renewal now.
        self.on_client_time(client, run)?;
        let time = self.dice.log_uniform((lease_us / 20, 2 * lease_us));
        if self.dice.chance(PAUSE_CHANCE) {
            self.locks.clients[client].paused_until = self.now + time;
        } else {
            self.locks.lines.block(client, 0..self.members.len(), (true, true));
            self.schedule(time, Event::Lock(LockEvent::Heal(client)));
        }
        if let Some(force) = force
            && self.dice.chance(FORCE_RELEASE_CHANCE)
        {
            self.call(Caller::Operator, CallRequest::Op(Op::ForceRelease(force)));
        }
        Ok(())
    }
}
