//! A client that acquires locks sequentially and times each acquire.
//!
//! It has its own thread and waits only for the service. A measurement does not end until an acquire that started
//! during or after it has completed, so it cannot miss a delay.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode};

use plumeria_tests::lab::{Checked, Failure};

/// Longer than any measurement.
const LEASE: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for an acquire.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of the client's lock cache.
const CACHE_SIZE: usize = 64;

#[derive(Debug)]
pub(super) struct Probe {
    shared: Arc<Shared>,
    thread: JoinHandle<Checked<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    /// Duration of each acquire.
    latencies: Mutex<Vec<Duration>>,
}

impl Probe {
    /// Connects and starts the measurement.
    pub(super) fn start(endpoints: &[String]) -> Checked<Probe> {
        let builder = LockClient::builder(endpoints).name("probe").lease(LEASE).connect_timeout(CONNECT_TIMEOUT);
        let client = block_on(builder.cache(CACHE_SIZE, LEASE).connect())?;
        let shared = Arc::new(Shared::default());
        let of_thread = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("probe".into()).spawn(move || of_thread.run(&client))?;
        Ok(Probe { shared, thread })
    }

    /// Marks the start of a measurement, for [`Probe::since`].
    pub(super) fn mark(&self) -> usize {
        self.shared.count()
    }

    /// Ends a measurement, including the acquire that is in flight and one more.
    pub(super) async fn since(&self, mark: usize) -> Checked<Latencies> {
        let enough = self.shared.count() + 2;
        let until = Instant::now() + ACQUIRE_TIMEOUT;
        while self.shared.count() < enough {
            if self.thread.is_finished() || Instant::now() > until {
                return Err(Failure::Wrong(format!("the probe was not granted a lock within {ACQUIRE_TIMEOUT:?}")));
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(Latencies::new(self.shared.latencies()[mark..].to_vec()))
    }

    /// Stops the probe.
    pub(super) fn stop(self) -> Checked<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| Failure::Wrong("the probe's thread panicked".into()))?
    }
}

impl Shared {
    fn run(&self, client: &LockClient) -> Checked<()> {
        while !self.stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            drop(block_on(client.acquire_timeout(
                format!("probe/{}", self.count()),
                Mode::Exclusive,
                ACQUIRE_TIMEOUT,
            ))?);
            self.latencies().push(began.elapsed());
        }
        Ok(block_on(client.close())?)
    }

    fn latencies(&self) -> std::sync::MutexGuard<'_, Vec<Duration>> {
        self.latencies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self) -> usize {
        self.latencies().len()
    }
}

/// Durations in ascending order.
#[derive(Clone, Debug)]
pub(super) struct Latencies(Vec<Duration>);

impl Latencies {
    pub(super) fn new(mut times: Vec<Duration>) -> Latencies {
        times.sort_unstable();
        Latencies(times)
    }

    /// The quantile at `share`, or zero if there are no samples.
    pub(super) fn quantile(&self, share: f64) -> Duration {
        let last = self.0.len().saturating_sub(1);
        self.0.get(((self.0.len() as f64 * share) as usize).min(last)).copied().unwrap_or_default()
    }

    pub(super) fn longest(&self) -> Duration {
        self.quantile(1.0)
    }

    /// Median, 99th percentile and maximum, for use with many samples.
    pub(super) fn summary(&self) -> String {
        let [middle, most, longest] = [self.quantile(0.5), self.quantile(0.99), self.longest()].map(format_ms);
        format!("p50 {middle}, p99 {most}, longest {longest} of {}", self.0.len())
    }

    /// Median and maximum, for use with few samples.
    pub(super) fn median_and_max(&self) -> String {
        format!("median {}, worst {} of {}", format_ms(self.quantile(0.5)), format_ms(self.longest()), self.0.len())
    }
}

/// Formats a duration in ms.
pub(super) fn format_ms(time: Duration) -> String {
    let ms = time.as_secs_f64() * 1e3;
    if ms < 10.0 { format!("{ms:.1} ms") } else { format!("{ms:.0} ms") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_one_of_the_measured_times() {
        let times = Latencies::new((1..=100).rev().map(Duration::from_millis).collect());
        assert_eq!(
            [times.quantile(0.0), times.quantile(0.5), times.quantile(0.99), times.longest()]
                .map(|time| time.as_millis()),
            [1, 51, 100, 100]
        );
        assert_eq!(Latencies::new(Vec::new()).longest(), Duration::ZERO);
        assert_eq!(times.median_and_max(), "median 51 ms, worst 100 ms of 100");
    }
}
