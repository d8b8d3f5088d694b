//! A whole cluster on one thread: cores, stores, clocks, network and clients, driven by one seed.
//!
//! A run has two halves. In the first, faults happen: processes crash and pause, stores are lost, links break, messages
//! are lost, duplicated and delayed, clocks differ and jump, and machines are suspended. The second half has no faults,
//! and the cluster must return to normal, with an active primary and all members in sync with the same state. The
//! `invariants` are checked throughout. The seed also determines what is replicated and what the clients do
//! (`workload`).
//!
//! The stores are real: records pass through the log writer into the real log, on a simulated medium. A crash preserves
//! an arbitrary part of the unflushed data, and the real code then opens the store (`store.rs`, `restarts.rs`). Members
//! repair damaged logs with each other's help (`repairs.rs`, `widespread.rs`). In `ring` mode, hosts lose their memory
//! (`ring.rs`).
//!
//! The product's cores decide whether a member uses its store, waits, or gives up its incarnation. If the
//! faults cause a loss that the guarantees exclude, the run ends and reports it ([`Outcome::excluded_loss`]).
//!
//! Each seed draws its own set of faults (`plan.rs`). In some runs, disks or links stay slow after the other faults
//! have ended, and the cluster must be available regardless (`slowness.rs`). In others, members suffer repeated short
//! pauses (`short_pauses.rs`).
//!
//! # Limits of this implementation
//!
//! - Each medium is damaged in one or two places at a time.
//! - The operating system's caches are only simulated to the extent that [`nvm_log::medium`] specifies.
//! - Cores write no log lines, so blocked output is not simulated. A member that hangs while logging looks like a
//!   paused one.
//! - Members' clocks only jump in runs without locks, because leases rely on monotonic clocks that run at about the
//!   right rate.

mod broken_table;
mod changes;
mod counters;
mod damage;
pub(crate) mod dice;
mod faults;
mod hung_primary;
mod image;
mod invariants;
mod ledger;
mod machine;
mod medium_plan;
mod member;
mod mutation;
mod network;
mod note_file;
mod phases;
mod plan;
mod repairs;
mod restarts;
mod ring;
mod scenarios;
mod scrubs;
mod shell;
mod short_pauses;
mod skipped_reads;
mod slowness;
mod store;
mod store_losses;
mod survival;
mod test_seeds;
mod trace;
mod variants;
mod widespread;
mod workload;
mod world;

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

pub use counters::Counters;
pub use invariants::Violation;
pub use medium_plan::Durability;
pub use mutation::{InjectedBug, mutants};
pub use plan::Workload;
pub use scenarios::Scenario;
pub use test_seeds::{branch_seeds, injected_bug_seeds};
use world::World;

/// Options for a run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Overrides the seed's number of members.
    pub members: Option<usize>,
    /// Overrides the seed's workload.
    pub workload: Option<Workload>,
    /// Overrides the seed's durability mode.
    pub durability: Option<Durability>,
    /// Damages most media at once in every run.
    pub damage_many: bool,
    /// Number of lock clients for a run whose only fault is a primary that hangs.
    pub hung_primary: Option<usize>,
    /// That primary's connections break, so that all clients reconnect at once, and the next primary is slow to accept
    /// connections.
    pub storm: bool,
    /// A fixed sequence of faults instead of random ones.
    pub scenario: Option<Scenario>,
    /// Name of a bug to inject. See [`mutants`].
    pub mutant: Option<String>,
    /// Number of trace lines to keep.
    pub trace_lines: usize,
}

/// Result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// Its workload.
    pub workload: Workload,
    /// Number of members at the start.
    pub members: usize,
    /// Number of events.
    pub events: u64,
    /// Simulated time, µs.
    pub simulated_us: u64,
    /// Hash of the whole trace. The same seed always gives the same hash.
    pub trace_hash: u64,
    /// Rare branches that were reached.
    pub counters: Counters,
    /// The violated invariant, if any.
    pub failure: Option<Violation>,
    /// The loss beyond the guarantees that ended the run, if any.
    pub excluded_loss: Option<String>,
    /// Last lines of the trace.
    pub trace: Vec<String>,
}

thread_local! {
    /// The panic message from this thread's simulation. `None` outside a simulation.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a seed. A panic in a core counts as a violation.
pub fn run(seed: u64, options: &Options) -> Outcome {
    catch_panics();
    let mut world = World::new(seed, options);
    world.mutation.switch_on();
    PANIC.set(Some(String::new()));
    let result = catch_unwind(AssertUnwindSafe(|| world.run()));
    let panic = PANIC.take().unwrap_or_default();
    mutation::Mutation::default().switch_on();
    let mut failure = match result {
        Ok(check) => check.err(),
        Err(_) => Some(Violation::new("no assertion fails", panic)),
    };
    let excluded_loss = failure.take_if(|end| end.rule == Violation::BEYOND_GUARANTEES).map(|end| end.detail);
    world.invariants.counters.add(Violation::BEYOND_GUARANTEES, u64::from(excluded_loss.is_some()));
    Outcome {
        seed,
        workload: world.plan.workload,
        members: world.plan.members,
        events: world.events,
        simulated_us: world.now,
        trace_hash: world.trace.hash(),
        counters: world.invariants.counters,
        failure,
        excluded_loss,
        trace: world.trace.into_lines(),
    }
}

/// The report for a failed run: the violated invariant, the command that reproduces it, and the end of the trace.
pub fn report(outcome: &Outcome, options: &Options) -> String {
    const LINES: usize = 60;
    let Some(Violation { rule, detail, .. }) = &outcome.failure else { return String::new() };
    let repeated = run(outcome.seed, &Options { trace_lines: LINES, ..options.clone() });
    let members = options.members.map(|members| format!(" --members {members}")).unwrap_or_default();
    let workload = options.workload.map(|workload| format!(" --workload {workload}")).unwrap_or_default();
    let durability = options.durability.map(|mode| format!(" --durability {mode}")).unwrap_or_default();
    let damage_many = if options.damage_many { " --damage-many" } else { "" };
    let hung = options.hung_primary.map(|clients| format!(" --hung-primary {clients}")).unwrap_or_default();
    let storm = if options.storm { " --storm" } else { "" };
    let scenario = options.scenario.as_ref().and_then(clap::ValueEnum::to_possible_value);
    let scenario = scenario.map(|value| format!(" --scenario {}", value.get_name())).unwrap_or_default();
    let mutant = options.mutant.as_ref().map(|mutant| format!(" --mutant {mutant}")).unwrap_or_default();
    format!(
        "VIOLATED: {rule}: {detail}\nrepeat: cargo run --profile soak -p plumeria-tests --bin simulate -- --trace {}{members}{workload}{durability}{damage_many}{hung}{storm}{scenario}{mutant}\n{}",
        outcome.seed,
        repeated.trace.join("\n")
    )
}

/// Captures the message of a panic inside a simulation instead of printing it.
fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let kept =
                PANIC.with_borrow_mut(|slot| slot.as_mut().map(|text| *text = info.to_string().replace('\n', " ")));
            if kept.is_none() {
                usual(info);
            }
        }));
    });
}
