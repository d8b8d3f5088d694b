//! Parses integers in the various forms in which applications write them.

/// The largest integer that a floating-point number can represent exactly.
const EXACT_INTEGER_MAX: f64 = (1u64 << 53) as f64;

/// Parses the id of a reservation or session, or a fencing token.
///
/// These numbers have 16 digits, but some languages print only 14 or 15. A rounded id refers to another reservation or
/// to none, so the text must include every digit: `1.25e2` is 125, but `1.2e2` could be any number near 120.
///
/// # Errors
/// Fails with a one-line message that gives the cause and the remedy.
pub fn id_or_token(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let remedy = "use all its digits, with no exponent (keep it as a string, or format it with %.0f)";
    match whole_number(text) {
        Some(number) if has_all_digits(text) => Ok(number),
        Some(_) => Err(format!("this number may have been rounded; {remedy}")),
        None if has_exponent(text) => Err(format!("the value is not a whole number from 0 to {}; {remedy}", u64::MAX)),
        None => Err(format!("the value is not a whole number from 0 to {}", u64::MAX)),
    }
}

/// Whether the text is a number with an exponent. In a URL, an unescaped `+` arrives as a space.
fn has_exponent(text: &str) -> bool {
    text.contains(['e', 'E']) && text.replace(' ', "+").parse::<f64>().is_ok()
}

/// Parses `2500`, `2500.0` or `2.5e3`.
pub(crate) fn whole_number(text: &str) -> Option<u64> {
    if let Ok(number) = text.parse() {
        return Some(number);
    }
    let number: f64 = text.parse().ok()?;
    let is_whole = number.fract() == 0.0 && (0.0..=EXACT_INTEGER_MAX).contains(&number);
    is_whole.then_some(number as u64)
}

/// An exponent larger than the number of decimal places appends zeros, which could stand for any digits.
fn has_all_digits(number: &str) -> bool {
    let Some((digits, exponent)) = number.split_once(['e', 'E']) else { return true };
    let (_, fraction) = digits.split_once('.').unwrap_or_default();
    exponent.parse::<isize>().is_ok_and(|exponent| exponent <= fraction.len().cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_accepted_in_each_form_that_has_all_its_digits() {
        for text in [
            "1798859766240150",
            " 1798859766240150\n",
            "1798859766240150.0",
            "1798859766240150.000000",
            "1.798859766240150e+15",
            "1.7988597662401500E15",
            "17988597662401500e-1",
        ] {
            assert_eq!(id_or_token(text), Ok(1_798_859_766_240_150), "{text}");
        }
        assert_eq!(id_or_token("18446744073709551615"), Ok(u64::MAX));
    }

    #[test]
    fn only_a_number_with_an_exponent_gets_advice_about_exponents() {
        for text in ["abc", "", "e", "deploy", "inf", "-1", "7.5"] {
            assert!(!id_or_token(text).expect_err(text).contains("exponent"), "{text}");
        }
        for text in ["1e6", "1e999", "1.7988597662402e 15"] {
            assert!(id_or_token(text).expect_err(text).contains("exponent"), "{text}");
        }
    }

    #[test]
    fn an_id_that_lacks_digits_or_is_not_an_integer_is_rejected() {
        for text in ["1.7988597662402e+15", "1.79885976624015E+15", "1.79886e15", "179885976624015e1", "1e+06"] {
            assert!(id_or_token(text).expect_err(text).contains("may have been rounded"), "{text}");
        }
        for text in ["", "e", "7.5", "-1", "inf", "NaN", "1e999", "9007199254740995.0", "1.7988597662402e 15"] {
            assert!(id_or_token(text).expect_err(text).contains("not a whole number"), "{text}");
        }
    }
}
