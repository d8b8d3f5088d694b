//! Marks: records that a job has run in a period (L35).
//!
//! Clients supply the wall-clock times, and the state machine only compares numbers. Service time
//! would be the wrong clock, because it stands still while no session exists.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::{FencingToken, LockName, SessionId};

/// Maximum length of a period.
pub const PERIOD_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
/// How far ahead of its own wall-clock time the primary allows a period to start. Without this limit, one incorrect
/// clock could suppress all later runs.
pub const PERIOD_LEAD_MAX: Duration = Duration::from_secs(5 * 60);

/// A time range no longer than [`PERIOD_MAX`], in ms since 1970 in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "UncheckedPeriod")]
pub struct Period {
    from_ms: u64,
    until_ms: u64,
}

#[derive(Deserialize)]
struct UncheckedPeriod {
    from_ms: u64,
    until_ms: u64,
}

/// Why a period is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeriodError {
    /// The period is too short or too long.
    #[error("the period must be between 1 ms and 366 days")]
    Length,
    /// The offset is not shorter than the period.
    #[error("the offset must be shorter than the period")]
    Offset,
    /// The period would begin before 1970.
    #[error("the period would start before 1970; check the system clock")]
    Clock,
}

impl Period {
    /// Creates the period from `from_ms` up to, but not including, `until_ms`.
    ///
    /// # Errors
    /// Fails if the period is empty or longer than [`PERIOD_MAX`].
    pub fn new(from_ms: u64, until_ms: u64) -> Result<Self, PeriodError> {
        let is_valid = from_ms < until_ms && Duration::from_millis(until_ms - from_ms) <= PERIOD_MAX;
        is_valid.then_some(Period { from_ms, until_ms }).ok_or(PeriodError::Length)
    }

    /// Returns the period that contains `time`. Consecutive periods of this length are counted from `offset` after
    /// the Unix epoch. Fractions of a millisecond are dropped.
    ///
    /// # Errors
    /// See [`PeriodError`].
    pub fn containing(time: SystemTime, length: Duration, offset: Duration) -> Result<Self, PeriodError> {
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let length_ms = Period::new(0, ms(length))?.until_ms;
        if ms(offset) >= length_ms {
            return Err(PeriodError::Offset);
        }
        let time_ms = ms(time.duration_since(UNIX_EPOCH).map_err(|_| PeriodError::Clock)?);
        let from_ms = time_ms - time_ms.checked_sub(ms(offset)).ok_or(PeriodError::Clock)? % length_ms;
        Period::new(from_ms, from_ms.saturating_add(length_ms))
    }

    /// First millisecond of the period.
    pub fn from_ms(self) -> u64 {
        self.from_ms
    }

    /// First millisecond after the period.
    pub fn until_ms(self) -> u64 {
        self.until_ms
    }

    /// Time from the start of the period to its end.
    pub fn length(self) -> Duration {
        Duration::from_millis(self.until_ms - self.from_ms)
    }
}

impl TryFrom<UncheckedPeriod> for Period {
    type Error = PeriodError;

    fn try_from(period: UncheckedPeriod) -> Result<Self, PeriodError> {
        Period::new(period.from_ms, period.until_ms)
    }
}

/// The record of a job's latest run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Name of the job, and of the lock that its runs hold.
    pub name: LockName,
    /// The job counts as done until the end of this period, unless its schedule changes.
    pub period: Period,
    /// When the run started, in ms since 1970 by its host's clock.
    pub started_ms: u64,
    /// The session that ran the job.
    pub session: SessionId,
    /// The client's self-assigned name.
    pub client: String,
    /// The client's host name.
    pub host: String,
    /// Process id of the client.
    pub pid: u32,
    /// Fencing token of the lock during the run.
    pub token: FencingToken,
}

/// Marks a period as done, unless the name already has a mark that ends after the period starts. Only the exclusive
/// holder of the lock with this name may set a mark. After the job's schedule changes, a period can also replace a mark
/// whose run and period both began before it (L35).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetMark {
    /// The session that holds the lock.
    pub session: SessionId,
    /// Name of the lock and the mark.
    pub name: LockName,
    /// Fencing token of the grant.
    pub token: FencingToken,
    /// Attempt number, unique within the session. A retry uses the same number and succeeds again, whereas another
    /// local user of the same grant uses a different number and fails.
    pub number: u64,
    /// The period to mark.
    pub period: Period,
    /// See [`Mark::started_ms`].
    pub started_ms: u64,
    /// If true, the answer is the same, but no mark is stored.
    pub only_check: bool,
}

/// The answer to a [`SetMark`]. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Marked {
    /// The period belongs to this attempt.
    Yours,
    /// Another run has marked this period or a later one.
    Taken(Mark),
    /// The session does not hold this grant, or the grant is shared.
    NotHeld,
    /// The limit on lock entries has been reached.
    LimitReached {
        /// Human-readable description of the limit.
        limit: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn hours(at_ms: u64, offset: Duration) -> Result<(u64, u64), PeriodError> {
        let period = Period::containing(UNIX_EPOCH + Duration::from_millis(at_ms), HOUR, offset)?;
        Ok((period.from_ms(), period.until_ms()))
    }

    #[test]
    fn periods_count_from_1970_and_an_offset_shifts_their_boundaries() {
        assert_eq!(hours(7_199_999, Duration::ZERO), Ok((3_600_000, 7_200_000)));
        assert_eq!(hours(7_200_000, Duration::ZERO), Ok((7_200_000, 10_800_000)));
        assert_eq!(hours(7_200_000, HOUR / 2), Ok((5_400_000, 9_000_000)));
        assert_eq!(hours(7_200_000, HOUR), Err(PeriodError::Offset));
        assert_eq!(hours(5, HOUR / 2), Err(PeriodError::Clock));
    }

    #[test]
    fn an_empty_or_overlong_period_is_rejected_and_does_not_decode() {
        for length in [Duration::ZERO, Duration::from_micros(999), PERIOD_MAX + HOUR, Duration::MAX] {
            assert_eq!(Period::containing(UNIX_EPOCH + HOUR, length, Duration::ZERO), Err(PeriodError::Length));
        }
        assert!(postcard::from_bytes::<Period>(&[5, 5]).is_err());
        assert_eq!(postcard::from_bytes::<Period>(&[5, 6]).ok(), Period::new(5, 6).ok());
    }
}
