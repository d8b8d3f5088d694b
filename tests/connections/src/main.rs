//! Holds a client to one standard: **it keeps every lock that a naive client, which only redials, would keep.**
//!
//! Each seed generates a [`scenario`]: a route to the cluster, scarce resources, a history and faults. The scenario is
//! run with [`naive`] holders and with [`real`] ones, and the [`verdict`] compares the results. Only the members'
//! behaviour towards clients matters here, so they are modelled ([`cluster`], [`answers`]) and a seed runs in
//! milliseconds. The other client libraries [`replay`] a seed over real sockets.
//!
//! The model does not account for CPU time, so it cannot reveal overload. `bench/run failover` and `tests/balancers`
//! use real members.

mod address;
mod answers;
mod balancer;
mod cluster;
#[cfg(test)]
mod injected_bugs;
mod naive;
mod network;
mod real;
mod replay;
mod run;
mod scenario;
mod verdict;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use futures::StreamExt;

use crate::address::Site;
use crate::network::Record;
use crate::run::{Kind, run};
use crate::scenario::Scenario;

/// Maximum number of drivers that run at a time. They are idle for most of a scenario.
const DRIVERS_MAX: usize = 20;

/// Checks that a client keeps every lock that a naive client keeps, in generated networks with generated faults.
#[derive(Parser)]
struct Options {
    /// First seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Number of seeds. Those in which a naive client loses a lock are skipped, and do not count.
    #[arg(long, default_value_t = 300)]
    seeds: usize,
    /// Test the library behind this conformance driver, in real time. Seeds with several holders or a limit on file
    /// descriptors are then skipped too.
    #[arg(long, value_name = "FILE")]
    driver: Option<PathBuf>,
    /// Print each event.
    #[arg(long)]
    trace: bool,
}

fn main() -> ExitCode {
    let Options { first, seeds, driver, trace } = Options::parse();
    let scenarios = (first..).map(|seed| (seed, Scenario::draw(seed)));
    let possible = scenarios.filter(|(_, scenario)| driver.is_none() || replay::is_replayable(scenario));
    let chosen = possible.filter(|(_, scenario)| verdict::is_survivable(scenario)).take(seeds);
    let failed = match &driver {
        Some(driver) => replay_all(chosen, driver, trace),
        None => chosen.filter(|(seed, scenario)| !passes(*seed, scenario, &run(scenario, Kind::Real, trace))).count(),
    };

    println!("seeds: {} passed, {failed} failed", seeds - failed);
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the number of failures.
#[tokio::main(flavor = "current_thread")]
async fn replay_all(scenarios: impl Iterator<Item = (u64, Scenario)>, driver: &Path, traces: bool) -> usize {
    // Select the scenarios up front, because doing so later would delay the replays.
    let scenarios: Vec<_> = scenarios.collect();
    let replays = scenarios.iter().enumerate().map(async |(index, (seed, scenario))| {
        // Build an address that no other run on this machine uses.
        let [.., high, low] = std::process::id().to_be_bytes();
        let site = Site(Ipv4Addr::new(127, high.max(1), low, (index % 250 + 1) as u8));
        let records = replay::replay(scenario, driver, site, traces).await;
        (*seed, scenario, records.unwrap_or_else(|error| panic!("seed {seed} with {}: {error}", driver.display())))
    });
    let results: Vec<_> = futures::stream::iter(replays).buffer_unordered(DRIVERS_MAX).collect().await;
    results.iter().filter(|(seed, scenario, records)| !passes(*seed, scenario, records)).count()
}

/// Prints the reason for a failure.
fn passes(seed: u64, scenario: &Scenario, records: &[Record]) -> bool {
    let Err(failure) = verdict::judge(scenario, records) else { return true };
    println!("seed {seed}: {failure}\n    {scenario:?}\n    repeat it with --first {seed} --seeds 1 --trace");
    false
}
