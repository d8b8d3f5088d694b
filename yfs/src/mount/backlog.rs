//! Adapts the size of a mount's log, and therefore of its requests, to the measured speed of its link. It does no I/O.
//!
//! Another mount that needs a single file has to wait for all earlier records, so the log accepts only as much as the
//! link can carry in [`DRAIN_TIME`]. A slow store or an outage does not lower the limit, because smaller requests would
//! be no faster.

use std::time::{Duration, Instant};

use crate::model::limits::PENDING_MAX_BYTES;

/// Target time for the link to carry the whole log.
const DRAIN_TIME: Duration = Duration::from_secs(2);
/// Minimum limit in bytes: what a 256 kbit/s link carries in that time.
const MIN_BYTES: usize = 64 << 10;
/// Limit before the first measurement, in bytes.
const INITIAL_LIMIT_BYTES: usize = 256 << 10;
/// The limit is at most this multiple of the measured bytes, because a shaped link lets short bursts through at once.
const GROWTH: usize = 4;

#[derive(Debug)]
pub(super) struct Backlog {
    /// Log size at which new changes have to wait.
    pub(super) limit_bytes: usize,
    sample: Option<Sample>,
}

/// A measurement in progress.
#[derive(Debug)]
struct Sample {
    started_at: Instant,
    /// Size of the log when the measurement started.
    log_bytes: usize,
    confirmed_bytes: usize,
}

impl Backlog {
    pub(super) fn new() -> Self {
        Backlog { limit_bytes: INITIAL_LIMIT_BYTES, sample: None }
    }

    /// Called when the mount starts or continues writing a log of this size.
    pub(super) fn on_writing(&mut self, now: Instant, log_bytes: usize) {
        self.sample.get_or_insert(Sample { started_at: now, log_bytes, confirmed_bytes: 0 });
    }

    /// Called when the store has confirmed this many bytes. `idle_for` is the time since the link was last seen to be
    /// slow.
    pub(super) fn on_confirmed(&mut self, now: Instant, bytes: usize, idle_for: Duration) {
        let Some(sample) = &mut self.sample else { return };
        sample.confirmed_bytes += bytes;
        let bytes = sample.confirmed_bytes;
        let time = now - sample.started_at;
        if bytes < sample.log_bytes && time < DRAIN_TIME {
            return;
        }
        let carried =
            if idle_for < time { (bytes as f64 * DRAIN_TIME.div_duration_f64(time)) as usize } else { usize::MAX };
        let limit = if carried < bytes { carried } else { self.limit_bytes.max(carried.min(GROWTH * bytes)) };
        self.limit_bytes = limit.clamp(MIN_BYTES, PENDING_MAX_BYTES);
        self.sample = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_link_and_ignores_a_slow_store() {
        let mut backlog = Backlog::new();
        let now = Instant::now();
        let mut settle = |bytes_per_second: f64, idle_for| {
            for _ in 0..5 {
                let bytes = backlog.limit_bytes;
                backlog.on_writing(now, bytes);
                backlog.on_confirmed(now + Duration::from_secs_f64(bytes as f64 / bytes_per_second), bytes, idle_for);
            }
            backlog.limit_bytes
        };
        assert_eq!([settle(1e8, Duration::MAX), settle(1e3, Duration::MAX)], [PENDING_MAX_BYTES; 2]);
        assert!(settle(125e3, Duration::ZERO).abs_diff(250_000) < 10);
        assert_eq!(settle(1e3, Duration::ZERO), MIN_BYTES);
        assert!(settle(1e6, Duration::ZERO).abs_diff(2_000_000) < 10);
    }
}
