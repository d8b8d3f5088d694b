//! The code samples of the manual.

use std::process::Command;

/// Returns the samples of a page, given by its path in the checkout. `language` is a regular expression.
///
/// # Panics
/// Panics if the page has no such sample.
pub fn samples(page: &str, language: &str) -> Vec<String> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/samples");
    let output = Command::new(script).args([page, language]).output().expect("the script runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).split_terminator('\x0c').map(str::to_owned).collect()
}
