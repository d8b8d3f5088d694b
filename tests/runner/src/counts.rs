//! Reads the results of Rust's harness, pytest, Go, Node and Maven from a log.

use std::collections::BTreeSet;
use std::ops::AddAssign;

const GO_SKIP: &str = "--- SKIP: ";
const NODE_SKIP: char = '﹣';

/// Test counts.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) passed: usize,
    pub(crate) failed: usize,
    /// Tests skipped for lack of a tool or a permission.
    pub(crate) skipped: usize,
    /// Tests that are left to longer runs.
    pub(crate) ignored: usize,
}

/// Returns `None` if no test framework has printed its results.
pub(crate) fn from_log(log: &str, skips: &BTreeSet<String>) -> Option<Counts> {
    harness_counts(log, skips)
        .or_else(|| pytest_counts(log))
        .or_else(|| go_counts(log))
        .or_else(|| node_counts(log))
        .or_else(|| maven_counts(log))
}

pub(crate) fn reports_a_skip(line: &str) -> bool {
    let line = line.trim_start();
    // Maven prints one such line for each class.
    let is_from_maven = line.contains(" -- in ") && number_after("Skipped: ", line).is_some_and(|count| count > 0);
    // contrib/release uses its own wording.
    let is_from_script = line.contains("SKIPPED") || line.starts_with("skipped: ");
    is_from_script || is_from_maven || line.starts_with(GO_SKIP) || line.starts_with(NODE_SKIP)
}

/// Adds up lines such as `test result: ok. 3 passed; 0 failed; 1 ignored; ...`. Returns `None` if there are none.
fn harness_counts(log: &str, skips: &BTreeSet<String>) -> Option<Counts> {
    let results: Vec<&str> = log.lines().filter(|line| line.starts_with("test result: ")).collect();
    if results.is_empty() {
        return None;
    }
    let total = |word: &str| -> usize { results.iter().filter_map(|line| number_before(word, line)).sum() };

    // The standard harness counts a test that calls `test_size::skip` as passed. The test can call it several times.
    let names = skips.iter().filter_map(|line| line.strip_prefix("SKIPPED test ")?.split(' ').next());
    let skipped = names.collect::<BTreeSet<&str>>().len();

    Some(Counts {
        passed: total(" passed;").saturating_sub(skipped),
        failed: total(" failed;"),
        skipped,
        ignored: total(" ignored;"),
    })
}

/// Parses pytest's last line, such as `=== 1 failed, 3 passed, 2 skipped in 0.52s ===`. Returns `None` if it is
/// missing.
pub(crate) fn pytest_counts(log: &str) -> Option<Counts> {
    let line = log.lines().rfind(|line| line.starts_with('=') && line.ends_with('=') && line.contains(" in "))?;
    let count = |word: &str| number_before(word, line).unwrap_or(0);
    // An error is a failure in a fixture.
    let failed = count(" failed") + count(" error");
    Some(Counts { passed: count(" passed"), failed, skipped: count(" skipped"), ignored: 0 })
}

/// Counts `go test -v` lines such as `--- PASS: TestName (0.01s)`. Returns `None` if there are none.
fn go_counts(log: &str) -> Option<Counts> {
    let count = |start: &str| log.lines().filter(|line| line.trim_start().starts_with(start)).count();
    let counts =
        Counts { passed: count("--- PASS: "), failed: count("--- FAIL: "), skipped: count(GO_SKIP), ignored: 0 };
    (counts.passed + counts.failed + counts.skipped > 0).then_some(counts)
}

/// Parses the `node --test` summary, with lines such as `ℹ pass 3`. Returns `None` if it is missing.
fn node_counts(log: &str) -> Option<Counts> {
    let count = |start: &str| log.lines().rev().find_map(|line| line.strip_prefix(start)?.parse::<usize>().ok());
    let failed = count("ℹ fail ")? + count("ℹ cancelled ")?;
    Some(Counts { passed: count("ℹ pass ")?, failed, skipped: count("ℹ skipped ")?, ignored: 0 })
}

/// Parses Maven's last summary, such as `Tests run: 5, Failures: 1, Errors: 0, Skipped: 1`. Returns `None` if it is
/// missing.
fn maven_counts(log: &str) -> Option<Counts> {
    let line = log.lines().rfind(|line| line.contains("] Tests run: "))?;
    let failed = number_after("Failures: ", line)? + number_after("Errors: ", line)?;
    let skipped = number_after("Skipped: ", line)?;
    let passed = number_after("Tests run: ", line)?.saturating_sub(failed + skipped);
    Some(Counts { passed, failed, skipped, ignored: 0 })
}

fn number_after(word: &str, line: &str) -> Option<usize> {
    let (_, after) = line.split_once(word)?;
    after.split(',').next()?.parse().ok()
}

fn number_before(word: &str, line: &str) -> Option<usize> {
    let (before, _) = line.split_once(word)?;
    before.rsplit(' ').next()?.parse().ok()
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
        self.ignored += other.ignored;
    }
}
