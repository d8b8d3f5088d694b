//! Slows service time while many clients reconnect to a new primary (L8).
//!
//! Thousands of clients can take longer than their lease to reconnect. Their sessions must not expire in the meantime,
//! but a dead holder must not block others for long either. Invariants:
//!
//! - **A tick counts at most its elapsed time**, so no lease becomes shorter (L4).
//! - **A tick counts at least an eighth of it**, so any number of failovers makes a lease at most eight times as long.
//!   This needs no state that outlives a primary.
//! - **Time can only be slowed during the first two minutes of a view.** In that period, many or slow handshakes can
//!   keep it slow, because a caller is anonymous until its handshake. That delays the expiry of a dead holder, which is
//!   safe.
//!
//! Two signs show that more clients are on their way: many have just reconnected, or there is a backlog of TLS
//! handshakes. The second covers a primary or clients that are short of CPU time, so that only a few reconnect per
//! second.

use std::time::Duration;

/// How long each reconnect slows the clock. Time therefore stays slow while at least 100 clients reconnect per second.
const SLOW_TIME_PER_RECONNECT: Duration = Duration::from_millis(10);
/// Maximum slow time after the last reconnect or backlog. It bridges the pauses between groups of clients.
const SLOW_TIME_MAX: Duration = Duration::from_secs(4);
/// Connections made later in a view are not part of its failover.
const VIEW_AGE_MAX: Duration = Duration::from_secs(120);
/// Factor by which service time is slowed.
const SLOWDOWN: u32 = 8;

/// Tracks clients reconnecting to this member.
#[derive(Debug, Default)]
pub(super) struct Reconnects {
    /// Elapsed time of the ticks in this view.
    view_age: Duration,
    /// How much longer service time stays slow, in real time.
    slowdown_left: Duration,
}

impl Reconnects {
    /// Called when the member starts serving a view. Slow time carries over, because a view change may keep the same
    /// primary.
    pub(super) fn begin_view(&mut self) {
        self.view_age = Duration::ZERO;
    }

    /// Called when a connection brings back existing sessions.
    pub(super) fn on_return(&mut self) {
        self.slow_down(SLOW_TIME_PER_RECONNECT);
    }

    /// Called when a handshake has been queued or running for unusually long.
    pub(super) fn on_backlog(&mut self) {
        self.slow_down(SLOW_TIME_MAX);
    }

    fn slow_down(&mut self, time: Duration) {
        if self.view_age < VIEW_AGE_MAX {
            self.slowdown_left = (self.slowdown_left + time).min(SLOW_TIME_MAX);
        }
    }

    /// Converts a tick's elapsed time to service time.
    pub(super) fn service_time(&mut self, elapsed: Duration) -> Duration {
        self.view_age = self.view_age.saturating_add(elapsed);
        let slow = self.slowdown_left.min(elapsed);
        self.slowdown_left -= slow;
        elapsed - slow + slow / SLOWDOWN
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::machine::Op;
    use crate::core::primary::{RawTime, Ticker};

    /// Service time in ms after `ticks` 1 s ticks, with this many reconnects in each of the first `seconds`.
    fn with_reconnects(ticks: u64, seconds: u64, returns_each: usize) -> u64 {
        service_ms(ticks, |ticker, second| {
            if second <= seconds {
                for _ in 0..returns_each {
                    ticker.on_return();
                }
            }
        })
    }

    /// The same with a handshake backlog and no reconnects.
    fn with_backlog(ticks: u64, seconds: u64) -> u64 {
        service_ms(ticks, |ticker, second| {
            if second <= seconds {
                ticker.on_handshake_backlog();
            }
        })
    }

    fn service_ms(ticks: u64, before_tick: impl Fn(&mut Ticker<()>, u64)) -> u64 {
        let mut ticker = Ticker::default();
        ticker.begin(Duration::ZERO, RawTime::from_ns(0));
        let tick = |second: u64| {
            before_tick(&mut ticker, second);
            let op = ticker.close(|| RawTime::from_ns(second * 1_000_000_000));
            drop(ticker.on_rejected(rsm::Rejection::Busy));
            let Some(Op::Tick { elapsed_us, .. }) = op else { panic!("{op:?}") };
            elapsed_us
        };
        (1..=ticks).map(tick).sum::<u64>() / 1000
    }

    #[test]
    fn l8_a_client_that_reconnects_in_a_loop_slows_only_the_first_two_minutes_of_a_view() {
        assert_eq!(with_reconnects(1_000, 1_000, 100), 15_000 + 880_000);
    }

    #[test]
    fn l8_time_runs_at_an_eighth_of_its_speed_during_a_reconnect_storm_however_large_it_is() {
        assert_eq!(with_reconnects(40, 40, 375), 5_000);
        assert_eq!(with_reconnects(40, 40, 25_000), 5_000);
    }

    #[test]
    fn l8_a_quick_failover_adds_less_than_four_seconds() {
        assert_eq!(with_reconnects(40, 1, 15_000), 36_500);
    }

    #[test]
    fn l8_a_few_clients_add_only_milliseconds() {
        assert_eq!(with_reconnects(40, 1, 4), 39_965);
    }

    #[test]
    fn l8_a_backlog_of_handshakes_slows_the_time_even_if_no_client_gets_through() {
        assert_eq!(with_backlog(40, 40), 5_000);
        assert_eq!(with_backlog(40, 1), 36_500, "the backlog is brief");
        assert_eq!(with_backlog(1_000, 1_000), 123_000 / 8 + 877_000, "the view is old");
    }
}
