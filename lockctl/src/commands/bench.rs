//! `lockctl bench`: latency, throughput and fail-over of a running cluster.
//!
//! Each client has its own session and thread. An uncached acquire takes a name that was never
//! used, so it cannot profit from another measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use hdrhistogram::Histogram;
use lock_client::{AcquireError, Lock, LockClient, Mode, Role};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;

use crate::cluster::observer;
use crate::cluster::session::{close, connect};
use crate::options::arguments::{Bench, Common};
use crate::options::values::is_local;
use crate::output::failure::{Failure, exit};
use crate::output::table::{Align, Table};
use crate::output::{layout, print, print_json, say};
use crate::platform::program_name;

/// Lease of all sessions, longer than a fail-over.
const LEASE: Duration = Duration::from_secs(15);
/// Acquires of a cached lock per reading of the clock.
const ROUND: u32 = 20_000;
/// Length of the fail-over measurement before the primary is killed.
const BEFORE_KILL: Duration = Duration::from_secs(1);
/// Length of the fail-over measurement after the first grant that follows the kill. This grant may
/// still come from the old primary.
const AFTER_GAP: Duration = Duration::from_secs(1);
/// Longest time without a grant. The measurement fails if it takes longer.
const GAP_MAX: Duration = Duration::from_secs(15);
/// Name of the process that may be killed.
const SERVER: &str = "lock-server";

/// What `bench --json` prints.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Figures {
    cached_ns: f64,
    uncached_us: Latency,
    uncached_per_s: f64,
    hand_overs_per_s: f64,
    /// Null without --kill-primary.
    fail_over_gap_ms: Option<f64>,
    clients: u16,
    in_flight: u16,
    duration_ms: u64,
}

/// Latency of sequential acquires.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Latency {
    p50: f64,
    p99: f64,
    count: u64,
}

/// `lockctl bench`.
pub(crate) async fn run(options: &Bench, common: &Common) -> Result<u8, Failure> {
    let primary = if options.kill_primary { Some(primary_to_kill(common).await?) } else { None };
    let mut clients = Vec::new();
    for _ in 0..options.clients.max(1) {
        clients.push(connect(common, LEASE, common.connect_timeout).await?);
    }
    let measured = measure(options, &clients, primary).await;
    for client in &clients {
        close(client).await;
    }
    let figures = measured?;
    if common.json {
        print_json(&figures)?;
    } else {
        print(&figures.table().render(layout(false)))?;
    }
    Ok(exit::OK)
}

async fn measure(options: &Bench, clients: &[LockClient], primary: Option<Pid>) -> Result<Figures, Failure> {
    let Some(client) = clients.first() else { return Err(Failure::usage("no client")) };
    let names = Names { stem: format!("{}/{}", options.prefix, client.session()), next: Arc::default() };
    let cached_ns = cached(client, &names, options.duration).await?;
    let uncached_us = uncached(client, &names, options.duration).await?;
    let all = |work| on_threads(clients, options.duration, work);
    let (of_names, in_flight) = (names.clone(), options.in_flight);
    let acquired = all(Work::Throughput { names: of_names, in_flight })?;
    let changes = all(Work::HandOver { name: names.new_name(), last: Arc::default() })?;
    let fail_over_gap_ms = match primary {
        Some(pid) => Some(gap(client, &names, pid).await?.as_secs_f64() * 1e3),
        None => None,
    };
    Ok(Figures {
        cached_ns: rounded(cached_ns),
        uncached_us,
        uncached_per_s: rounded(acquired),
        hand_overs_per_s: rounded(changes),
        fail_over_gap_ms: fail_over_gap_ms.map(rounded),
        clients: options.clients,
        in_flight,
        duration_ms: u64::try_from(options.duration.as_millis()).unwrap_or(u64::MAX),
    })
}

/// Rounded to one decimal index.
fn rounded(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// Lock names that were never used. They contain the session's number, which is unique.
#[derive(Clone, Debug)]
struct Names {
    stem: String,
    next: Arc<AtomicU64>,
}

impl Names {
    fn new_name(&self) -> String {
        format!("{}/{}", self.stem, self.next.fetch_add(1, Ordering::Relaxed))
    }
}

/// Median time to acquire and release a cached lock, in ns.
async fn cached(client: &LockClient, names: &Names, duration: Duration) -> Result<f64, Failure> {
    let lock = client.lock(names.new_name())?;
    drop(lock.acquire(Mode::Exclusive).await?);
    let mut rounds = Vec::new();
    let begun = Instant::now();
    while begun.elapsed() < duration || rounds.is_empty() {
        rounds.push(cached_round(&lock)?);
    }
    rounds.sort_by(f64::total_cmp);
    Ok(rounds[rounds.len() / 2])
}

fn cached_round(lock: &Lock) -> Result<f64, Failure> {
    let begun = Instant::now();
    for _ in 0..ROUND {
        let guard = lock.acquire_cached(Mode::Exclusive);
        drop(guard.ok_or_else(|| Failure::new(exit::UNAVAILABLE, "the lease ran out during the measurement"))?);
    }
    Ok(begun.elapsed().as_secs_f64() * 1e9 / f64::from(ROUND))
}

async fn uncached(client: &LockClient, names: &Names, duration: Duration) -> Result<Latency, Failure> {
    let histogram = Histogram::<u64>::new_with_max(60_000_000_000, 3);
    let mut histogram = histogram.map_err(|error| Failure::system(format!("no histogram: {error}")))?;
    let begun = Instant::now();
    while begun.elapsed() < duration || histogram.is_empty() {
        let name = names.new_name();
        let asked = Instant::now();
        drop(client.acquire(name, Mode::Exclusive).await?);
        histogram.saturating_record(u64::try_from(asked.elapsed().as_nanos()).unwrap_or(u64::MAX));
    }
    let us = |quantile| rounded(histogram.value_at_quantile(quantile) as f64 / 1e3);
    Ok(Latency { p50: us(0.5), p99: us(0.99), count: histogram.len() })
}

/// Work of each client in a measurement with several clients.
#[derive(Clone, Debug)]
enum Work {
    /// Acquires new locks, `in_flight` at a time.
    Throughput { names: Names, in_flight: u16 },
    /// Acquires one lock that all clients want. A fencing token above all earlier ones shows that
    /// the holder has changed.
    HandOver { name: String, last: Arc<AtomicU64> },
}

/// Runs the work with each client on its own thread. Returns events per second over all clients.
fn on_threads(clients: &[LockClient], duration: Duration, work: Work) -> Result<f64, Failure> {
    let begun = Instant::now();
    let until = begun + duration;
    let workers: Vec<_> = clients
        .iter()
        .map(|client| {
            let (client, work) = (client.clone(), work.clone());
            std::thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                let runtime = runtime.map_err(|error| Failure::system(format!("no runtime: {error}")))?;
                runtime.block_on(work.go_on(&client, until)).map_err(Failure::from)
            })
        })
        .collect();
    let mut events = 0;
    for worker in workers {
        events += worker.join().map_err(|_| Failure::system("a thread of the measurement panicked"))??;
    }
    Ok(events as f64 / begun.elapsed().as_secs_f64())
}

impl Work {
    async fn go_on(&self, client: &LockClient, until: Instant) -> Result<u64, AcquireError> {
        match self {
            Work::Throughput { names, in_flight } => {
                let tasks = (0..*in_flight).map(|_| take_new(client, names, until));
                Ok(try_join_all(tasks).await?.into_iter().sum())
            }
            Work::HandOver { name, last } => {
                let mut changes = 0;
                while Instant::now() < until {
                    let guard = client.acquire(name, Mode::Exclusive).await?;
                    let token = guard.token().0;
                    changes += u64::from(last.fetch_max(token, Ordering::Relaxed) < token);
                    drop(guard);
                    // Acquiring a cached lock never pauses this task. The client's own thread needs
                    // a pause to do its work.
                    tokio::task::yield_now().await;
                }
                Ok(changes)
            }
        }
    }
}

async fn take_new(client: &LockClient, names: &Names, until: Instant) -> Result<u64, AcquireError> {
    let mut taken = 0;
    while Instant::now() < until {
        drop(client.acquire(names.new_name(), Mode::Exclusive).await?);
        taken += 1;
    }
    Ok(taken)
}

/// Returns the primary's process. Fails unless it is certainly a server on this host.
async fn primary_to_kill(common: &Common) -> Result<Pid, Failure> {
    let status = observer::gather(common).await.status;
    let primary = status.members.iter().find(|member| member.role == Role::Primary);
    let Some(primary) = primary else {
        return Err(Failure::new(exit::UNAVAILABLE, "the cluster has no primary; see 'lockctl status'"));
    };
    if !is_local(&primary.address) {
        let address = &primary.address;
        return Err(Failure::usage(format!(
            "--kill-primary works only on the primary's host, and the primary is at {address}"
        )));
    }
    let pid = primary.pid.and_then(|pid| i32::try_from(pid).ok());
    match pid.and_then(Pid::from_raw) {
        Some(pid) if program_name(pid).as_deref() == Some(SERVER) => Ok(pid),
        _ => Err(Failure::usage(format!(
            "--kill-primary: process {} of this host is no {SERVER}, so the primary runs on another host",
            pid.unwrap_or_default()
        ))),
    }
}

/// Kills the primary while a client acquires new locks. Returns the longest time between two grants
/// after that.
async fn gap(client: &LockClient, names: &Names, primary: Pid) -> Result<Duration, Failure> {
    let begun = Instant::now();
    let mut killed: Option<Instant> = None;
    let (mut last, mut longest, mut back) = (begun, Duration::ZERO, None::<Instant>);
    loop {
        if killed.is_none() && begun.elapsed() >= BEFORE_KILL {
            kill_process(primary, Signal::KILL)
                .map_err(|error| Failure::system(format!("cannot kill the primary: {error}")))?;
            killed = Some(Instant::now());
            say(&format!("killed the primary, process {}", primary.as_raw_pid()));
        }
        drop(client.acquire_timeout(names.new_name(), Mode::Exclusive, GAP_MAX).await?);
        let now = Instant::now();
        if killed.is_some() {
            longest = longest.max(now - last);
            if (now - *back.get_or_insert(now)) > AFTER_GAP {
                return Ok(longest);
            }
        }
        last = now;
    }
}

impl Figures {
    fn table(&self) -> Table {
        let mut table = Table::new(&[("MEASURED", Align::Left), ("FIGURE", Align::Right), ("UNIT", Align::Left)]);
        let mut row = |what: &str, figure: f64, unit: &str| {
            let figure = if figure >= 1000.0 { format!("{figure:.0}") } else { format!("{figure:.1}") };
            table.row([what.to_owned(), figure, unit.to_owned()]);
        };
        let (clients, in_flight) = (self.clients, self.in_flight);
        row("cached acquire and release, median", self.cached_ns, "ns");
        row("uncached acquire, one at a time, p50", self.uncached_us.p50, "us");
        row("uncached acquire, one at a time, p99", self.uncached_us.p99, "us");
        row(&format!("uncached acquires, {clients} sessions with {in_flight} each"), self.uncached_per_s, "/s");
        row(&format!("hand-overs of one lock between {clients} sessions"), self.hand_overs_per_s, "/s");
        if let Some(gap_ms) = self.fail_over_gap_ms {
            row("longest time without a grant after SIGKILL of the primary", gap_ms, "ms");
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::table::Layout;

    #[test]
    fn the_table_has_a_line_for_each_figure() {
        let mut figures = Figures {
            cached_ns: 81.25,
            uncached_us: Latency { p50: 210.0, p99: 900.0, count: 9000 },
            uncached_per_s: 123_456.7,
            hand_overs_per_s: 1500.0,
            fail_over_gap_ms: None,
            clients: 8,
            in_flight: 64,
            duration_ms: 2000,
        };
        assert_eq!(figures.table().render(Layout::default()).lines().count(), 6);
        figures.fail_over_gap_ms = Some(640.0);
        let text = figures.table().render(Layout::default());
        assert!(text.contains("123457  /s") && text.ends_with("640.0  ms\n"), "{text}");
    }
}
