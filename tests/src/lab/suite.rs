//! The list of scenarios and how they run.

use std::pin::Pin;
use std::time::{Duration, Instant};

use super::cluster::{StopSignal, log_tail};
use super::failure::{Checked, Failure};
use super::stage::{Programs, Variant};
use super::{beyond, load, quiet};
use crate::program::run_interruptibly;

type Run = fn(Programs, Variant) -> Pin<Box<dyn Future<Output = Checked<()>>>>;

/// A scenario.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// 0 to 16 are numbered as in the MIT labs, and our own follow.
    pub number: u32,
    /// Situation and outcome.
    pub name: &'static str,
    /// The scenario runs once in each variant.
    pub ways: &'static [Variant],
    run: Run,
}

const PAUSE: Duration = Duration::from_millis(600);
const TERM: Variant = Variant { stop_signal: StopSignal::Term, restart_delay: PAUSE };
const TERM_AT_ONCE: Variant = Variant { stop_signal: StopSignal::Term, restart_delay: Duration::ZERO };
const KILL: Variant = Variant { stop_signal: StopSignal::Kill, restart_delay: PAUSE };
const KILL_AT_ONCE: Variant = Variant { stop_signal: StopSignal::Kill, restart_delay: Duration::ZERO };
/// For scenarios that never stop a member, or only stop one at a breakpoint.
const ONCE: &[Variant] = &[TERM];
const BOTH: &[Variant] = &[TERM, KILL_AT_ONCE];
const ALL: &[Variant] = &[TERM, TERM_AT_ONCE, KILL, KILL_AT_ONCE];

macro_rules! scenario {
    ($number:literal, $name:literal, $ways:expr, $run:path) => {
        Scenario { number: $number, name: $name, ways: $ways, run: |programs, way| Box::pin($run(programs, way)) }
    };
}

/// All scenarios, by number.
pub const SCENARIOS: [Scenario; 23] = [
    scenario!(0, "three members start a cluster", ONCE, quiet::members_start),
    scenario!(1, "a backup dies, and the view stays", BOTH, quiet::backup_dies),
    scenario!(2, "the primary dies, and another takes over", BOTH, quiet::primary_dies),
    scenario!(3, "a backup dies and returns, and the view stays", ALL, quiet::backup_returns),
    scenario!(4, "without a majority nothing is committed", BOTH, quiet::majority_is_lost_twice),
    scenario!(5, "a proposer dies between prepare and accept", BOTH, quiet::proposer_dies_after_prepare),
    scenario!(
        6,
        "a proposer dies between accept and decide, and its value is decided",
        BOTH,
        quiet::proposer_dies_after_accept
    ),
    scenario!(
        7,
        "voters restart after the vote, and the same value is decided",
        BOTH,
        quiet::voters_restart_after_accept
    ),
    scenario!(8, "load, no member dies", ONCE, load::no_member_dies),
    scenario!(9, "load, a backup dies", BOTH, load::backup_dies),
    scenario!(10, "load, a backup dies and returns", ALL, load::backup_returns),
    scenario!(11, "load, the primary dies", BOTH, load::primary_dies),
    scenario!(12, "load, the primary dies after the first acknowledgement", BOTH, load::primary_dies_after_first_ack),
    scenario!(13, "load, a backup dies before it acknowledges", BOTH, load::backup_dies_before_ack),
    scenario!(14, "load, a backup dies as it enters the next view", BOTH, load::backup_dies_entering),
    scenario!(15, "load, the next primary dies as it enters its view", BOTH, load::next_primary_dies_entering),
    scenario!(16, "load, the primary is cut off during requests", ONCE, load::primary_is_cut_off),
    scenario!(
        17,
        "a primary restarted at once never serves from an empty table",
        &[KILL_AT_ONCE, TERM_AT_ONCE],
        beyond::primary_restarts_at_once
    ),
    scenario!(
        18,
        "a backup restarted at once never blocks the group",
        &[KILL_AT_ONCE, TERM_AT_ONCE],
        beyond::backup_restarts_at_once
    ),
    scenario!(19, "a revoke that was lost with the primary is sent again", &[KILL_AT_ONCE], beyond::revoke_is_lost),
    scenario!(20, "all members restart and remember all holders", &[KILL_AT_ONCE, TERM], beyond::all_restart),
    scenario!(21, "a dead client's lock is granted after its lease, and not before", ONCE, beyond::client_dies),
    scenario!(22, "a member that lost its store catches up and is primary", BOTH, beyond::lost_store_is_replaced),
];

/// Result of a scenario in one variant.
#[derive(Debug)]
pub struct Verdict {
    /// What went wrong.
    pub failure: Option<Failure>,
    /// How long the run took.
    pub duration: Duration,
    /// The tails of the members' logs, after a failure.
    pub log_tails: String,
}

impl Scenario {
    /// Runs the scenario once, in its own runtime.
    pub fn run(&self, programs: &Programs, way: Variant) -> Verdict {
        judge((self.run)(programs.clone(), way))
    }

    /// Like [`Scenario::run`], but cleans up and exits the process on SIGINT or SIGTERM.
    pub fn run_interruptibly(&self, programs: &Programs, way: Variant) -> Verdict {
        judge(run_interruptibly((self.run)(programs.clone(), way)))
    }
}

fn judge(scenario: impl Future<Output = Checked<()>>) -> Verdict {
    let started = Instant::now();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let failure = runtime.map_err(Failure::from).and_then(|runtime| runtime.block_on(scenario)).err();
    let last_words = if failure.is_some() { log_tail() } else { String::new() };
    Verdict { failure, duration: started.elapsed(), log_tails: last_words }
}

impl std::fmt::Display for Variant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let blow = if self.stop_signal == StopSignal::Term { "TERM" } else { "kill -9" };
        let pause = if self.restart_delay.is_zero() { "at once" } else { "after a pause" };
        write!(f, "{blow}, restart {pause}")
    }
}
