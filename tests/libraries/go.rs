//! Runs the tests of the Go library. `GOFLAGS` passes options to `go test`.
//!
//! The race detector must first compile Go's standard library, so only long runs and CI use it.

use std::path::Path;
use std::process::Command;

use libtest_mimic::{Completion, Failed, Trial};
use test_size::short_or_long;

use crate::{CHECKOUT, PATH, completed, run, skipped};

pub(crate) fn trial() -> Trial {
    Trial::ignorable_test("go_library", test)
}

fn test() -> Result<Completion, Failed> {
    if let Err(reason) = run(Command::new("go").arg("version")) {
        return skipped(&reason);
    }
    let mut go = Command::new("go");
    go.current_dir(Path::new(CHECKOUT).join("clients/go")).env("PATH", &*PATH).env_remove("PLUMERIA_SERVER");
    let race = short_or_long(std::env::var_os("CI").is_some(), true).then_some("-race");
    let output = run(go.args(["test", "-v", "-count=1", "./..."]).args(race))?;
    let passed = output.matches("--- PASS: ").count();
    if passed == 0 {
        return Err(format!("no test has passed:\n{output}").into());
    }
    println!("go_library: {passed} passed");
    completed(output.lines().filter_map(|line| line.trim_start().strip_prefix("--- SKIP: ")))
}
