//! Slows service time while many clients return to a new primary (L8).
//!
//! Thousands of clients can need longer than their lease to connect again. Their sessions must not expire in that
//! time, and a dead holder must not block others for long. Invariants:
//!
//! - **A tick counts at most its elapsed time.** So no lease becomes shorter (L4).
//! - **A tick counts at least an eighth of it.** So any number of failovers makes a lease at most eight times as long.
//!   This needs no state that outlives a primary.
//! - **Only the returns at the beginning of a view slow the time**, and no more of them than the view had sessions. New
//!   clients, and clients that reconnect in a loop, cannot keep it slow.
//!
//! Two signs show that further clients are on their way. Either many have just returned, or one has just returned and
//! TLS handshakes wait. The second sign covers a primary that lacks CPU time, and so admits only a few clients per
//! second. A waiting handshake is not enough alone, because its caller is anonymous.

use std::time::Duration;

/// Slow time that one return causes. So the time stays slow while at least 100 clients return per second.
const SLOW_EACH: Duration = Duration::from_millis(10);
/// Longest slow time after the last return. It bridges pauses between groups of clients.
const SLOW_MAX: Duration = Duration::from_secs(4);
/// Later connections of a view are not part of its failover.
const VIEW_AGE_MAX: Duration = Duration::from_secs(120);
/// Slow time counts as its length divided by this number.
const SLOWDOWN: u32 = 8;

/// The returns to this member.
#[derive(Debug, Default)]
pub(super) struct Returns {
    /// Number of returns in this view.
    count: usize,
    /// Elapsed time of the ticks in this view.
    view_age: Duration,
    /// Real time for which service time stays slow.
    slow: Duration,
    /// The same while handshakes wait: the rest of [`SLOW_MAX`] since the last return.
    slow_with_handshakes: Duration,
    pub(super) are_handshakes_waiting: bool,
}

impl Returns {
    /// The member begins to serve a view. Slow time continues, because a view change may keep the primary.
    pub(super) fn begin_view(&mut self) {
        (self.count, self.view_age) = (0, Duration::ZERO);
    }

    /// A connection has brought back sessions. The view began with `sessions` of them.
    pub(super) fn add(&mut self, sessions: usize) {
        if self.count < sessions && self.view_age < VIEW_AGE_MAX {
            self.count += 1;
            self.slow = (self.slow + SLOW_EACH).min(SLOW_MAX);
            self.slow_with_handshakes = SLOW_MAX;
        }
    }

    /// Returns the service time for the elapsed time of a tick.
    pub(super) fn service_time(&mut self, elapsed: Duration) -> Duration {
        self.view_age = self.view_age.saturating_add(elapsed);
        let slow = if self.are_handshakes_waiting { self.slow_with_handshakes } else { self.slow };
        let slow = slow.min(elapsed);
        self.slow = self.slow.saturating_sub(elapsed);
        self.slow_with_handshakes = self.slow_with_handshakes.saturating_sub(elapsed);
        elapsed - slow + slow / SLOWDOWN
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::machine::Op;
    use crate::core::primary::{RawTime, Ticker};

    /// Service time in ms in ticks of 1 s, with this number of returns before each.
    fn service_ms(ticks: u64, sessions: usize, returns_each: usize) -> u64 {
        service_ms_of(Ticker::default(), ticks, sessions, returns_each)
    }

    /// The same while handshakes wait.
    fn service_ms_with_handshakes(ticks: u64, sessions: usize, returns_each: usize) -> u64 {
        let mut ticker = Ticker::default();
        ticker.set_handshakes_waiting(true);
        service_ms_of(ticker, ticks, sessions, returns_each)
    }

    fn service_ms_of(mut ticker: Ticker<()>, ticks: u64, sessions: usize, returns_each: usize) -> u64 {
        ticker.begin(Duration::ZERO, RawTime::from_ns(0));
        let tick = |second: u64| {
            (0..returns_each).for_each(|_| ticker.on_return(sessions));
            let op = ticker.close(|| RawTime::from_ns(second * 1_000_000_000));
            drop(ticker.rejected(rsm::Rejection::Busy));
            let Some(Op::Tick { elapsed_us, .. }) = op else { panic!("{op:?}") };
            elapsed_us
        };
        (1..=ticks).map(tick).sum::<u64>() / 1000
    }

    #[test]
    fn l8_a_client_that_reconnects_in_a_loop_slows_only_the_first_two_minutes_of_a_view() {
        assert_eq!(service_ms(1_000, 100_000, 100), 15_000 + 880_000);
    }

    #[test]
    fn l8_time_runs_at_an_eighth_of_its_speed_while_a_crowd_returns_however_large_it_is() {
        assert_eq!(service_ms(40, 15_000, 375), 5_000);
        assert_eq!(service_ms(40, 1_000_000, 25_000), 5_000);
    }

    #[test]
    fn l8_a_quick_failover_adds_less_than_four_seconds() {
        assert_eq!(service_ms(40, 15_000, 15_000), 36_500);
    }

    #[test]
    fn l8_a_few_clients_add_only_milliseconds_even_if_they_reconnect_in_a_loop() {
        assert_eq!(service_ms(40, 4, 1_000), 39_965);
    }

    #[test]
    fn l8_a_few_returns_per_second_keep_the_time_slow_only_while_handshakes_wait() {
        assert_eq!(service_ms_with_handshakes(40, 250, 4), 5_000);
        assert_eq!(service_ms(40, 250, 4), 38_600);
    }

    #[test]
    fn l8_handshakes_slow_the_time_only_for_four_seconds_after_a_return_that_counts() {
        assert_eq!(service_ms_with_handshakes(40, 250, 0), 40_000, "no client returns");
        assert_eq!(service_ms_with_handshakes(40, 1, 1), 36_500, "the only client reconnects in a loop");
        assert_eq!(service_ms_with_handshakes(1_000, 100_000, 1), 123_000 / 8 + 877_000, "the view is old");
    }
}
