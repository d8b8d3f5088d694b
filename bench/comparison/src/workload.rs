//! Measurements of a single step: an acquire, a hand-over, a failover. They are the same for all
//! lock services.
//!
//! Except for hand-overs, each acquire takes a name that was never used, and the client keeps the
//! lock. Plumeria's clients always cache here, so another use of the same name would ask no server.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Barrier, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use futures::future::try_join_all;
use rustix::process::Signal;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::systems::Client;

/// Number of clients in measurements with several clients. Each has its own session and thread.
pub(crate) const CLIENTS: usize = 8;
/// Concurrent acquires of each client in the measurement of the throughput.
pub(crate) const IN_FLIGHT: usize = 64;
/// Time for which a client acquires locks before the leader fails, and after the first grant that
/// follows.
const AROUND: Duration = Duration::from_millis(500);
/// A longer gap is a failure of the cluster.
const GAP_MAX: Duration = Duration::from_secs(60);
/// Pause after a request that failed.
const PAUSE: Duration = Duration::from_millis(5);

/// A single-threaded runtime.
pub(crate) fn runtime() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}

/// A name that no lock has had.
pub(crate) fn new_name() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("comparison/{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Median latency of one client that acquires one lock after the other.
pub(crate) async fn latency<C: Client>(endpoints: &[String], time: Duration) -> Result<Duration> {
    let client = C::connect(endpoints).await?;
    let mut latencies = Vec::new();
    let until = Instant::now() + time;
    while Instant::now() < until || latencies.is_empty() {
        let name = new_name();
        let began = Instant::now();
        let guard = client.acquire(&name).await?;
        latencies.push(began.elapsed());
        client.keep(guard);
    }
    latencies.sort_unstable();
    Ok(latencies[latencies.len() / 2])
}

/// Acquires per second of all clients.
pub(crate) fn throughput<C: Client>(endpoints: &[String], time: Duration) -> Result<f64> {
    let acquire_until = async |client: &C, until: Instant| {
        let mut acquired = 0;
        while Instant::now() < until {
            client.keep(client.acquire(&new_name()).await?);
            acquired += 1;
        }
        anyhow::Ok(acquired)
    };
    together(endpoints, time, async |client: &C, _, until| {
        let tasks = (0..IN_FLIGHT).map(|_| acquire_until(client, until));
        Ok(try_join_all(tasks).await?.into_iter().sum())
    })
}

/// Changes of the holder per second, if all clients want one lock.
pub(crate) fn hand_overs<C: Client>(endpoints: &[String], time: Duration) -> Result<f64> {
    let (name, holder) = (new_name(), AtomicUsize::new(CLIENTS));
    together(endpoints, time, async |client: &C, number, until| {
        let mut changes = 0;
        while Instant::now() < until {
            let guard = client.acquire(&name).await?;
            changes += u64::from(holder.swap(number, Ordering::Relaxed) != number);
            client.release(guard).await?;
        }
        Ok(changes)
    })
}

/// Runs the work with each client on its own thread. Returns the events per second of all clients.
fn together<C: Client>(
    endpoints: &[String],
    time: Duration,
    work: impl AsyncFn(&C, usize, Instant) -> Result<u64> + Sync,
) -> Result<f64> {
    let counted = on_threads(
        async || C::connect(endpoints).await,
        async |client, number, began| Ok((work(&client, number, began + time).await?, began.elapsed())),
    )?;
    let longest = counted.iter().map(|(_, took)| *took).max().unwrap_or(time);
    Ok(counted.iter().map(|(events, _)| events).sum::<u64>() as f64 / longest.as_secs_f64())
}

/// Gives each client a thread. When all have connected, each works with its number and the common
/// time of the start.
pub(crate) fn on_threads<C, T: Send>(
    connect: impl AsyncFn() -> Result<C> + Sync,
    work: impl AsyncFn(C, usize, Instant) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let (connected, began) = (Barrier::new(CLIENTS), OnceLock::new());
    let one = |number| {
        runtime()?.block_on(async {
            let client = connect().await;
            connected.wait();
            work(client?, number, *began.get_or_init(Instant::now)).await
        })
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || one(number))).collect();
        threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a client panicked"))?).collect()
    })
}

/// Longest time without a grant for one client, after the leader received this signal.
pub(crate) async fn gap<C: Client>(cluster: &mut Cluster, signal: Signal) -> Result<Duration> {
    let leader = cluster.leader::<C>().await?;
    let mut endpoints = cluster.endpoints();
    if C::REPEAT_AFTER.is_some() {
        // The client knows only the other members from the start, because it would find them late
        // or never.
        endpoints.remove(leader);
    }
    let client = C::connect(&endpoints).await?;
    let began = Instant::now();
    let (mut last, mut longest) = (began, Duration::ZERO);
    let (mut failed, mut served): (Option<Instant>, Option<Instant>) = (None, None);
    while served.is_none_or(|served| served.elapsed() < AROUND) {
        if failed.is_none() && began.elapsed() >= AROUND {
            cluster.signal(leader, signal)?;
            failed = Some(Instant::now());
        }
        timeout(GAP_MAX, acquired(&client)).await.with_context(|| format!("no grant within {GAP_MAX:?}"))??;
        let now = Instant::now();
        if failed.is_some() {
            longest = longest.max(now - last);
            served.get_or_insert(now);
        }
        last = now;
    }
    if signal == Signal::STOP {
        cluster.signal(leader, Signal::CONT)?;
        cluster.leader::<C>().await?;
    }
    Ok(longest)
}

/// Acquires a new lock. Repeats a request that failed or got no answer, unless the client does this
/// itself.
async fn acquired<C: Client>(client: &C) -> Result<()> {
    let Some(limit) = C::REPEAT_AFTER else {
        client.keep(client.acquire(&new_name()).await?);
        return Ok(());
    };
    loop {
        if let Ok(Ok(guard)) = timeout(limit, client.acquire(&new_name())).await {
            client.keep(guard);
            return Ok(());
        }
        sleep(PAUSE).await;
    }
}
