//! The test binaries that Cargo has built, and the tests that have been started in each.
//!
//! The runner starts these binaries itself, because `cargo test` would wait for the next suite's build.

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
    /// Identifies the binary regardless of profile, such as `tests --test lab` or `rsm --lib`.
    pub(crate) label: String,
    /// The directory of its package, in which Cargo would start it.
    pub(crate) directory: PathBuf,
    pub(crate) executable: PathBuf,
}

/// The part of Cargo's `compiler-artifact` message that describes a binary.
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

/// Finds the test binaries in the output of `cargo test --no-run --message-format json`.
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

/// The filters in a `cargo test` argument string.
pub(crate) fn selection_filters(selection: &str) -> Vec<String> {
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

/// Lets a suite skip the tests that an earlier suite in this run already started in the same way.
#[derive(Default)]
pub(crate) struct StartedTests {
    /// The filters started so far, keyed by the binary's label and the suite's variables. The empty filter matches
    /// everything.
    filters: BTreeMap<(String, String), Vec<String>>,
}

impl StartedTests {
    /// Records that a suite is starting the tests that match a filter. Returns the arguments that select them in the
    /// binary, or `None` if they have all been started already.
    pub(crate) fn start(&mut self, program: &TestProgram, suite: &Suite, filter: &str) -> Option<Vec<String>> {
        let earlier = self.filters.entry((program.label.clone(), suite.env.clone())).or_default();
        // A filter matches every name that contains it.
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

/// The command to run for a `cargo test` argument string, not including the arguments themselves.
pub(crate) fn selection_command(selection: &str) -> &'static str {
    let names_a_package = selection.split_whitespace().any(|word| word == "-p" || word.starts_with("--package"));
    if names_a_package {
        // With the whole workspace, Cargo would also build each crate that depends on that package.
        "cargo test $features_of_workspace --no-fail-fast"
    } else {
        "cargo test $workspace --no-fail-fast"
    }
}
