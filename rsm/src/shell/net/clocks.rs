//! The times of day that the members report with their messages.
//!
//! Replication does not use them. An application can put the majority's time into a command.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use serde::{Deserialize, Deserializer};

use crate::shell::handle::Handle;
use crate::{MemberId, View};

/// The last reading of each other member's clock, in µs since 1970.
#[derive(Default)]
pub(crate) struct Clocks(Mutex<BTreeMap<MemberId, u64>>);

/// The sender's time at the end of a message's frame. Members before revision 7 omit and ignore it.
pub(super) struct Reading(Option<u64>);

impl<'de> Deserialize<'de> for Reading {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Reading(u64::deserialize(deserializer).ok()))
    }
}

/// This host's time in µs since 1970, or 0 before that.
pub(super) fn time_of_day_us() -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()).unwrap_or(u64::MAX)
}

impl Clocks {
    pub(super) fn note(&self, member: MemberId, reading: &Reading) {
        self.0.lock().extend(reading.0.map(|time_us| (member, time_us)));
    }

    /// See [`Handle::majority_time_us`].
    pub(crate) fn majority_time_us(&self, view: &View, own: MemberId) -> u64 {
        let mut readings = self.0.lock();
        readings.insert(own, time_of_day_us());
        reached_by(view.majority(), view.voters().filter_map(|slot| readings.get(&slot.member).copied()).collect())
    }
}

/// The latest time that at least `count` of the readings have reached, or 0.
fn reached_by(count: usize, mut readings: Vec<u64>) -> u64 {
    readings.sort_unstable();
    readings.into_iter().nth_back(count - 1).unwrap_or(0)
}

impl Handle {
    /// The latest time of day that the clocks of a majority of the voters are known to have reached, in µs
    /// since 1970, or 0. It is recent on a primary that serves.
    pub fn majority_time_us(&self) -> u64 {
        let clocks = &self.shared.incoming.context.clocks;
        self.status().view.as_ref().map_or(0, |view| clocks.majority_time_us(view, self.member()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_of_wrong_clocks_does_not_move_the_time() {
        for wrong in [0, 5, 4_102_444_800_000_000, u64::MAX] {
            assert_eq!(reached_by(2, vec![wrong, 100, 100]), 100);
            assert_eq!(reached_by(3, vec![100, wrong, 100, wrong, 100]), 100);
            assert_eq!(reached_by(2, vec![wrong, 100]), wrong.min(100), "the third member is down");
            assert_eq!(reached_by(2, vec![wrong]), 0);
        }
    }
}
