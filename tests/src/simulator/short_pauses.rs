//! Short, repeated pauses of members, as on a busy host or under a CPU limit.
//!
//! Some seeds add such pauses to their other faults, and check the usual invariants. In the `short-pauses` scenario
//! they are the only fault, and then the members must stop changing views and no client may lose its lease.

use super::dice::Dice;
use super::invariants::{Check, Violation};
use super::plan::Plan;
use super::world::{Event, World};

/// Range of a run's longest pause, in µs. It lies between a quiet cluster's election timeout and the maximum one.
const LONGEST_US: (u64, u64) = (400_000, 1_600_000);
/// The first seed that adds pauses to its other faults. The tests' recorded seeds are all lower.
const FIRST_SEED: u64 = 2_000;
/// One in this many seeds adds pauses to its other faults.
const ONE_SEED_IN: u64 = 11;
/// Number of periods during which the members may still change views, where a period is a pause plus the following gap.
/// A member may only learn about the pauses by being paused itself, so each of five members may be deposed twice.
const LEARNING_PERIODS: u64 = 13;
/// How long the pauses continue after that, in µs. This is three leases, and at least 14 periods.
const SETTLED_US: u64 = 45_000_000;
/// Maximum number of new views during that time. Pauses of different members can add up to a longer silence than any
/// member has seen before.
const SETTLED_VIEWS_MAX: u64 = 3;

/// A run's pauses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShortPauses {
    pattern: Pattern,
    longest_us: u64,
}

#[derive(Clone, Copy, Debug)]
enum Pattern {
    AllTogether,
    OnlyPrimary,
    EachIndependently,
}

/// The members that one series of pauses stops.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Victims {
    All,
    /// Whichever member is the active primary when a pause begins.
    Primary,
    Member(usize),
}

impl ShortPauses {
    /// Any three consecutive seeds cover all patterns.
    fn draw(seed: u64) -> ShortPauses {
        let patterns = [Pattern::AllTogether, Pattern::OnlyPrimary, Pattern::EachIndependently];
        let longest_us = Dice::new(seed.rotate_left(13)).log_uniform(LONGEST_US);
        ShortPauses { pattern: patterns[seed as usize % patterns.len()], longest_us }
    }

    /// The pauses are similar enough that the election timeout after the shortest one covers the longest one.
    fn pause_us(self) -> (u64, u64) {
        (self.longest_us / 10 * 9, self.longest_us)
    }

    fn gap_us(self) -> (u64, u64) {
        (self.longest_us / 2, self.longest_us / 2 * 3)
    }

    /// Approximate time from the start of a pause to the start of the next one.
    fn period_us(self) -> u64 {
        2 * self.longest_us
    }
}

impl Plan {
    /// Adds pauses to the other faults of some seeds.
    pub(crate) fn draw_short_pauses(&mut self, seed: u64) {
        if seed >= FIRST_SEED && seed.is_multiple_of(ONE_SEED_IN) {
            self.short_pauses = Some(ShortPauses::draw(seed));
        }
    }

    /// Adapts a quiet cluster's plan for the scenario.
    pub(crate) fn prepare_pause_scenario(&mut self, seed: u64) {
        self.short_pauses = Some(ShortPauses::draw(seed));
        self.members = if seed.is_multiple_of(4) { 5 } else { 3 };
        // Clients hold a lock most of the time, and across several pauses.
        self.locks.hold_us = (1_000_000, 5_000_000);
        // Runs with grace periods let leases expire on purpose.
        self.locks.has_graces = false;
    }
}

impl World {
    /// Starts the pauses, if the plan has any. They end with the other faults.
    pub(crate) fn begin_short_pauses(&mut self) {
        let Some(pauses) = self.plan.short_pauses else { return };
        let series = match pauses.pattern {
            Pattern::AllTogether => vec![Victims::All],
            Pattern::OnlyPrimary => vec![Victims::Primary],
            Pattern::EachIndependently => (0..self.members.len()).map(Victims::Member).collect(),
        };
        for victims in series {
            let wait = self.dice.below(pauses.period_us());
            self.schedule(wait, Event::ShortPause(victims));
        }
    }

    /// Pauses the victims, and schedules their next pause.
    pub(crate) fn on_short_pause(&mut self, victims: Victims) {
        if !self.faults_enabled {
            return;
        }
        let pauses = self.plan.short_pauses.expect("only a plan with pauses schedules them");
        let pause_us = self.dice.between(pauses.pause_us());
        let gap_us = self.dice.between(pauses.gap_us());
        self.schedule(pause_us + gap_us, Event::ShortPause(victims));

        let indexes = match victims {
            Victims::All => (0..self.members.len()).collect(),
            Victims::Primary => Vec::from_iter(self.active_primary()),
            Victims::Member(index) => vec![index],
        };
        for index in indexes {
            let Some(process) = &mut self.members[index].process else { continue };
            // Another fault may have paused the process for longer.
            process.paused_until = process.paused_until.max(self.now + pause_us);
            self.invariants.counters.hit("short pauses");
            self.trace.note(self.now, [60, index as u64, pause_us], || {
                format!("FAULT pause of {pause_us} µs (member {})", index + 1)
            });
        }
    }

    /// Runs the scenario, and checks that the views settle and that all holders keep their locks.
    pub(crate) fn endure_short_pauses(&mut self) -> Check {
        let pauses = self.plan.short_pauses.expect("the plan of the scenario has pauses");
        self.run_for(LEARNING_PERIODS * pauses.period_us())?;
        let early_views = self.invariants.counters.get("view changes");
        self.run_for(SETTLED_US)?;

        let counters = &mut self.invariants.counters;
        let late_views = counters.get("view changes") - early_views;
        counters.add("late views during short pauses", late_views);
        let detail = format!("{early_views} views and then {late_views} more, with {pauses:?}");
        // No operator forces a release in this scenario, so a guard can only end early if its lease expires.
        for loss in ["leases suspended", "sessions lost"] {
            let count = counters.get(loss);
            if count > 0 {
                return Err(Violation::new("short pauses cost no lock", format!("{count} {loss}; {detail}")));
            }
        }
        if late_views > SETTLED_VIEWS_MAX {
            return Err(Violation::new("the views settle during short pauses", detail));
        }
        Ok(())
    }
}
