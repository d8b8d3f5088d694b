//! Parses time spans in the forms that people type.

use std::time::Duration;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use wire::input;

/// Length of a span that has no start.
const DEFAULT_SPAN_MS: u64 = 24 * 3600 * 1000;
/// The end of an open-ended span, which is the end of the year 9000. The members' clocks may be ahead of the client's.
const OPEN_END_MS: u64 = 221_876_928_000_000;

/// A time as the user typed it.
enum TimeInput {
    Instant(Timestamp),
    /// A date and time in the local time zone.
    Local(DateTime),
    /// A local time whose date depends on the other end of the span.
    TimeOfDay(Time),
}

/// Which end of the span a time marks.
#[derive(Clone, Copy)]
enum Bound {
    Start,
    End,
}

/// Returns the start and end of a span in ms since 1970. The time zone is taken from `now`.
///
/// A time can be `02:00`, `3am`, `now`, `today`, `yesterday 23:00`, `2026-03-01`, `2026-03-01 02:00`, RFC 3339, or an
/// age such as `2h` or `3 days ago`. A date on its own means the start of that day.
///
/// As `since`, a time without a date means its last occurrence before the end. As `until`, it means its first
/// occurrence after `since`, or its last occurrence if there is no `since`. In a repeated hour, the span includes both
/// interpretations. Without `since`, the span is 24 hours long, and without `until`, it ends far in the future.
///
/// # Errors
/// Fails with a one-line message if a string is not a valid time, or if the span starts in the future or after its end.
pub fn time_span(since: Option<&str>, until: Option<&str>, now: &ZonedDateTime) -> Result<(u64, u64), String> {
    let read = |text: &str| {
        parse(text, now).ok_or_else(|| {
            format!("{text:?} is not a time; use a form such as 02:00, yesterday, 2h, 2026-03-01, '2026-03-01 02:00' or 2026-03-01T02:00:00Z")
        })
    };
    let since = since.map(read).transpose()?;
    let until = until.map(read).transpose()?;
    let (start, end) =
        resolve(since, until, now).map_err(|_| "the time is out of range; use a year from 1970 to 9999".to_owned())?;

    let shown = |time: Timestamp| time.to_zoned_datetime(now.time_zone().clone()).strftime("%F %T %Z").to_string();
    if let Some(start) = start {
        if start > now.timestamp() {
            return Err(format!("the start time {} is in the future", shown(start)));
        }
        if let Some(end) = end
            && end < start
        {
            return Err(format!("the end time {} is before the start time {}", shown(end), shown(start)));
        }
    }

    let start_ms = match start {
        Some(start) => unix_ms(start),
        None => unix_ms(latest_start(end, now)).saturating_sub(DEFAULT_SPAN_MS),
    };
    Ok((start_ms, end.map_or(OPEN_END_MS, unix_ms)))
}

/// A time before 1970 becomes 0.
fn unix_ms(time: Timestamp) -> u64 {
    u64::try_from(time.as_millisecond()).unwrap_or(0)
}

/// Returns the latest time at which a span can start: its end, but not in the future.
fn latest_start(end: Option<Timestamp>, now: &ZonedDateTime) -> Timestamp {
    end.map_or(now.timestamp(), |end| end.min(now.timestamp()))
}

/// Converts the typed start and end into instants, choosing missing dates as described in [`time_span`].
fn resolve(
    since: Option<TimeInput>,
    until: Option<TimeInput>,
    now: &ZonedDateTime,
) -> Result<(Option<Timestamp>, Option<Timestamp>), jiff::Error> {
    let zone = now.time_zone();

    // An end without a date comes after the start, as in "from 23:00 to 01:00".
    if let Some(since) = &since
        && let Some(TimeInput::TimeOfDay(end_time)) = until
    {
        let start = resolve_backward(since, now.timestamp(), zone, Bound::Start)?;
        let end = first_end_after(start, end_time, zone)?;
        return Ok((Some(start), Some(end)));
    }

    // Otherwise the end is resolved first, and a start without a date comes before it.
    let end = match &until {
        Some(until) => Some(resolve_backward(until, now.timestamp(), zone, Bound::End)?),
        None => None,
    };
    let Some(since) = &since else { return Ok((None, end)) };
    let start = resolve_backward(since, latest_start(end, now), zone, Bound::Start)?;
    Ok((Some(start), end))
}

/// Returns the instant for a typed time. A time without a date resolves to its last occurrence up to `limit`.
fn resolve_backward(
    typed: &TimeInput,
    limit: Timestamp,
    zone: &TimeZone,
    bound: Bound,
) -> Result<Timestamp, jiff::Error> {
    match *typed {
        TimeInput::Instant(instant) => Ok(instant),
        TimeInput::Local(local) => instant(zone, local, bound),
        TimeInput::TimeOfDay(time) => {
            let same_day = zone.to_datetime(limit).date().to_datetime(time);
            let has_occurred = instant(zone, same_day, Bound::Start)? <= limit;
            let local = if has_occurred { same_day } else { same_day.yesterday()? };
            instant(zone, local, bound)
        }
    }
}

/// Returns the first occurrence of a time of day at or after `start`, as the end of a span.
fn first_end_after(start: Timestamp, time: Time, zone: &TimeZone) -> Result<Timestamp, jiff::Error> {
    let same_day = zone.to_datetime(start).date().to_datetime(time);
    let end = instant(zone, same_day, Bound::End)?;
    if end >= start { Ok(end) } else { instant(zone, same_day.tomorrow()?, Bound::End) }
}

/// A local time that is skipped or repeated has two interpretations. We use the one that widens the span.
fn instant(zone: &TimeZone, local: DateTime, bound: Bound) -> Result<Timestamp, jiff::Error> {
    let readings = zone.to_ambiguous_timestamp(local);
    match bound {
        Bound::Start => readings.earlier(),
        Bound::End => readings.later(),
    }
}

/// Parses one of the forms listed in [`time_span`]. Returns `None` for anything else.
fn parse(typed: &str, now: &ZonedDateTime) -> Option<TimeInput> {
    let typed = typed.trim();
    if let Ok(instant) = typed.parse() {
        return Some(TimeInput::Instant(instant));
    }
    let text = typed.to_lowercase();
    if text == "now" {
        return Some(TimeInput::Instant(now.timestamp()));
    }
    if let Some(time) = time_of_day(&text) {
        return Some(TimeInput::TimeOfDay(time));
    }

    // After a numeric date, the time may be preceded by ISO 8601's T. The t in "today" and "yesterday" is not a
    // separator.
    let starts_with_digit = text.starts_with(|first: char| first.is_ascii_digit());
    let is_separator = |character: char| character.is_whitespace() || (starts_with_digit && character == 't');
    let (day, time) = text.split_once(is_separator).unwrap_or((&text, "0:00"));
    if let Some(date) = parse_day(day, now) {
        return Some(TimeInput::Local(date.to_datetime(time_of_day(time)?)));
    }

    Some(TimeInput::Instant(now.timestamp().checked_sub(parse_age(typed)?).ok()?))
}

/// Parses `2h`, `2h ago` or `-2h`, which all mean the same.
fn parse_age(text: &str) -> Option<Duration> {
    // As a duration, 0 needs no unit. Here it could also mean midnight or 1970.
    if text == "0" {
        return None;
    }
    let age = text.strip_suffix(" ago").or(text.strip_prefix('-')).unwrap_or(text);
    input::duration(age).ok()
}

fn parse_day(text: &str, now: &ZonedDateTime) -> Option<Date> {
    match text {
        "today" => Some(now.date()),
        "yesterday" => now.date().yesterday().ok(),
        // A two-digit year could also be a day.
        _ => Date::strptime("%Y-%m-%d", text).ok().filter(|date| date.year() >= 1000),
    }
}

fn time_of_day(text: &str) -> Option<Time> {
    ["%H:%M", "%H:%M:%S%.f", "%I %p", "%I:%M %p"].iter().find_map(|format| Time::strptime(format, text.trim()).ok())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// 09:00 in London, on the day when the hour starting at 01:00 is repeated.
    fn now() -> ZonedDateTime {
        let zone = TimeZone::posix("GMT0BST,M3.5.0/1,M10.5.0").expect("a zone");
        "2026-10-25T09:00:00Z".parse::<Timestamp>().expect("a time").to_zoned_datetime(zone)
    }

    /// The dates and times in UTC, or the error.
    fn format_span(since: &str, until: &str) -> String {
        let [since, until] = [since, until].map(|text| (text != "-").then_some(text));
        let utc = |ms: u64| match ms {
            OPEN_END_MS => "-".into(),
            _ => Timestamp::from_millisecond(ms.cast_signed()).expect("a time").strftime("%d %R").to_string(),
        };
        time_span(since, until, &now()).map_or_else(|line| line, |(start, end)| format!("{} {}", utc(start), utc(end)))
    }

    #[test]
    fn times_are_parsed_in_the_forms_that_people_type() {
        for (since, until, expected) in [
            ("-", "-", "24 09:00 -"),
            ("02:00", "04:00", "25 02:00 25 04:00"),
            ("3:00", "03:00:00", "25 03:00 25 03:00"),
            ("11 PM", "3am", "24 22:00 25 03:00"),
            ("08:00", "10:00", "25 08:00 25 10:00"),
            ("01:15", "01:30", "25 00:15 25 01:30"),
            ("-", "10:00", "23 09:00 24 09:00"),
            (" Yesterday ", "today", "23 23:00 24 23:00"),
            ("yesterday 02:00", "04:00", "24 01:00 24 03:00"),
            ("02:00", "2026-10-20 04:00", "20 01:00 20 03:00"),
            ("2h", "now", "25 07:00 25 09:00"),
            ("2 days ago", "-1h30m", "23 09:00 25 07:30"),
            ("90 minutes", "-", "25 07:30 -"),
            ("2026-10-01", "2026-10-02T06:00", "30 23:00 02 05:00"),
            ("2026-10-01T02:00:00Z", "2026-10-01 09:00:00+05:30", "01 02:00 01 03:30"),
            ("2026-10-26", "-", "the start time 2026-10-26 00:00:00 GMT is in the future"),
            ("1h", "2h", "the end time 2026-10-25 07:00:00 GMT is before the start time 2026-10-25 08:00:00 GMT"),
        ] {
            assert_eq!(format_span(since, until), expected, "{since} {until}");
        }
        for text in
            ["", "0", "2", "0200", "25:00:00", "+2h", "01-02-03", "3/4/2026", "2026-02-30", "today x", "02:00 EST"]
        {
            assert!(format_span(text, "-").contains("is not a time"), "{text}");
        }
    }

    #[test]
    fn an_age_in_a_unit_that_can_mean_minutes_or_months_is_rejected() {
        for text in ["5M", "5M ago", "-5M"] {
            assert!(format_span(text, "-").contains("is not a time"), "{text}");
        }
    }

    #[test]
    fn random_input_gives_an_ordered_span_or_an_error() {
        let parts =
            ["9999-12-31", "1000-01-01", "23:59", "1:30", " ", "t", "z", "-", "9999", "y", "h", "today", "İ", "pm"];
        let mut random = StdRng::seed_from_u64(1);
        let mut text = || -> String {
            (0..random.random_range(1..4)).map(|_| parts[random.random_range(0..parts.len())]).collect()
        };
        for _ in 0..3000 {
            let since = text();
            let until = text();
            for (since, until) in [(Some(&*since), Some(&*until)), (Some(&*since), None), (None, Some(&*until))] {
                assert!(
                    time_span(since, until, &now()).ok().is_none_or(|(start, end)| start <= end),
                    "{since:?} {until:?}"
                );
            }
        }
    }
}
