//! What a run prints: a line for each job when it ends, and a summary.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{env, fs, io};

use crate::counts::Counts;
use crate::job::{Job, Kind};
use crate::outcome::Outcome;

/// How many lines from the end of a log are shown when its job fails, and again in the summary.
const TAIL_LINES: usize = 300;
const SUMMARY_TAIL_LINES: usize = 40;
/// How many earlier lines the summary adds because they mention a failure.
const SUMMARY_FAILURE_LINES: usize = 20;
const LINE_CHARACTERS_MAX: usize = 400;
/// What Rust, pytest, Go, Maven, Node and the campaign print for a failure.
const FAILURE_WORDS: [&str; 8] =
    ["panicked at", "FAILED", "--- FAIL", "DATA RACE", "[ERROR]", "✖", "VIOLATED", "repeat"];

pub(crate) struct Report {
    started_at: Instant,
    /// The prefix of each rerun command, including the variables that affect the tests.
    command: String,
    entries: Mutex<Vec<Entry>>,
}

/// A job that has ended, or a suite that could not start.
#[derive(Default)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) suite: String,
    pub(crate) outcome: Outcome,
    pub(crate) duration: Duration,
    pub(crate) cpu_time: Duration,
    pub(crate) log: Option<PathBuf>,
    pub(crate) output: String,
    /// The `tests/run` arguments that rerun the job.
    pub(crate) rerun_arguments: Vec<String>,
}

impl Report {
    pub(crate) fn new(settings: &[String]) -> Report {
        let mut command = String::new();
        for name in settings {
            if let Ok(value) = env::var(name) {
                command += &format!("{name}={} ", quote(&value));
            }
        }
        Report { started_at: Instant::now(), command: command + "tests/run", entries: Mutex::default() }
    }

    /// Announces that a job is starting. Test binaries are numerous and mostly quick, so they are reported only when
    /// they finish.
    pub(crate) fn announce(&self, job: &Job) {
        if !matches!(job.kind, Kind::Program { .. }) {
            print(&self.progress("started", &job.name));
        }
    }

    pub(crate) fn add(&self, entry: Entry, shows_output: bool) {
        let Counts { passed, skipped, .. } = entry.outcome.counts;
        let seconds = entry.duration.as_secs();
        let (verdict, details) = match (&entry.outcome.failure, passed, skipped) {
            (Some(reason), ..) => ("FAILED", format!("{seconds} s, {reason}")),
            (None, 0, 0) => ("ok", format!("{seconds} s")),
            (None, 0, _) => ("skipped", format!("{seconds} s")),
            (None, _, 0) => ("ok", format!("{seconds} s, {passed} passed")),
            (None, ..) => ("ok", format!("{seconds} s, {passed} passed, {skipped} skipped")),
        };
        let mut lines = vec![self.progress(verdict, &format!("{} ({details})", entry.name))];

        let output: Vec<&str> = entry.output.lines().collect();
        if shows_output {
            lines.extend(output.iter().map(|&line| line.to_owned()));
        } else if entry.outcome.failure.is_some() {
            lines.extend(output[output.len().saturating_sub(TAIL_LINES)..].iter().map(|line| indent(line)));
        }
        print(&lines.join("\n"));
        self.entries.lock().expect("no thread panics").push(entry);
    }

    /// Prints the summary, and writes the durations of all jobs to the directory. Returns whether they all passed.
    pub(crate) fn summarize(&self, directory: &Path) -> bool {
        let entries = self.entries.lock().expect("no thread panics");

        if let Err(error) = fs::write(directory.join("durations.txt"), durations(&entries, |job| &job.name) + "\n") {
            print(&format!("The durations cannot be saved: {error}"));
        }
        print(&format!("\n== the suites, with their builds\n{}", durations(&entries, |job| &job.suite)));

        let skips: BTreeSet<&str> = entries.iter().flat_map(|it| &it.outcome.skips).map(String::as_str).collect();
        if !skips.is_empty() {
            print(&format!("\n== skipped tests\n{}", Vec::from_iter(skips).join("\n")));
        }

        let failures: Vec<&Entry> = entries.iter().filter(|entry| entry.outcome.failure.is_some()).collect();
        for entry in failures.iter().filter(|entry| !entry.output.is_empty()) {
            print(&format!("\n== from the log of {}\n{}", entry.name, excerpt(&entry.output)));
        }
        for entry in &failures {
            print(&self.describe_failure(entry));
        }

        let mut total = Counts::default();
        for entry in entries.iter() {
            total += entry.outcome.counts;
        }
        let Counts { passed, failed, skipped, ignored } = total;
        let seconds = self.started_at.elapsed().as_secs();
        let cpu_seconds = entries.iter().map(|entry| entry.cpu_time).sum::<Duration>().as_secs();
        print(&format!("\nThe run took {seconds} s, and {cpu_seconds} s of CPU time."));
        if ignored > 0 {
            print(&format!("Tests that are left to longer runs: {ignored}"));
        }
        // A build-only run has no tests.
        if passed + failed + skipped > 0 {
            print(&format!("tests: {passed} passed, {failed} failed, {skipped} skipped"));
        }
        failures.is_empty()
    }

    fn describe_failure(&self, entry: &Entry) -> String {
        let mut text = format!("\nfailed: {} ({})", entry.name, entry.outcome.failure.as_deref().unwrap_or_default());
        if let Some(log) = &entry.log {
            text += &format!("\n  log: {}", log.display());
        }
        let arguments: Vec<String> = entry.rerun_arguments.iter().map(|word| quote(word)).collect();
        text + &format!("\n  repeat it with: {} {}", self.command, arguments.join(" "))
    }

    fn progress(&self, verdict: &str, text: &str) -> String {
        format!("[{:>5} s] {verdict:<7} {text}", self.started_at.elapsed().as_secs())
    }
}

/// Adds up the jobs that share a label, and returns one line per label, longest first.
fn durations(entries: &[Entry], label: fn(&Entry) -> &str) -> String {
    let mut totals: BTreeMap<&str, (Duration, Duration)> = BTreeMap::new();
    for entry in entries {
        let (duration, cpu) = totals.entry(label(entry)).or_default();
        *duration += entry.duration;
        *cpu += entry.cpu_time;
    }
    let mut sorted = Vec::from_iter(totals);
    sorted.sort_by_key(|&(_, (duration, _))| Reverse(duration));
    let mut lines = Vec::new();
    for (label, (duration, cpu)) in sorted {
        lines.push(format!("{:>5} s, CPU {:>4} s: {label}", duration.as_secs(), cpu.as_secs()));
    }
    lines.join("\n")
}

/// The tail of a log, preceded by any earlier lines that mention a failure.
fn excerpt(output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();
    let (earlier, tail) = lines.split_at(lines.len().saturating_sub(SUMMARY_TAIL_LINES));
    let failures = earlier.iter().filter(|line| FAILURE_WORDS.iter().any(|word| line.contains(word)));
    let shown: Vec<String> = failures.take(SUMMARY_FAILURE_LINES).chain(tail).map(|line| indent(line)).collect();
    shown.join("\n")
}

fn indent(line: &str) -> String {
    format!("    | {line:.LINE_CHARACTERS_MAX$}")
}

/// Quotes a word for the shell if necessary.
fn quote(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|it| it.is_ascii_alphanumeric() || "-_./:=".contains(it));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Prints lines without interleaving them with other threads' output.
pub(crate) fn print(text: &str) {
    // `println!` would panic if the reader has gone, as after `| head`, and leave the running jobs behind.
    drop(writeln!(io::stdout().lock(), "{text}"));
}
