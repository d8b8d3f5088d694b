//! Media that are damaged while a process is running. The scrub finds the damage, and the process rewrites the data
//! from memory.
//!
//! The store counts as lost until a complete scrub has found nothing, because the process may die
//! before the repair.

use nvm_log::Finding;
use rsm::{Damage, Input};

use super::damage;
use super::invariants::{Check, Run};
use super::medium_plan::Durability;
use super::store_losses;
use super::world::{Event, World};

/// Duration of a complete scrub in µs.
const ROUND_US: (u64, u64) = (1_000, 400_000);

impl World {
    /// Damages a running member's medium in one or two places.
    pub(crate) fn rot(&mut self, index: usize) {
        let Some(run) = self.members[index].process.as_ref().map(|process| process.run) else { return };
        // The format tolerates one or two damaged places at a time.
        let is_whole = store_losses::has_intact_store(&self.members[index], self.invariants.last_view());
        if self.plan.medium.durability != Durability::Durable || !is_whole || !self.may_lose(index) {
            return;
        }
        let place = self.members[index].store.rot(|disk| damage::damage(disk, &mut self.media_dice));
        self.trace.note(self.now, [15, index as u64, run], || format!("member {}, while it runs: {place}", index + 1));
        self.schedule_scrub(index, run);
    }

    fn schedule_scrub(&mut self, index: usize, run: Run) {
        let wait = self.media_dice.log_uniform(ROUND_US);
        self.schedule(wait, Event::Scrub(index, run));
    }

    /// Handles the completion of a scrub.
    pub(crate) fn on_scrub(&mut self, index: usize, run: Run) -> Check {
        if !self.is_running(index, run) {
            return Ok(());
        }
        let findings = match self.members[index].store.scrub() {
            Ok(findings) => findings,
            Err(error) => return self.medium_failed(index, &error),
        };
        if findings.is_empty() {
            if self.members[index].store.may_have_bit_rot() {
                self.schedule_scrub(index, run);
            }
            return Ok(());
        }
        self.invariants.counters.hit("damage found by a scrub");
        self.trace.note(self.now, [16, index as u64, run], || format!("member {} finds {findings:?}", index + 1));
        for finding in findings {
            match finding {
                Finding::Log { ops } => {
                    self.deliver(index, Input::Damaged { damage: Damage::Log { op: *ops.start() } });
                }
                Finding::Snapshot { .. } => self.deliver(index, Input::Damaged { damage: Damage::Snapshot }),
                Finding::Control | Finding::Superblock => {}
            }
        }
        self.schedule_scrub(index, run);
        Ok(())
    }
}
