//! Runs the tests of the Python library with tests/pytest. `PYTHON` selects the interpreter, and
//! `PYTEST_ADDOPTS` passes options to pytest.

use std::env;
use std::path::Path;
use std::process::Command;

use libtest_mimic::{Completion, Failed, Trial};
use test_size::short_or_long;

use crate::{CHECKOUT, PROGRAMS, completed, run, skipped, suites};

/// Suites that run the tests of other projects, or need large packages.
const LONG_SUITES: [&str; 3] = ["tooz", "cpython", "servers"];
/// The suite that runs real frameworks.
const FRAMEWORKS: &str = "frameworks";

pub(crate) fn trials() -> impl Iterator<Item = Trial> {
    let mut short = suites("clients/python/tests", "test_", ".py");
    short.retain(|suite| suite != FRAMEWORKS && !LONG_SUITES.contains(&suite.as_str()));
    let short = short.into_iter().map(|suite| Trial::ignorable_test(format!("python_{suite}"), move || pytest(&suite)));
    let skip: fn(&str) -> _ = |_| Ok(Completion::ignored_with("runs with PLUMERIA_LONG_TESTS=1"));
    let run = short_or_long(skip, pytest);
    let long = LONG_SUITES.map(|suite| Trial::ignorable_test(format!("python_long_{suite}"), move || run(suite)));
    let frameworks = Trial::ignorable_test(format!("python_{FRAMEWORKS}"), || match wants_frameworks() {
        true => pytest(FRAMEWORKS),
        false => Ok(Completion::ignored_with("runs with PLUMERIA_FRAMEWORK_TESTS=1")),
    });
    short.chain(long).chain([frameworks])
}

fn wants_frameworks() -> bool {
    env::var_os("PLUMERIA_FRAMEWORK_TESTS").is_some_and(|value| value == "1")
}

fn pytest(suite: &str) -> Result<Completion, Failed> {
    let mut command = Command::new(Path::new(CHECKOUT).join("tests/pytest"));
    command.arg(format!("clients/python/tests/test_{suite}.py")).args(["--quiet", "--timeout=180"]);
    let output = match run(command.current_dir(CHECKOUT).env("LOCK_BIN", &*PROGRAMS)) {
        // Without access to PyPI, the packages count as a missing tool.
        Err(output) if output.contains("tests/pytest: pip cannot install") => {
            return skipped("pip cannot install its packages");
        }
        result => result?,
    };

    // A test of another project that does not apply to this library is excluded on each machine.
    let skips = output.lines().filter_map(|line| line.strip_prefix("SKIPPED")).map(|it| it.trim_start_matches(':'));
    let (excluded, skips): (Vec<_>, Vec<_>) = skips.partition(|line| line.contains(": excluded: "));
    let totals = output.lines().rfind(|line| line.contains(" passed"));
    if totals.is_none() && excluded.is_empty() && skips.is_empty() {
        return Err(format!("pytest has exited before it printed its results:\n{output}").into());
    }
    for line in excluded.into_iter().chain(totals) {
        println!("python_{suite}: {}", line.trim());
    }
    completed(skips.into_iter())
}
