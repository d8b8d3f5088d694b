//! `--schedule`: determines which scheduled start an invocation counts for. This module never reads the clock.
//!
//! The starts divide time into periods that are the same on all hosts. When the clocks change, the starts follow Vixie
//! cron and cronie:
//!
//! | expression | skipped time | repeated time |
//! |---|---|---|
//! | fixed time, such as `30 1 * * *` | one start, at the change | the first pass |
//! | minute or hour begins with `*` | no start | both passes |
//!
//! The time zone must be explicit, because the host's zone can differ from the scheduler's, for example in a container.

mod expression;
#[cfg(test)]
mod tests;

use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp};
use lock_client::{PERIOD_MAX, Period, Schedule};

use self::expression::Expression;

/// How early an invocation may be for a scheduled start. It is also capped at half the interval.
const EARLY_MAX: SignedDuration = SignedDuration::from_secs(60);
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// A job's scheduled starts.
#[derive(Clone, Debug)]
pub(super) struct Calendar {
    expression: Expression,
    zone: TimeZone,
}

impl Calendar {
    /// Parses the values of `--schedule` and `--time-zone`. We don't default to the host's zone, because it can differ
    /// from the scheduler's, as in a container.
    pub(super) fn new(schedule: &str, time_zone: Option<&str>) -> Result<Self, String> {
        let words: Vec<&str> = schedule.split_whitespace().collect();
        let prefix = words.first().and_then(|word| word.strip_prefix("CRON_TZ=").or_else(|| word.strip_prefix("TZ=")));
        let expression = Expression::parse(&words[usize::from(prefix.is_some())..])
            .map_err(|cause| format!("invalid --schedule '{}': {cause}", words.join(" ")))?;
        let name = match (prefix.map(|name| name.trim_matches(['"', '\''])), time_zone.map(str::trim)) {
            (Some(one), Some(other)) if !one.eq_ignore_ascii_case(other) => {
                return Err(format!("--schedule specifies the time zone '{one}', but --time-zone is '{other}'"));
            }
            (Some(name), _) | (_, Some(name)) => name,
            (None, None) => {
                return Err("--schedule requires --time-zone; pass the scheduler's time zone, such as UTC or \
                     Europe/London"
                    .to_owned());
            }
        };
        Ok(Calendar { expression, zone: zone(name)? })
    }

    /// The period for an invocation at `now`, and what the cluster stores about the schedule.
    pub(super) fn period(&self, now: Timestamp) -> Result<(Period, Schedule), String> {
        let expression = self.expression.text.clone();
        let never = || format!("invalid --schedule '{expression}': no such date or time exists");
        let (mut start, mut next) = self.starts_around(now).ok_or_else(never)?;
        // An invocation shortly before a start counts for that start.
        if next.duration_since(now) <= EARLY_MAX.min(next.duration_since(start) / 2) {
            (start, next) = (next, self.start_after(next).ok_or_else(never)?);
        }
        let ms = |time: Timestamp| {
            u64::try_from(time.as_millisecond()).map_err(|_| lock_client::PeriodError::Clock.to_string())
        };
        let from_ms = ms(start)?;
        let next_start_ms = ms(next)?;
        // An invocation after the end of a shortened period still counts for it.
        let until_ms = next_start_ms.min(from_ms + PERIOD_MAX.as_secs() * 1000);
        let period = Period::new(from_ms, until_ms).map_err(|error| error.to_string())?;
        let time_zone = self.zone.iana_name().unwrap_or_default().to_owned();
        Ok((period, Schedule { expression, time_zone, next_start_ms }))
    }

    /// The last start at or before `now`, and the first one after it.
    fn starts_around(&self, now: Timestamp) -> Option<(Timestamp, Timestamp)> {
        let now = Timestamp::from_second(now.as_second()).ok()?;
        // The backward search only finds some recent start, so that a single function decides what counts as a start.
        let mut wall = self.zone.to_datetime(now);
        let mut start = loop {
            wall = self.expression.last_before(wall)?;
            let time = self.zone.to_ambiguous_timestamp(wall).earlier().ok()?;
            let start = self.start_after(time.checked_sub(SECOND).ok()?)?;
            if start <= now {
                break start;
            }
        };
        loop {
            match self.start_after(start)? {
                next if next > now => return Some((start, next)),
                next => start = next,
            }
        }
    }

    /// The first start after this whole second. Each iteration searches up to the next clock change.
    fn start_after(&self, mut after: Timestamp) -> Option<Timestamp> {
        let mut from = after.checked_add(SECOND).ok()?;
        loop {
            let offset = self.zone.to_offset(after);
            let wall = self.expression.first_from(offset.to_datetime(from))?;
            let time = offset.to_timestamp(wall).ok()?;
            // If the clocks change before that time, its offset is wrong, so resume the search from the change.
            if let Some(change) = self.zone.following(after).next().filter(|change| change.timestamp() <= time) {
                let is_skipped = wall < change.offset().to_datetime(change.timestamp());
                if is_skipped && self.expression.has_fixed_time {
                    return Some(change.timestamp());
                }
                after = change.timestamp();
                from = change.timestamp();
            } else if self.expression.has_fixed_time && self.zone.to_ambiguous_timestamp(wall).earlier().ok()? < time {
                // This is the second occurrence of a repeated time, and the job only starts on the first.
                (after, from) = (time, time.checked_add(SECOND).ok()?);
            } else {
                return Some(time);
            }
        }
    }
}

/// Prefers the host's time zone rules, which its scheduler uses too. Containers often have none.
fn zone(name: &str) -> Result<TimeZone, String> {
    let zone = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok();
    zone.filter(|zone| !zone.is_unknown() && !name.eq_ignore_ascii_case("localtime"))
        .ok_or_else(|| format!("unknown time zone '{name}'; use a name such as UTC or Europe/London"))
}
