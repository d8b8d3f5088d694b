//! Fixed sequences of faults that random seeds rarely draw. Each runs in a quiet cluster with lock clients.

use super::damage;
use super::dice::Dice;
use super::invariants::{Check, Violation};
use super::medium_plan::Durability;
use super::plan::Plan;
use super::store::End;
use super::world::{Event, World};

const CLIENTS: usize = 3;
/// Time in µs in which the members commit entries, note their flushes and complete their ring.
const STEP_US: u64 = 1_000_000;
/// How long the member that has all entries stays down, in µs.
const DOWNTIME_US: u64 = 7_000_000;

/// A fixed sequence of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// One backup lags, and all members die. The other backup loses its last frame and its flush proofs. Both backups
    /// start before the primary.
    DamagedTail,
    /// The same, but the note of the flush is lost too. That is beyond the guarantees.
    UnprovenTail,
    /// In the mode `ring`, two hosts crash, and reach the third only 7 s after their start.
    LateMirror,
    /// Members pause for 0.4 to 1.6 s again and again. The seed chooses the length and the members.
    ShortPauses,
}

impl Scenario {
    pub(crate) fn plan(self, dice: &mut Dice, seed: u64) -> Plan {
        let mut plan = Plan::with_hung_primary(dice, seed, CLIENTS, false);
        plan.faults = Vec::new();
        plan.fault_phase_us = 0;
        if self == Scenario::LateMirror {
            plan.medium.durability = Durability::Ring;
            plan.medium.unit_bytes = 8;
        }
        if self == Scenario::ShortPauses {
            plan.prepare_pause_scenario(seed);
        }
        plan
    }
}

impl World {
    pub(crate) fn play(&mut self, scenario: Scenario) -> Check {
        match scenario {
            Scenario::ShortPauses => self.endure_short_pauses(),
            Scenario::DamagedTail | Scenario::UnprovenTail | Scenario::LateMirror => self.restart_backups(scenario),
        }
    }

    /// Both backups in a three-member cluster lose their process or their host, and start without the primary.
    fn restart_backups(&mut self, scenario: Scenario) -> Check {
        self.run_for(STEP_US)?;
        let primary = self.active_primary().ok_or_else(|| Violation::new("a quiet cluster serves", self.describe()))?;
        let backups = [(primary + 1) % 3, (primary + 2) % 3];
        if scenario == Scenario::LateMirror {
            // The first backup is the mirror of the second, so `end` permits both losses only in this order.
            backups.into_iter().rev().try_for_each(|index| self.end(index, End::Machine))?;
            self.network.isolate(primary);
        } else {
            let [damaged, lagging] = backups;
            for index in [lagging, primary] {
                self.end(index, End::Process)?;
                self.run_for(STEP_US)?;
            }
            let store = &mut self.members[damaged].store;
            store.rot(damage::damage_last_frame_and_proofs);
            if scenario == Scenario::UnprovenTail {
                store.note = Default::default();
            }
            self.end(damaged, End::Process)?;
        }
        for index in backups {
            self.schedule(0, Event::Start(index));
        }
        self.run_for(DOWNTIME_US)
    }

    pub(crate) fn run_for(&mut self, time_us: u64) -> Check {
        self.run_until(self.now + time_us, |_| false).map(drop)
    }
}
