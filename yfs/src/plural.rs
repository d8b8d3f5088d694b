//! Formats counts for messages.

use std::fmt::Display;

/// Returns a number with its noun, as in "1 file" and "2 files". The noun must form its plural with an "s".
pub(crate) fn count_with_noun(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}
