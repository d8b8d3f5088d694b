//! Decides whether a client reuses its locks often enough to cache them (C1).
//!
//! Only acquisitions that needed a new grant count. Such an acquisition is a *repeat* if the client recently released
//! the same lock. The client becomes hot after [`HOT_REPEATS_MIN`] repeats within a second. On a slow cluster they may
//! take longer, provided that their users spent half of that time waiting.
//!
//! Repeats are counted across all locks, because a loop over many locks uses each of them only rarely until they are
//! cached. `spec/hot-locks.txt` contains the traces that all three clients follow.
//!
//! Names are tracked only by their hash. A collision counts as a repeat, which only affects performance.

use hashbrown::HashTable;

/// The number of repeats that makes the client hot.
const HOT_REPEATS_MIN: u32 = 100;
/// The window in which the repeats must occur, in ns. A name stays recent for one to two such periods.
const PERIOD_NS: u64 = 1_000_000_000;
/// Maximum number of names stored per period. A loop over more locks than this could not keep them hot.
const NAMES_MAX: usize = 16_384;

/// One client's recent acquisitions.
#[derive(Debug, Default)]
pub(crate) struct Heat {
    /// Hashes of the names seen in this period and the previous one.
    recent: [HashTable<u64>; 2],
    /// This period's number, counted from boot.
    period: u64,
    streak: RepeatStreak,
    /// The boot time until which the client is hot, in ns.
    hot_until_ns: u64,
}

/// The repeats that count towards [`HOT_REPEATS_MIN`].
#[derive(Debug, Default)]
struct RepeatStreak {
    /// The boot time of the first repeat, in ns.
    began_ns: u64,
    repeats: u32,
    /// How long their users have waited, in ns.
    waited_ns: u64,
}

impl Heat {
    /// Records the end of an acquisition that waited `waited_ns` for its grant. Returns whether the lock is hot.
    pub(crate) fn on_acquisition(&mut self, name_hash: u64, now_ns: u64, waited_ns: u64) -> bool {
        let is_repeat = self.remember(name_hash, now_ns);
        if is_repeat {
            self.count(now_ns, waited_ns);
        }
        is_repeat && now_ns < self.hot_until_ns
    }

    /// Stores the name for the current period. Returns whether it was already seen in this period or the previous one.
    fn remember(&mut self, name_hash: u64, now_ns: u64) -> bool {
        // Threads read the clock before they get here, so time can go backwards slightly.
        let period = self.period.max(now_ns / PERIOD_NS);
        // Each new period drops the older table. After two periods, both are empty.
        for _ in 0..(period - self.period).min(2) {
            self.recent[1] = std::mem::take(&mut self.recent[0]);
        }
        self.period = period;
        let [is_current, is_former] =
            self.recent.each_ref().map(|hashes| hashes.find(name_hash, |hash| *hash == name_hash).is_some());
        if !is_current && self.recent[0].len() < NAMES_MAX {
            self.recent[0].insert_unique(name_hash, name_hash, |hash| *hash);
        }
        is_current || is_former
    }

    fn count(&mut self, now_ns: u64, waited_ns: u64) {
        let series = &mut self.streak;
        series.waited_ns = series.waited_ns.saturating_add(waited_ns);
        let length_ns = now_ns.saturating_sub(series.began_ns);
        if series.repeats == 0 || length_ns > PERIOD_NS.max(series.waited_ns.saturating_mul(2)) {
            *series = RepeatStreak { began_ns: now_ns, repeats: 1, waited_ns: 0 };
        } else if series.repeats + 1 < HOT_REPEATS_MIN {
            series.repeats += 1;
        } else {
            self.hot_until_ns = now_ns.saturating_add(length_ns.max(PERIOD_NS));
            *series = RepeatStreak::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn c1_hot_lock_decisions_match_the_shared_traces() {
        let mut heat = Heat::default();
        let mut trace = "";
        let lines = include_str!("../../../spec/hot-locks.txt").lines();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (numbers, last) = line.rsplit_once(' ').expect("two words");
            if numbers == "trace" {
                heat = Heat::default();
                trace = last;
                continue;
            }
            let numbers: Vec<u64> = numbers.split(' ').map(|number| number.parse().expect("a number")).collect();
            let [count, at_ms, every_ms, waited_ms, first, names] = numbers[..] else { panic!("{line}") };
            for i in 0..count {
                let name_hash = (first + i % names).wrapping_mul(0x9E37_79B9_7F4A_7C15);
                let keeps = heat.on_acquisition(name_hash, (at_ms + i * every_ms) * MS, waited_ms * MS);
                assert_eq!(if keeps { "keep" } else { "release" }, last, "{trace}: use {i} of `{line}`");
            }
        }
    }
}
