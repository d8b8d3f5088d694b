//! Decides whether a client reuses its locks often enough to cache them (C1).
//!
//! Only uses that needed a new grant count. Such a use is a *repeat* if the client has recently
//! released the same lock. The client is hot after [`REPEATS`] repeats within a second. On a slow
//! cluster they may take longer, if their users waited for half of that time.
//!
//! The repeats of all locks count together, because a loop over many locks uses each of them rarely
//! until they are cached.

use std::collections::BTreeSet;

use lock_protocol::LockName;

/// Repeats that make the client hot.
const REPEATS: u32 = 100;
/// Time in which the repeats must occur, ns. A name stays recent for one to two such periods.
const PERIOD_NS: u64 = 1_000_000_000;
/// Most names that are stored in one period. A loop over more locks could not keep them hot.
const NAMES_MAX: usize = 16_384;

/// The recent uses of one client.
#[derive(Debug, Default)]
pub(crate) struct Heat {
    /// Names of this period and of the one before.
    recent: [BTreeSet<LockName>; 2],
    /// Number of this period since boot.
    period: u64,
    series: Series,
    /// Boot time until which the client is hot, ns.
    hot_until_ns: u64,
}

/// The repeats that count towards [`REPEATS`].
#[derive(Debug, Default)]
struct Series {
    /// Boot time of the first repeat, ns.
    began_ns: u64,
    repeats: u32,
    /// Time for which their users have waited, ns.
    waited_ns: u64,
}

impl Heat {
    /// A use has ended that waited `waited_ns` for its grant. Returns whether the lock is hot.
    pub(crate) fn on_use(&mut self, name: &LockName, now_ns: u64, waited_ns: u64) -> bool {
        let is_repeat = self.remember(name, now_ns);
        if is_repeat {
            self.count(now_ns, waited_ns);
        }
        is_repeat && now_ns < self.hot_until_ns
    }

    /// Returns whether the name was recent before.
    fn remember(&mut self, name: &LockName, now_ns: u64) -> bool {
        // Threads read the clock before they get here, so the time can go back a little.
        let period = self.period.max(now_ns / PERIOD_NS);
        for _ in 0..(period - self.period).min(2) {
            self.recent.swap(0, 1);
            self.recent[0].clear();
        }
        self.period = period;
        let is_recent = self.recent.iter().any(|names| names.contains(name));
        if self.recent[0].len() < NAMES_MAX {
            self.recent[0].insert(name.clone());
        }
        is_recent
    }

    fn count(&mut self, now_ns: u64, waited_ns: u64) {
        let series = &mut self.series;
        series.waited_ns = series.waited_ns.saturating_add(waited_ns);
        let length_ns = now_ns.saturating_sub(series.began_ns);
        if series.repeats == 0 || length_ns > PERIOD_NS.max(series.waited_ns.saturating_mul(2)) {
            *series = Series { began_ns: now_ns, repeats: 1, waited_ns: 0 };
        } else if series.repeats + 1 < REPEATS {
            series.repeats += 1;
        } else {
            self.hot_until_ns = now_ns.saturating_add(length_ns.max(PERIOD_NS));
            *series = Series::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn name(number: u64) -> LockName {
        LockName::new(format!("l{number}")).expect("a name")
    }

    /// Number of the first use that is hot, in a loop over `names` locks.
    fn first_hot(names: u64, interval_ms: u64, waited_ms: u64) -> Option<u64> {
        let mut heat = Heat::default();
        (0..3000).find(|n| heat.on_use(&name(n % names), (5000 + n * interval_ms) * MS, waited_ms * MS))
    }

    #[test]
    fn c1_a_client_is_hot_after_a_hundred_repeats_within_a_second() {
        assert_eq!([first_hot(1, 1, 0), first_hot(1, 10, 0), first_hot(250, 1, 0)], [Some(100), Some(100), Some(349)]);
    }

    #[test]
    fn c1_rare_uses_and_names_that_are_used_once_never_make_a_client_hot() {
        assert_eq!([first_hot(1, 11, 0), first_hot(1, 100, 40), first_hot(u64::MAX, 1, 1)], [None; 3]);
    }

    #[test]
    fn c1_a_tight_loop_becomes_hot_on_a_slow_cluster() {
        assert_eq!(first_hot(1, 50, 49), Some(100));
    }

    #[test]
    fn c1_a_hot_client_keeps_no_lock_that_it_uses_once_and_is_cold_after_a_rest() {
        let mut heat = Heat::default();
        assert!((0..200).map(|n| heat.on_use(&name(0), n * MS, 0)).fold(false, |_, is_hot| is_hot));
        assert!(!heat.on_use(&name(1), 200 * MS, 0));
        assert!(heat.on_use(&name(1), 201 * MS, 0));
        assert!(!heat.on_use(&name(1), 1300 * MS, 0));
    }
}
