//! Worker processes: each has one connection, and acquires and releases one random name after the other.
//!
//! All systems get the same number of connections, and Plumeria's libraries have their default settings.
//! A worker program has the arguments `SYSTEM ENDPOINTS CONNECTIONS WORK`. When all its connections are open, it
//! answers each line of its input with the number of uses so far. It ends with its input.
//!
//! In both systems, a release waits only for the write to the socket. A Valkey worker sends `WAITAOF` together
//! with its `SET`, and repeats a refused `SET` at once. That is frequent with 1,000 connections. The serial time
//! omits the rounds of the replica that run on other threads.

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
const PYTHON_WORKER: &str = include_str!("../../../libraries/python/worker.py");
/// Threads of Plumeria that serve clients. Their number grows with the cores.
const NETWORK_THREADS: &str = "network";
const COLUMNS: [&str; 7] = [
    "uses per second",
    "× Plumeria",
    "× first case",
    "primary's CPU, µs",
    "busiest serial thread, µs",
    "workers' CPU, µs",
    "their voluntary switches",
];

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Workers {
    /// Languages with their numbers of connections. Python and Node have a process for each connection.
    #[arg(long, value_delimiter = ',', value_parser = case, default_value = "rust=128,rust=1000,go=128,go=1000,python=32,node=32")]
    cases: Vec<(String, usize)>,
    /// Other lock servers to measure, such as an earlier version.
    #[arg(long)]
    beside: Vec<PathBuf>,
    /// Folder with the worker programs, as bench/run worker fills it.
    #[arg(long, default_value = "target/workers")]
    programs: PathBuf,
    /// Such a folder with the libraries of another version.
    #[arg(long)]
    former: Vec<PathBuf>,
    /// Random names, one lock whose token is read, or one lock that the client can cache. Go and Valkey run only the first.
    #[arg(long, default_value = "names", value_parser = ["names", "token", "cached"])]
    work: String,
    /// Number of rounds. Each measures all systems in turn.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each measurement.
    #[arg(long, default_value_t = 1)]
    seconds: u64,
}

fn case(text: &str) -> Result<(String, usize), &'static str> {
    match text.split_once('=').map(|(language, connections)| (language, connections.parse())) {
        Some((language @ ("rust" | "go" | "python" | "node"), Ok(connections @ 1..))) => {
            Ok((language.into(), connections))
        }
        _ => Err("write rust, go, python or node with a number of connections, such as go=128"),
    }
}

/// One measurement. The times are for one use.
struct Sample {
    per_s: f64,
    cpu_us: f64,
    serial_us: f64,
    workers_us: f64,
    switches: f64,
}

/// Language, number of connections, and folder of the programs.
type Case<'a> = (&'a str, usize, &'a Path);

impl Workers {
    /// Prints a table of medians. A ratio is the median of the ratios within each round.
    pub(crate) fn run(&self, plumeria: &Plumeria, peers: &Peers, data: &Path) -> Result<()> {
        println!("| workers | system | {} |\n|---|---|{}", COLUMNS.join(" | "), "---:|".repeat(COLUMNS.len()));
        let round = |_| self.cases.iter().map(|case| self.round(case, plumeria, peers, data)).collect();
        let rounds: Vec<Vec<_>> = (0..self.rounds).map(round).collect::<Result<_>>()?;
        for (at, (language, connections)) in self.cases.iter().enumerate() {
            for (row, (system, _)) in rounds[0][at].iter().enumerate() {
                let figures = rounds.iter().map(|round| {
                    let Sample { per_s, cpu_us, serial_us, workers_us, switches } = round[at][row].1;
                    let ratio = |case: usize| per_s / round[case][0].1.per_s;
                    [per_s, ratio(at), ratio(0), cpu_us, serial_us, workers_us, switches]
                });
                print!("| {connections} {language} | {system} |");
                for (column, digits) in [0, 2, 2, 1, 1, 1, 2].into_iter().enumerate() {
                    let mut all: Vec<f64> = figures.clone().map(|figures| figures[column]).collect();
                    all.sort_by(f64::total_cmp);
                    print!(" {:.digits$} |", all[all.len() / 2]);
                }
                println!();
            }
        }
        Ok(())
    }

    fn round(
        &self,
        (language, connections): &(String, usize),
        plumeria: &Plumeria,
        peers: &Peers,
        data: &Path,
    ) -> Result<Vec<(String, Sample)>> {
        let case = (language.as_str(), *connections, self.programs.as_path());
        let mut samples = vec![("Plumeria".to_owned(), self.measure(case, plumeria, "plumeria", 3, data)?)];
        for former in self.former.iter().filter(|former| former.join(language).exists()) {
            let sample = self.measure((language, *connections, former), plumeria, "plumeria", 3, data)?;
            samples.push((former.display().to_string(), sample));
        }
        for server in &self.beside {
            let other = Plumeria { server: server.canonicalize().with_context(|| server.display().to_string())? };
            samples.push((server.display().to_string(), self.measure(case, &other, "plumeria", 3, data)?));
        }
        if let (Some(replicated), Some(alone)) = (&peers.valkey_replicated, &peers.valkey_alone)
            && self.work == "names"
            && language != "node"
        {
            samples
                .push(("Valkey, two replicas".into(), self.measure(case, replicated, "valkey-replicated", 3, data)?));
            samples.push(("Valkey alone".into(), self.measure(case, alone, "valkey-alone", 1, data)?));
            if language == "python" {
                samples
                    .push(("Valkey alone, redis-py's Lock".into(), self.measure(case, alone, "valkey-lock", 1, data)?));
            }
        }
        Ok(samples)
    }

    fn measure<S: System>(&self, case: Case<'_>, system: &S, name: &str, size: u16, data: &Path) -> Result<Sample> {
        let runtime = runtime()?;
        let mut cluster = runtime.block_on(Cluster::start(system, data, size))?;
        let mut processes = self.start(case, name, &cluster.endpoints().join(","))?;
        uses(&mut processes)?;
        std::thread::sleep(WARM_UP);
        let primary = runtime.block_on(cluster.leader::<S::Client>())?;
        let mut look =
            || anyhow::Ok((uses(&mut processes)?, Instant::now(), cluster.thread_times(primary)?, usage(&processes)?));
        let (uses_before, began, times_before, usage_before) = look()?;
        std::thread::sleep(Duration::from_secs(self.seconds));
        let (uses_after, ended, times, usage) = look()?;
        let count = (uses_after - uses_before) as f64;
        let each_us = |(thread, time): (String, Duration)| {
            let spent = time.saturating_sub(times_before.get(&thread).copied().unwrap_or_default());
            (thread, spent.as_secs_f64() * 1e6 / count)
        };
        let threads: BTreeMap<String, f64> = times.into_iter().map(each_us).filter(|(_, us)| *us > 0.0).collect();
        let per_s = count / (ended - began).as_secs_f64();
        eprintln!("{} {}, {name}: {per_s:.0} a second; µs by thread: {threads:.1?}", case.1, case.0);
        let serial = threads.iter().filter(|(thread, _)| *thread != NETWORK_THREADS);
        let [workers_us, switches] = [0, 1].map(|at| (usage[at] - usage_before[at]) / count);
        Ok(Sample {
            workers_us,
            switches,
            per_s,
            cpu_us: threads.values().sum(),
            serial_us: serial.map(|(_, us)| *us).fold(0.0, f64::max),
        })
    }

    fn start(
        &self,
        (language, connections, programs): Case<'_>,
        system: &str,
        endpoints: &str,
    ) -> Result<Vec<Process>> {
        let script = programs.join("node/worker.mjs").display().to_string();
        let (program, first, processes): (_, &[&str], _) = match language {
            "go" => (programs.join("go"), &[], 1),
            "python" => (programs.join("python/bin/python"), &["-c", PYTHON_WORKER], connections),
            "node" => ("node".into(), &[&script], connections),
            _ => (programs.join("rust"), &["worker"], 1),
        };
        let mut command = guarded(&program);
        command.args(first).args([system, endpoints, &(connections / processes).to_string(), &self.work]);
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

/// CPU time in µs and voluntary context switches of all threads so far.
fn usage(processes: &[Process]) -> Result<[f64; 2]> {
    let (mut ns, mut switches) = (0.0, 0.0);
    for process in processes {
        for thread in std::fs::read_dir(format!("/proc/{}/task", process.child.id()))? {
            let thread = thread?.path();
            let number = |file, after| {
                let text = std::fs::read_to_string(thread.join(file)).ok()?;
                text.split_once(after)?.1.split_whitespace().next()?.parse::<f64>().ok()
            };
            // A thread may have ended meanwhile.
            ns += number("schedstat", "").unwrap_or(0.0);
            switches += number("status", "\nvoluntary_ctxt_switches:").unwrap_or(0.0);
        }
    }
    Ok([ns / 1e3, switches])
}
