//! Application workloads, in which each use of a lock is an acquire followed by a release.
//!
//! The clients use the libraries' default settings, so they only cache hot locks. Each workload gets new clients, which
//! have learned nothing from the previous one.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use lock_client::{CacheMode, LockClient, Mode, Permit, PermitError, Semaphore};
use serde::Serialize;

use crate::commands::bench::latency::{Latencies, Latency};
use crate::commands::bench::{Names, on_threads, rounded};
use crate::options::arguments::Bench;
use crate::output::failure::Failure;

/// Number of names shared by all clients.
const SHARED_NAMES: usize = 2000;
/// Number of names private to each client.
const PRIVATE_NAMES: usize = 250;
/// Fraction of the acquires in [`Workload::NamesStay`] that use one of the client's own names.
const PRIVATE_FRACTION: f64 = 0.95;

/// The semaphore's limit.
const PERMIT_LIMIT: u32 = 1000;
/// Permits that stay held, so that a grant has to find its slot among many.
const PERMITS_HELD: usize = 500;

/// What the clients acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// A fresh name each time.
    EachNameOnce,
    /// A random name from those shared by all clients.
    NamesMove,
    /// Usually a random one of the client's own names, and otherwise the same as `NamesMove`.
    NamesStay,
    /// A permit of one semaphore.
    Permits,
}

/// The results of one workload. Each latency covers an acquire and the release call.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct WorkloadResult {
    /// Total acquires per second, across all tasks and clients.
    pub(super) per_s: f64,
    /// Latency at that rate.
    pub(super) under_load_us: Latency,
    /// Latency while the clients take turns.
    pub(super) alone_us: Latency,
}

impl Workload {
    pub(super) async fn measure(self, options: &Bench, clients: &[LockClient]) -> Result<WorkloadResult, Failure> {
        // Unlike the libraries, a plain `LockClient` would keep every new lock cached.
        let clients: Vec<_> = clients.iter().map(|client| client.with_cache_mode(CacheMode::Hot)).collect();
        let run = Run { workload: self, names: Names::new(options, &clients), clients: &clients };
        let _held = run.held_permits().await?;
        // Warm up, so that the clients learn which locks are worth caching.
        run.under_load(options.tasks, options.duration / 2)?;
        let (per_s, under_load_us) = run.under_load(options.tasks, options.duration)?;
        Ok(WorkloadResult { per_s, under_load_us, alone_us: run.one_at_a_time(options.duration).await? })
    }
}

struct Run<'a> {
    workload: Workload,
    names: Names,
    clients: &'a [LockClient],
}

impl Run<'_> {
    fn semaphore(&self, client: &LockClient) -> Result<Semaphore, PermitError> {
        client.semaphore(&self.names.stem, PERMIT_LIMIT)
    }

    async fn held_permits(&self) -> Result<Vec<Permit>, PermitError> {
        let count = if self.workload == Workload::Permits { PERMITS_HELD } else { 0 };
        let acquire = async |client| self.semaphore(client)?.acquire().await;
        try_join_all(self.clients.iter().cycle().take(count).map(acquire)).await
    }

    /// Returns the acquires per second and their latency.
    fn under_load(&self, tasks: u16, duration: Duration) -> Result<(f64, Latency), Failure> {
        let begun = Instant::now();
        let of_clients = on_threads(self.clients, async |client| {
            let latencies = RefCell::new(Latencies::new()?);
            let task = async || loop {
                let taken = self.acquire_and_release(client).await?;
                latencies.borrow_mut().record(taken);
                if begun.elapsed() >= duration {
                    return Ok::<_, Failure>(());
                }
            };
            try_join_all((0..tasks).map(|_| task())).await?;
            Ok(latencies.into_inner())
        })?;
        let seconds = begun.elapsed().as_secs_f64();
        let latency = Latencies::merged(&of_clients)?.summary();
        Ok((rounded(latency.count as f64 / seconds), latency))
    }

    async fn one_at_a_time(&self, duration: Duration) -> Result<Latency, Failure> {
        let mut latencies = Latencies::new()?;
        let begun = Instant::now();
        for client in self.clients.iter().cycle() {
            latencies.record(self.acquire_and_release(client).await?);
            if begun.elapsed() >= duration {
                break;
            }
        }
        Ok(latencies.summary())
    }

    /// Acquires and releases once. Returns the time taken.
    async fn acquire_and_release(&self, client: &LockClient) -> Result<Duration, Failure> {
        let stem = &self.names.stem;
        let name = match self.workload {
            Workload::Permits => {
                let semaphore = self.semaphore(client)?;
                let asked = Instant::now();
                drop(semaphore.acquire().await?);
                return Ok(asked.elapsed());
            }
            Workload::EachNameOnce => self.names.new_name(),
            Workload::NamesStay if rand::random_bool(PRIVATE_FRACTION) => {
                format!("{stem}/of-{}/{}", client.session(), rand::random_range(0..PRIVATE_NAMES))
            }
            Workload::NamesMove | Workload::NamesStay => format!("{stem}/all/{}", rand::random_range(0..SHARED_NAMES)),
        };
        let asked = Instant::now();
        drop(client.acquire(name, Mode::Exclusive).await?);
        Ok(asked.elapsed())
    }
}
