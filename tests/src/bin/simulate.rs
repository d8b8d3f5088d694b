//! Runs seeds of the simulator and reports the failed ones.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use plumeria_tests::program::exit_code;
use plumeria_tests::simulator::{
    Counters, Durability, InjectedBug, Options, Outcome, Scenario, Violation, Workload, branch_seeds,
    injected_bug_seeds, mutants, report, run,
};

/// Simulates whole clusters, one for each seed.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Take the first seed from the time of day, and print it.
    #[arg(long, conflicts_with = "first")]
    new_seeds: bool,
    /// Number of members, instead of the seed's choice.
    #[arg(long)]
    members: Option<usize>,
    /// Workload, instead of the seed's choice: register, kv or locks.
    #[arg(long)]
    workload: Option<Workload>,
    /// What stores survive, instead of the seed's choice: durable (everything), memory (the end of
    /// the process), process (nothing) or ring (also the loss of a host, through a copy on another
    /// host).
    #[arg(long, value_name = "MODE")]
    durability: Option<Durability>,
    /// Damage most media at once in every run.
    #[arg(long)]
    damage_many: bool,
    /// Let the primary hang, without other faults, while this many clients use locks.
    #[arg(long, value_name = "CLIENTS", conflicts_with_all = ["members", "workload", "durability", "damage_many"])]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    hung_primary: Option<u16>,
    /// Also break the connections of the hung primary, and let the next one take connections slowly.
    #[arg(long, requires = "hung_primary")]
    storm: bool,
    /// Run this sequence of faults instead of random ones.
    #[arg(long, conflicts_with_all = ["members", "workload", "durability", "damage_many", "hung_primary"])]
    scenario: Option<Scenario>,
    /// Run only this seed and print its trace.
    #[arg(long, value_name = "SEED")]
    trace: Option<u64>,
    /// Inject this bug and run seeds until its checker catches it.
    #[arg(long, value_name = "NAME")]
    mutant: Option<String>,
    /// Inject each bug in turn and print how fast it is caught.
    #[arg(long)]
    mutants: bool,
    /// Update the lists of seeds that `cargo test` uses in this directory, normally tests/suites.
    #[arg(long, value_name = "DIR")]
    write_test_seeds: Option<PathBuf>,
    /// Number of searches for each injected bug. The table shows the median.
    #[arg(long, default_value_t = 3)]
    starts: u64,
    /// Number of seeds after which an injected bug counts as missed.
    #[arg(long, default_value_t = 3_000)]
    max_seeds: u64,
    /// Stop after this many failures.
    #[arg(long, default_value_t = 5)]
    failures: u64,
}

/// Distance between the first seeds of the searches for an injected bug.
const START_STEP: u64 = 1_000_000;

/// The range from which the seeds for the rare branches are chosen.
const BRANCH_RANGE: std::ops::RangeInclusive<u64> = 401..=1200;

fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    if arguments.new_seeds {
        arguments.first = new_seed();
        println!("first seed {}", arguments.first);
    }
    if arguments.mutants {
        return print_detection_table(arguments.starts.max(1), arguments.max_seeds);
    }
    if let Some(dir) = &arguments.write_test_seeds {
        let written = write_test_seeds(dir, arguments.max_seeds);
        return exit_code("simulate", written.map_err(|error| format!("{}: {error}", dir.display())));
    }
    let bug = arguments.mutant.as_deref().and_then(InjectedBug::named);
    if let Some(name) = &arguments.mutant
        && bug.is_none()
    {
        let names: Vec<&str> = mutants().iter().map(|bug| bug.name).collect();
        eprintln!("{name} is not a bug that this build can inject; choose one of: {}", names.join(", "));
        return ExitCode::from(2);
    }
    let needed = bug.map(|bug| bug.options()).unwrap_or_default();
    let options = Options {
        members: arguments.members,
        workload: arguments.workload.or(needed.workload),
        durability: arguments.durability.or(needed.durability),
        damage_many: arguments.damage_many,
        scenario: arguments.scenario.or(needed.scenario),
        storm: arguments.storm || needed.storm,
        hung_primary: arguments.hung_primary.map(usize::from).or(needed.hung_primary),
        mutant: needed.mutant,
        trace_lines: 0,
    };
    match (arguments.trace, bug) {
        (Some(seed), _) => print_trace(seed, &options),
        (None, Some(bug)) => catch_bug(&bug, arguments.first, arguments.max_seeds, &options),
        (None, None) => run_all(&arguments, &options),
    }
}

#[expect(clippy::disallowed_methods, reason = "a soak run is to differ from the last one")]
fn new_seed() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

fn write_test_seeds(dir: &Path, max_seeds: u64) -> std::io::Result<()> {
    let lines = |lines: Vec<String>| lines.join("\n") + "\n";
    let former = |file| fs::read_to_string(dir.join(file)).unwrap_or_default();
    let bugs = injected_bug_seeds(&former("injected-bug-seeds.txt"), max_seeds);
    let bugs = bugs.into_iter().map(|(name, seed)| format!("{name} {seed}")).collect();
    fs::write(dir.join("injected-bug-seeds.txt"), lines(bugs))?;
    let listed = former("branch-seeds.txt");
    let seeds = listed.lines().filter_map(|seed| seed.parse().ok()).chain(BRANCH_RANGE);
    let branches = branch_seeds(seeds).into_iter().map(|seed| seed.to_string()).collect();
    fs::write(dir.join("branch-seeds.txt"), lines(branches))
}

/// Prints how fast each injected bug is caught.
fn print_detection_table(starts: u64, max_seeds: u64) -> ExitCode {
    println!("| injected bug | checker | seeds | seconds | caught as |\n|---|---|---|---|---|");
    let mut escaped = 0;
    for bug in mutants() {
        let name = bug.name;
        let options = bug.options();
        let mut hunts: Vec<_> =
            (0..starts).map(|start| search_for_bug(&bug, 1 + start * START_STEP, max_seeds, &options)).collect();
        hunts.sort_by(|one, other| one.seconds.total_cmp(&other.seconds));
        let median = &hunts[hunts.len() / 2];
        let checker = bug.checker.unwrap_or("any");
        match median.caught.as_ref().and_then(|outcome| outcome.failure.as_ref()) {
            Some(Violation { rule, .. }) => {
                println!("| `{name}` | {checker} | {} | {:.1} | {rule} |", median.seeds, median.seconds);
            }
            None => {
                escaped += 1;
                println!("| `{name}` | {checker} | more than {} | {:.1} | |", median.seeds, median.seconds);
            }
        }
    }
    if escaped == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Result of a search.
struct SearchResult {
    seeds: u64,
    seconds: f64,
    /// The run that caught it.
    caught: Option<Outcome>,
}

#[expect(clippy::disallowed_methods, reason = "the time to detection is measured")]
fn search_for_bug(bug: &InjectedBug, start: u64, max_seeds: u64, options: &Options) -> SearchResult {
    let started = Instant::now();
    let seeds = start..start.saturating_add(max_seeds);
    let caught = seeds.map(|seed| run(seed, options)).find(|outcome| bug.is_caught_in(outcome));
    let seeds = caught.as_ref().map_or(max_seeds, |outcome| outcome.seed + 1 - start);
    SearchResult { seeds, seconds: started.elapsed().as_secs_f64(), caught }
}

/// Runs seeds until the injected bug is caught.
fn catch_bug(bug: &InjectedBug, start: u64, max_seeds: u64, options: &Options) -> ExitCode {
    let SearchResult { seeds, seconds, caught } = search_for_bug(bug, start, max_seeds, options);
    match caught {
        Some(outcome) => {
            println!(
                "{}

caught by seed {}, after {seeds} seeds and {seconds:.1} s",
                report(&outcome, options),
                outcome.seed
            );
            ExitCode::SUCCESS
        }
        None => {
            println!("not caught by {seeds} seeds in {seconds:.1} s; --max-seeds allows more");
            ExitCode::FAILURE
        }
    }
}

fn print_excluded_loss(outcome: &Outcome) {
    if let Some(loss) = &outcome.excluded_loss {
        println!("seed {} ends with a loss beyond the guarantees: {loss}", outcome.seed);
    }
}

fn print_trace(seed: u64, options: &Options) -> ExitCode {
    let outcome = run(seed, &Options { trace_lines: usize::MAX, ..options.clone() });
    let mut out = std::io::stdout().lock();
    // The reader may close the pipe early, as `head` does.
    let is_read = outcome.trace.iter().all(|line| writeln!(out, "{line}").is_ok());
    drop(out);
    match outcome.failure {
        Some(_) if !is_read => ExitCode::FAILURE,
        None if !is_read => ExitCode::SUCCESS,
        Some(violation) => {
            println!("VIOLATED: {}: {}", violation.rule, violation.detail);
            ExitCode::FAILURE
        }
        None => {
            print_excluded_loss(&outcome);
            println!("no violation in {} events", outcome.events);
            ExitCode::SUCCESS
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the speed of the simulator itself is measured")]
fn run_all(arguments: &Arguments, options: &Options) -> ExitCode {
    let started = Instant::now();
    let mut counters = Counters::default();
    let mut events = 0;
    let mut simulated_us = 0;
    let mut failures = 0;
    let mut runs = 0;
    for seed in arguments.first..arguments.first.saturating_add(arguments.seeds) {
        let outcome = run(seed, options);
        counters.merge(&outcome.counters);
        events += outcome.events;
        simulated_us += outcome.simulated_us;
        runs += 1;
        print_excluded_loss(&outcome);
        if outcome.failure.is_some() {
            failures += 1;
            println!(
                "seed {seed} ({}, {} members): {}\n",
                outcome.workload,
                outcome.members,
                report(&outcome, options)
            );
            if failures >= arguments.failures {
                break;
            }
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    for (name, times) in counters.iter() {
        println!("{times:>12} {name}");
    }
    for name in counters.missed() {
        println!("       never {name}");
    }
    let hours = simulated_us as f64 / 3.6e9;
    println!(
        "{runs} seeds, {failures} failed; {events} events in {seconds:.1} s, {:.0} a second; {hours:.2} hours were simulated, {:.0} in \
         an hour of one core",
        events as f64 / seconds,
        hours * 3600.0 / seconds
    );
    let count = |name: &str| counters.get(name);
    println!(
        "{} crashes, {} view changes, {} snapshots, {} changes of members; {} sessions, {} expiries, {} grants, {} hand-overs of locks",
        count("crashes"),
        count("view changes"),
        count("snapshots"),
        count("members added") + count("members removed"),
        count("sessions opened"),
        count("expiries"),
        count("grants"),
        count("hand-overs of locks"),
    );
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
