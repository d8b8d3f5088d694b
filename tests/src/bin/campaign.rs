//! Runs the fault campaign. See [`plumeria_tests::campaign`].

#![expect(
    clippy::disallowed_methods,
    reason = "these tests run real processes in real time; the bans are for the simulator"
)]

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Parser, Subcommand};
use plumeria_tests::campaign::{
    ClientSettings, Entered, Fault, KillLoops, Languages, RandomOperator, Report, RoundSettings, Testbed, enter,
    run_calm_client, run_client, run_round,
};
use plumeria_tests::lab::has_shared_memory;
use plumeria_tests::program;
use rsm::Durability;
use tokio::signal::unix::{SignalKind, signal};

const FALL_BACK_MINUTES: f64 = 0.5;

/// Starts clusters one after the other, injects faults, and checks what clients were granted.
///
/// `tests/scripts/campaign bank --help` describes the workload with a real PostgreSQL.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    role: Option<Role>,
    /// Duration in minutes.
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Number of rounds, instead of a duration.
    #[arg(long, conflicts_with = "minutes")]
    rounds: Option<u64>,
    /// Duration of the faults in each round, in seconds.
    #[arg(long, default_value_t = 40)]
    round_seconds: u64,
    /// Number of members: 1 to 5. Random by default.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=5))]
    members: Option<u64>,
    /// Whether the last of three or more members is a witness. Random by default.
    #[arg(long)]
    witness: Option<bool>,
    /// Durability mode: nvm, full-ss, epoch-ss or ring. Random by default.
    #[arg(long, value_name = "MODE")]
    durability: Option<Durability>,
    /// Whether the cluster has TLS, access rules and quotas. Random by default.
    #[arg(long)]
    tls: Option<bool>,
    /// Network threads of each member: 0 to 8. Random by default.
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=8))]
    network_threads: Option<u8>,
    /// Let each client reach the members only through a load balancer.
    #[arg(long)]
    one_address: bool,
    /// Inject only these faults. The restore faults run only if listed here, and need three members with logs on disk.
    #[arg(long, value_delimiter = ',', value_enum)]
    only: Vec<Fault>,
    /// The lockctl under which commands run. By default, the one in the LOCK_BIN directory, or none.
    #[arg(long)]
    lockctl: Option<PathBuf>,
    /// Run without network namespaces. Members are killed and stopped, but not cut off.
    #[arg(long)]
    loopback: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
struct Common {
    /// Seed of the first round. Each following round of random faults uses the next number. Random by default.
    #[arg(long)]
    seed: Option<u64>,
    /// Print each fault. In kill loops, also what each member reports about its start.
    #[arg(long, short)]
    verbose: bool,
    /// Directory for the history, the list of faults and the logs of failed rounds.
    #[arg(long, default_value = "target/campaign-failures")]
    evidence: PathBuf,
    /// Lock server to test. By default, the one with break points beside this program.
    #[arg(long)]
    server: Option<PathBuf>,
    /// Directory with the drivers for Python, Node and Go, as tests/scripts/build-drivers fills it. By default,
    /// all clients use Rust.
    #[arg(long)]
    drivers: Option<PathBuf>,
    /// Program of tests/porcupine, which checks each history a second time.
    #[arg(long)]
    porcupine: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Role {
    /// A client process of the campaign.
    #[command(hide = true)]
    Client(ClientFlags),
    /// Kills members of a cluster under load in each durability mode. No acknowledged op may be lost.
    KillLoops(LoopFlags),
    /// Applies the procedures of the operator's manual in random order, while clients hold locks.
    Operator(RandomOperator),
}

#[derive(Debug, Args)]
struct LoopFlags {
    /// Test only these modes: nvm, full-ss, epoch-ss, ring.
    #[arg(long, value_delimiter = ',', value_name = "MODE")]
    durability: Vec<Durability>,
    #[command(flatten)]
    loops: KillLoops,
    /// Test all modes at the same time.
    #[arg(long)]
    together: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
struct ClientFlags {
    #[arg(long, value_delimiter = ',')]
    endpoints: Vec<String>,
    #[arg(long)]
    balanced: bool,
    #[arg(long)]
    calm: bool,
    #[arg(long)]
    name: String,
    #[arg(long)]
    seed: u64,
    #[arg(long)]
    lease_ms: u64,
    #[arg(long)]
    locks: u64,
    #[arg(long)]
    driver: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(Role::Client(ClientFlags { endpoints, balanced, calm, name, seed, lease_ms, locks, driver })) =
        arguments.role
    {
        let lease = Duration::from_millis(lease_ms);
        let settings = ClientSettings { endpoints, is_balanced: balanced, name, seed, lease, locks, driver };
        let run = if calm { run_calm_client } else { run_client };
        return match run(settings) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => report_error(&error.to_string()),
        };
    }
    let needs_space = match &arguments.role {
        Some(Role::Operator(operator)) => operator.child,
        role => role.is_none() && !arguments.loopback,
    };
    let space = match needs_space.then(enter) {
        Some(Entered::Inside(space)) => {
            for what in space.missing() {
                println!("SKIPPED: {what}");
            }
            Some(space)
        }
        Some(Entered::Impossible(why)) => {
            println!("SKIPPED: partitions, slow and lossy links, full disks: namespaces cannot be made here ({why})");
            None
        }
        None => None,
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_error(&format!("the runtime cannot start: {error}")),
    };
    runtime.block_on(async {
        let (mut interrupt, mut terminate) = match (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) {
            (Ok(interrupt), Ok(terminate)) => (interrupt, terminate),
            (Err(error), _) | (_, Err(error)) => return report_error(&error.to_string()),
        };
        let work = async {
            match &arguments.role {
                Some(Role::KillLoops(flags)) => kill_loops(flags).await,
                Some(Role::Operator(operator)) => operator.run(space).await,
                _ => run(&arguments, space).await,
            }
        };
        tokio::select! {
            ended = work => program::exit_code("campaign", ended),
            _ = interrupt.recv() => report_error("interrupted"),
            _ = terminate.recv() => report_error("asked to stop"),
        }
    })
}

impl Common {
    /// Settings of the first round, without any fault.
    fn settings(&self) -> Result<RoundSettings, String> {
        Ok(RoundSettings {
            server: program::server(self.server.as_deref())?,
            program: std::env::current_exe().map_err(|error| error.to_string())?,
            languages: self.drivers.as_deref().map(Languages::find).unwrap_or_default(),
            porcupine: self.porcupine.clone(),
            lockctl: None,
            seed: self.seed.unwrap_or_else(|| rand::random_range(0..1_000_000_000)),
            members: None,
            witness: None,
            durability: None,
            tls: Some(false),
            network_threads: Some(0),
            one_address: false,
            only: Vec::new(),
            fault_duration: Duration::ZERO,
            kill_loops: None,
            verbose: self.verbose,
            evidence: self.evidence.clone(),
        })
    }
}

/// Runs one round of kill loops in each mode.
async fn kill_loops(flags: &LoopFlags) -> Result<(), String> {
    let first = flags.common.settings()?;
    let mut modes = if flags.durability.is_empty() { Durability::ALL.to_vec() } else { flags.durability.clone() };
    if modes.contains(&Durability::Ring) && !has_shared_memory() {
        println!("SKIPPED: ring (no /dev/shm)");
        modes.retain(|mode| *mode != Durability::Ring);
    }
    let round = async |mode: &Durability| {
        let settings = RoundSettings {
            members: Some(3),
            witness: Some(false),
            durability: Some(*mode),
            kill_loops: Some(flags.loops),
            evidence: first.evidence.join(mode.to_string()),
            ..first.clone()
        };
        let outcome = run_round(&settings, &Testbed::Loopback).await;
        match &outcome {
            Ok(report) => println!("{mode}: {report}"),
            Err(violation) => {
                println!("VIOLATED: {}", violation.description);
                println!("repeat it with: {}", kill_loops_repeat_command(flags, first.seed, *mode));
                println!("evidence: {}", violation.evidence.display());
            }
        }
        outcome.is_ok()
    };
    println!("kill loops: seed {}", first.seed);
    let mut is_right = true;
    for group in modes.chunks(if flags.together { Durability::ALL.len() } else { 1 }) {
        is_right &= !futures::future::join_all(group.iter().map(&round)).await.contains(&false);
    }
    if !is_right {
        return Err("a round of the kill loops failed".into());
    }
    println!("kill loops: nothing acknowledged was lost");
    Ok(())
}

async fn run(arguments: &Arguments, space: Option<plumeria_tests::campaign::NamespaceFeatures>) -> Result<(), String> {
    let common = arguments.common.settings()?;
    let first = common.seed;
    let missing = common.languages.missing();
    if arguments.common.drivers.is_some() && !missing.is_empty() {
        println!("SKIPPED: clients in {} (no driver; tests/scripts/campaign builds them)", missing.join(", "));
    }
    let lockctl =
        arguments.lockctl.clone().or_else(|| Some(PathBuf::from(std::env::var_os("LOCK_BIN")?).join("lockctl")));
    if arguments.common.drivers.is_some() && lockctl.is_none() {
        println!("SKIPPED: commands under lockctl (pass --lockctl, or set LOCK_BIN)");
    }
    let testbed = match space {
        None => Testbed::Loopback,
        Some(space) => Testbed::in_namespaces(space, first).map_err(|failure| failure.to_string())?,
    };
    // Without namespaces most of the requested faults cannot be injected, so keep the run short.
    let fell_back = matches!(testbed, Testbed::Loopback) && !arguments.loopback;
    let minutes = if fell_back { arguments.minutes.min(FALL_BACK_MINUTES) } else { arguments.minutes };
    let until = Instant::now() + Duration::from_secs_f64(minutes * 60.0);
    let mut total = Report::default();
    println!("campaign: first seed {first}");
    for seed in first.. {
        let over = arguments.rounds.map_or(Instant::now() >= until, |rounds| total.rounds >= rounds);
        if over {
            break;
        }
        let settings = RoundSettings {
            seed,
            lockctl: lockctl.clone(),
            members: arguments.members,
            witness: arguments.witness,
            durability: arguments.durability,
            tls: arguments.tls,
            network_threads: arguments.network_threads,
            one_address: arguments.one_address,
            only: arguments.only.clone(),
            fault_duration: Duration::from_secs(arguments.round_seconds),
            ..common.clone()
        };
        match run_round(&settings, &testbed).await {
            Ok(report) => {
                println!("seed {seed}: {report}");
                total.add(&report);
            }
            Err(violation) => {
                println!("VIOLATED: {}", violation.description);
                println!("repeat it with: {}", repeat_command(arguments, &settings));
                println!("evidence: {}", violation.evidence.display());
                return Err("a round failed".into());
            }
        }
    }
    let is_silent = common.porcupine.is_some() && !total.porcupine.contains_key("linearizable");
    if total.rounds > 0 && (is_silent || total.undecided == total.rounds) {
        return Err(format!("a checker has decided no history. {total}"));
    }
    println!("campaign: no violation found. {total}");
    Ok(())
}

/// The command that reproduces one round's random choices.
fn repeat_command(arguments: &Arguments, round: &RoundSettings) -> String {
    // tests/scripts/campaign adds the drivers and lockctl, which affect a seed's random choices.
    let has_all_clients = arguments.common.drivers.is_some() && round.lockctl.is_some();
    let program = if has_all_clients { "tests/scripts/campaign" } else { "tests/scripts/run-program campaign" };
    let mut flags = format!(" --rounds 1 --seed {} --round-seconds {}", round.seed, arguments.round_seconds);
    if !has_all_clients {
        flags += &path_flag("--drivers", arguments.common.drivers.as_deref());
    }
    flags += &path_flag("--lockctl", round.lockctl.as_deref());
    flags += &path_flag("--server", arguments.common.server.as_deref());
    if let Some(members) = arguments.members {
        flags += &format!(" --members {members}");
    }
    if let Some(witness) = arguments.witness {
        flags += &format!(" --witness {witness}");
    }
    if let Some(mode) = arguments.durability {
        flags += &format!(" --durability {mode}");
    }
    if let Some(tls) = arguments.tls {
        flags += &format!(" --tls {tls}");
    }
    if let Some(threads) = arguments.network_threads {
        flags += &format!(" --network-threads {threads}");
    }
    if !arguments.only.is_empty() {
        let only: Vec<String> = arguments.only.iter().map(Fault::to_string).collect();
        flags += &format!(" --only {}", only.join(","));
    }
    if arguments.loopback {
        flags += " --loopback";
    }
    if arguments.one_address {
        flags += " --one-address";
    }
    format!("{program}{flags}")
}

/// The command that reproduces one mode's kill loops.
fn kill_loops_repeat_command(flags: &LoopFlags, seed: u64, mode: Durability) -> String {
    let KillLoops { kills, at_once } = flags.loops;
    let drivers = path_flag("--drivers", flags.common.drivers.as_deref());
    let server = path_flag("--server", flags.common.server.as_deref());
    format!(
        "tests/scripts/kill-loops --seed {seed} --durability {mode} --kills {kills} --at-once {at_once}{drivers}{server}"
    )
}

fn path_flag(flag: &str, path: Option<&Path>) -> String {
    path.map(|path| format!(" {flag} {}", path.display())).unwrap_or_default()
}

fn report_error(line: &str) -> ExitCode {
    eprintln!("campaign: {line}");
    ExitCode::FAILURE
}
