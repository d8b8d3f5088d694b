//! The test programs that Cargo has built, and the tests that have started in each.
//!
//! The runner starts these programs itself, because `cargo test` would wait for the build of the next suite.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::table::Suite;

/// The options of `cargo test` and of its harness whose value is the next word.
pub(crate) const OPTIONS_WITH_VALUE: [&str; 11] = [
    "--test",
    "--bin",
    "--example",
    "--features",
    "--profile",
    "--skip",
    "--test-threads",
    "--exclude",
    "--package",
    "-p",
    "-j",
];

pub(crate) struct TestProgram {
    /// The name of Cargo's target, such as `lab` or `lock_server`.
    pub(crate) name: String,
    /// What identifies the program in any profile, such as `tests --test lab` or `rsm --lib`.
    pub(crate) label: String,
    /// The directory of its package, in which Cargo would start it.
    pub(crate) directory: PathBuf,
    pub(crate) executable: PathBuf,
}

/// The part of Cargo's message `compiler-artifact` that describes a program.
#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    target: Target,
    profile: Profile,
    executable: PathBuf,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// Finds the test programs in the output of `cargo test --no-run --message-format json`.
pub(crate) fn parse(messages: &str, checkout: &Path) -> Vec<TestProgram> {
    // All other messages lack a field, and a library's `executable` is null.
    let artifacts = messages.lines().filter_map(|line| serde_json::from_str::<Artifact>(line).ok());
    artifacts.filter(|artifact| artifact.profile.test).map(|artifact| TestProgram::new(artifact, checkout)).collect()
}

impl TestProgram {
    fn new(artifact: Artifact, checkout: &Path) -> TestProgram {
        let Artifact { manifest_path: mut directory, target: Target { name, kind }, executable, .. } = artifact;
        directory.pop();
        let package = directory.strip_prefix(checkout).unwrap_or(&directory).display();
        let label = match kind.first().map(String::as_str) {
            Some(kind @ ("test" | "bin" | "example" | "bench")) => format!("{package} --{kind} {name}"),
            _ => format!("{package} --lib"),
        };
        TestProgram { name, label, directory, executable }
    }
}

/// The filters in a string of arguments for `cargo test`.
pub(crate) fn filters_of_selection(selection: &str) -> Vec<String> {
    let mut filters = Vec::new();
    let mut words = selection.split_whitespace();
    while let Some(word) = words.next() {
        if OPTIONS_WITH_VALUE.contains(&word) {
            words.next();
        } else if !word.starts_with('-') {
            filters.push(word.to_owned());
        }
    }
    filters
}

/// Lets a suite leave out the tests that an earlier suite of the run has started in the same way.
#[derive(Default)]
pub(crate) struct StartedTests {
    /// The filters that have started, by the program's label and the suite's variables. The empty filter selects all.
    filters: BTreeMap<(String, String), Vec<String>>,
}

impl StartedTests {
    /// Records that a suite starts the tests of a filter. Returns the arguments that select them for the program, or
    /// `None` if all of them have started before.
    pub(crate) fn start(&mut self, program: &TestProgram, suite: &Suite, filter: &str) -> Option<Vec<String>> {
        let earlier = self.filters.entry((program.label.clone(), suite.env.clone())).or_default();
        // A filter selects each name that contains it.
        if earlier.iter().any(|earlier| filter.contains(earlier.as_str())) {
            return None;
        }
        let arguments = if filter.is_empty() {
            earlier.iter().flat_map(|earlier| ["--skip".to_owned(), earlier.clone()]).collect()
        } else {
            vec![filter.to_owned()]
        };
        earlier.push(filter.to_owned());
        Some(arguments)
    }
}

/// The command for a string of arguments for `cargo test`, without these arguments.
pub(crate) fn command_of_selection(selection: &str) -> &'static str {
    let names_a_package = selection.split_whitespace().any(|word| word == "-p" || word.starts_with("--package"));
    if names_a_package {
        // With the whole workspace, Cargo would also build each crate that depends on that package.
        "cargo test $features_of_workspace --no-fail-fast"
    } else {
        "cargo test $workspace --no-fail-fast"
    }
}
