//! An invalid guard stays invalid, except that a guard with a grace period can become valid again if its grant has
//! never ended (C14).
//!
//! An eviction counts as ending the grant. An operator can end a grant while the answer to a renewal is in flight, so
//! the exact rule is that the renewal was sent before the grant ended. The guard then stays valid for less than one
//! lease after that.

use lock_client::cores::SimulatedClient;

use super::{Check, Violation};
use crate::simulator::workload::locks::users::User;
use crate::simulator::world::World;

/// What the checks have seen of one guard.
#[derive(Debug, Default)]
pub(crate) struct ObservedGuard {
    is_suspended: bool,
    is_lost: bool,
    /// The true time at which the log ended the grant, in µs.
    ended_at: Option<u64>,
}

impl World {
    /// Records which grants were ended by the newly committed ops.
    pub(super) fn note_ended_grants(&mut self) {
        if !self.plan.locks.has_graces {
            return;
        }
        for client in &mut self.locks.clients {
            let Some(session) = client.session() else { continue };
            for (guard, sight) in client.users.iter_mut().flat_map(User::guards_mut) {
                let own = self.invariants.locks.held_grants.grant_of(session, guard.name());
                let is_held = own.is_some_and(|own| own.token == guard.peek_token() && own.withheld_until_us.is_none());
                if !is_held || self.invariants.locks.evicted.contains(&session) {
                    sight.ended_at.get_or_insert(self.now);
                }
            }
        }
    }

    /// Call this before and after the client reads its clock.
    pub(crate) fn check_dead_guards(&mut self, client: usize) -> Check {
        let now = self.now;
        let lease_us = self.plan.locks.lease_ms * 1_000;
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(now);
        let Some(session) = it.state.opened().map(|opened| &opened.session) else { return Ok(()) };
        let counters = &mut self.invariants.counters;
        for (guard, sight) in it.users.iter_mut().flat_map(User::guards_mut) {
            let name = guard.name();
            let key = SimulatedClient::key_of(guard);
            let left = session.valid_for(name, key, clocks);
            let broken = |rule| Err(Violation::new(rule, format!("client {client}: {key:?} of {name}")));
            if left.is_zero() {
                sight.is_lost |= key.grace.is_none() || guard.is_lost();
                if std::mem::replace(&mut sight.is_suspended, !sight.is_lost) && sight.is_lost {
                    counters.hit("suspended guards lost");
                }
            } else if sight.is_lost {
                return broken("an invalid guard stays invalid");
            } else if std::mem::take(&mut sight.is_suspended) {
                counters.hit("suspended guards valid again");
                if sight.ended_at.is_some_and(|ended_at| now + left.as_micros() as u64 > ended_at + lease_us) {
                    return broken("a guard is valid again only if its grant has never ended");
                }
            }
        }
        Ok(())
    }
}
