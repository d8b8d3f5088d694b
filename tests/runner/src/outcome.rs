//! Determines a job's outcome from how it ended and from its log.

use std::collections::BTreeSet;

use crate::counts::{self, Counts, pytest_counts, reports_a_skip};
use crate::job::{EndReason, Job, Kind};

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) counts: Counts,
    /// The lines that report a skipped test.
    pub(crate) skips: BTreeSet<String>,
    /// Why the job failed. `counts.failed` is above 0 if and only if this is set.
    pub(crate) failure: Option<String>,
}

impl Outcome {
    pub(crate) fn of_job(job: &Job, end: &EndReason, log: &str) -> Outcome {
        let skips: BTreeSet<String> = log.lines().filter(|line| reports_a_skip(line)).map(str::to_owned).collect();
        let failure = match end {
            EndReason::Exited(status) if status.success() => {
                missing_results(log).or_else(|| unmatched_filter(&job.kind, log)).or_else(|| skip_error_in_ci(&skips))
            }
            EndReason::Exited(status) => Some(status.to_string()),
            EndReason::TimedOut => {
                Some(format!("it exceeded its limit of {}", humantime::format_duration(job.time_limit)))
            }
            EndReason::Interrupted => Some("interrupted".to_owned()),
        };

        let reported = counts::from_log(log, &skips);
        let mut counts = reported.unwrap_or_else(|| match job.kind {
            Kind::Script if failure.is_none() && skips.is_empty() => Counts { passed: 1, ..Counts::default() },
            Kind::Script if failure.is_none() => Counts { skipped: 1, ..Counts::default() },
            _ => Counts::default(),
        });
        // A binary that crashes reports no failed tests, and one that passes can print the expected failure of a child
        // process.
        counts.failed = if failure.is_some() { counts.failed.max(1) } else { 0 };
        Outcome { counts, skips, failure }
    }

    /// The outcome of a suite that cannot run on this machine.
    pub(crate) fn skipped(line: String) -> Outcome {
        let skips = BTreeSet::from([line]);
        match skip_error_in_ci(&skips) {
            Some(reason) => Outcome { skips, ..Outcome::failed(reason) },
            None => Outcome { skips, counts: Counts { skipped: 1, ..Counts::default() }, failure: None },
        }
    }

    pub(crate) fn failed(reason: String) -> Outcome {
        Outcome { counts: Counts { failed: 1, ..Counts::default() }, failure: Some(reason), ..Outcome::default() }
    }
}

/// CI has every tool installed, so a skip there means lost test coverage.
fn skip_error_in_ci(skips: &BTreeSet<String>) -> Option<String> {
    let is_refused = !skips.is_empty() && std::env::var_os("CI").is_some();
    is_refused.then(|| "CI must not skip a test".to_owned())
}

/// A test that exits its process with status 0 would hide all failures and all later tests.
fn missing_results(log: &str) -> Option<String> {
    // `cargo test` prints such a line before each binary's output.
    let mut outputs = log.split("\n     Running ").flat_map(|part| part.split("\n   Doc-tests "));
    let has_begun_pytest = log.contains("= test session starts =");
    let has_ended_early = outputs.any(lacks_harness_result) || (has_begun_pytest && pytest_counts(log).is_none());
    has_ended_early.then(|| "it has exited before it printed its results".to_owned())
}

fn lacks_harness_result(output: &str) -> bool {
    let has_begun = output.lines().any(|line| line.starts_with("running ") && line.contains(" test"));
    has_begun && !output.contains("test result: ")
}

/// Rust's harness succeeds if a filter matches nothing, which would hide a renamed test.
fn unmatched_filter(kind: &Kind, log: &str) -> Option<String> {
    let (Kind::Program { filters } | Kind::Selection { filters }) = kind else { return None };
    let started: Vec<&str> = log.lines().filter_map(started_test).collect();
    if let Some(filter) = filters.iter().find(|filter| !started.iter().any(|test| test.contains(filter.as_str()))) {
        return Some(format!("no test matches {filter}"));
    }
    if started.is_empty() && matches!(kind, Kind::Selection { .. }) {
        return Some("no test ran".to_owned());
    }
    None
}

/// The name in a line such as `test NAME ... ok`, unless the test is left to longer runs.
fn started_test(line: &str) -> Option<&str> {
    let (name, result) = line.strip_prefix("test ")?.split_once(" ... ")?;
    (!result.starts_with("ignored")).then_some(name)
}
