//! A single run, which turns suites into jobs, executes them, and reports their outcomes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::SystemTime;
use std::{env, fs};

use anyhow::{Context, Result};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::arguments::Arguments;
use crate::job::{self, Job, Kind};
use crate::outcome::Outcome;
use crate::report::{Entry, Report, print};
use crate::table::{Suite, Table};
use crate::test_programs::{self, StartedTests, TestProgram};

/// Niceness of a CPU-bound test binary. It yields to real members, whose heartbeats have deadlines.
const CPU_BOUND_NICENESS: u8 = 10;
/// The exit status of a shell after Ctrl-C.
const EXIT_INTERRUPTED: u8 = 130;

/// Defaults for Rust tests. Most of them spend their time waiting, so they get more threads than a small machine has
/// cores. Property tests use fresh seeds only in long runs.
const RUST_DEFAULTS: &str = "export RUST_TEST_THREADS=${RUST_TEST_THREADS:-4}
if [[ ${PLUMERIA_LONG_TESTS:-0} == 0 ]]; then
    export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1} SHUTTLE_RANDOM_SEED=${SHUTTLE_RANDOM_SEED:-1}
fi";

pub(crate) struct Run<'a> {
    table: &'a Table,
    arguments: &'a Arguments<'a>,
    checkout: PathBuf,
    /// Cargo's target directory.
    target: PathBuf,
    /// The directory of this run's logs.
    directory: PathBuf,
    files_in_directory: AtomicUsize,
    /// Whether each of the table's builds succeeded, set once it has run.
    builds: BTreeMap<&'a str, OnceLock<bool>>,
    started_tests: Mutex<StartedTests>,
    is_interrupted: Arc<AtomicBool>,
    report: Report,
}

impl<'a> Run<'a> {
    pub(crate) fn new(table: &'a Table, arguments: &'a Arguments<'a>) -> Result<Self> {
        let checkout = env::current_dir()?;
        let target = checkout.join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()));

        // The process id distinguishes two runs that start in the same second.
        let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(':', "");
        let directory = target.join("test-logs").join(format!("{time}-{}", std::process::id()));
        fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        print(&format!("The logs are in {}", directory.display()));

        let is_interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&is_interrupted))?;
        }

        Ok(Run {
            table,
            arguments,
            checkout,
            target,
            directory,
            files_in_directory: AtomicUsize::new(0),
            builds: table.builds.keys().map(|name| (name.as_str(), OnceLock::new())).collect(),
            started_tests: Mutex::default(),
            is_interrupted,
            report: Report::new(&table.settings),
        })
    }

    /// Builds what a suite needs at niceness `nice`, and returns the suite's jobs. If the suite cannot run, reports the
    /// reason and returns no jobs.
    pub(crate) fn prepare(&self, suite: &Suite, nice: u8) -> Vec<Job> {
        if self.is_interrupted() {
            return Vec::new();
        }
        if let Some(tool) = suite.needs.iter().find(|tool| !is_installed(tool)) {
            self.report_suite(suite, Outcome::skipped(format!("SKIPPED: {} (no {tool})", suite.name)));
            return Vec::new();
        }
        if let Some(build) = suite.builds.iter().find(|build| !self.build_once(build, suite, nice)) {
            self.report_suite(suite, Outcome::failed(format!("it needs the build '{build}', which has failed")));
            return Vec::new();
        }

        if let Some(script) = &suite.run {
            return vec![self.script_job(suite, script)];
        }
        if let Some(cargo) = &suite.cargo
            && let Some(programs) = self.build_test_programs(suite, cargo, nice)
        {
            return self.program_jobs(suite, &programs);
        }
        Vec::new()
    }

    pub(crate) fn execute(&self, job: &Job) {
        self.succeeds(job);
    }

    /// Prints the summary, and returns the exit status of the run.
    pub(crate) fn finish(&self) -> ExitCode {
        let has_passed = self.report.summarize(&self.directory);
        if self.is_interrupted() {
            print("The run was interrupted, so some suites have not started.");
            return ExitCode::from(EXIT_INTERRUPTED);
        }
        if self.arguments.is_default {
            print("This was the quick selection. 'tests/run --list' names all suites.");
        }
        if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    /// The job for a `cargo test` argument string.
    pub(crate) fn selection_job(&self, selection: &str) -> Job {
        Job {
            name: selection.to_owned(),
            suite: selection.to_owned(),
            kind: Kind::Selection { filters: test_programs::selection_filters(selection) },
            script: format!("{RUST_DEFAULTS}\nexec {} \"$@\"", test_programs::selection_command(selection)),
            arguments: selection.split_whitespace().map(str::to_owned).collect(),
            time_limit: self.table.selection_limit,
            nice: 0,
            rerun_arguments: vec![selection.to_owned()],
        }
    }

    /// Runs one of the table's builds, or waits for the suite that is running it. Returns whether it succeeded.
    fn build_once(&self, name: &str, suite: &Suite, nice: u8) -> bool {
        *self.builds[name].get_or_init(|| {
            self.succeeds(&Job {
                name: format!("build '{name}'"),
                suite: suite.name.clone(),
                kind: Kind::Build,
                script: self.table.builds[name].run.clone(),
                arguments: Vec::new(),
                time_limit: self.table.build_limit,
                nice,
                rerun_arguments: vec![suite.name.clone()],
            })
        })
    }

    /// Returns `None` if the build failed.
    fn build_test_programs(&self, suite: &Suite, cargo: &str, nice: u8) -> Option<Vec<TestProgram>> {
        let messages = self.new_file(&suite.name, "json");
        let build = format!("cargo test --no-run --message-format json-render-diagnostics {cargo} > \"$1\"");
        let job = Job {
            name: format!("build of {}", suite.name),
            suite: suite.name.clone(),
            kind: Kind::Build,
            script: self.with_environment(suite, &build),
            arguments: vec![messages.display().to_string()],
            time_limit: self.table.build_limit,
            nice,
            rerun_arguments: vec![suite.name.clone()],
        };
        if !self.succeeds(&job) {
            return None;
        }
        let programs = test_programs::parse(&read_text(&messages), &self.checkout);
        // Every run's directory is kept, and these messages are larger than most logs.
        drop(fs::remove_file(messages));
        Some(programs)
    }

    fn script_job(&self, suite: &Suite, script: &str) -> Job {
        let mut repeat = Vec::new();
        if script.contains("$seed") {
            repeat.extend(["--seed".to_owned(), self.arguments.seed.to_string()]);
        }
        repeat.push(suite.name.clone());
        Job {
            name: suite.name.clone(),
            suite: suite.name.clone(),
            kind: Kind::Script,
            script: self.with_environment(suite, script),
            arguments: Vec::new(),
            time_limit: suite.limit,
            nice: suite.nice,
            rerun_arguments: repeat,
        }
    }

    /// One job per test binary, or per filter if it has any, because a harness built on libtest-mimic accepts only one
    /// filter.
    fn program_jobs(&self, suite: &Suite, programs: &[TestProgram]) -> Vec<Job> {
        for name in suite.filters.keys() {
            if programs.iter().all(|program| program.name != *name) {
                self.report_suite(suite, Outcome::failed(format!("it has filters for '{name}', but no such program")));
            }
        }

        let all_tests = vec![String::new()];
        let mut selected = Vec::new();
        for program in programs.iter().filter(|program| !suite.except.contains(&program.name)) {
            for filter in suite.filters.get(&program.name).unwrap_or(&all_tests) {
                if self.arguments.only.as_ref().is_none_or(|only| *only == label(program, filter)) {
                    selected.push((program, filter));
                }
            }
        }
        if selected.is_empty() {
            self.report_suite(suite, Outcome::failed("no test program matches".to_owned()));
        }
        selected.into_iter().filter_map(|(program, filter)| self.program_job(suite, program, filter)).collect()
    }

    /// Returns `None` if an earlier suite has started these tests.
    fn program_job(&self, suite: &Suite, program: &TestProgram, filter: &str) -> Option<Job> {
        let selection = self.started_tests.lock().expect("no thread panics").start(program, suite, filter)?;
        let mut arguments = vec![program.directory.display().to_string(), program.executable.display().to_string()];
        arguments.extend(selection);

        let label = label(program, filter);
        let is_computing = self.table.computing_programs.contains(&program.name);
        Some(Job {
            name: format!("{}: {label}", suite.name),
            suite: suite.name.clone(),
            kind: Kind::Program { filters: if filter.is_empty() { Vec::new() } else { vec![filter.to_owned()] } },
            script: self.with_environment(suite, &format!("{RUST_DEFAULTS}\nexec env -C \"$@\"")),
            arguments,
            time_limit: suite.limit,
            nice: if is_computing { suite.nice.max(CPU_BOUND_NICENESS) } else { suite.nice },
            rerun_arguments: vec![suite.name.clone(), "--only".to_owned(), label],
        })
    }

    fn with_environment(&self, suite: &Suite, script: &str) -> String {
        let mut lines: Vec<String> = self.table.environment(suite).iter().map(|it| format!("export {it}")).collect();
        lines.push(script.to_owned());
        lines.join("\n")
    }

    /// Executes a job, and reports its outcome.
    fn succeeds(&self, job: &Job) -> bool {
        if self.is_interrupted() {
            return false;
        }
        self.report.announce(job);

        let script = format!("target=$1 seed=$2\nshift 2\n{}\n{}", self.table.variables, job.script);
        let mut command = Command::new("nice");
        command.args(["-n", &job.nice.to_string(), "bash", "-euo", "pipefail", "-c", &script, &job.name]);
        command.arg(&self.target).arg(self.arguments.seed.to_string()).args(&job.arguments);

        let log = self.new_file(&job.name, "log");
        let mut entry = Entry {
            name: job.name.clone(),
            suite: job.suite.clone(),
            rerun_arguments: job.rerun_arguments.clone(),
            ..Entry::default()
        };
        match job::supervise(command, job.time_limit, &log, &self.is_interrupted) {
            Ok(ended) => {
                entry.output = read_text(&log);
                entry.outcome = Outcome::of_job(job, &ended.end, &entry.output);
                entry.duration = ended.duration;
                entry.cpu_time = ended.cpu_time;
                entry.log = Some(log);
            }
            Err(error) => entry.outcome = Outcome::failed(format!("it cannot run: {error}")),
        }

        let has_succeeded = entry.outcome.failure.is_none();
        // A user who passes arguments to Cargo expects its output, for example with `--nocapture`.
        let shows_output = self.arguments.is_verbose || matches!(job.kind, Kind::Selection { .. });
        self.report.add(entry, shows_output);
        has_succeeded
    }

    /// Reports an outcome that did not come from a job.
    fn report_suite(&self, suite: &Suite, outcome: Outcome) {
        let name = &suite.name;
        let entry = Entry {
            name: name.clone(),
            suite: name.clone(),
            rerun_arguments: vec![name.clone()],
            outcome,
            ..Entry::default()
        };
        self.report.add(entry, false);
    }

    /// A path in the run's directory that no other job uses.
    fn new_file(&self, name: &str, extension: &str) -> PathBuf {
        const NAME_CHARACTERS_MAX: usize = 100;
        let number = self.files_in_directory.fetch_add(1, Ordering::Relaxed);
        let words: Vec<&str> = name.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty()).collect();
        self.directory.join(format!("{number:03}-{:.NAME_CHARACTERS_MAX$}.{extension}", words.join("-")))
    }

    fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::SeqCst)
    }
}

fn label(program: &TestProgram, filter: &str) -> String {
    format!("{} {filter}", program.label).trim().to_owned()
}

fn is_installed(tool: &str) -> bool {
    env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|directory| directory.join(tool).is_file())
}

/// Tests can print invalid UTF-8.
fn read_text(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}
