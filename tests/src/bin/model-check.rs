//! Runs the model checker with larger bounds than the tests use.

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use plumeria_tests::model::protocol::Protocol;
use plumeria_tests::model::search::{Bounds, Report, explore};
use plumeria_tests::model::{Grain, PaxosBounds, PaxosModel, PaxosMutant, Scene, ViewBounds, ViewModel};

/// Checks every schedule within the given bounds.
#[derive(Debug, Parser)]
struct Arguments {
    /// Model to check.
    #[arg(value_enum)]
    model: Model,
    /// Largest number of steps from the start.
    #[arg(long, default_value_t = usize::MAX)]
    depth: usize,
    /// Largest number of states. A million states need about 300 MB.
    #[arg(long, default_value_t = 10_000_000)]
    states: usize,
    /// Number of members or acceptors.
    #[arg(long, default_value_t = 3)]
    members: usize,
    /// Highest view, or number of Paxos instances.
    #[arg(long)]
    views: Option<u64>,
    /// Highest round of a ballot.
    #[arg(long, default_value_t = 1)]
    rounds: u64,
    /// The proposer that owns round 0, counted from 1.
    #[arg(long)]
    owner: Option<u64>,
    /// Number of proposers.
    #[arg(long, default_value_t = 2)]
    proposers: usize,
    /// Number of commands.
    #[arg(long, default_value_t = 1)]
    commands: u8,
    /// Number of process crashes.
    #[arg(long, default_value_t = 0)]
    crashes: u8,
    /// Number of lost stores.
    #[arg(long, default_value_t = 0)]
    losses: u8,
    /// Number of delayed writes.
    #[arg(long, default_value_t = 0)]
    holds: u8,
    /// Number of times that all timers expire at once.
    #[arg(long, default_value_t = 0)]
    longs: u8,
    /// Number of requested hand-overs.
    #[arg(long, default_value_t = 0)]
    hand_overs: u8,
    /// Steps that are combined: 0 prevotes, 1 also the decision of a view, 2 also the choice of its
    /// log.
    #[arg(long, default_value_t = 1)]
    grain: u8,
    /// Start state.
    #[arg(long, value_enum, default_value_t = InitialState::Serving)]
    scene: InitialState,
    /// Number of members that an operator removes.
    #[arg(long, default_value_t = 0)]
    removals: u8,
    /// Number of members whose stores an operator declares lost.
    #[arg(long, default_value_t = 0)]
    replacements: u8,
    /// Only these members crash, delay writes or lose their stores. Default: all.
    #[arg(long, value_delimiter = ',')]
    frail: Vec<u16>,
    /// Omit heartbeats.
    #[arg(long)]
    quiet: bool,
    /// Bug to inject.
    #[arg(long)]
    mutant: Option<String>,
    /// Check only statements about all members together, not about single messages.
    #[arg(long)]
    lenient: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Model {
    Paxos,
    Views,
    Quorums,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum InitialState {
    /// View 1 serves.
    Serving,
    /// The last of three is a witness.
    Witness,
    /// A new member copies the state.
    Rejoining,
    /// A new member is listed in a view that has not started.
    Relisted,
    /// A learner is listed.
    Growing,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let bounds = Bounds { depth: arguments.depth, states: arguments.states };
    let report = match arguments.model {
        Model::Quorums => return quorums(arguments.members),
        Model::Paxos => explore(&PaxosModel { bounds: paxos(&arguments) }, bounds),
        Model::Views => {
            let model = ViewModel::new(views(&arguments));
            for member in model.start().0 {
                println!("start: {}", model.describe(&member));
            }
            explore(&model, bounds)
        }
    };
    print(&report);
    if report.violation.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn quorums(most: usize) -> ExitCode {
    use plumeria_tests::model::{BrokenRule, check_quorums};
    for without in [
        BrokenRule::Nothing,
        BrokenRule::CommittedBarrier,
        BrokenRule::BarrierHeld,
        BrokenRule::InSyncAcks,
        BrokenRule::VotersOnly,
    ] {
        let found = check_quorums(3.min(most), most, without);
        println!("without {without:?}: {} rows, {} successions", found.rows, found.successions);
        for line in found.violation.into_iter().flatten() {
            println!("    {line}");
        }
    }
    ExitCode::SUCCESS
}

fn paxos(arguments: &Arguments) -> PaxosBounds {
    PaxosBounds {
        nodes: arguments.members,
        proposers: arguments.proposers,
        rounds: arguments.rounds,
        owner: arguments.owner,
        instances: arguments.views.unwrap_or(1),
        crashes: arguments.crashes,
        losses: arguments.losses,
        holds: arguments.holds,
        is_strict: !arguments.lenient,
        mutant: arguments.mutant.as_deref().map(paxos_mutant),
    }
}

fn paxos_mutant(name: &str) -> PaxosMutant {
    PaxosMutant::from_str(name, false).expect("one of PaxosMutant, such as hides-votes")
}

fn views(arguments: &Arguments) -> ViewBounds {
    let mut bounds = ViewBounds {
        scene: match arguments.scene {
            InitialState::Serving => Scene::Serving { members: arguments.members },
            InitialState::Witness => Scene::Witness,
            InitialState::Rejoining => Scene::Rejoining,
            InitialState::Relisted => Scene::Relisted,
            InitialState::Growing => Scene::Growing,
        },
        views: arguments.views.unwrap_or(3),
        rounds: arguments.rounds,
        grain: [Grain::Fine, Grain::Election, Grain::Start][usize::from(arguments.grain.min(2))],
        commands: arguments.commands,
        crashes: arguments.crashes,
        losses: arguments.losses,
        holds: arguments.holds,
        longs: arguments.longs,
        hand_overs: arguments.hand_overs,
        removals: arguments.removals,
        replacements: arguments.replacements,
        frail: if arguments.frail.is_empty() {
            u16::MAX
        } else {
            arguments.frail.iter().fold(0, |set, member| set | 1 << (member - 1))
        },
        beats: !arguments.quiet,
        ..ViewBounds::default()
    };
    bounds.rules.is_strict = !arguments.lenient;
    #[cfg(feature = "mutants")]
    if let Some(name) = &arguments.mutant {
        let known = rsm::mutant::MUTANTS.iter().find(|(known, _)| known == name);
        bounds.rules.mutant = Some(known.expect("one of rsm::mutant").1);
    }
    bounds
}

fn print(report: &Report) {
    println!(
        "{} states, {} steps, depth {}, {} local states, {} messages and facts, {:.1} s, {} MB{}",
        report.states,
        report.transitions,
        report.depth,
        report.locals,
        report.items,
        report.seconds,
        memory_mb(),
        if report.is_exhaustive { "; all states within the bounds" } else { "; stopped by the bound" }
    );
    if let Some((rule, trace)) = &report.violation {
        println!("VIOLATED: {rule}");
        for line in trace {
            println!("{line}");
        }
    }
}

/// Peak memory of this process.
fn memory_mb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) / 1024
}
