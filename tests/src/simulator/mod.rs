//! A whole cluster on one thread: cores, stores, clocks, network and clients, driven by one seed.
//!
//! A run has two halves. In the first half, faults happen. Processes crash and pause, stores are
//! lost, links break, messages are lost, duplicated and delayed, clocks differ and jump, and
//! machines are suspended. In the second half there are no faults, and the cluster must return to
//! normal: a primary serves, and all members are in sync with the same state. `invariants` are
//! checked all the time. The seed also chooses what is replicated and what clients do (`workload`).
//!
//! The stores are real. Records pass through the code of the log writer into the real log on a
//! simulated medium. A crash keeps any part of the data that was not flushed, and the real code
//! then opens the store (`store.rs`, `restarts.rs`). Members repair damaged logs with the help of
//! others (`repairs.rs`, `widespread.rs`). In the mode `ring`, hosts lose their memory (`ring.rs`).
//!
//! The product's cores decide whether a member uses its store, waits, or gives up its incarnation. If the
//! faults cause a loss that the guarantees exclude, the run ends and reports it ([`Outcome::excluded_loss`]).
//!
//! Each seed draws its own set of faults (`plan.rs`). In some runs, disks or links stay slow after the
//! other faults, and the cluster must serve in spite of that (`slowness.rs`). In others, members pause
//! briefly again and again (`short_pauses.rs`).
//!
//! # Limits of this implementation
//!
//! - Each medium is damaged in one or two places at a time.
//! - The caches of the operating system are simulated only as far as [`nvm_log::medium`] promises.
//! - Cores write no log lines, so blocked output is not simulated. A member that hangs in a log line
//!   looks like a paused one.
//! - Members' clocks jump only in runs without locks, because leases rely on monotonic clocks with
//!   about the right rate.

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

/// Options of a run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Number of members instead of the seed's choice.
    pub members: Option<usize>,
    /// Workload instead of the seed's choice.
    pub workload: Option<Workload>,
    /// Durability mode instead of the seed's choice.
    pub durability: Option<Durability>,
    /// Damages most media at once in every run.
    pub damage_many: bool,
    /// Number of lock clients for a run whose only fault is a primary that hangs.
    pub hung_primary: Option<usize>,
    /// The connections of that primary break, so that all clients search at once. The next primary takes
    /// connections slowly.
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
    /// Hash of the whole trace. Equal seeds have equal hashes.
    pub trace_hash: u64,
    /// Rare branches that were reached.
    pub counters: Counters,
    /// The violated invariant, if any.
    pub failure: Option<Violation>,
    /// The loss beyond the guarantees that has ended the run, if any.
    pub excluded_loss: Option<String>,
    /// Last lines of the trace.
    pub trace: Vec<String>,
}

thread_local! {
    /// Message of a panic in this thread's simulation. `None` outside of a simulation.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a seed. A panic of a core counts as a violation.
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

/// Report of a failed run: the violated invariant, the command that repeats it, and the end of the
/// trace.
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

/// Keeps the message of a panic inside a simulation instead of printing it.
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
