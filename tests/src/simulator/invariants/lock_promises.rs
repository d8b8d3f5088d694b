//! The time that a guard reports with `valid_for` is a guarantee: no conflicting grant or guard begins until that time
//! has passed or the user has dropped the guard. This holds even if the guard has become invalid, for example after a
//! wall-clock step.

use lock_protocol::{LockName, Mode};

use super::lock_leases::SLACK_US;
use super::{Check, Violation};
use crate::simulator::world::World;

const GUARANTEE_IS_KEPT: &str = "a reported validity is kept";

impl World {
    /// Checks the guarantees against the grants made by the newly committed ops.
    pub(crate) fn check_new_grants(&mut self) -> Check {
        for grant in std::mem::take(&mut self.invariants.locks.new_grants) {
            // A session that upgrades its own grant also has the earlier one.
            let is_own = |client: usize, _| self.locks.clients[client].session() == Some(grant.session);
            if let Some(guarantee) = self.guarantee_against(&grant.name, grant.mode, is_own) {
                return Err(Violation::new(GUARANTEE_IS_KEPT, format!("{grant:?}, but {guarantee}")));
            }
        }
        Ok(())
    }

    /// Checks the guarantees against the guards that a user has just received.
    pub(crate) fn check_new_guards(&self, client: usize, user: usize) -> Check {
        let it = &self.locks.clients[client];
        let Some(opened) = it.opened() else { return Ok(()) };
        for (name, guard) in it.users[user].guards() {
            let is_valid = !opened.session.valid_for(name, guard, it.clock.read(self.now)).is_zero();
            let is_voided = self.invariants.locks.held_grants.is_voided(opened.session.id(), name, guard.token);
            let is_own = |other_client, other_user| (other_client, other_user) == (client, user);
            if is_valid
                && !is_voided
                && let Some(guarantee) = self.guarantee_against(name, guard.mode, is_own)
            {
                let detail = format!("user {user} of client {client} got {name}: {guard:?}, but {guarantee}");
                return Err(Violation::new(GUARANTEE_IS_KEPT, detail));
            }
        }
        Ok(())
    }

    /// Describes a guarantee that conflicts with acquiring the lock in this mode. `is_own` excludes users by client and
    /// user number. A forced release that does not wait voids the lock's guarantees.
    fn guarantee_against(&self, name: &LockName, mode: Mode, is_own: impl Fn(usize, usize) -> bool) -> Option<String> {
        for (client, it) in self.locks.clients.iter().enumerate() {
            let Some(session) = it.session() else { continue };
            for (user, state) in it.users.iter().enumerate().filter(|(user, _)| !is_own(client, *user)) {
                for (_, guard, until) in state.guarantees().filter(|(held, ..)| *held == name) {
                    let conflicts = until > self.now + SLACK_US && !guard.mode.is_compatible_with(mode);
                    if conflicts && !self.invariants.locks.held_grants.is_voided(session, name, guard.token) {
                        return Some(format!("user {user} of client {client} relies on {guard:?} until {until}"));
                    }
                }
            }
        }
        None
    }
}
