//! Runs the tests of the Node library with Node's own test runner. `NODE` selects the program.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use libtest_mimic::{Completion, Failed, Trial};

use crate::{CHECKOUT, PATH, PROGRAMS, completed, run, skipped, suites};

/// A copy of the package with its native module and its tests, or why Node does not run.
static PLACE: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| {
    run(node().arg("--version"))?;
    Ok(install())
});

pub(crate) fn trials() -> impl Iterator<Item = Trial> {
    let name = |suite: &str| format!("node_{}", suite.replace('-', "_"));
    let suites = suites("clients/node/tests", "", ".test.mjs");
    suites.into_iter().map(move |suite| Trial::ignorable_test(name(&suite), move || test(&suite)))
}

fn node() -> Command {
    Command::new(env::var_os("NODE").unwrap_or_else(|| "node".into()))
}

fn test(suite: &str) -> Result<Completion, Failed> {
    if suite == "frameworks" && env::var_os("PLUMERIA_FRAMEWORK_TESTS").is_none_or(|value| value != "1") {
        return Ok(Completion::ignored_with("it installs packages from npm; set PLUMERIA_FRAMEWORK_TESTS=1"));
    }
    let place = match &*PLACE {
        Ok(place) => place,
        Err(reason) => return skipped(reason),
    };
    let mut command = node();
    command.args(["--test-reporter=spec", &format!("tests/{suite}.test.mjs")]);
    command.env("FRAMEWORKS", place.with_file_name("node-frameworks"));
    let output = run(command.current_dir(place).env("PATH", &*PATH).env("CHECKOUT", CHECKOUT).env("NO_COLOR", "1"))?;
    let totals = output.lines().filter_map(|line| line.strip_prefix("ℹ "));
    println!("node_{suite}: {}", totals.collect::<Vec<_>>().join(", "));
    // The reporter marks a skipped test with this sign.
    completed(output.lines().filter_map(|line| line.trim_start().strip_prefix('﹣')))
}

fn install() -> PathBuf {
    let place = Path::new(env!("CARGO_TARGET_TMPDIR")).join("node");
    let mut copy_package = Command::new(Path::new(CHECKOUT).join("tests/scripts/copy-package"));
    run(copy_package.arg("node").arg(&*PROGRAMS).arg(&place)).expect("the package is copied");
    run(Command::new("cp").arg("-r").arg(Path::new(CHECKOUT).join("clients/node/tests")).arg(&place))
        .expect("the tests are copied");
    place
}
