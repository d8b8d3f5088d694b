//! A user that holds a lock downgrades its exclusive guard, or tries to upgrade its shared one.

use lock_client::UpgradeError;
use lock_protocol::Mode;

use super::pending::Pending;
use super::users::{Held, Stage, UserState};
use crate::simulator::invariants::Violation;
use crate::simulator::world::World;

impl World {
    /// Randomly changes the mode of the user's guard. Returns false if the user should drop its locks instead.
    pub(super) fn user_changes_mode(&mut self, client: usize, user: usize) -> Result<bool, Violation> {
        let chance = self.plan.locks.others.changes_mode;
        if chance == 0 || self.locks.probing || !self.lock_dice.chance(chance) {
            return Ok(false);
        }
        let hold = self.lock_dice.log_uniform((self.plan.locks.hold_us.0.max(1), self.plan.locks.hold_us.1));
        let UserState::Has(held) = &mut self.locks.clients[client].users[user].state else { return Ok(false) };
        let [one] = held.guards.as_mut_slice() else { return Ok(false) };
        if one.guard.mode() == Mode::Shared {
            return self.user_upgrades(client, user);
        }
        one.guard.downgrade();
        held.value_read = None;
        held.stage = Stage::Holds;
        self.invariants.counters.hit("guards downgraded");
        self.schedule_user(client, user, hold);
        Ok(true)
    }

    fn user_upgrades(&mut self, client: usize, user: usize) -> Result<bool, Violation> {
        let it = &mut self.locks.clients[client].users[user];
        let UserState::Has(mut held) = std::mem::take(&mut it.state) else { return Ok(false) };
        let Some(one) = held.guards.pop() else { return Ok(false) };
        let mut upgrade = Pending::new(one.guard.upgrade());
        match upgrade.poll() {
            Some(Ok(guard)) => {
                self.invariants.counters.hit("upgrades had from the cache");
                it.attempt += 1;
                self.user_receives_guards(client, user, vec![guard])?;
            }
            Some(Err(UpgradeError::NotAlone(guard))) => {
                self.invariants.counters.hit("upgrades refused by the cache");
                it.state = UserState::Has(Held::new(vec![guard], Stage::Holds));
                return Ok(false);
            }
            Some(Err(UpgradeError::Ended(_))) => return Ok(false),
            None => {
                it.attempt += 1;
                let answer = async move {
                    match upgrade.await {
                        Ok(guard) | Err(UpgradeError::NotAlone(guard)) => Some(vec![guard]),
                        Err(UpgradeError::Ended(_)) => None,
                    }
                };
                self.user_waits(client, user, Pending::new(answer));
            }
        }
        Ok(true)
    }
}
