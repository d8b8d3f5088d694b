//! Decides which fenced closures are checked for using their transaction, and reports those that do not. See
//! spec/fence.sql.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::Error;
use crate::engine::Mutex;

const ALWAYS_EXAMINE_FIRST: u64 = 100;
const SAMPLE_INTERVAL: u64 = 101;
/// Minimum interval between two warnings about the same lock.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of warnings that the process remembers.
const WARNINGS_MAX: usize = 1000;
const NO_TABLE_USED: &str = "the fenced transaction did not access any table, so the fence protected nothing; run \
    your statements on the closure's argument, not on the pool or another connection. If this is intended, add \
    .allow(plumeria::Warning::NoTable) to the lock request";

/// Which of an acquisition's fenced transactions are examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(unreachable_pub, reason = "it is in the signature of a sealed trait")]
pub enum Examination {
    None,
    Sampled,
    Strict,
}

impl Examination {
    #[inline]
    pub(crate) fn of(is_strict: bool, allows_no_table: bool) -> Self {
        match (allows_no_table, is_strict) {
            (true, _) => Examination::None,
            (false, false) => Examination::Sampled,
            (false, true) => Examination::Strict,
        }
    }

    pub(super) fn should_examine_next(self) -> bool {
        static SECTION_COUNT: AtomicU64 = AtomicU64::new(1);
        let is_sampled = |number: u64| number <= ALWAYS_EXAMINE_FIRST || number.is_multiple_of(SAMPLE_INTERVAL);
        self == Examination::Strict
            || (self == Examination::Sampled && is_sampled(SECTION_COUNT.fetch_add(1, Ordering::Relaxed)))
    }

    /// Reports a fenced transaction that did not use any table.
    pub(super) fn report(self, name: &str) -> Result<(), Error> {
        if self == Examination::Strict {
            return Err(Error::invalid(format!("'{name}': {NO_TABLE_USED}")));
        }
        if may_warn(name) {
            tracing::warn!(target: "plumeria", "'{name}': {NO_TABLE_USED}");
        }
        Ok(())
    }
}

fn may_warn(name: &str) -> bool {
    static RECENT: LazyLock<Mutex<VecDeque<(String, Instant)>>> = LazyLock::new(Mutex::default);
    let mut recent = RECENT.lock();
    if recent.iter().any(|(warned, at)| warned == name && at.elapsed() < WARNING_INTERVAL) {
        return false;
    }
    if recent.len() == WARNINGS_MAX {
        recent.pop_front();
    }
    recent.push_back((name.to_owned(), Instant::now()));
    true
}

#[cfg(test)]
mod tests {
    use super::may_warn;

    #[test]
    fn a_warning_is_rate_limited_per_lock() {
        assert_eq!(["a", "a", "b", "a"].map(may_warn), [true, false, true, false]);
    }
}
