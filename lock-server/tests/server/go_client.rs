//! Runs the tests of the Go library against this package's binary.
//!
//! The race detector must first compile Go's standard library, so only long runs and CI use it.

use std::io::{self, ErrorKind, Write};
use std::process::Command;

use test_size::short_or_long;

#[test]
fn the_tests_of_the_go_library_pass() {
    let is_ci = std::env::var_os("CI").is_some();
    let mut go = Command::new("go");
    go.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/go"))
        .env("PLUMERIA_SERVER", env!("CARGO_BIN_EXE_lock-server"))
        .args(["test", "-count=1", "./..."])
        .args(short_or_long(is_ci, true).then_some("-race"));
    match go.output() {
        Err(error) if error.kind() == ErrorKind::NotFound && !is_ci => {
            // Unlike `eprintln`, this is also shown for a test that passes.
            writeln!(io::stderr(), "SKIPPED: the_tests_of_the_go_library_pass (no go in PATH)").expect("it is written");
        }
        output => {
            let output = output.expect("go runs");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
        }
    }
}
