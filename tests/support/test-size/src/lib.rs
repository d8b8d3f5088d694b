//! Chooses between the short and the long run of a test.
//!
//! `cargo test` makes the short runs. `tests/long` sets `PLUMERIA_LONG_TESTS=1` and makes the long
//! ones.

/// Returns the value for this run, for example a number of seeds.
pub fn short_or_long<T>(short: T, long: T) -> T {
    let is_long = std::env::var_os("PLUMERIA_LONG_TESTS").is_some_and(|value| !value.is_empty() && value != "0");
    if is_long { long } else { short }
}
