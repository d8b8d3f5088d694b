//! Formats durations for messages.

use std::time::Duration;

const DAY_S: u64 = 24 * 3600;

/// Formats a duration for a message, such as "30 ms", "1.5 s", "2 min 30 s" or "366 days".
///
/// The result is approximate, with at most one decimal place or two units.
pub fn readable(duration: Duration) -> String {
    if duration.is_zero() {
        return "0 s".to_owned();
    }
    // Round first, so that 999.96 ms becomes "1 s" rather than "1000 ms".
    for (unit, unit_ns, limit) in
        [("ns", 1, 1000), ("µs", 1000, 1000), ("ms", 1_000_000, 1000), ("s", 1_000_000_000, 60)]
    {
        let tenths = (duration.as_nanos() * 10 + unit_ns / 2) / unit_ns;
        if tenths < limit * 10 {
            let decimal = if tenths.is_multiple_of(10) { String::new() } else { format!(".{}", tenths % 10) };
            return format!("{}{decimal} {unit}", tenths / 10);
        }
    }
    let seconds = duration.saturating_add(Duration::from_millis(500)).as_secs();
    let days = if seconds / DAY_S == 1 { "day" } else { "days" };
    let (first, second) = match seconds {
        ..3600 => ((seconds / 60, "min"), (seconds % 60, "s")),
        3600..DAY_S => ((seconds / 3600, "h"), (seconds % 3600 / 60, "min")),
        DAY_S.. => ((seconds / DAY_S, days), (seconds % DAY_S / 3600, "h")),
    };
    if second.0 == 0 {
        format!("{} {}", first.0, first.1)
    } else {
        format!("{} {} {} {}", first.0, first.1, second.0, second.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_as_in_the_shared_table() {
        let rows = include_str!("../../../spec/durations.txt").lines();
        for row in rows.filter(|row| !row.is_empty() && !row.starts_with('#')) {
            let (nanoseconds, text) = row.split_once(' ').expect("two columns");
            assert_eq!(readable(Duration::from_nanos(nanoseconds.parse().expect("a number"))), text);
        }
    }
}
