//! A primary hands over if the clocks of a majority agree on another time than its own.
//!
//! Its decisions use their time already. But its history and its checks of certificates do not.
//!
//! **The hand-overs cannot loop.** The successor belongs to that majority, so it stays. For inexact
//! measurements and clocks that keep jumping, the pause doubles after each attempt of this process.

use std::time::Duration;

use rsm::{Handle, MemberId};

/// Time between two comparisons of the clocks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of successive comparisons that must ask for a hand-over. Time daemons step the clocks of several
/// hosts at different moments.
const CHECKS_MIN: u32 = 5;
/// Number of comparisons that are skipped after the first attempt.
const FIRST_PAUSE_CHECKS: u64 = 60;

/// Runs until the task is dropped.
pub(crate) async fn hand_over_if_outvoted(handle: Handle) {
    let mut patience = Patience::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let clocks = handle.compare_clocks();
        if let Some(successor) = patience.on_check(clocks.as_ref().and_then(|clocks| clocks.successor)) {
            let problems: Vec<_> = clocks.iter().flat_map(rsm::ClockComparison::problems).collect();
            tracing::warn!(%successor, "handing over, because {}", problems.join("; "));
            handle.hand_over(Some(successor));
        }
    }
}

/// Decides when to hand over. It counts time in comparisons, so a pause of the process does not count.
#[derive(Default)]
struct Patience {
    /// Number of successive comparisons with a successor.
    outvoted: u32,
    attempts: u32,
    /// Number of comparisons until the next attempt is allowed.
    pause: u64,
}

impl Patience {
    fn on_check(&mut self, successor: Option<MemberId>) -> Option<MemberId> {
        self.outvoted = successor.map_or(0, |_| self.outvoted.saturating_add(1));
        self.pause = self.pause.saturating_sub(1);
        let successor = successor.filter(|_| self.outvoted >= CHECKS_MIN && self.pause == 0)?;
        self.pause = FIRST_PAUSE_CHECKS.saturating_mul(2_u64.saturating_pow(self.attempts));
        self.attempts += 1;
        Some(successor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempts(is_outvoted: impl Fn(u32) -> bool) -> Vec<u32> {
        let mut patience = Patience::default();
        (1..=1000).filter(|check| patience.on_check(is_outvoted(*check).then_some(MemberId(2))).is_some()).collect()
    }

    #[test]
    fn a_short_difference_causes_no_hand_over_and_a_lasting_one_ever_fewer() {
        assert_eq!(attempts(|check| check % CHECKS_MIN != 0), [0; 0]);
        assert_eq!(attempts(|_| true), [5, 65, 185, 425, 905]);
        assert_eq!(attempts(|check| check % 10 != 0), [5, 65, 185, 425, 905], "a right clock resets no pause");
    }
}
