//! Acquires of a cached lock, and their lower bound: two locked mutexes and one clock reading.

use std::hint::black_box;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use lock_client::{LockClient, Mode};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

/// Number of acquires that are timed together.
const ROUND: u32 = 20_000;

/// Median times in ns: of one acquire and release, and of the lower bound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cached {
    pub(crate) lock_ns: f64,
    pub(crate) bound_ns: f64,
}

/// Measures on several threads at once. Each thread uses its own lock, and measures the lock and
/// the lower bound in turn.
pub(crate) async fn cached(endpoints: &[String], threads: usize, time: Duration) -> Result<Cached> {
    let client = LockClient::builder(endpoints).connect().await?;
    for thread in 0..threads {
        drop(client.acquire(format!("cached/{thread}"), Mode::Exclusive).await?);
    }
    let measured = std::thread::scope(|scope| {
        let client = &client;
        let threads: Vec<_> = (0..threads).map(|thread| scope.spawn(move || on_thread(client, thread, time))).collect();
        let ended = threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a thread panicked"))?);
        ended.collect::<Result<Vec<Cached>>>()
    })?;
    client.close().await?;
    let mean = |of: fn(&Cached) -> f64| measured.iter().map(of).sum::<f64>() / measured.len() as f64;
    Ok(Cached { lock_ns: mean(|thread| thread.lock_ns), bound_ns: mean(|thread| thread.bound_ns) })
}

fn on_thread(client: &LockClient, thread: usize, time: Duration) -> Result<Cached> {
    let lock = client.lock(format!("cached/{thread}"))?;
    let mutex = Mutex::new(0_u64);
    let (mut of_lock, mut of_bound) = (Vec::new(), Vec::new());
    let until = Instant::now() + time;
    while Instant::now() < until || of_lock.is_empty() {
        of_lock.push(round(|| {
            drop(lock.acquire_cached(Mode::Exclusive).context("the lease ran out")?);
            Ok(())
        })?);
        of_bound.push(round(|| {
            *black_box(&mutex).lock() += 1;
            black_box(clock_gettime(ClockId::Boottime));
            *black_box(&mutex).lock() += 1;
            Ok(())
        })?);
    }
    let median = |mut rounds: Vec<f64>| {
        rounds.sort_by(f64::total_cmp);
        rounds[rounds.len() / 2]
    };
    Ok(Cached { lock_ns: median(of_lock), bound_ns: median(of_bound) })
}

/// Time of one call, in ns.
fn round(mut work: impl FnMut() -> Result<()>) -> Result<f64> {
    let began = Instant::now();
    for _ in 0..ROUND {
        work()?;
    }
    Ok(began.elapsed().as_secs_f64() * 1e9 / f64::from(ROUND))
}
