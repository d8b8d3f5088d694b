//! Decides when a period may run even though it begins before the marked one ends (L35).
//!
//! A job that changes from monthly to hourly must not stop for the rest of the month, so a period from a *timetable*
//! may run if it begins after both the marked run and that run's period began.
//!
//! Other periods mean whatever their application wants them to. For example, an application can mark the next hour from
//! now to enforce a gap between two runs. Such a mark has to block until it ends.
//!
//! Clients do not say how they chose a period, so a timetable is recognised by a schedule, or by a start that is a
//! multiple of the period's length.

use std::time::Duration;

use lock_protocol::{BeginRun, Mark, PERIOD_LEAD_MAX, Period};

use super::marks::StoredMark;

/// Whether the run's period overlaps the period that is `done` because the two have different timetables.
///
/// Without a schedule, the period must be one that [`Period::containing`] returns with no offset. It must also end
/// first, which excludes applications that ask for the time from now until midnight.
pub(super) fn has_other_timetable(run: &BeginRun, latest: &StoredMark, done: Period) -> bool {
    let period = run.mark.period;
    let had_timetable = latest.run.schedule.is_some() || is_aligned(latest.mark.period);
    let is_shorter = had_timetable && is_aligned(period) && period.until_ms() < done.until_ms();
    let overlaps = period.from_ms() < done.until_ms() && done.from_ms() < period.until_ms();
    overlaps && period != done && (run.schedule.is_some() || is_shorter)
}

/// Whether a run with another timetable may replace this mark, at the primary's time in ms since 1970.
pub(super) fn may_replace(run: &BeginRun, done: &Mark, time_ms: u64) -> bool {
    let period = run.mark.period;
    // A period that ended long ago may be an application's own number, such as a batch number.
    let is_current = Duration::from_millis(time_ms.saturating_sub(period.until_ms())) <= PERIOD_LEAD_MAX;
    let follows_run = period.from_ms() > done.started_ms;
    (run.schedule.is_some() || is_current) && follows_run && period.from_ms() > done.period.from_ms()
}

fn is_aligned(period: Period) -> bool {
    period.from_ms().is_multiple_of(period.until_ms() - period.from_ms())
}
