//! Re-executes `lockctl`, either to become the command or as a helper that watches it.
//!
//! The command must die when `lockctl` does. The kernel supports this (PR_SET_PDEATHSIG), but the process has to
//! request it itself, between fork and exec, and in Rust, code that runs at that point is unsafe. The child therefore
//! first executes `lockctl`, which makes the request, stops until the watchdog is running, and then executes the
//! command under the same pid.
//!
//! The *watchdog* is a helper that kills the command's other processes if `lockctl` dies.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, getpid, getppid, kill_process};

use crate::options::arguments::{EXEC, Exec, WATCHDOG};
use crate::output::failure::Failure;
use crate::platform::command_processes::{CommandProcesses, WATCHDOG_NAME};
use crate::platform::{kill_command_with_parent, this_program};
use crate::process::signals;
use crate::run::program;

/// Prepares a child process that runs the command, and dies with this process.
pub(crate) fn command(command: &[OsString]) -> Command {
    let mut child = Command::new(this_program());
    child.arg0("lockctl").arg(EXEC).arg("--parent").arg(std::process::id().to_string()).arg("--").args(command);
    child
}

/// Prepares a command's watchdog process. Its name and process group differ from those of `lockctl`, so that one signal
/// to "all of lockctl" does not kill both.
pub(crate) fn watchdog(processes: &CommandProcesses) -> Command {
    let mut child = Command::new(this_program());
    child.arg0(WATCHDOG_NAME).arg(WATCHDOG).arg(processes.group.as_raw_pid().to_string()).arg(&processes.run_id);
    child.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    child
}

/// Prepares an anchor process for the watchdog. The anchor joins `group` by itself, because pausing that group would
/// block a spawn that has not finished.
pub(crate) fn anchor(group: &str, run_id: &str) -> Command {
    let mut child = Command::new(this_program());
    child.arg0(WATCHDOG_NAME).args([WATCHDOG, "--anchor", group, run_id]).stdin(Stdio::piped());
    child
}

/// Prepares the process that listens for terminal signals in the command's `group`.
pub(crate) fn terminal_listener(group: Pid) -> Command {
    let mut child = Command::new(this_program());
    child.arg0(WATCHDOG_NAME).args([WATCHDOG, "--keys", &group.to_string(), ""]);
    child.process_group(group.as_raw_pid()).stdin(Stdio::null()).stderr(Stdio::null());
    child
}

/// Replaces this process with the command. Only returns if that fails.
pub(crate) fn become_command(options: &Exec) -> Failure {
    if let Err(error) = kill_command_with_parent() {
        return Failure::system(format!("cannot arrange for the command to be killed if lockctl dies: {error}"));
    }
    // The kernel will not kill this process if `lockctl` had already exited before the call above.
    let has_parent = || getppid() == Pid::from_raw(options.parent);
    let parent_has_ended = || Failure::system("lockctl exited before the command started");
    if !has_parent() {
        return parent_has_ended();
    }

    // `lockctl` resumes this process once the watchdog is running and the terminal is ready.
    if let Err(error) = kill_process(getpid(), Signal::STOP) {
        return Failure::system(format!("cannot pause the command until lockctl is ready: {error}"));
    }
    // On systems other than Linux, `kill_command_with_parent` does nothing. If `lockctl` dies there, the kernel may
    // resume this stopped process, which must not start the command without the lock.
    if !has_parent() {
        return parent_has_ended();
    }

    // Otherwise the command would inherit `lockctl`'s blocked signals.
    if let Err(failure) = signals::unblock() {
        return failure;
    }
    let [program, arguments @ ..] = options.command.as_slice() else { return Failure::usage("no command") };
    let error = Command::new(program).args(arguments).exec();
    program::exec_failed(program, &error)
}
