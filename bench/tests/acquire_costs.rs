//! Compares the costs of an acquire with the recorded baseline.
//!
//! The counts for a cached lock do not depend on machine load, so an increase fails the test. The counts for a new lock
//! include background work, and are only printed. To record new counts, run:
//!
//! ```sh
//! RECORD_ACQUIRE_COSTS=1 bench/run costs
//! ```

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::ptrace;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::Pid;

/// File with the recorded costs. Each line has a name and the count for one acquire.
const RECORDED: &str = "tests/acquire-costs.txt";
/// Factor by which a count may exceed the recorded one, for example with a different compiler.
const TOLERANCE: f64 = 1.15;
const PROGRAM: &str = env!("CARGO_BIN_EXE_acquire-costs");
/// Number of signals sent before each acquire.
const SIGNALS_PER_ACQUIRE: usize = 2;
/// Number of acquires whose system calls are counted together, and the number of such groups.
const GROUP: usize = 25;
const GROUPS: usize = 8;
/// Number of acquires whose instructions are counted.
const STEPPED_ACQUIRES: usize = 20;
const STEPPED_SIGNALS: usize = STEPPED_ACQUIRES * SIGNALS_PER_ACQUIRE;

type Costs = BTreeMap<String, f64>;

fn output(command: &mut Command) -> (String, String) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let [stdout, stderr] = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    assert!(output.status.success(), "{command:?}:\n{stdout}{stderr}");
    (stdout, stderr)
}

fn parse(text: &str) -> Costs {
    let lines = text.lines().filter_map(|line| line.rsplit_once(' '));
    lines.map(|(name, count)| (name.to_owned(), count.parse().expect("a count"))).collect()
}

/// System calls per acquire made by the members and the client, in the cheapest group. `sched_yield` is excluded,
/// because its count depends on the load.
fn system_calls() -> f64 {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut command = Command::new("strace");
    command.args(["-f", "-q", "-e", "trace=!sched_yield,kill", "-o"]).arg(file.path());
    output(command.args([PROGRAM, "--mark", &format!("--acquires={}", GROUP * GROUPS)]));
    let mut signals = 0;
    let mut calls = vec![0; GROUPS + 1];
    for line in std::fs::read_to_string(file.path()).expect("the calls").lines() {
        if line.contains("--- SIGWINCH") {
            signals += 1;
        } else if signals > 0 && !line.contains("resumed>") {
            calls[(signals - 1) / SIGNALS_PER_ACQUIRE / GROUP] += 1;
        }
    }
    // The calls after the last signal include the process's shutdown.
    calls.truncate(GROUPS - 1);
    calls.into_iter().min().map_or(0.0, |calls| f64::from(calls) / GROUP as f64)
}

/// Instructions that the client's thread executes to acquire a cached lock, counted by single-stepping. The process
/// sends itself two signals before each acquire. The stretch between them is just the cost of a signal, which is
/// subtracted. We use the lowest counts, because a clock read is retried if the kernel updates its data at the same
/// time.
fn instructions() -> f64 {
    let mut command = Command::new(PROGRAM);
    let child =
        command.args(["--cached", "--mark", &format!("--acquires={STEPPED_ACQUIRES}")]).stdout(Stdio::null()).spawn();
    let pid = Pid::from_raw(child.expect("the program starts").id().try_into().expect("a process id"));
    ptrace::seize(pid, ptrace::Options::empty()).expect("a process may trace its children");
    let mut steps = Vec::new();
    loop {
        let forwarded = match waitpid(pid, None).expect("it runs") {
            WaitStatus::Exited(_, 0) => break,
            WaitStatus::Stopped(_, Signal::SIGWINCH) => {
                steps.push(0);
                None
            }
            WaitStatus::Stopped(_, Signal::SIGTRAP) => None,
            WaitStatus::Stopped(_, signal) => Some(signal),
            other => panic!("the program ended early: {other:?}"),
        };
        match steps.len() {
            1..STEPPED_SIGNALS => {
                *steps.last_mut().expect("it is not empty") += 1;
                ptrace::step(pid, forwarded).expect("it is stopped");
            }
            _ => ptrace::cont(pid, forwarded).expect("it is stopped"),
        }
    }
    let lowest = |first: usize| steps[first..STEPPED_SIGNALS - 1].iter().step_by(2).min().copied().unwrap_or_default();
    f64::from(lowest(1)) - f64::from(lowest(0))
}

fn measure() -> Costs {
    let mut costs = Costs::new();
    for (kind, arguments) in [("new lock", vec![]), ("cached lock", vec!["--cached"])] {
        let counted = parse(&output(Command::new(PROGRAM).args(arguments)).0);
        costs.extend(counted.into_iter().map(|(name, count)| (format!("{kind}, {name}"), count)));
    }
    costs.insert("cached lock, instructions".into(), instructions());

    costs.insert("new lock, system calls".into(), system_calls());

    costs
}

#[test]
#[ignore = "it needs strace, so .ci/full runs it"]
fn a_cached_acquire_costs_no_more_than_recorded() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(RECORDED);
    let costs = measure();
    if std::env::var_os("RECORD_ACQUIRE_COSTS").is_some() {
        let lines = costs.iter().map(|(name, count)| format!("{name} {count:.1}\n"));
        std::fs::write(path, lines.collect::<String>()).expect("the file can be written");
        return;
    }
    let recorded = parse(&std::fs::read_to_string(path).expect("the recorded costs"));
    for (name, count) in &costs {
        println!("{name}: {count:.1}, recorded {:.1}", recorded[name]);
        // The recorded counts are rounded.
        let limit = recorded[name] * TOLERANCE + 0.05;
        assert!(!name.starts_with("cached") || *count <= limit, "{name}: more than in {RECORDED}");
    }
}
