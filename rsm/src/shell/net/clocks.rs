//! The wall-clock times that the members report with their messages.
//!
//! Replication does not use them. An application can put the majority's time into a command.
//!
//! A frame ends with the sender's time and an *echo*: the last time that the sender received from the receiver. The
//! sender read its clock after the receiver sent the echoed time and before the frame arrived, so a pause or a slow
//! link makes a measurement less precise, but never wrong.
//!
//! An echo also shows which process receives this member's messages, if two claim the same id (see `peers.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::core::clock_comparison::{ClockComparison, Offset};
use crate::shell::handle::Handle;
use crate::{MemberId, View};

/// Minimum interval between measurements of one clock, in µs.
const MEASURE_INTERVAL_US: u64 = 20_000;
/// Maximum round trip for a measurement, in µs. A longer one says too little about the clock.
const ROUND_TRIP_MAX_US: u64 = 10_000_000;
/// Age at which a measurement expires. A primary and its backups exchange messages at each heartbeat.
const MEASUREMENT_MAX_AGE: Duration = Duration::from_secs(2);
/// A reading expires if it arrived this long before the latest readings from a majority.
const READING_MAX_AGE: Duration = Duration::from_secs(5);

/// The other members' clocks.
#[derive(Default)]
pub(crate) struct Clocks(Mutex<BTreeMap<MemberId, Arc<PeerClock>>>);

/// What this member knows about another member's clock. Times are in µs since 1970.
#[derive(Default)]
pub(crate) struct PeerClock {
    /// The time in its last frame, or 0.
    last_us: AtomicU64,
    /// When that time arrived, to within [`MEASURE_INTERVAL_US`].
    last_arrived_at: Mutex<Option<Instant>>,
    measurement: Mutex<Option<Measurement>>,
    /// The lowest and highest times sent on the link's current connection. The local clock can step backwards.
    sent_us: Mutex<Option<(u64, u64)>>,
}

#[derive(Clone, Copy)]
struct Measurement {
    time_us: u64,
    round_trip_us: u64,
    arrived_at: Instant,
}

/// The trailer of a message's frame.
#[derive(Serialize, Deserialize)]
pub(super) struct Readings {
    time_us: u64,
    echo_us: u64,
}

/// This host's time in µs since 1970, or 0 before that.
pub(crate) fn wall_clock_us() -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()).unwrap_or(u64::MAX)
}

impl PeerClock {
    /// The trailer for the next frame to this member.
    pub(super) fn readings(&self) -> Readings {
        // Read the echo first, so that the time is not earlier than its arrival.
        let echo_us = self.last_us.load(Ordering::Acquire);
        let time_us = wall_clock_us();
        let mut sent_us = self.sent_us.lock();
        let (lowest, highest) = sent_us.unwrap_or((time_us, time_us));
        *sent_us = Some((lowest.min(time_us), highest.max(time_us)));
        Readings { time_us, echo_us }
    }

    /// Records that the link's connection has closed.
    pub(super) fn forget_sent(&self) {
        *self.sent_us.lock() = None;
    }

    /// Whether a frame's sender has received a frame on the link's current connection.
    pub(super) fn is_echoed_by(&self, readings: &Readings) -> bool {
        self.sent_us.lock().is_some_and(|(lowest, highest)| (lowest..=highest).contains(&readings.echo_us))
    }

    /// Records the trailer of a frame from this member.
    pub(super) fn note(&self, readings: &Readings) {
        let Readings { time_us, echo_us } = *readings;
        let before_us = self.last_us.load(Ordering::Relaxed);
        self.last_us.store(time_us, Ordering::Release);
        if before_us / MEASURE_INTERVAL_US != time_us / MEASURE_INTERVAL_US {
            let arrived = Instant::now();
            *self.last_arrived_at.lock() = Some(arrived);
            let round_trip_us = wall_clock_us().checked_sub(echo_us);
            *self.measurement.lock() = round_trip_us
                .filter(|round_trip_us| *round_trip_us <= ROUND_TRIP_MAX_US)
                .map(|round_trip_us| Measurement { time_us, round_trip_us, arrived_at: arrived });
        }
    }

    /// Its last reported time, preceded by that reading's age.
    fn reading(&self) -> Option<(Duration, u64)> {
        let arrived = (*self.last_arrived_at.lock())?;
        Some((arrived.elapsed(), self.last_us.load(Ordering::Relaxed)))
    }

    /// How far this clock is ahead of the local one, or `None` without a recent measurement.
    fn offset(&self) -> Option<Offset> {
        let Measurement { time_us, round_trip_us, arrived_at: arrived } = (*self.measurement.lock())?;
        // The local clock is read between two readings of the age, so a pause in this thread only widens the bounds.
        let age_before = arrived.elapsed();
        let own_us = wall_clock_us();
        let age_after = arrived.elapsed();
        let offset_at = |age: Duration| i128::from(time_us) + age.as_micros().cast_signed() - i128::from(own_us);
        (age_after <= MEASUREMENT_MAX_AGE)
            .then(|| Offset { min_us: offset_at(age_before), max_us: offset_at(age_after) + i128::from(round_trip_us) })
    }
}

impl Clocks {
    pub(super) fn of(&self, member: MemberId) -> Arc<PeerClock> {
        Arc::clone(self.0.lock().entry(member).or_default())
    }

    /// See [`Handle::majority_time_us`].
    pub(crate) fn majority_time_us(&self, view: &View, own: MemberId) -> u64 {
        let clocks = self.0.lock();
        let reading = |member| {
            if member == own {
                Some((Duration::ZERO, wall_clock_us()))
            } else {
                clocks.get(&member).and_then(|clock| clock.reading())
            }
        };
        let readings = view.voters().filter_map(|slot| reading(slot.member)).collect();
        reached_by(view.majority(), recent(view.majority(), readings))
    }
}

/// The times of the readings that have not expired. Each reading begins with its age.
///
/// **The `count` newest readings never expire**, or a view that starts slowly would be left without a time.
fn recent(count: usize, mut readings: Vec<(Duration, u64)>) -> Vec<u64> {
    readings.sort_unstable();
    let max_age = readings.get(count - 1).map_or(Duration::MAX, |(age, _)| *age + READING_MAX_AGE);
    readings.into_iter().filter(|(age, _)| *age <= max_age).map(|(_, time_us)| time_us).collect()
}

/// The latest time that at least `count` of the readings have reached, or 0.
fn reached_by(count: usize, mut readings: Vec<u64>) -> u64 {
    readings.sort_unstable();
    readings.into_iter().nth_back(count - 1).unwrap_or(0)
}

impl Handle {
    /// The latest wall-clock time that the clocks of a majority of the voters are known to have reached, in µs since
    /// 1970, or 0. On an active primary, it is recent.
    pub fn majority_time_us(&self) -> u64 {
        let clocks = &self.shared.incoming.context.clocks;
        self.status().view.as_ref().map_or(0, |view| clocks.majority_time_us(view, self.member()))
    }

    /// Compares this member's clock with the others'. Returns `None` unless it is the primary, because only the primary
    /// hears from all members.
    pub fn compare_clocks(&self) -> Option<ClockComparison> {
        let status = self.status();
        if !status.is_primary {
            return None;
        }
        let clocks = &self.shared.incoming.context.clocks;
        let view = status.view.as_ref()?;
        Some(ClockComparison::new(view, status.identity.member, |member| clocks.of(member).offset()))
    }

    /// The wall-clock time to use for decisions, since 1970. It is this host's time, unless this member is the primary
    /// and a majority's clocks agree on a different one.
    pub fn agreed_time(&self) -> Duration {
        let correction_us = self.compare_clocks().and_then(|clocks| clocks.correction_us).unwrap_or(0);
        let time_us = (i128::from(wall_clock_us()) + correction_us).max(0);
        Duration::from_micros(u64::try_from(time_us).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    #[test]
    fn a_minority_of_wrong_clocks_does_not_move_the_time() {
        for wrong in [0, 5, 4_102_444_800_000_000, u64::MAX] {
            assert_eq!(reached_by(2, vec![wrong, 100, 100]), 100);
            assert_eq!(reached_by(3, vec![100, wrong, 100, wrong, 100]), 100);
            assert_eq!(reached_by(2, vec![wrong, 100]), wrong.min(100), "the third member is down");
            assert_eq!(reached_by(2, vec![wrong]), 0);
        }
    }

    #[test]
    fn the_reading_of_a_stopped_member_expires_but_a_slow_view_change_keeps_a_majority() {
        let time = |readings: &[(u64, u64)]| {
            let readings = readings.iter().map(|&(age_s, time_us)| (Duration::from_secs(age_s), time_us));
            reached_by(2, recent(2, readings.collect()))
        };
        assert_eq!(time(&[(0, 900), (0, 100), (1, 999)]), 900, "two running clocks are ahead");
        assert_eq!(time(&[(0, 900), (0, 100), (6, 999)]), 100, "one of them has stopped");
        assert_eq!(time(&[(0, 160), (60, 100), (61, 99)]), 100, "the primary has heard nothing for a minute");
        assert_eq!(time(&[(0, 900), (60, 100), (3600, 999)]), 100);
        assert_eq!(time(&[(0, 900)]), 0);
    }

    #[test]
    fn a_delay_in_either_direction_leaves_the_true_offset_within_the_bounds() {
        for (there_s, back_s) in [(0, 0), (4, 0), (0, 4), (3, 3), (60, 0), (0, 60)] {
            for ahead_s in [0, 600] {
                let clock = PeerClock::default();
                let read_us = wall_clock_us() - back_s * SECOND_US;
                let time_us = read_us + ahead_s * SECOND_US;
                let echo_us = read_us - there_s * SECOND_US;
                clock.note(&Readings { time_us, echo_us });
                match clock.offset() {
                    Some(offset) => assert!(
                        (offset.min_us - 1000..=offset.max_us + 1000).contains(&i128::from(ahead_s * SECOND_US)),
                        "{offset:?}"
                    ),
                    None => assert_eq!(there_s + back_s, 60),
                }
            }
        }
    }
}
