//! Runs in which all disks or links are slow, and their liveness check.
//!
//! The slowness begins with the other faults and outlasts them. The cluster must then serve within
//! a bounded number of flushes and round trips, and replace a primary that dies.

use super::dice::Dice;
use super::invariants::{Check, Violation};
use super::plan::{Plan, Workload};
use super::world::World;

/// The share of runs without locks that are slow, per million. The lock workload's leases are too short for slow runs.
const SLOW_RUNS_PER_MILLION: u64 = 250_000;
/// Ranges for the longest flush and the longest message delay, in µs.
const FLUSH_US: (u64, u64) = (100_000, 2_000_000);
const DELAY_US: (u64, u64) = (50_000, 1_000_000);
/// Number of extra steps for which the faults last, where a step is a flush plus a round trip.
const UNSAFE_STEPS: u64 = 15;
/// Maximum number of steps after the faults until all members are in sync. Each new store needs two views.
const RECOVERY_STEPS: u64 = 100;
/// Maximum number of steps until a dead primary is replaced, and until its successor has committed some commands.
const FAIL_OVER_STEPS: u64 = 15;
/// Time in µs added to each step, to allow for the shortest timeouts and the clients' pauses.
const STEP_SLACK_US: u64 = 400_000;
/// Number of commits that prove that a primary is working.
const PROOF_OPS: u64 = 3;

/// Duration of each flush and additional delay of each message between members, in µs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slowness {
    pub(crate) flush_us: (u64, u64),
    pub(crate) delay_us: (u64, u64),
}

impl Slowness {
    /// Duration of a flush and a round trip in µs.
    fn step_us(self) -> u64 {
        self.flush_us.1 + 2 * self.delay_us.1
    }

    fn time_for(self, steps: u64) -> u64 {
        steps * (self.step_us() + STEP_SLACK_US)
    }
}

impl Plan {
    /// Makes some plans slow.
    pub(crate) fn draw_slowness(&mut self, seed: u64) {
        let mut dice = Dice::new(seed.rotate_left(41));
        if self.workload == Workload::Locks || !dice.chance(SLOW_RUNS_PER_MILLION) {
            return;
        }
        let (has_slow_disks, has_slow_links) = *dice.pick(&[(true, false), (false, true), (true, true)]);
        let mut range = |is_slow: bool, longest: (u64, u64)| {
            let longest = if is_slow { dice.between(longest) } else { 1_000 };
            (longest / 10 * dice.between((5, 10)), longest)
        };
        let slowness =
            Slowness { flush_us: range(has_slow_disks, FLUSH_US), delay_us: range(has_slow_links, DELAY_US) };
        self.fault_phase_us += UNSAFE_STEPS * slowness.step_us();
        self.fault_every_us.1 += slowness.step_us();
        // Each part of a snapshot needs a flush.
        self.padding_bytes = 0;
        self.part_bytes = 64 << 10;
        self.slowness = Some(slowness);
    }
}

impl World {
    pub(crate) fn set_slowness(&mut self, slowness: Option<Slowness>) {
        self.slowness = slowness;
        self.network.slow_us = slowness.map(|slowness| slowness.delay_us);
    }

    /// Extra time that a client waits between commands, in µs.
    ///
    /// A member can only catch up if the log holds a few round trips' worth of commits. Every commit takes a round trip
    /// unless there is a sole voter, so in that case the clients wait for one instead.
    pub(crate) fn pacing_us(&self) -> u64 {
        let is_alone = self.invariants.last_view().is_some_and(|view| view.majority() == 1);
        if is_alone { self.slowness.map_or(0, |slowness| 2 * slowness.delay_us.1) } else { 0 }
    }

    /// Once the other faults have ended, checks that the slow cluster is available, and then ends the slowness.
    pub(crate) fn serve_while_slow(&mut self) -> Check {
        let Some(slowness) = self.slowness else { return Ok(()) };
        self.start_all_listed();
        self.expect_within(slowness.time_for(RECOVERY_STEPS), "a slow cluster serves", World::is_healthy)?;
        self.expect_commits(slowness)?;
        if let Some(view) = self.kill_primary()? {
            self.invariants.counters.hit("failovers of slow clusters");
            self.expect_within(slowness.time_for(FAIL_OVER_STEPS), "a slow cluster replaces its primary", |world| {
                world.active_primary().is_some() && world.invariants.last_view().is_some_and(|last| last.number > view)
            })?;
            self.expect_commits(slowness)?;
        }
        self.set_slowness(None);
        Ok(())
    }

    fn expect_commits(&mut self, slowness: Slowness) -> Check {
        let goal = self.invariants.ledger.last_committed().op + PROOF_OPS;
        self.expect_within(slowness.time_for(FAIL_OVER_STEPS), "a slow cluster commits", |world| {
            world.invariants.ledger.last_committed().op >= goal
        })
    }

    /// Terminates the primary's process if the cluster tolerates that, and returns its view number.
    fn kill_primary(&mut self) -> Result<Option<u64>, Violation> {
        let view = self.invariants.last_view().filter(|view| view.tolerated_failures() > 0).map(|view| view.number);
        let (Some(view), Some(primary)) = (view, self.active_primary()) else { return Ok(None) };
        if !self.is_healthy() || self.is_changing() {
            return Ok(None);
        }
        self.crash(primary)?;
        Ok(self.members[primary].process.is_none().then_some(view))
    }
}
