//! Workloads of applications: each use of a lock is an acquire and a release.
//!
//! A latency is the time of the acquire alone, because Plumeria's client releases in the background
//! and the other clients wait for an answer. A rate includes the release. Each measurement has new
//! clients and new names, and begins with a warm-up that is not counted.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;

use crate::results::Results;
use crate::systems::Locker;
use crate::workload::{CLIENTS, new_name, on_threads, runtime};

/// Concurrent tasks of each client under load.
pub(crate) const TASKS: usize = 16;
/// Names that only one client uses, for each client.
pub(crate) const OWN_NAMES: usize = 250;
/// Names that all clients use under load.
pub(crate) const MOVING_NAMES: usize = OWN_NAMES * CLIENTS;
/// Names that all clients use while they take turns. With more, a name would rarely be used twice.
const MOVING_NAMES_IN_TURNS: usize = 64;
/// Share of the acquires of [`Names::Stay`] that use one of the client's own names.
const OWN_SHARE: f64 = 0.95;

/// What the clients acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Names {
    /// A name that was never used.
    Once,
    /// A random one of the names that all clients use.
    Move,
    /// Usually a random one of the client's own names, otherwise as for `Move`.
    Stay,
}

impl Names {
    pub(crate) const ALL: [Names; 3] = [Names::Once, Names::Move, Names::Stay];

    fn key(self) -> &'static str {
        match self {
            Names::Once => "once",
            Names::Move => "move",
            Names::Stay => "stay",
        }
    }

    fn pick(self, stem: &str, client: usize, moving: usize) -> String {
        match self {
            Names::Once => new_name(),
            Names::Stay if rand::random_bool(OWN_SHARE) => {
                format!("{stem}-own-{}", client * OWN_NAMES + rand::random_range(0..OWN_NAMES))
            }
            Names::Move | Names::Stay => format!("{stem}-{}", rand::random_range(0..moving)),
        }
    }
}

/// Rate and latency of the acquires in a period.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measured {
    pub(crate) per_s: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
}

impl Measured {
    pub(crate) fn new(mut latencies: Vec<Duration>, period: Duration) -> Result<Measured> {
        ensure!(!latencies.is_empty(), "no acquire was measured");
        latencies.sort_unstable();
        let ms = |percent: usize| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e3;
        Ok(Measured { per_s: latencies.len() as f64 / period.as_secs_f64(), p50_ms: ms(50), p99_ms: ms(99) })
    }

    pub(crate) fn add_to(self, results: &mut Results, workload: &str, system: &str) -> Result<()> {
        let figures = [("per_s", self.per_s), ("p50_ms", self.p50_ms), ("p99_ms", self.p99_ms)];
        figures.into_iter().try_for_each(|(figure, value)| results.add(&format!("{workload}_{figure}"), system, value))
    }
}

/// Measures under load, and with one acquire at a time unless the names stay.
pub(crate) fn measure_all<L: Locker>(
    endpoints: &[String],
    names: Names,
    time: Duration,
    system: &str,
    results: &mut Results,
) -> Result<()> {
    if names != Names::Stay {
        let measured = runtime()?.block_on(in_turns::<L>(endpoints, names, time))?;
        measured.add_to(results, &format!("{}_in_turns", names.key()), system)?;
    }
    measure_load::<L>(endpoints, names, time, system, results)
}

/// Measures under load.
pub(crate) fn measure_load<L: Locker>(
    endpoints: &[String],
    names: Names,
    time: Duration,
    system: &str,
    results: &mut Results,
) -> Result<()> {
    under_load::<L>(endpoints, names, time)?.add_to(results, names.key(), system)
}

/// All tasks of all clients use one lock after the other.
pub(crate) fn under_load<L: Locker>(endpoints: &[String], names: Names, time: Duration) -> Result<Measured> {
    let stem = &new_name();
    let connect = async || {
        let first = L::connect(endpoints).await?;
        let mut tasks = try_join_all((1..TASKS).map(|_| first.for_task(endpoints))).await?;
        tasks.push(first);
        Ok(tasks)
    };
    let of_clients = on_threads(connect, async |tasks: Vec<L>, number, began| {
        let from = began + time / 2;
        let work = |locker| repeat(from, time, move || (locker, names.pick(stem, number, MOVING_NAMES)));
        let latencies = try_join_all(tasks.iter().map(work)).await?.concat();
        tasks[0].close().await?;
        Ok(latencies)
    })?;
    Measured::new(of_clients.concat(), time)
}

/// One acquire at a time. If the names move, a random client makes it, and the clients first have as long to
/// adapt as in `adaptation.rs`.
pub(crate) async fn in_turns<L: Locker>(endpoints: &[String], names: Names, time: Duration) -> Result<Measured> {
    let (stem, count) = (new_name(), if names == Names::Once { 1 } else { CLIENTS });
    let clients = try_join_all((0..count).map(|_| L::connect(endpoints))).await?;
    let from = Instant::now() + if names == Names::Once { time / 10 } else { time * 3 / 2 };
    let next = || (&clients[rand::random_range(0..count)], names.pick(&stem, 0, MOVING_NAMES_IN_TURNS));
    let measured = Measured::new(repeat(from, time / 2, next).await?, time / 2);
    try_join_all(clients.iter().map(L::close)).await?;
    measured
}

/// Uses locks until `time` after `from`. Returns the latencies of the acquires that returned in
/// this period, or that of the last acquire if there were none.
async fn repeat<'a, L: Locker + 'a>(
    from: Instant,
    time: Duration,
    next: impl Fn() -> (&'a L, String),
) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    loop {
        let (locker, name) = next();
        let asked = Instant::now();
        let guard = locker.acquire(&name).await?;
        let granted = Instant::now();
        locker.release(guard).await?;
        let is_over = granted >= from + time;
        if granted >= from && (!is_over || latencies.is_empty()) {
            latencies.push(granted - asked);
        }
        if is_over {
            return Ok(latencies);
        }
    }
}
