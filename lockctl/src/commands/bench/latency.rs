//! Latency percentiles.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::output::failure::Failure;

/// Longer times are clamped to this value.
const LATENCY_MAX_NS: u64 = 60_000_000_000;

/// Percentiles in µs, and the number of samples.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Latency {
    pub(super) p50: f64,
    pub(super) p99: f64,
    pub(super) count: u64,
}

/// Latency samples in ns.
pub(super) struct Latencies(Histogram<u64>);

impl Latencies {
    pub(super) fn new() -> Result<Self, Failure> {
        Histogram::new_with_max(LATENCY_MAX_NS, 3).map(Latencies).map_err(histogram_failure)
    }

    pub(super) fn merged(parts: &[Latencies]) -> Result<Self, Failure> {
        let mut all = Latencies::new()?;
        parts.iter().try_for_each(|part| all.0.add(&part.0)).map_err(histogram_failure)?;
        Ok(all)
    }

    pub(super) fn record(&mut self, time: Duration) {
        self.0.saturating_record(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn summary(&self) -> Latency {
        // Two decimal places, because a cached acquire takes about 0.1 µs.
        let us = |quantile| (self.0.value_at_quantile(quantile) as f64 / 10.0).round() / 100.0;
        Latency { p50: us(0.5), p99: us(0.99), count: self.0.len() }
    }
}

fn histogram_failure(error: impl std::fmt::Display) -> Failure {
    Failure::system(format!("cannot record latencies: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_of_several_clients_cover_all_their_samples() {
        let [mut fast, mut slow] = [(); 2].map(|()| Latencies::new().expect("valid limits"));
        for _ in 0..90 {
            fast.record(Duration::from_nanos(120));
        }
        for _ in 0..10 {
            slow.record(Duration::from_micros(2));
        }
        let all = Latencies::merged(&[fast, slow]).expect("the same limits");
        assert_eq!(all.summary(), Latency { p50: 0.12, p99: 2.0, count: 100 });
    }
}
