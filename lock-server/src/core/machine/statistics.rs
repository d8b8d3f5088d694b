//! Statistics about executed ops. A member resets them once it has replayed the old ops.
//!
//! They are not part of the replicated state: they are not in snapshots or the hash, and no op depends on them.
//! Durations are in service time, so their resolution is one tick and they exclude outages.

use std::time::Duration;

use super::{Machine, Revoke};

/// Upper bounds of the [`Durations`] buckets, in µs. The last bucket is unbounded.
pub const DURATION_BOUNDS_US: [u64; 20] = [
    50,
    100,
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    60_000_000,
    600_000_000,
    3_600_000_000,
];

/// A histogram of durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    /// Number of durations in each bucket.
    pub counts: [u64; DURATION_BOUNDS_US.len() + 1],
    /// Sum of all durations, in µs.
    pub sum_us: u64,
}

/// Statistics about executed ops.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Sessions opened, not counting repeated opens.
    pub opened_sessions: u64,
    /// Sessions that their clients closed.
    pub closed_sessions: u64,
    /// Sessions whose lease expired.
    pub expired_sessions: u64,
    /// Locks that sessions held when their lease expired.
    pub lost_locks: u64,
    /// Grants ended by an operator.
    pub forced_grants: u64,
    /// Acquires granted by their own op.
    pub granted_at_once: u64,
    /// How long acquires waited in a queue before being granted.
    pub waits: Durations,
    /// How long finished grants lasted. An upgrade ends one grant and begins another.
    pub holds: Durations,
    /// Current number of waiters across all locks.
    pub waiters: u64,
}

impl Machine {
    /// Returns the statistics about executed ops.
    pub fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// Resets all event counters to 0.
    pub(crate) fn reset_counters(&mut self) {
        self.statistics = Statistics { waiters: self.statistics.waiters, ..Statistics::default() };
        self.permit_statistics = Default::default();
    }

    /// How long the holder has kept the lock while its first waiter waited, in service time. `None` if the holder has
    /// published a value, because a leader keeps its lock on purpose while candidates wait. The same goes for a
    /// borrower.
    pub(crate) fn revoke_age(&self, revoke: &Revoke) -> Option<Duration> {
        let lock = self.table.get(&revoke.name)?;
        if lock.value(revoke.session).is_some() || self.sessions.reservations.of_lock(&revoke.name).is_some() {
            return None;
        }
        let grant = lock.holder(revoke.session)?;
        let (_, waiter) = lock.queue()?.head()?;
        Some(Duration::from_millis(self.time.ms_since(grant.since_us.max(waiter.since_us))))
    }
}

impl Durations {
    /// Adds a duration.
    pub fn record(&mut self, us: u64) {
        self.record_many(us, 1);
    }

    /// Adds `count` equal durations.
    pub fn record_many(&mut self, us: u64, count: u64) {
        self.counts[DURATION_BOUNDS_US.partition_point(|bound| *bound < us)] += count;
        self.sum_us = self.sum_us.saturating_add(us.saturating_mul(count));
    }

    /// Number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_counted_in_the_first_class_whose_bound_it_does_not_exceed() {
        let mut durations = Durations::default();
        for us in [0, 50, 51, 3_600_000_000, 3_600_000_001] {
            durations.record(us);
        }
        durations.record_many(100, 3);
        assert_eq!((durations.counts[0], durations.counts[1], durations.count()), (2, 4, 8));
        assert_eq!((durations.counts[19], durations.counts[20]), (1, 1));
        assert_eq!(durations.sum_us, 50 + 51 + 7_200_000_001 + 300);
        durations.record(u64::MAX);
        assert_eq!(durations.sum_us, u64::MAX);
    }
}
