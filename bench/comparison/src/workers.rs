//! Worker processes: each has one connection, and acquires and releases one random name after the other.
//!
//! All systems get the same number of connections, and Plumeria's libraries have their default settings.
//! A worker program has the arguments `SYSTEM ENDPOINTS CONNECTIONS`. When all its connections are open, it
//! answers each line of its input with the number of uses so far. It ends with its input.
//!
//! These differences favour Plumeria:
//!
//! - Its release waits only for the write to the socket. A Valkey worker waits for the answer.
//! - A Valkey worker sends `WAITAOF` in a round trip of its own.
//! - Valkey workers in Rust and Go repeat a refused `SET` at once. That is frequent with 1,000 connections.
//! - The serial time omits the rounds of the replica that run on other threads.

mod rust;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;

pub(crate) use self::rust::Worker;
use crate::cluster::{Cluster, guarded};
use crate::peers::Peers;
use crate::systems::{Plumeria, System};
use crate::workload::runtime;

const WARM_UP: Duration = Duration::from_millis(500);
const PYTHON_WORKER: &str = include_str!("../../../clients/python/bench/worker.py");
/// Threads of Plumeria that serve clients. Their number grows with the cores.
const NETWORK_THREADS: &str = "network";
const COLUMNS: [&str; 5] =
    ["uses per second", "× first row", "primary's CPU, µs", "× first row", "busiest serial thread, µs"];

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Workers {
    /// Languages with their numbers of connections. Python has a process for each connection.
    #[arg(long, value_delimiter = ',', value_parser = case, default_value = "rust=128,rust=1000,go=128,go=1000,python=32")]
    cases: Vec<(String, usize)>,
    /// Other lock servers to measure, such as an earlier version.
    #[arg(long)]
    beside: Vec<PathBuf>,
    /// The program of clients/go/internal/workers.
    #[arg(long, default_value = "target/workers/go")]
    go: PathBuf,
    /// Python with the packages plumeria, redis and hiredis.
    #[arg(long, default_value = "target/workers/python/bin/python")]
    python: PathBuf,
    /// Number of rounds. Each measures all systems in turn.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each measurement.
    #[arg(long, default_value_t = 1)]
    seconds: u64,
}

fn case(text: &str) -> Result<(String, usize), &'static str> {
    match text.split_once('=').map(|(language, connections)| (language, connections.parse())) {
        Some((language @ ("rust" | "go" | "python"), Ok(connections @ 1..))) => Ok((language.into(), connections)),
        _ => Err("write rust, go or python with a number of connections, such as go=128"),
    }
}

/// One measurement. The times are for one use.
struct Sample {
    per_s: f64,
    cpu_us: f64,
    serial_us: f64,
}

impl Workers {
    /// Prints a table of medians. A ratio is the median of the ratios within each round.
    pub(crate) fn run(&self, plumeria: &Plumeria, peers: &Peers, data: &Path) -> Result<()> {
        println!("| workers | system | {} |\n|---|---|{}", COLUMNS.join(" | "), "---:|".repeat(COLUMNS.len()));
        for case in &self.cases {
            let rounds =
                (0..self.rounds).map(|_| self.round(case, plumeria, peers, data)).collect::<Result<Vec<_>>>()?;
            for (row, (system, _)) in rounds[0].iter().enumerate() {
                let median = |figure: fn(&Sample, &Sample) -> f64| {
                    let mut all: Vec<f64> = rounds.iter().map(|round| figure(&round[row].1, &round[0].1)).collect();
                    all.sort_by(f64::total_cmp);
                    all[all.len() / 2]
                };
                println!(
                    "| {} {} | {system} | {:.0} | {:.2} | {:.1} | {:.2} | {:.1} |",
                    case.1,
                    case.0,
                    median(|own, _| own.per_s),
                    median(|own, first| own.per_s / first.per_s),
                    median(|own, _| own.cpu_us),
                    median(|own, first| own.cpu_us / first.cpu_us),
                    median(|own, _| own.serial_us),
                );
            }
        }
        Ok(())
    }

    fn round(
        &self,
        case: &(String, usize),
        plumeria: &Plumeria,
        peers: &Peers,
        data: &Path,
    ) -> Result<Vec<(String, Sample)>> {
        let mut samples = vec![("Plumeria".to_owned(), self.measure(case, plumeria, "plumeria", 3, data)?)];
        for server in &self.beside {
            let other = Plumeria { server: server.canonicalize().with_context(|| server.display().to_string())? };
            samples.push((server.display().to_string(), self.measure(case, &other, "plumeria", 3, data)?));
        }
        if let (Some(replicated), Some(alone)) = (&peers.valkey_replicated, &peers.valkey_alone) {
            samples
                .push(("Valkey, two replicas".into(), self.measure(case, replicated, "valkey-replicated", 3, data)?));
            samples.push(("Valkey alone".into(), self.measure(case, alone, "valkey-alone", 1, data)?));
        }
        Ok(samples)
    }

    fn measure<S: System>(
        &self,
        case: &(String, usize),
        system: &S,
        name: &str,
        size: u16,
        data: &Path,
    ) -> Result<Sample> {
        let runtime = runtime()?;
        let mut cluster = runtime.block_on(Cluster::start(system, data, size))?;
        let mut processes = self.start(case, name, &cluster.endpoints().join(","))?;
        uses(&mut processes)?;
        std::thread::sleep(WARM_UP);
        let primary = runtime.block_on(cluster.leader::<S::Client>())?;
        let mut look = || anyhow::Ok((uses(&mut processes)?, Instant::now(), cluster.thread_times(primary)?));
        let (uses_before, began, times_before) = look()?;
        std::thread::sleep(Duration::from_secs(self.seconds));
        let (uses_after, ended, times) = look()?;
        let count = (uses_after - uses_before) as f64;
        let each_us = |(thread, time): (String, Duration)| {
            let spent = time.saturating_sub(times_before.get(&thread).copied().unwrap_or_default());
            (thread, spent.as_secs_f64() * 1e6 / count)
        };
        let threads: BTreeMap<String, f64> = times.into_iter().map(each_us).filter(|(_, us)| *us > 0.0).collect();
        let per_s = count / (ended - began).as_secs_f64();
        eprintln!("{} {}, {name}: {per_s:.0} a second; µs by thread: {threads:.1?}", case.1, case.0);
        let serial = threads.iter().filter(|(thread, _)| *thread != NETWORK_THREADS);
        Ok(Sample { per_s, cpu_us: threads.values().sum(), serial_us: serial.map(|(_, us)| *us).fold(0.0, f64::max) })
    }

    fn start(&self, (language, connections): &(String, usize), system: &str, endpoints: &str) -> Result<Vec<Process>> {
        let (program, first, processes): (_, &[&str], _) = match language.as_str() {
            "go" => (self.go.clone(), &[], 1),
            "python" => (self.python.clone(), &["-c", PYTHON_WORKER], *connections),
            _ => (std::env::current_exe()?, &["worker"], 1),
        };
        let mut command = guarded(&program);
        command.args(first).args([system, endpoints, &(connections / processes).to_string()]);
        let start = |_| {
            let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
            Ok(Process { output: BufReader::new(child.stdout.take().context("a pipe")?), child })
        };
        (0..processes).map(start).collect()
    }
}

/// A worker program. It is killed when this is dropped.
struct Process {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}

/// Number of uses by all processes so far.
fn uses(processes: &mut [Process]) -> Result<u64> {
    for process in &mut *processes {
        writeln!(process.child.stdin.as_mut().context("a pipe")?).context("a worker has failed")?;
    }
    let read = |process: &mut Process| {
        let mut line = String::new();
        process.output.read_line(&mut line)?;
        line.trim().parse::<u64>().context("a worker has failed")
    };
    processes.iter_mut().map(read).sum()
}
