//! Service time: the replicated clock in which leases are measured.
//!
//! It only advances by the elapsed time in tick ops, which a single primary measures between two readings of its own
//! clock. Each tick's elapsed time is capped and the excess is discarded, so service time never runs faster than real
//! time. An outage, a paused primary or a failover slows it down, which makes leases longer, never shorter.

use std::time::Duration;

use lock_protocol::{LEASE_MAX, tick_interval};

/// Service time since the cluster was bootstrapped, in µs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ServiceTime(pub(super) u64);

impl ServiceTime {
    /// Adds a tick's elapsed time, limited to the cap for this lease (L4).
    pub(super) fn advance(&mut self, elapsed_us: u64, lease: Option<Duration>) {
        let cap_us = tick_cap_us(lease.unwrap_or(LEASE_MAX));
        self.0 = self.0.saturating_add(elapsed_us.min(cap_us));
    }

    /// The expiry of a lease that a tick renews after adding its elapsed time.
    pub(super) fn expiry_after_renewal(self, lease: Duration) -> u64 {
        self.0.saturating_add(micros(lease))
    }

    /// The expiry of a lease that begins between two ticks. The next tick also adds up to one cap of time from before
    /// the session was opened. That cap is no larger than the one for this session's own lease; see `long_ticks.rs`.
    pub(super) fn expiry_after_open(self, lease: Duration) -> u64 {
        self.expiry_after_renewal(lease).saturating_add(tick_cap_us(lease))
    }

    /// The end of a delay that begins between two ticks, for a session with this lease; see
    /// [`ServiceTime::expiry_after_open`].
    pub(super) fn delay_end(self, delay: Duration, lease: Duration) -> u64 {
        self.expiry_after_renewal(delay).saturating_add(tick_cap_us(lease))
    }

    /// Whole milliseconds since then; 0 if that is in the future.
    pub(super) fn ms_since(self, then_us: u64) -> u64 {
        self.0.saturating_sub(then_us) / 1000
    }
}

/// The cap on a tick's elapsed time: two tick intervals for this lease, in µs.
pub(super) fn tick_cap_us(lease: Duration) -> u64 {
    micros(2 * tick_interval(lease))
}

pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tick_after_a_long_pause_adds_at_most_two_tick_intervals() {
        let mut time = ServiceTime::default();
        time.advance(60_000, Some(Duration::from_secs(10)));
        assert_eq!(time.0, 60_000);
        time.advance(8_000_000, Some(Duration::from_secs(10)));
        assert_eq!(time.0, 60_000 + 1_000_000);
        time.advance(u64::MAX, Some(Duration::from_millis(500)));
        assert_eq!(time.0, 1_060_000 + 100_000);
        time.advance(u64::MAX, None);
        assert_eq!(time.0, 1_160_000 + 2_000_000);
    }

    #[test]
    fn service_time_stops_at_its_maximum_instead_of_wrapping() {
        let mut time = ServiceTime(u64::MAX - 1);
        time.advance(5, None);
        assert_eq!(time.0, u64::MAX);
        assert_eq!(time.expiry_after_open(LEASE_MAX), u64::MAX);
    }
}
