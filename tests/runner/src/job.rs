//! One command with a time limit and a log.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use crate::processes::{self, ProcessTree};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Job {
    /// The name in the report.
    pub(crate) name: String,
    /// The suite whose duration includes this job. A shared build counts for the first suite that needs it.
    pub(crate) suite: String,
    pub(crate) kind: Kind,
    /// A Bash script, which can use the table's variables.
    pub(crate) script: String,
    /// The script's `"$@"`.
    pub(crate) arguments: Vec<String>,
    pub(crate) time_limit: Duration,
    pub(crate) nice: u8,
    /// The `tests/run` arguments that rerun this job.
    pub(crate) rerun_arguments: Vec<String>,
}

pub(crate) enum Kind {
    /// Not a test, but its failure counts as a failed test.
    Build,
    /// Counts as one test, unless it prints results from a test framework.
    Script,
    /// A Rust test binary. Each filter must match a test.
    Program { filters: Vec<String> },
    /// A `cargo test` from the command line. It must run at least one test, and each filter must match one.
    Selection { filters: Vec<String> },
}

/// Why a job ended.
pub(crate) enum EndReason {
    Exited(ExitStatus),
    TimedOut,
    Interrupted,
}

pub(crate) struct JobResult {
    pub(crate) end: EndReason,
    pub(crate) duration: Duration,
    /// The job's CPU time, including all processes that it waited for.
    pub(crate) cpu_time: Duration,
}

/// Runs a job's command until it exits, exceeds its time limit, or is interrupted by the user.
pub(crate) fn supervise(
    mut command: Command,
    limit: Duration,
    log: &Path,
    is_interrupted: &AtomicBool,
) -> io::Result<JobResult> {
    // With a pipe, the runner would wait for each process that a failed test has left behind.
    let output = File::options().append(true).create_new(true).open(log)?;
    command.stdin(Stdio::null()).stderr(output.try_clone()?).stdout(output);

    let started = Instant::now();
    let (mut child, mut family) = ProcessTree::spawn(command)?;
    let early_end = loop {
        let has_exited = has_exited(&child)?;
        // Ctrl-C also reaches the job, so it can be the cause of the exit.
        if is_interrupted.load(Ordering::SeqCst) {
            break Some(EndReason::Interrupted);
        }
        if has_exited {
            break None;
        }
        if started.elapsed() > limit {
            break Some(EndReason::TimedOut);
        }
        thread::sleep(POLL_INTERVAL);
    };
    let duration = started.elapsed();
    // Even a job that has exited can have left a server behind, which would disturb the later jobs.
    family.terminate();

    let cpu = processes::cpu_time(Pid::from_child(&child));
    let end = match early_end {
        // A process that hangs in the kernel survives even SIGKILL, so the runner does not wait for this child.
        Some(end) => end,
        None => EndReason::Exited(child.wait()?),
    };
    Ok(JobResult { end, duration, cpu_time: cpu })
}

/// Does not reap the child, so its id stays reserved and its CPU time readable.
fn has_exited(child: &Child) -> io::Result<bool> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    Ok(waitid(WaitId::Pid(Pid::from_child(child)), options)?.is_some())
}
