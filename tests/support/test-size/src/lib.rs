//! Chooses between the short and the long run of a test, gives it random numbers, and reports a test that cannot run.
//!
//! `cargo test` runs the short versions. `tests/scripts/long` sets `PLUMERIA_LONG_TESTS=1` to run the long ones.

mod random;

use std::io::Write;
use std::panic::Location;

pub use random::Random;

/// Returns the value for this run, for example a number of seeds.
pub fn short_or_long<T>(short: T, long: T) -> T {
    let is_long = std::env::var_os("PLUMERIA_LONG_TESTS").is_some_and(|value| !value.is_empty() && value != "0");
    if is_long { long } else { short }
}

/// Prints and returns the seed for random faults. It is 1 unless `PLUMERIA_SEED` is set, as `tests/scripts/long` does.
///
/// # Panics
/// Panics if the variable is not a number.
pub fn seed() -> u64 {
    let seed = std::env::var("PLUMERIA_SEED").map_or(1, |seed| seed.parse().expect("PLUMERIA_SEED is a number"));
    eprintln!("PLUMERIA_SEED={seed}");
    seed
}

/// Reports that the calling test cannot make all its checks on this machine. Rust's test harness
/// has no such result, so `tests/run` reads this line and counts the test as skipped, not as passed.
///
/// # Panics
/// Panics if the `CI` variable is set, because CI must run every test.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(std::env::var_os("CI").is_none(), "CI must not skip a test: {reason}");
    let thread = std::thread::current();
    let caller = Location::caller().to_string();
    // Only the standard harness names a thread after its test.
    let test = thread.name().filter(|name| *name != "main").unwrap_or(&caller);
    // The harness hides the output of `eprintln!`.
    std::io::stderr().write_all(format!("\nSKIPPED test {test}: {reason}\n").as_bytes()).expect("stderr is open");
}
