//! A client that suffers no faults itself, and measures how long the cluster is unavailable.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use lock_client::{AcquireError, Builder, Mode};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Delay between acquisitions.
const PAUSE: Duration = Duration::from_millis(20);
/// Timeout for one attempt, after which it counts as not served.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Long enough to survive most of a campaign's faults.
pub(super) const LEASE: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Progress {
    count: AtomicU64,
    stop: AtomicBool,
    gap: Mutex<Gap>,
}

#[derive(Debug)]
struct Gap {
    last_served_at: Instant,
    longest: Duration,
}

/// Keeps acquiring new, uncontended locks, each of which needs a commit.
#[derive(Debug)]
pub(crate) struct Probe {
    progress: Arc<Progress>,
    task: JoinHandle<()>,
}

impl Probe {
    pub(crate) fn start(builder: Builder, lease: Duration) -> Probe {
        let gap = Mutex::new(Gap { last_served_at: Instant::now(), longest: Duration::ZERO });
        let served = Arc::new(Progress { count: AtomicU64::new(0), stop: AtomicBool::new(false), gap });
        let task = tokio::spawn(Arc::clone(&served).run(builder, lease));
        Probe { progress: served, task }
    }

    /// Number of locks acquired so far.
    pub(crate) fn count(&self) -> u64 {
        self.progress.count.load(Ordering::Relaxed)
    }

    /// Stops the probe, and returns the longest period without service.
    pub(crate) async fn end(self) -> Duration {
        self.progress.stop.store(true, Ordering::Relaxed);
        drop(self.task.await);
        let gap = self.progress.gap.lock().unwrap_or_else(PoisonError::into_inner);
        gap.longest.max(gap.last_served_at.elapsed())
    }
}

impl Progress {
    async fn run(self: Arc<Self>, builder: Builder, lease: Duration) {
        let goes_on = || !self.stop.load(Ordering::Relaxed);
        let mut number = 0_u64;
        while goes_on() {
            // The cache holds only one lock, so acquiring a new lock releases the previous one.
            let builder = builder.clone().name("probe").lease(lease).cache(1, LEASE);
            let Ok(client) = builder.connect_timeout(TIMEOUT).connect().await else { continue };
            while goes_on() {
                number += 1;
                match client.acquire_timeout(format!("probe/{number}"), Mode::Exclusive, TIMEOUT).await {
                    Ok(guard) => drop(guard),
                    Err(AcquireError::Timeout { .. }) => continue,
                    Err(_) => break,
                }
                self.record_grant();
                sleep(PAUSE).await;
            }
            // If the close is not confirmed, the session ends when its lease expires.
            drop(client.close().await);
        }
    }

    fn record_grant(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let mut gap = self.gap.lock().unwrap_or_else(PoisonError::into_inner);
        gap.longest = gap.longest.max(gap.last_served_at.elapsed());
        gap.last_served_at = Instant::now();
    }
}
