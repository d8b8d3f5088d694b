//! The oracle is a cron daemon that checks its wall clock at each step. It has its own table of clock changes and its
//! own date arithmetic, and uses neither `croner` nor `jiff`.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const DAY: i64 = 24 * 60;
/// The start of 2026 in UTC, in seconds. The oracle counts minutes from there.
const YEAR_START_S: i64 = 1_767_225_600;

/// Name, offset in January, offset in July, and the two clock changes in 2026.
type Zone = (&'static str, i64, i64, [i64; 2]);
const ZONES: [Zone; 4] = [
    ("Europe/London", 0, 60, [87 * DAY + 60, 297 * DAY + 60]),
    ("America/New_York", -300, -240, [66 * DAY + 420, 304 * DAY + 360]),
    ("Australia/Lord_Howe", 660, 630, [93 * DAY + 900, 275 * DAY + 930]),
    // Its clocks change across midnight.
    ("America/Nuuk", -120, -60, [87 * DAY + 60, 297 * DAY + 60]),
];

/// Minute, hour, day of the month and day of the week.
fn wall_clock(minutes: i64) -> [i64; 4] {
    let days = minutes.div_euclid(DAY);
    let day = days.rem_euclid(365);
    let first = [334, 304, 273, 243, 212, 181, 151, 120, 90, 59, 31].into_iter().find(|first| *first <= day);
    [minutes.rem_euclid(60), minutes.rem_euclid(DAY) / 60, day - first.unwrap_or(0) + 1, (days + 4).rem_euclid(7)]
}

/// The times at which cron starts a job, in seconds since 1970. All matches must be multiples of `step`.
fn cron(zone: Zone, span: [i64; 2], step: usize, is_fixed: bool, matches: impl Fn([i64; 4]) -> bool) -> Vec<i64> {
    let (_, january, july, [first, second]) = zone;
    let mut unseen: Option<i64> = None;
    let starts = (span[0]..span[1]).step_by(step).filter(|minute| {
        let wall = minute + if (first..second).contains(minute) { july } else { january };
        let from = if is_fixed { unseen.unwrap_or(wall) } else { wall };
        unseen = unseen.max(Some(wall + i64::try_from(step).expect("it is small")));
        (from..=wall).step_by(step).any(|wall| matches(wall_clock(wall)))
    });
    starts.map(|minute| YEAR_START_S + minute * 60).collect()
}

fn period_s(calendar: &Calendar, now_s: i64) -> [i64; 2] {
    let (period, _) = calendar.period(Timestamp::from_second(now_s).expect("a time")).expect("a period");
    [period.from_ms(), period.until_ms()].map(|ms| (ms / 1000).cast_signed())
}

#[test]
fn each_start_in_a_year_gets_one_run_despite_skewed_clocks_and_late_hosts() {
    type Job = (&'static str, usize, fn([i64; 4]) -> bool);
    let jobs: [Job; 7] = [
        ("@daily", 365, |wall| matches!(wall, [0, 0, ..])),
        ("30 1 * * *", 365, |wall| matches!(wall, [30, 1, ..])),
        ("0 2 * * *", 365, |wall| matches!(wall, [0, 2, ..])),
        ("30 23 * * sat", 52, |wall| matches!(wall, [30, 23, _, 6])),
        ("0 3 1 * *", 12, |wall| matches!(wall, [0, 3, 1, _])),
        ("30 1 1 * *", 12, |wall| matches!(wall, [30, 1, 1, _])),
        ("30 2 8 * *", 12, |wall| matches!(wall, [30, 2, 8, _])),
    ];
    for (zone, (expression, count, matches)) in ZONES.into_iter().flat_map(|zone| jobs.map(|job| (zone, job))) {
        let calendar = Calendar::new(expression, Some(zone.0)).expect("a schedule");
        let starts = cron(zone, [-zone.1, 365 * DAY - zone.1], 30, true, matches);
        assert_eq!(starts.len(), count, "{expression} in {}", zone.0);
        let mut marked_until = 0;
        let mut runs = Vec::new();
        for (index, start) in starts.iter().enumerate() {
            let late = starts.get(index + 1).map_or(3600, |next| next - start - 61);
            // Three hosts' clocks at the scheduled start, followed by two hosts that catch up later. The first ones may
            // be down.
            for delay in [-30, 30, 0, late / 2, late].into_iter().skip(index % 5) {
                let [from, until] = period_s(&calendar, start + delay);
                assert_eq!(from, *start, "{expression} in {}, {delay} s late", zone.0);
                if from >= marked_until {
                    marked_until = until;
                    runs.push(from);
                }
            }
        }
        assert_eq!(runs, starts, "{expression} in {}", zone.0);
    }
}

/// The text of a field with values from 0 to `last`, and the values that it selects.
fn any_field(last: i64) -> impl Strategy<Value = (String, BTreeSet<i64>)> {
    let item = (0..5, prop_oneof![0..=3i64, 0..=last], 0..=last, 1..20usize).prop_map(move |(form, a, b, step)| {
        let low = a.min(b);
        let high = a.max(b);
        match form {
            0 => (format!("*/{step}"), (0..=last).step_by(step)),
            1 => (format!("{low}-{high}"), (low..=high).step_by(1)),
            2 => (format!("{low}-{high}/{step}"), (low..=high).step_by(step)),
            3 => (format!("{a}/{step}"), (a..=last).step_by(step)),
            _ => (a.to_string(), (a..=a).step_by(1)),
        }
    });
    prop::collection::vec(item, 1..3).prop_map(|items| {
        let (texts, values): (Vec<_>, Vec<_>) = items.into_iter().unzip();
        (texts.join(","), values.into_iter().flatten().collect())
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn periods_around_a_clock_change_match_those_of_cron(
        zone in prop::sample::select(&ZONES[..]),
        change in 0..2usize,
        minutes in any_field(59),
        hours in any_field(23),
        delays in prop::collection::vec(-7200..7200i64, 8),
    ) {
        let calendar = Calendar::new(&format!("{} {} * * *", minutes.0, hours.0), Some(zone.0)).expect("a schedule");
        let change = zone.3[change];
        let is_fixed = !minutes.0.starts_with('*') && !hours.0.starts_with('*');
        let matches = |wall: [i64; 4]| hours.1.contains(&wall[1]) && minutes.1.contains(&wall[0]);
        let starts = cron(zone, [change - 2 * DAY, change + 2 * DAY], 1, is_fixed, matches);
        for now in delays.into_iter().chain([-1, 0, 1]).map(|delay| YEAR_START_S + change * 60 + delay) {
            let found = starts.windows(2).find(|pair| now < pair[1] - 60.min((pair[1] - pair[0]) / 2));
            prop_assert_eq!(Some(&period_s(&calendar, now)[..]), found, "at {}", now);
        }
    }

    #[test]
    fn no_text_causes_a_panic(text in r"((\*|[1-7]|[1-7]/[0-9]{1,5}|[-0-9*/,?+LW#é]{1,4})[ \t]){5}|\PC*") {
        if let Ok(calendar) = Calendar::new(&text, Some("Europe/London")) {
            for now in [Timestamp::MIN, Timestamp::UNIX_EPOCH, Timestamp::constant(YEAR_START_S, 1), Timestamp::MAX] {
                drop(calendar.period(now));
            }
        }
    }
}

/// The start that an invocation counts for, and the next one.
fn starts(expression: &str, now: &str) -> Result<String, String> {
    let (period, schedule) = Calendar::new(expression, Some("UTC"))?.period(now.parse().expect("a time"))?;
    Ok([period.from_ms(), schedule.next_start_ms].map(|ms| crate::output::text::utc(ms)[..16].to_owned()).join(" "))
}

#[test]
fn crontab_and_cronjob_expressions_keep_their_meaning() {
    for (expressions, expected) in [
        (&["@weekly", "0 0 * * 7", "00\t00  * * Sun\r\n", "0 0 ? ? 0"][..], "2026-05-31T00:00 2026-06-07T00:00"),
        (&["CRON_TZ=UTC @daily", "TZ=utc 0 0 * * *", "0 0 1-31 * 1"], "2026-06-06T00:00 2026-06-07T00:00"),
        (&["0 0 * * mon-FRI", "0 0 * * 1/2", "0 0 5 * 1", "0 0 */1 * 1,5"], "2026-06-05T00:00 2026-06-08T00:00"),
        (&["0 0 */2 * *", "0 0 1-31/2 * 1"], "2026-06-05T00:00 2026-06-07T00:00"),
        (&["0 0 */2 * +1"], "2026-06-01T00:00 2026-06-15T00:00"),
        (&["0 0 1 jan,JUL *", "0 0 1 */6 ?"], "2026-01-01T00:00 2026-07-01T00:00"),
        (&["@hourly", "*/60 * * * *"], "2026-06-06T12:00 2026-06-06T13:00"),
        (&["0 0 L * *"], "2026-05-31T00:00 2026-06-30T00:00"),
        (&["0 0 29 2 *"], "2024-02-29T00:00 2028-02-29T00:00"),
    ] {
        for expression in expressions {
            assert_eq!(starts(expression, "2026-06-06T12:00:00Z").as_deref(), Ok(expected), "{expression}");
        }
    }
}

#[test]
fn a_call_may_be_a_minute_early_and_at_most_half_the_interval() {
    for (expression, now, start) in [
        ("@hourly", "11:58:59.999", "11:00"),
        ("@hourly", "11:59:00", "12:00"),
        ("* * * * *", "11:59:29.999", "11:59"),
        ("* * * * *", "11:59:30", "12:00"),
    ] {
        assert_eq!(&starts(expression, &format!("2026-06-06T{now}Z")).expect("a period")[11..16], start, "{now}");
    }
}

#[test]
fn an_invalid_or_ambiguous_schedule_is_rejected_with_the_cause() {
    for (expression, cause) in [
        ("0 0 */2 * 1", "use '*/2' and '+1' for cron, or '1-31/2' and '1' for Kubernetes"),
        ("0 0 1-7 * */7", "use '1-7' and '+*/7' for cron, or '1-7' and '0-6/7' for Kubernetes"),
        ("0 0 3 * * ?", "5 fields, not 6"),
        ("", "5 fields, not 0"),
        ("0 24 * * *", "'24' is not a valid hour"),
        ("0 22-2 * * *", "ascending ranges"),
        ("*/0 * * * *", "not a valid minute"),
        ("0 0 * * 6#3", "not a valid day of the week"),
        ("0 0 * * 1\u{2013}5", "U+2013"),
        ("0~30 3 * * *", "the earliest possible value"),
        ("0 0 30 2 *", "no such date"),
        ("@every 1h", "--once-per"),
        ("@nightly", "@daily"),
        ("CRON_TZ=Asia/Tokyo @daily", "but --time-zone is 'UTC'"),
        (&format!("{}00 * * * *", "0,".repeat(123)), "at most 255 bytes"),
    ] {
        let error = starts(expression, "2026-06-06T12:00:00Z").expect_err(expression);
        assert!(error.contains(cause), "{error}");
    }
    assert!(Calendar::new("@daily", None).expect_err("no zone").contains("--time-zone"));
    for zone in ["", "London", "BST", "+01:00", "Etc/Unknown", "localtime"] {
        assert!(Calendar::new("@daily", Some(zone)).expect_err(zone).contains("unknown time zone"));
    }
}

/// The invocation times come from systemd 252, and from robfig/cron 3.0.1, the library that Kubernetes uses. Times are
/// in UTC.
#[test]
fn systemd_and_kubernetes_can_miss_a_start_at_a_clock_change_but_never_run_one_twice() {
    use std::cmp::Ordering::{Equal, Greater, Less};
    let is_skipped = Less;
    let runs = Equal;
    let follows_a_missed_start = Greater;
    for (scheduler, expression, calls, second_call) in [
        ("both", "30 2 * * *", ["03-28T01:30", "03-30T00:30"], follows_a_missed_start),
        ("systemd", "30 2 * * *", ["10-25T00:30", "10-26T01:30"], runs),
        ("systemd", "30 * * * *", ["10-25T00:30", "10-25T02:30"], follows_a_missed_start),
        ("Kubernetes", "30 2 * * *", ["10-25T00:30", "10-25T01:30"], is_skipped),
        ("Kubernetes", "30 * * * *", ["10-25T00:30", "10-25T01:30"], runs),
    ] {
        let calendar = Calendar::new(expression, Some("Europe/Berlin")).expect("a schedule");
        let time_s = |call| format!("2026-{call}Z").parse::<Timestamp>().expect("a time").as_second();
        let [[_, first_until], [second_from, _]] = calls.map(|call| period_s(&calendar, time_s(call)));
        assert_eq!(second_from.cmp(&first_until), second_call, "{scheduler}: {expression}");
    }
}

#[test]
fn systemds_weekly_timer_fires_a_day_later_than_crons_weekly_schedule() {
    for (expression, start) in [("@weekly", "2026-05-31"), ("0 0 * * mon", "2026-06-01")] {
        assert!(starts(expression, "2026-06-01T00:00:00Z").expect("a period").starts_with(start), "{expression}");
    }
}
