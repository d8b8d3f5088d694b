//! How Plumeria's figures change with more locks, more members and fewer cores.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use futures::stream::{self, StreamExt, TryStreamExt};
use lock_client::{LOCKS_MAX, LockClient, Mode};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};

use crate::cluster::Cluster;
use crate::results::Results;
use crate::systems::{Caching, Plumeria};
use crate::workload::{latency, runtime, throughput};

/// Held locks of the first measurement.
const FEW: u64 = 1000;
/// Concurrent acquires of the client that holds the locks.
const IN_FLIGHT: usize = 512;
/// No lock is released because of its age.
const KEPT: Duration = Duration::from_secs(24 * 3600);
/// Lease of the client that holds the locks. It is short, so that each measurement contains several
/// renewals.
const LEASE: Duration = Duration::from_secs(6);

/// Latency of another client, and CPU time of an idle client, with few and with many held locks.
pub(crate) async fn held_locks(
    plumeria: &Plumeria,
    dir: &Path,
    time: Duration,
    many: u64,
    results: &mut Results,
) -> Result<()> {
    let cluster = Cluster::start(plumeria, dir, 3).await?;
    let endpoints = cluster.endpoints();
    let builder = LockClient::builder(&endpoints).lease(LEASE).cache(LOCKS_MAX, KEPT);
    let holder = &builder.connect().await?;
    let mut held = 0;
    for (locks, name) in [(FEW.min(many), "few-locks"), (many, "many-locks")] {
        let acquires = (held..locks).map(|lock| holder.acquire(format!("held/{lock}"), Mode::Exclusive));
        stream::iter(acquires).buffer_unordered(IN_FLIGHT).map_ok(drop).try_collect::<()>().await?;
        held = locks;
        let cpu = cpu_time();
        let idle = time * 3;
        tokio::time::sleep(idle).await;
        let share = (cpu_time() - cpu).as_secs_f64() / idle.as_secs_f64();
        results.add("idle_cpu_percent", name, share * 100.0)?;
        results.add("latency_ms", name, latency::<Caching>(&endpoints, time).await?.as_secs_f64() * 1e3)?;
    }
    holder.abandon();
    Ok(())
}

/// CPU time of this process.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or_default())
}

/// Throughput of five members.
pub(crate) async fn five_members(plumeria: &Plumeria, dir: &Path, time: Duration) -> Result<f64> {
    let cluster = Cluster::start(plumeria, dir, 5).await?;
    throughput::<Caching>(&cluster.endpoints(), time)
}

/// Throughput if the members and all clients share one core.
pub(crate) fn one_core(plumeria: &Plumeria, dir: &Path, time: Duration) -> Result<f64> {
    let measure = || {
        let allowed = sched_getaffinity(None)?;
        let first = (0..CpuSet::MAX_CPU).find(|core| allowed.is_set(*core));
        let mut one = CpuSet::new();
        one.set(first.ok_or_else(|| anyhow!("this process may use no core"))?);
        // Threads and processes that this thread starts inherit the setting.
        sched_setaffinity(None, &one)?;
        let cluster = runtime()?.block_on(Cluster::start(plumeria, dir, 3))?;
        throughput::<Caching>(&cluster.endpoints(), time)
    };
    std::thread::scope(|scope| scope.spawn(measure).join().map_err(|_| anyhow!("the thread panicked"))?)
}

/// The thread of the primary that uses the most CPU time at full load, and this time in us for each
/// acquire. It limits the throughput on a machine with enough cores.
pub(crate) async fn busiest_thread(plumeria: &Plumeria, dir: &Path, time: Duration) -> Result<(String, f64)> {
    let mut cluster = Cluster::start(plumeria, dir, 3).await?;
    let primary = cluster.leader::<Caching>().await?;
    let before = cluster.thread_times(primary)?;
    let acquires = throughput::<Caching>(&cluster.endpoints(), time)? * time.as_secs_f64();
    let used = cluster.thread_times(primary)?.into_iter().map(|(name, time)| {
        let earlier = before.get(&name).copied().unwrap_or_default();
        (time.saturating_sub(earlier), name)
    });
    let (time, name) = used.max().context("the primary has threads")?;
    Ok((name, time.as_secs_f64() * 1e6 / acquires))
}
