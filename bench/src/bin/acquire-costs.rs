//! Counts the costs of an acquire, with three members in this process. Counts are less sensitive to machine load than
//! timings are. `tests/acquire_costs.rs` compares them with the recorded values.

use std::alloc::System;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode};
use lock_server::{Server, ServerSettings};
use plumeria_tests::lab::{Checked, Cluster, Failure};
use plumeria_tests::program;
use rsm::{Kind, MemberId, NodeSettings};
use rustix::process::{Signal, getpid, kill_process};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Acquires before the counted ones. They fill the caches of the allocator and of the connections.
const WARM_UP: u32 = 50;
/// Acquires that are counted together. The cheapest group is the result, because it contains the
/// least background work of the members.
const GROUP: u32 = 25;
/// Port of the first member. Each cluster has an address of its own.
const PORT: u16 = 7100;
const MEMBERS: u64 = 3;

/// Prints the allocations and wake-ups of an acquire.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of acquires.
    #[arg(long, default_value_t = 500)]
    acquires: u32,
    /// Acquire the same cached lock each time, not a new lock from the servers.
    #[arg(long)]
    cached: bool,
    /// Send this process two signals before each acquire. They have no effect, but a tracer sees them
    /// and can count what an acquire does.
    #[arg(long)]
    mark: bool,
}

fn main() -> ExitCode {
    program::exit_code("acquire-costs", run(&Arguments::parse()))
}

fn run(arguments: &Arguments) -> Checked<()> {
    let dir = tempfile::tempdir()?;
    let client = block_on(LockClient::builder(start(dir.path())?).connect())?;
    let lock = client.lock("cached")?;
    let acquire = |number: u32| {
        if arguments.cached {
            block_on(lock.acquire(Mode::Exclusive)).map(drop)
        } else {
            block_on(client.acquire(format!("new/{number}"), Mode::Exclusive)).map(drop)
        }
    };
    (0..WARM_UP).try_for_each(acquire)?;
    let mut allocations = f64::INFINITY;
    let mut woken = f64::INFINITY;
    for group in 0..arguments.acquires.div_ceil(GROUP) {
        let first = WARM_UP + group * GROUP;
        let before = wake_ups()?;
        let allocated = Region::new(ALLOCATOR);
        for number in first..first + GROUP {
            if arguments.mark {
                mark()?;
                mark()?;
            }
            acquire(number)?;
        }
        let allocated = allocated.change().allocations + allocated.change().reallocations;
        allocations = allocations.min(allocated as f64 / f64::from(GROUP));
        woken = woken.min((wake_ups()? - before) as f64 / f64::from(GROUP));
    }
    println!("allocations {allocations}\nwake-ups {woken}");
    // The members stop when the process exits.
    Ok(block_on(client.close())?)
}

fn mark() -> Checked<()> {
    kill_process(getpid(), Signal::WINCH).map_err(|error| Failure::Wrong(error.to_string()))
}

/// Starts three members in this process, and returns their addresses.
fn start(dir: &Path) -> Checked<Vec<String>> {
    let host = Cluster::loopback(MEMBERS)?[&1].host;
    let addresses: Vec<String> = (1..=MEMBERS).map(|member| format!("{host}:{}", u64::from(PORT) + member)).collect();
    let mut members = Vec::new();
    for (id, address) in (1..).zip(&addresses) {
        let endpoint = address.parse().map_err(|error| Failure::Wrong(format!("{error}")))?;
        members.push((MemberId(id), endpoint, Kind::Replica));
    }
    for (id, endpoint, _) in members.clone() {
        let data = dir.join(id.0.to_string());
        let mut node = NodeSettings::new(id, "costs", members.clone(), data);
        node.allow_volatile = true;
        let settings = ServerSettings {
            node,
            listen: endpoint,
            listen_anywhere: false,
            metrics_listen: None,
            log_format: Default::default(),
            otlp_endpoint: None,
            test_control: None,
        };
        std::thread::Builder::new().name(format!("member-{}", id.0)).spawn(move || serve(settings))?;
    }
    Ok(addresses)
}

/// Runs a member as the program does, on a runtime with one thread.
fn serve(settings: ServerSettings) {
    let served = program::runtime().and_then(|runtime| {
        runtime.block_on(async {
            let server = Server::start(settings).await.map_err(|error| error.to_string())?;
            server.wait().await
        })
    });
    if let Err(line) = served {
        eprintln!("acquire-costs: a member ended: {line}");
    }
}

/// How often the threads of this process went to sleep, and so had to be woken.
fn wake_ups() -> Checked<u64> {
    let mut sum = 0;
    for thread in std::fs::read_dir("/proc/self/task")? {
        // A thread may have exited in the meantime.
        let status = std::fs::read_to_string(thread?.path().join("status")).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        sum += line.and_then(|count| count.trim().parse::<u64>().ok()).unwrap_or_default();
    }
    Ok(sum)
}
