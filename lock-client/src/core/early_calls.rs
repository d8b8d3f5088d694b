//! Calls to a run-once job that arrive just before its period starts.
//!
//! A scheduler that ticks at the start of each period is often a few ms early. If such a call counted towards the
//! period that is about to end, the job would be skipped, or run twice in a row. It therefore counts towards the new
//! period, and waits for that to start.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_protocol::{Period, PeriodError};

/// How early a call can be at most. It is also limited to a tenth of the period.
const EARLY_MAX: Duration = Duration::from_secs(1);

/// Returns the repeating period that a call made at `now` counts towards. Use [`wait_before_run`] before you request
/// its run.
///
/// # Errors
/// See [`Period::containing`].
pub fn period_of_call(now: SystemTime, length: Duration, offset: Duration) -> Result<Period, PeriodError> {
    Period::containing(now + EARLY_MAX.min(length / 10), length, offset)
}

/// Returns how long an early call must still wait for its period, or `None` if it may proceed. Call this again after
/// the wait, because timers do not follow the wall clock.
///
/// No call waits for a period that is more than a second away, so a clock that is set back cannot stall it.
pub fn wait_before_run(period: Period, now: SystemTime) -> Option<Duration> {
    let wait = Duration::from_millis(period.from_ms()).checked_sub(now.duration_since(UNIX_EPOCH).ok()?)?;
    if wait.is_zero() || wait > EARLY_MAX { None } else { Some(wait) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// The start of the call's period, and its wait. All times are in ms.
    fn call(now_ms: u64, length_ms: u64, offset_ms: u64) -> (u64, Option<u128>) {
        let ms = Duration::from_millis;
        let now = UNIX_EPOCH + ms(now_ms);
        let period = period_of_call(now, ms(length_ms), ms(offset_ms)).expect("a valid period");
        (period.from_ms(), wait_before_run(period, now).map(|wait| wait.as_millis()))
    }

    #[test]
    fn a_call_in_the_last_second_waits_for_the_next_period() {
        assert_eq!(call(HOUR_MS - 1001, HOUR_MS, 0), (0, None));
        assert_eq!(call(HOUR_MS - 1000, HOUR_MS, 0), (HOUR_MS, Some(1000)));
        assert_eq!(call(HOUR_MS - 20, HOUR_MS, 0), (HOUR_MS, Some(20)));
        assert_eq!(call(HOUR_MS, HOUR_MS, 0), (HOUR_MS, None));
        assert_eq!(call(HOUR_MS + 4980, HOUR_MS, 5000), (HOUR_MS + 5000, Some(20)));
    }

    #[test]
    fn a_call_is_early_only_in_the_last_tenth_of_a_short_period() {
        assert_eq!(call(1799, 2000, 0), (0, None));
        assert_eq!(call(1800, 2000, 0), (2000, Some(200)));
    }

    #[test]
    fn a_clock_that_is_set_back_ends_the_wait() {
        let period = Period::new(HOUR_MS, 2 * HOUR_MS).expect("a valid period");
        assert_eq!(wait_before_run(period, UNIX_EPOCH + Duration::from_secs(60)), None);
    }
}
