//! `lockctl bench`: latency, throughput and failover of a running cluster.
//!
//! Each client has its own session and thread. An uncached acquire uses a fresh name, so it cannot benefit from another
//! measurement.

mod latency;
mod workloads;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use lock_client::{AcquireError, Builder, Lock, LockClient, Mode, Role};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;

use crate::cluster::observer;
use crate::cluster::session::{close, connect_with};
use crate::commands::bench::latency::{Latencies, Latency};
use crate::commands::bench::workloads::{Workload, WorkloadResult};
use crate::options::arguments::{Bench, Common};
use crate::options::values::is_local;
use crate::output::failure::{Failure, exit};
use crate::output::table::{Align, Layout, Table};
use crate::output::{layout, print, print_json, say};
use crate::platform::program_name;

/// The lease of all sessions, which is longer than a failover.
const LEASE: Duration = Duration::from_secs(15);
/// Cache settings for the clients that always cache: the number of locks, and their maximum idle time.
const CACHE: (usize, Duration) = (100_000, Duration::from_secs(3600));
/// Number of cached acquires between clock reads.
const ACQUIRES_PER_ROUND: u32 = 20_000;
/// How long the failover measurement runs before the primary is killed.
const BEFORE_KILL: Duration = Duration::from_secs(1);
/// How long the failover measurement continues after the first grant that follows the kill. That grant may still come
/// from the old primary.
const AFTER_GAP: Duration = Duration::from_secs(1);
/// Maximum time without a grant. The measurement fails if the gap is longer.
const GAP_MAX: Duration = Duration::from_secs(15);
/// Name of the process that may be killed.
const SERVER: &str = "lock-server";

/// What `bench --json` prints.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct BenchResults {
    cached_ns: f64,
    uncached_us: Latency,
    uncached_per_s: f64,
    hand_overs_per_s: f64,
    /// Null without --kill-primary.
    fail_over_gap_ms: Option<f64>,
    clients: u16,
    in_flight: u16,
    duration_ms: u64,
    tasks: u16,
    workloads: Workloads,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct Workloads {
    each_name_once: WorkloadResult,
    names_move: WorkloadResult,
    names_stay: WorkloadResult,
    permits: WorkloadResult,
}

/// `lockctl bench`: measures each workload in new sessions with the default settings, and then runs the other
/// measurements with clients that always cache. Prints all results at the end.
pub(crate) async fn run(options: &Bench, common: &Common) -> Result<u8, Failure> {
    // Do this first, so that a primary that cannot be killed is reported before the long measurements.
    let primary = if options.kill_primary { Some(primary_to_kill(common).await?) } else { None };
    let measure_workload = async |workload: Workload| {
        with_clients(options, common, |default| default, async |clients| workload.measure(options, clients).await).await
    };
    let workloads = Workloads {
        each_name_once: measure_workload(Workload::EachNameOnce).await?,
        names_move: measure_workload(Workload::NamesMove).await?,
        names_stay: measure_workload(Workload::NamesStay).await?,
        permits: measure_workload(Workload::Permits).await?,
    };

    // These measurements come last, because one of them kills the primary.
    let always_cache = |builder: Builder| builder.cache(CACHE.0, CACHE.1);
    let rest = async |clients: &[LockClient]| measure(options, clients, primary, workloads).await;
    let figures = with_clients(options, common, always_cache, rest).await?;
    if common.json {
        print_json(&figures)?;
    } else {
        let layout = layout(false);
        print(&format!("{}\n{}", figures.table().render(layout), figures.workloads_text(layout)))?;
    }
    Ok(exit::OK)
}

/// Opens the sessions, runs the measurement, and closes them, which releases all their locks.
async fn with_clients<T>(
    options: &Bench,
    common: &Common,
    settings: impl Fn(Builder) -> Builder,
    measure: impl AsyncFnOnce(&[LockClient]) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut clients = Vec::new();
    for _ in 0..options.clients {
        clients.push(connect_with(common, LEASE, common.connect_timeout(), &settings).await?);
    }
    let measured = measure(&clients).await;
    join_all(clients.iter().map(close)).await;
    measured
}

/// The measurements with clients that always cache.
async fn measure(
    options: &Bench,
    clients: &[LockClient],
    primary: Option<Pid>,
    workloads: Workloads,
) -> Result<BenchResults, Failure> {
    let Some(client) = clients.first() else { return Err(Failure::usage("no client")) };
    let names = Names::new(options, clients);
    let cached_ns = measure_cached(client, &names, options.duration).await?;
    let uncached_us = measure_uncached(client, &names, options.duration).await?;
    let in_flight = options.in_flight;
    let acquired = per_second(clients, options.duration, &Work::Throughput { names: &names, in_flight })?;
    let hand_over = Work::HandOver { name: names.new_name(), highest_token: AtomicU64::default() };
    let changes = per_second(clients, options.duration, &hand_over)?;
    let fail_over_gap_ms = match primary {
        Some(pid) => Some(measure_failover_gap(client, &names, pid).await?.as_secs_f64() * 1e3),
        None => None,
    };
    Ok(BenchResults {
        cached_ns: rounded(cached_ns),
        uncached_us,
        uncached_per_s: rounded(acquired),
        hand_overs_per_s: rounded(changes),
        fail_over_gap_ms: fail_over_gap_ms.map(rounded),
        clients: options.clients,
        in_flight,
        duration_ms: u64::try_from(options.duration.as_millis()).unwrap_or(u64::MAX),
        tasks: options.tasks,
        workloads,
    })
}

/// Rounded to one decimal place.
fn rounded(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// Generates fresh lock names. They contain the session id, which is unique.
#[derive(Debug)]
struct Names {
    stem: String,
    next: AtomicU64,
}

impl Names {
    fn new(options: &Bench, clients: &[LockClient]) -> Self {
        let session = clients.first().map_or(0, |client| client.session().0);
        Names { stem: format!("{}/{session}", options.prefix), next: AtomicU64::default() }
    }

    fn new_name(&self) -> String {
        format!("{}/{}", self.stem, self.next.fetch_add(1, Ordering::Relaxed))
    }
}

/// Median time to acquire and release a cached lock, in ns.
async fn measure_cached(client: &LockClient, names: &Names, duration: Duration) -> Result<f64, Failure> {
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
    for _ in 0..ACQUIRES_PER_ROUND {
        let guard = lock.acquire_cached(Mode::Exclusive);
        drop(guard.ok_or_else(|| {
            Failure::new(
                exit::UNAVAILABLE,
                "the session's lease expired during the benchmark; check the cluster with 'lockctl status'",
            )
        })?);
    }
    Ok(begun.elapsed().as_secs_f64() * 1e9 / f64::from(ACQUIRES_PER_ROUND))
}

async fn measure_uncached(client: &LockClient, names: &Names, duration: Duration) -> Result<Latency, Failure> {
    let mut latencies = Latencies::new()?;
    let begun = Instant::now();
    while begun.elapsed() < duration || latencies.is_empty() {
        let name = names.new_name();
        let asked = Instant::now();
        drop(client.acquire(name, Mode::Exclusive).await?);
        latencies.record(asked.elapsed());
    }
    Ok(latencies.summary())
}

/// What each client does in a multi-client measurement.
#[derive(Debug)]
enum Work<'a> {
    /// Acquires new locks, `in_flight` at a time.
    Throughput { names: &'a Names, in_flight: u16 },
    /// Acquires one lock that all clients want. A fencing token above all earlier ones shows that
    /// the holder has changed.
    HandOver { name: String, highest_token: AtomicU64 },
}

/// Returns the total events per second across all clients.
fn per_second(clients: &[LockClient], duration: Duration, work: &Work<'_>) -> Result<f64, Failure> {
    let begun = Instant::now();
    let events = on_threads(clients, async |client| Ok(work.run_until(client, begun + duration).await?))?;
    Ok(events.iter().sum::<u64>() as f64 / begun.elapsed().as_secs_f64())
}

/// Runs the work with each client on its own thread.
fn on_threads<T: Send>(
    clients: &[LockClient],
    work: impl AsyncFn(&LockClient) -> Result<T, Failure> + Sync,
) -> Result<Vec<T>, Failure> {
    let run = |client| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime
            .map_err(|error| Failure::system(format!("cannot start a benchmark thread: {error}")))?
            .block_on(work(client))
    };
    std::thread::scope(|scope| {
        // All threads must be started before the first join, or they would run sequentially.
        let workers: Vec<_> = clients.iter().map(|client| scope.spawn(move || run(client))).collect();
        let panicked = |_| Failure::system("a benchmark thread panicked; please report this bug with the output above");
        workers.into_iter().map(|worker| worker.join().map_err(panicked)?).collect()
    })
}

impl Work<'_> {
    async fn run_until(&self, client: &LockClient, until: Instant) -> Result<u64, AcquireError> {
        match self {
            Work::Throughput { names, in_flight } => {
                let tasks = (0..*in_flight).map(|_| acquire_new_locks(client, names, until));
                Ok(try_join_all(tasks).await?.into_iter().sum())
            }
            Work::HandOver { name, highest_token: last } => {
                let mut changes = 0;
                while Instant::now() < until {
                    let guard = client.acquire(name, Mode::Exclusive).await?;
                    let token = guard.token().0;
                    changes += u64::from(last.fetch_max(token, Ordering::Relaxed) < token);
                    drop(guard);
                    // Acquiring a cached lock never yields, but the client's own thread needs a pause to do its work.
                    tokio::task::yield_now().await;
                }
                Ok(changes)
            }
        }
    }
}

async fn acquire_new_locks(client: &LockClient, names: &Names, until: Instant) -> Result<u64, AcquireError> {
    let mut taken = 0;
    while Instant::now() < until {
        drop(client.acquire(names.new_name(), Mode::Exclusive).await?);
        taken += 1;
    }
    Ok(taken)
}

/// Returns the primary's process id. Fails unless we are certain that it is a server on this host.
async fn primary_to_kill(common: &Common) -> Result<Pid, Failure> {
    let status = observer::gather(common).await.status;
    let primary = status.members.iter().find(|member| member.role == Role::Primary);
    let Some(primary) = primary else {
        return Err(Failure::new(exit::UNAVAILABLE, "the cluster has no primary; check it with 'lockctl status'"));
    };
    if !is_local(&primary.address) {
        let address = &primary.address;
        return Err(Failure::usage(format!(
            "--kill-primary works only on the primary's host, but the primary is at {address}; run the benchmark \
             there"
        )));
    }
    let pid = primary.pid.and_then(|pid| i32::try_from(pid).ok());
    match pid.and_then(Pid::from_raw) {
        Some(pid) if program_name(pid).as_deref() == Some(SERVER) => Ok(pid),
        _ => Err(Failure::usage(format!(
            "--kill-primary works only on the primary's host, but process {} on this host is not {SERVER}; run the \
             benchmark on the primary's host",
            pid.unwrap_or_default()
        ))),
    }
}

/// Kills the primary while a client acquires new locks. Returns the longest time between two grants
/// after that.
async fn measure_failover_gap(client: &LockClient, names: &Names, primary: Pid) -> Result<Duration, Failure> {
    let begun = Instant::now();
    let mut killed: Option<Instant> = None;
    let mut last = begun;
    let mut longest = Duration::ZERO;
    let mut back = None::<Instant>;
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

impl BenchResults {
    fn table(&self) -> Table {
        let mut table = Table::new(&[("MEASURED", Align::Left), ("FIGURE", Align::Right), ("UNIT", Align::Left)]);
        let mut row = |what: &str, figure: f64, unit: &str| {
            table.row([what.to_owned(), number(figure), unit.to_owned()]);
        };
        let clients = self.clients;
        let in_flight = self.in_flight;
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

    fn workloads_text(&self, layout: Layout) -> String {
        use Align::{Left, Right};
        let mut table = Table::new(&[
            ("ACQUIRE AND RELEASE", Left),
            ("ALONE-P50", Right),
            ("ALONE-P99", Right),
            ("LOAD-P50", Right),
            ("LOAD-P99", Right),
            ("PER-SECOND", Right),
        ]);
        let Workloads { each_name_once, names_move, names_stay, permits } = &self.workloads;
        let rows = [
            ("each name once", each_name_once),
            ("names move", names_move),
            ("names stay", names_stay),
            ("permits, limit 1000", permits),
        ];
        for (name, WorkloadResult { per_s, under_load_us: load, alone_us: alone }) in rows {
            let figures = [alone.p50, alone.p99, load.p50, load.p99, *per_s].map(number);
            table.row([name.to_owned()].into_iter().chain(figures));
        }
        let clients = self.clients;
        let tasks = self.tasks;
        let legend = format!("times in us; alone: one at a time; load: {clients} sessions with {tasks} tasks each");
        table.render(layout) + &layout.wrap(&legend)
    }
}

fn number(figure: f64) -> String {
    if figure >= 1000.0 { format!("{figure:.0}") } else { format!("{figure:.1}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_a_line_for_each_result() {
        let latency = |p50, p99| Latency { p50, p99, count: 1 };
        let measured =
            |per_s| WorkloadResult { per_s, under_load_us: latency(3000.0, 4000.0), alone_us: latency(0.12, 2.0) };
        let mut figures = BenchResults {
            cached_ns: 81.25,
            uncached_us: Latency { p50: 210.0, p99: 900.0, count: 9000 },
            uncached_per_s: 123_456.7,
            hand_overs_per_s: 1500.0,
            fail_over_gap_ms: None,
            clients: 8,
            in_flight: 64,
            duration_ms: 2000,
            tasks: 16,
            workloads: Workloads {
                each_name_once: measured(5.0),
                names_move: measured(6.0),
                names_stay: measured(7.0),
                permits: measured(8.0),
            },
        };
        assert_eq!(figures.table().render(Layout::default()).lines().count(), 6);
        figures.fail_over_gap_ms = Some(640.0);
        let text = figures.table().render(Layout::default());
        assert!(text.contains("123457  /s") && text.ends_with("640.0  ms\n"), "{text}");
        let text = figures.workloads_text(Layout::default());
        let line = text.lines().nth(2).expect("the second workload").split_whitespace().collect::<Vec<_>>();
        assert_eq!(line, ["names", "move", "0.1", "2.0", "3000", "4000", "6.0"]);
    }
}
