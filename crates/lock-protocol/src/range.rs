//! The error message for an out-of-range duration.

use std::time::Duration;

use wire::readable;

/// Returns the message for the argument `what`, whose `value` is not between `min` and `max`.
pub fn out_of_range(what: &str, value: Duration, min: Duration, max: Duration) -> String {
    let [value, min, max] = [value, min, max].map(readable);
    let rule = format!("{what} must be between {min} and {max}");
    // Omit a value that rounds to a bound, since it would appear to be in range.
    if value == min || value == max { rule } else { format!("{rule}, not {value}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_is_shown_unless_it_rounds_to_a_bound() {
        let ms = Duration::from_millis;
        let message = |value| out_of_range("lease", value, ms(500), ms(3_600_000));
        assert_eq!(message(ms(30)), "lease must be between 500 ms and 1 h, not 30 ms");
        assert_eq!(message(ms(3_600_001)), "lease must be between 500 ms and 1 h");
    }
}
