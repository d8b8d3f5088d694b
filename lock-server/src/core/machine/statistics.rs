//! Counts what the executed ops did. A member resets the counts when it has replayed the old ops.
//!
//! The counts are not part of the state: they are not in snapshots or in the hash, and no op
//! depends on them. Durations are in service time, so their resolution is a tick, and outages are
//! not included.

use std::time::Duration;

use super::{Machine, Revoke};

/// Upper bounds of the classes of [`Durations`], µs. The last class has no upper bound.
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
    /// Number of durations in each class.
    pub counts: [u64; DURATION_BOUNDS_US.len() + 1],
    /// Sum of all durations, µs.
    pub sum_us: u64,
}

/// What the executed ops did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Sessions opened, without repeated opens.
    pub opened: u64,
    /// Sessions that their clients closed.
    pub closed: u64,
    /// Sessions whose lease expired.
    pub expired: u64,
    /// Locks that sessions held when their lease expired.
    pub lost: u64,
    /// Grants ended by an operator.
    pub forced: u64,
    /// Acquires granted by their own op.
    pub granted_at_once: u64,
    /// Time that acquires waited in a queue before they were granted.
    pub waits: Durations,
    /// Duration of the grants that ended. An upgrade ends a grant and begins another.
    pub holds: Durations,
    /// Current number of waiters, over all locks.
    pub waiters: u64,
}

impl Machine {
    /// What the executed ops did.
    pub fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// Sets all counts of events to 0.
    pub(crate) fn reset_counters(&mut self) {
        self.statistics = Statistics { waiters: self.statistics.waiters, ..Statistics::default() };
        self.permit_statistics = Default::default();
    }

    /// Service time for which the holder has had the lock while its first waiter waited. `None` if the
    /// holder has published a value: a leader keeps its lock on purpose while candidates wait. So does a borrower.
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
        [0, 50, 51, 3_600_000_000, 3_600_000_001].into_iter().for_each(|us| durations.record(us));
        durations.record_many(100, 3);
        assert_eq!((durations.counts[0], durations.counts[1], durations.count()), (2, 4, 8));
        assert_eq!((durations.counts[19], durations.counts[20]), (1, 1));
        assert_eq!(durations.sum_us, 50 + 51 + 7_200_000_001 + 300);
        durations.record(u64::MAX);
        assert_eq!(durations.sum_us, u64::MAX);
    }
}
