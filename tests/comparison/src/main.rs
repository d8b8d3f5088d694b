//! Measures Plumeria beside etcd, ZooKeeper and lower bounds.
//!
//! Each round starts all systems in turn, with three new members on loopback, and runs the same
//! workload on each (`workload.rs`). The lower bounds are measured in the same round
//! (`round_trip.rs`, `cached.rs`). Then follows how Plumeria's figures change with its size
//! (`growth.rs`). `tests/plot-comparison` makes the tables and the plot from the output.
//!
//! # Limits of this implementation
//!
//! - All members and clients share one machine and its disk.
//! - If the leader fails, the benchmark gives clients of etcd and ZooKeeper the other members, and
//!   repeats requests without an answer after 100 ms. With their default settings, these clients
//!   take longer. Plumeria's client does both itself.
#![expect(
    clippy::disallowed_methods,
    reason = "a benchmark runs real processes in real time; the bans are for the simulator"
)]

mod alone;
mod cached;
mod cluster;
mod growth;
mod results;
mod round_trip;
mod systems;
mod workload;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use rustix::process::Signal;
use test_cluster::machine::Machine;
use serde::Serialize;

use crate::alone::Alone;
use crate::cached::cached;
use crate::cluster::Cluster;
use crate::results::Results;
use crate::round_trip::{Storing, round_trip, store};
use crate::systems::{Etcd, Plumeria, System, ZooKeeper};
use crate::workload::{gap, hand_overs, latency, runtime, throughput};

/// Measures Plumeria beside etcd, ZooKeeper and lower bounds. tests/bench builds and starts this.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    part: Option<Part>,
    /// Number of rounds.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Measure for a fraction of the time, to see whether everything works.
    #[arg(long)]
    quick: bool,
    /// Directory with etcd and ZooKeeper, as tests/fetch-peers fills it.
    #[arg(long, default_value = "target/peers")]
    peers: PathBuf,
    /// Directory for the members' data. It must be on a disk.
    #[arg(long, default_value = "target")]
    data: PathBuf,
    /// Directory on tmpfs, as a substitute for persistent memory.
    #[arg(long, default_value = "/dev/shm")]
    memory: PathBuf,
    /// File for the results.
    #[arg(long, default_value = "target/comparison.jsonl")]
    out: PathBuf,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// One process of the lower bound.
    #[command(hide = true)]
    Storing(Storing),
    /// Runs one workload on Plumeria alone, for a profiler.
    Alone(Alone),
}

/// Place, time and extent of a run.
#[derive(Debug, Serialize)]
struct Run {
    #[serde(flatten)]
    machine: Machine,
    rounds: u32,
    /// Duration of each measurement.
    seconds: f64,
    /// Number of locks in the measurement with many.
    many_locks: u64,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    match &arguments.part {
        Some(Part::Storing(storing)) => store(storing),
        Some(Part::Alone(alone)) => alone.run(&plumeria()?),
        None => measure(&arguments),
    }
}

struct Plan {
    plumeria: Plumeria,
    etcd: Option<Etcd>,
    zookeeper: Option<ZooKeeper>,
    /// Directory on a disk.
    disk: PathBuf,
    /// Directory in memory.
    memory: Option<PathBuf>,
    time: Duration,
    many_locks: u64,
    /// Whether the leader also hangs. ZooKeeper needs more than 10 s to notice that.
    with_hangs: bool,
}

fn measure(arguments: &Arguments) -> Result<()> {
    let (millis, many_locks) = if arguments.quick { (100, 5000) } else { (2000, 1_000_000) };
    let memory = arguments.memory.is_dir().then(|| arguments.memory.clone());
    if memory.is_none() {
        println!("SKIPPED: measurements in memory (no {})", arguments.memory.display());
    }
    let plan = Plan {
        plumeria: plumeria()?,
        etcd: etcd(&arguments.peers),
        zookeeper: zookeeper(&arguments.peers),
        disk: arguments.data.canonicalize().with_context(|| arguments.data.display().to_string())?,
        memory,
        time: Duration::from_millis(millis),
        many_locks,
        with_hangs: !arguments.quick,
    };
    let run = Run { machine: Machine::look(), rounds: arguments.rounds, seconds: plan.time.as_secs_f64(), many_locks };
    let file = File::create(&arguments.out).with_context(|| arguments.out.display().to_string())?;
    let mut results = Results::new(file, &run)?;
    for round in 1..=arguments.rounds {
        results.round = round;
        plan.round(&mut results)?;
    }
    Ok(())
}

impl Plan {
    fn round(&self, results: &mut Results) -> Result<()> {
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        results.add("latency_ms", "bound", ms(round_trip(Some(&self.disk), self.time)?))?;
        self.measure(&self.plumeria, "plumeria", &self.disk, results)?;
        if let Some(memory) = &self.memory {
            results.add("latency_ms", "bound-in-memory", ms(round_trip(None, self.time)?))?;
            self.measure(&self.plumeria, "plumeria-in-memory", memory, results)?;
        }
        if let Some(etcd) = &self.etcd {
            self.measure(etcd, "etcd", &self.disk, results)?;
        }
        if let Some(zookeeper) = &self.zookeeper {
            self.measure(zookeeper, "zookeeper", &self.disk, results)?;
        }
        self.cached(results)?;
        let (runtime, plumeria, disk) = (runtime()?, &self.plumeria, &self.disk);
        let five = runtime.block_on(growth::five_members(plumeria, disk, self.time))?;
        results.add("acquires_per_s", "five-members", five)?;
        results.add("acquires_per_s", "one-core", growth::one_core(plumeria, disk, self.time)?)?;
        let (thread, time_us) = runtime.block_on(growth::busiest_thread(plumeria, disk, self.time))?;
        results.add("busiest_thread_us", &thread, time_us)?;
        runtime.block_on(growth::held_locks(plumeria, disk, self.time, self.many_locks, results))
    }

    /// Runs the same measurements on any system.
    fn measure<S: System>(&self, system: &S, name: &str, dir: &Path, results: &mut Results) -> Result<()> {
        let runtime = runtime()?;
        let mut cluster = runtime.block_on(Cluster::start(system, dir, 3)).context(name.to_owned())?;
        let endpoints = cluster.endpoints();
        // The first run is not counted. It lets a virtual machine compile its code.
        throughput::<S::Client>(&endpoints, self.time)?;
        let latency = runtime.block_on(latency::<S::Client>(&endpoints, self.time))?;
        results.add("latency_ms", name, latency.as_secs_f64() * 1e3)?;
        results.add("acquires_per_s", name, throughput::<S::Client>(&endpoints, self.time)?)?;
        results.add("hand_overs_per_s", name, hand_overs::<S::Client>(&endpoints, self.time)?)?;
        let signals = [("gap_hung_ms", Signal::STOP), ("gap_killed_ms", Signal::KILL)];
        for (figure, signal) in signals.into_iter().skip(usize::from(!self.with_hangs)) {
            let gap = runtime.block_on(gap::<S::Client>(&mut cluster, signal))?;
            results.add(figure, name, gap.as_secs_f64() * 1e3)?;
        }
        Ok(())
    }

    fn cached(&self, results: &mut Results) -> Result<()> {
        let runtime = runtime()?;
        let cluster = runtime.block_on(Cluster::start(&self.plumeria, &self.disk, 3))?;
        let cores = std::thread::available_parallelism()?.get();
        for (figure, threads) in [("cached_ns", 1), ("cached_on_all_cores_ns", cores)] {
            let cached = runtime.block_on(cached(&cluster.endpoints(), threads, self.time))?;
            results.add(figure, "plumeria", cached.lock_ns)?;
            results.add(figure, "bound", cached.bound_ns)?;
        }
        Ok(())
    }
}

fn plumeria() -> Result<Plumeria> {
    Ok(Plumeria { server: std::env::current_exe()?.with_file_name("compared-lock-server") })
}

fn etcd(peers: &Path) -> Option<Etcd> {
    let server = peers.join("etcd/etcd");
    if !server.exists() {
        println!("SKIPPED: etcd (no {}; run tests/fetch-peers)", server.display());
        return None;
    }
    Some(Etcd { server })
}

fn zookeeper(peers: &Path) -> Option<ZooKeeper> {
    let jars = peers.join("zookeeper");
    let missing = match Command::new("java").arg("-version").stderr(Stdio::null()).status() {
        Ok(status) if status.success() && jars.join("zookeeper.jar").exists() => {
            return Some(ZooKeeper { jars });
        }
        Ok(status) if status.success() => format!("no {}; run tests/fetch-peers", jars.display()),
        _ => "no java; install a Java runtime".to_owned(),
    };
    println!("SKIPPED: ZooKeeper ({missing})");
    None
}
