//! Slows down a loop that retries a busy lock without pausing.
//!
//! Every try-acquire asks the primary and the holder (L45), so such a loop would cost both of them a lot of CPU time.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use lock_protocol::LockName;

/// A refusal that comes this soon after the previous one for the same lock is delayed by this long.
pub(super) const REFUSAL_PAUSE: Duration = Duration::from_millis(1);
/// The number of names at which all of them are forgotten. At worst, that saves a loop one pause.
const NAMES_MAX: usize = 256;

/// When each lock's latest refusal reached its caller, or will reach it.
#[derive(Default)]
pub(super) struct Refusals(HashMap<LockName, Instant>);

impl Refusals {
    /// Records a refusal. Returns whether its caller must first wait for [`REFUSAL_PAUSE`].
    pub(super) fn must_pause(&mut self, name: &LockName, now: Instant) -> bool {
        let is_recent = |returned: &Instant| now < *returned + REFUSAL_PAUSE;
        let must_pause = self.0.get(name).is_some_and(is_recent);
        if self.0.len() >= NAMES_MAX {
            self.0.clear();
        }
        self.0.insert(name.clone(), if must_pause { now + REFUSAL_PAUSE } else { now });
        must_pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rapidly_repeated_refusal_of_the_same_lock_pauses() {
        let [a, b] = ["a", "b"].map(|name| LockName::new(name).expect("a name"));
        let start = Instant::now();
        let at = |micros| start + Duration::from_micros(micros);
        let mut refusals = Refusals::default();

        assert!(!refusals.must_pause(&a, at(0)));
        assert!(!refusals.must_pause(&b, at(100)));
        assert!(refusals.must_pause(&a, at(200)));
        assert!(refusals.must_pause(&a, at(1400)), "the pause does not count as time between the tries");
        assert!(!refusals.must_pause(&a, at(3400)));
    }

    #[test]
    fn refusals_of_many_locks_take_bounded_memory() {
        let mut refusals = Refusals::default();
        for number in 0..10 * NAMES_MAX {
            assert!(!refusals.must_pause(&LockName::new(number.to_string()).expect("a name"), Instant::now()));
            assert!(refusals.0.len() <= NAMES_MAX);
        }
    }
}
