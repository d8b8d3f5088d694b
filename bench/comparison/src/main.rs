//! Measures Plumeria beside other lock services and lower bounds.
//!
//! Each round starts all systems in turn, with new members on loopback, and has two parts.
//! `bench/scripts/plot-comparison` makes the tables and the plot from the output.
//!
//! - **Applications** acquire and release, beside etcd, Valkey and PostgreSQL (`applications.rs`).
//!   `adaptation.rs` measures how fast Plumeria's client learns which locks to cache.
//! - **Steps** are single acquires, hand-overs and failovers, beside etcd and ZooKeeper
//!   (`workload.rs`) and lower bounds (`round_trip.rs`, `cached.rs`). Then follows how Plumeria's
//!   figures change with its size (`growth.rs`).
//!
//! # Limits of this implementation
//!
//! - All members and clients share one machine and its disk.
//! - If the leader fails, the benchmark gives clients of etcd and ZooKeeper the other members, and
//!   repeats requests without an answer after 100 ms. With their default settings, these clients
//!   take longer. Plumeria's client does both itself.

mod adaptation;
mod alone;
mod applications;
mod cached;
mod cluster;
mod growth;
mod peers;
mod results;
mod round_trip;
mod systems;
mod workers;
mod workload;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand, ValueEnum};
use lock_client::LockClient;
use rustix::process::Signal;
use serde::Serialize;
use test_cluster::machine::Machine;

use crate::alone::Alone;
use crate::applications::{Names, measure_all, measure_load};
use crate::cached::cached;
use crate::cluster::Cluster;
use crate::peers::Peers;
use crate::results::Results;
use crate::round_trip::{Storing, round_trip, store};
use crate::systems::{Caching, Permits, Plumeria, Releasing, System};
use crate::workers::{Worker, Workers};
use crate::workload::{gap, hand_overs, latency, runtime, throughput};

/// Measures Plumeria beside other lock services and lower bounds. bench/run compare builds and starts this.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    part: Option<Part>,
    /// Number of rounds.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Measure for a fraction of the time, to see whether everything works.
    #[arg(long)]
    quick: bool,
    /// Measure only this part.
    #[arg(long, value_enum)]
    only: Option<Only>,
    /// Lock server to measure. By default, lock-server beside this program.
    #[arg(long, global = true)]
    server: Option<PathBuf>,
    /// Directory with the other lock services, as bench/scripts/fetch-peers fills it.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Only {
    /// Workloads that acquire and release.
    Applications,
    /// The same on Plumeria alone.
    Plumeria,
    /// Single acquires, hand-overs, failovers and growth.
    Steps,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// One process of the lower bound.
    #[command(hide = true)]
    Storing(Storing),
    /// Runs one workload on Plumeria alone, for a profiler.
    Alone(Alone),
    /// Measures workers with a connection each. bench/run worker builds and starts this.
    Workers(Workers),
    /// The worker program in Rust.
    #[command(hide = true)]
    Worker(Worker),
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
    /// Version of each other lock service that was found.
    versions: BTreeMap<&'static str, String>,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    match &arguments.part {
        Some(Part::Storing(storing)) => store(storing),
        Some(Part::Alone(alone)) => alone.run(&arguments.plumeria()?),
        Some(Part::Workers(workers)) => {
            workers.run(&arguments.plumeria()?, &Peers::find(&arguments.peers), &arguments.data.canonicalize()?)
        }
        Some(Part::Worker(worker)) => worker.run(),
        None => measure(&arguments),
    }
}

impl Arguments {
    fn plumeria(&self) -> Result<Plumeria> {
        let server = self.server.clone().unwrap_or(std::env::current_exe()?.with_file_name("lock-server"));
        ensure!(server.exists(), "{} is missing: build the package lock-server, or pass --server", server.display());
        Ok(Plumeria { server })
    }
}

struct Plan {
    plumeria: Plumeria,
    peers: Peers,
    /// Directory on a disk.
    disk: PathBuf,
    /// Directory in memory.
    memory: Option<PathBuf>,
    time: Duration,
    many_locks: u64,
    quick: bool,
}

fn measure(arguments: &Arguments) -> Result<()> {
    let (millis, many_locks) = if arguments.quick { (100, 5000) } else { (1000, 1_000_000) };
    let memory = arguments.memory.is_dir().then(|| arguments.memory.clone());
    if memory.is_none() {
        println!("SKIPPED: measurements in memory (no {})", arguments.memory.display());
    }
    let plan = Plan {
        plumeria: arguments.plumeria()?,
        peers: if arguments.only == Some(Only::Plumeria) { Peers::default() } else { Peers::find(&arguments.peers) },
        disk: arguments.data.canonicalize().with_context(|| arguments.data.display().to_string())?,
        memory,
        time: Duration::from_millis(millis),
        many_locks,
        quick: arguments.quick,
    };
    let versions = plan.peers.versions.clone();
    let run = Run {
        machine: Machine::look(),
        rounds: arguments.rounds,
        seconds: plan.time.as_secs_f64(),
        many_locks,
        versions,
    };
    let file = File::create(&arguments.out).with_context(|| arguments.out.display().to_string())?;
    let mut results = Results::new(file, &run)?;
    for round in 1..=arguments.rounds {
        results.round = round;
        if arguments.only != Some(Only::Steps) {
            plan.applications(&mut results)?;
        }
        if arguments.only.is_none_or(|only| only == Only::Steps) {
            plan.steps(&mut results)?;
        }
    }
    Ok(())
}

impl Plan {
    fn applications(&self, results: &mut Results) -> Result<()> {
        let (runtime, time) = (runtime()?, self.time);
        let start = || runtime.block_on(Cluster::start(&self.plumeria, &self.disk, 3));
        // Figures that a goal compares follow each other closely.
        for names in Names::ALL {
            let cluster = start()?;
            let endpoints = cluster.endpoints();
            measure_all::<Releasing>(&endpoints, names, time, "plumeria-releasing", results)?;
            measure_all::<LockClient>(&endpoints, names, time, "plumeria", results)?;
            if names == Names::Once {
                measure_load::<Permits>(&endpoints, names, time, "plumeria-permits", results)?;
            }
            measure_all::<Caching>(&endpoints, names, time, "plumeria-caching", results)?;
        }
        adaptation::measure(&start()?.endpoints(), time, results)?;
        self.applications_of(self.peers.etcd.as_ref(), "etcd", &self.disk, 3, results)?;
        self.applications_of(self.peers.valkey_replicated.as_ref(), "valkey-replicated", &self.disk, 3, results)?;
        self.applications_of(self.peers.valkey_alone.as_ref(), "valkey-alone", &self.disk, 1, results)?;
        // Advisory locks write nothing, and every user can reach this directory.
        self.applications_of(self.peers.postgres.as_ref(), "postgres", &std::env::temp_dir(), 1, results)
    }

    fn applications_of<S: System>(
        &self,
        system: Option<&S>,
        name: &str,
        dir: &Path,
        size: u16,
        results: &mut Results,
    ) -> Result<()> {
        let Some(system) = system else { return Ok(()) };
        let cluster = runtime()?.block_on(Cluster::start(system, dir, size)).context(name.to_owned())?;
        let measure = |names| measure_all::<S::Client>(&cluster.endpoints(), names, self.time, name, results);
        Names::ALL.into_iter().try_for_each(measure).context(name.to_owned())
    }

    fn steps(&self, results: &mut Results) -> Result<()> {
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        results.add("latency_ms", "bound", ms(round_trip(Some(&self.disk), self.time)?))?;
        self.measure(&self.plumeria, "plumeria", &self.disk, results)?;
        if let Some(memory) = &self.memory {
            results.add("latency_ms", "bound-in-memory", ms(round_trip(None, self.time)?))?;
            self.measure(&self.plumeria, "plumeria-in-memory", memory, results)?;
        }
        if let Some(etcd) = &self.peers.etcd {
            self.measure(etcd, "etcd", &self.disk, results)?;
        }
        if let Some(zookeeper) = &self.peers.zookeeper {
            self.measure(zookeeper, "zookeeper", &self.disk, results)?;
        }
        self.cached(results)?;
        let (runtime, plumeria, disk) = (runtime()?, &self.plumeria, &self.disk);
        let five = runtime.block_on(growth::five_members(plumeria, disk, self.time))?;
        results.add("acquires_per_s", "five-members", five)?;
        results.add("acquires_per_s", "one-core", growth::one_core(plumeria, disk, self.time)?)?;
        let (thread, time_us) = runtime.block_on(growth::busiest_thread(plumeria, disk, self.time))?;
        results.add("busiest_thread_us", &thread, time_us)?;
        // It takes longer than all other measurements of Plumeria together.
        if results.round == 1 {
            runtime.block_on(growth::held_locks(plumeria, disk, self.time, self.many_locks, results))?;
        }
        Ok(())
    }

    /// Runs the same measurements on any system.
    fn measure<S: System>(&self, system: &S, name: &str, dir: &Path, results: &mut Results) -> Result<()> {
        let runtime = runtime()?;
        let mut cluster = runtime.block_on(Cluster::start(system, dir, 3)).context(name.to_owned())?;
        let endpoints = cluster.endpoints();
        throughput::<S::Client>(&endpoints, self.time * S::WARM_UP)?;
        let latency = runtime.block_on(latency::<S::Client>(&endpoints, self.time))?;
        results.add("latency_ms", name, latency.as_secs_f64() * 1e3)?;
        results.add("acquires_per_s", name, throughput::<S::Client>(&endpoints, self.time)?)?;
        results.add("hand_overs_per_s", name, hand_overs::<S::Client>(&endpoints, self.time)?)?;
        let signals = [("gap_hung_ms", Signal::STOP), ("gap_killed_ms", Signal::KILL)];
        // ZooKeeper needs more than 10 s to notice that its leader hangs.
        let hangs = !self.quick && (results.round == 1 || name != "zookeeper");
        for (figure, signal) in signals.into_iter().skip(usize::from(!hangs)) {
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
