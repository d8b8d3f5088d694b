//! Damage to most media at once, as from a bad batch of disks. The logs repair each other.
//!
//! The damage never exceeds what the cluster tolerates: at most f stores suffer losses that entries from other logs
//! cannot repair, and every lost entry still exists in another log. Any further damage is undone before a process
//! starts.

use super::damage;
use super::invariants::{Check, Violation};
use super::medium_plan::Durability;
use super::store::Unusable;
use super::store_losses;
use super::world::World;

/// Probability per million that a medium stays undamaged.
const UNDAMAGED_CHANCE: u64 = 200_000;

impl World {
    /// Crashes all members and damages their media.
    pub(crate) fn crash_and_damage_all(&mut self) -> Check {
        if self.plan.medium.durability != Durability::Durable || !self.are_all_stores_intact() {
            return Ok(());
        }
        (0..self.members.len()).try_for_each(|index| self.crash_and_restart(index))?;
        for index in 0..self.members.len() {
            if !self.media_dice.chance(UNDAMAGED_CHANCE) {
                self.damage_if_tolerated(index)?;
            }
        }
        let damaged = self.members.iter().filter(|member| member.store.damaged().is_some()).count();
        self.invariants.counters.add("logs damaged at once", if damaged > 1 { damaged as u64 } else { 0 });
        Ok(())
    }

    /// Whether all voters' stores are intact.
    fn are_all_stores_intact(&self) -> bool {
        let Some(view) = self.invariants.last_view() else { return false };
        if self.is_changing() {
            return false;
        }
        view.voters().all(|slot| store_losses::has_intact_store(&self.members[slot.member.0 as usize - 1], Some(view)))
    }

    /// Damages a stopped member's medium, unless that would exceed what the cluster tolerates.
    fn damage_if_tolerated(&mut self, index: usize) -> Check {
        let store = &mut self.members[index].store;
        let before = store.disk().duplicate();
        let was_damaged = store.is_damaged();
        let mut place = damage::Places::default();
        store.damage(|disk| place = damage::damage(disk, &mut self.media_dice));
        match store.reopen(0, &mut self.media_dice) {
            // Another log may need an entry that only this member's snapshot still covers.
            Ok(reopened) if self.is_damage_repairable() => {
                self.invariants.counters.hit("damage that cost nothing");
                return self.on_reopened(index, reopened);
            }
            Err(Unusable::Wrong(line)) => {
                let detail = format!("member {}, {place}: {line}", index + 1);
                return Err(Violation::new("damage is always noticed", detail));
            }
            Err(Unusable::Damaged(ops)) if self.is_damage_repairable() => {
                self.trace.note(self.now, [17, index as u64, 0], || {
                    format!("member {}, with others: {place}; it lost ops {ops}", index + 1)
                });
                return Ok(());
            }
            _ => {}
        }
        self.members[index].store.undo_damage(before, was_damaged);
        self.recover(index)
    }

    /// Whether the members can repair what their logs lost.
    fn is_damage_repairable(&self) -> bool {
        let Some(view) = self.invariants.last_view() else { return false };
        let stores = || self.members.iter().map(|member| &member.store);
        let mut given_up = 0;
        let mut is_all_somewhere = true;
        for store in stores() {
            match store.lost_entries() {
                Some(lost) => {
                    is_all_somewhere &= lost.iter().all(|entry| stores().any(|other| other.has_intact_entry(*entry)));
                }
                None => given_up += 1,
            }
        }
        is_all_somewhere && given_up <= view.tolerated_failures()
    }
}
