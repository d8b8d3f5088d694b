//! A running command: its first process, its other processes, and its watchdog.
//!
//! The first process leads a process group. It is reaped only after all others have ended. Until
//! then, the kernel does not reuse the group's number, so a signal never reaches an unrelated
//! process.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ExitStatus};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};

use crate::output::failure::{Failure, exit};
use crate::platform;
use crate::platform::command_processes::{CommandProcesses, MARK, new_mark};
use crate::run::launch;
use crate::run::watchdog::Watchdog;

/// A command that was started.
#[derive(Debug)]
pub(crate) struct RunningCommand {
    child: Child,
    leader: Pid,
    processes: CommandProcesses,
    watchdog: Watchdog,
}

impl RunningCommand {
    /// Starts the command, which is stopped until [`RunningCommand::resume`]. Call this on the main
    /// thread: the kernel kills the command when the thread that started it ends.
    pub(crate) fn start(command: &[OsString], environment: Vec<(&'static str, String)>) -> Result<Self, Failure> {
        let failed = |error| Failure::system(format!("the command could not be started: {error}"));
        let mark = new_mark();
        let mut child = launch::command(command);
        let mut child = child.envs(environment).env(MARK, &mark).process_group(0).spawn().map_err(failed)?;
        let leader = Pid::from_child(&child);
        let processes = CommandProcesses { group: leader, mark };
        match wait_until_stopped(leader).and_then(|()| Watchdog::start(&processes)) {
            Ok(watchdog) => Ok(RunningCommand { child, leader, processes, watchdog }),
            Err(error) => {
                child.kill().and_then(|()| child.wait()).map_err(failed)?;
                Err(failed(error))
            }
        }
    }

    /// The number of its process group.
    pub(crate) fn group(&self) -> Pid {
        self.leader
    }

    /// Forwards a signal to the process group.
    pub(crate) fn forward(&self, signal: Signal) {
        self.processes.signal_group(signal);
    }

    /// Lets the stopped processes of its group continue.
    pub(crate) fn resume(&self) {
        self.forward(Signal::CONT);
    }

    /// Lets all of its stopped processes continue, except for the commands of nested runs.
    pub(crate) fn resume_all(&self) {
        platform::continue_others(&self.processes);
        self.resume();
        self.watchdog.anchor(&[]);
    }

    /// Whether [`RunningCommand::pause`] can be expected to succeed.
    pub(crate) fn can_pause(&self) -> bool {
        platform::can_pause(&self.processes)
    }

    /// Stops all of its processes. Returns false if one may still run.
    pub(crate) fn pause(&self) -> bool {
        platform::pause(&self.processes).inspect(|groups| self.watchdog.anchor(groups)).is_some()
    }

    /// Stops the processes that another program has continued during a pause. Returns false if one may still run.
    pub(crate) fn keep_paused(&self) -> bool {
        platform::pause(&self.processes).is_some()
    }

    /// Sends SIGTERM to all processes of the command. Returns false if they belong to another user,
    /// as under `sudo`.
    pub(crate) fn terminate(&self) -> bool {
        let is_ours = self.processes.signal_group(Signal::TERM);
        platform::signal_others(&self.processes, Signal::TERM);
        // A stopped process sees the signal only when it continues.
        self.resume_all();
        is_ours
    }

    /// Sends SIGKILL to all processes of the command. Returns false if they belong to another user.
    pub(crate) fn kill(&self) -> bool {
        platform::kill_others(&self.processes);
        self.processes.signal_group(Signal::KILL)
    }

    /// Whether the leader has ended.
    pub(crate) fn has_ended(&self) -> io::Result<bool> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(waitid(WaitId::Pid(self.leader), options)?.is_some())
    }

    /// The signal that stopped the leader. Each stop is reported once.
    pub(crate) fn stopped(&self) -> Option<Signal> {
        stopped(self.leader)
    }

    /// Whether any process of the command runs.
    pub(crate) fn runs(&self) -> bool {
        platform::is_running(&self.processes)
    }

    /// Reaps orphans that became children of this process. This happens if it is process 1 of a
    /// container.
    pub(crate) fn reap_orphans(&self) {
        platform::reap_orphans(&[self.leader, self.watchdog.id()]);
    }

    /// Reaps the leader, after which the kernel may reuse the group's number. Returns the exit
    /// status of the leader, or `None` if it still runs because it cannot be killed.
    pub(crate) fn release(mut self) -> Option<u8> {
        self.watchdog.stop();
        // A leader that cannot be killed is reaped by the system after this process has ended.
        self.child.try_wait().ok().flatten().map(exit_status)
    }
}

/// The exit status that a shell reports for a process.
fn exit_status(ended: ExitStatus) -> u8 {
    let signal = ended.signal().map(|signal| signal + i32::from(exit::SIGNAL));
    ended.code().or(signal).and_then(|status| u8::try_from(status).ok()).unwrap_or(u8::MAX)
}

/// Waits until the process has stopped itself or has ended.
fn wait_until_stopped(process: Pid) -> io::Result<()> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
    rustix::io::retry_on_intr(|| waitid(WaitId::Pid(process), options))?;
    stopped(process);
    Ok(())
}

fn stopped(process: Pid) -> Option<Signal> {
    let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
    let status = waitid(WaitId::Pid(process), options).ok().flatten()?;
    status.stopping_signal().and_then(Signal::from_named_raw)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_status_is_the_one_that_shells_report() {
        assert_eq!(exit_status(ExitStatus::from_raw(7 << 8)), 7);
        assert_eq!(exit_status(ExitStatus::from_raw(15)), 143);
        assert_eq!(exit_status(ExitStatus::from_raw(9)), 137);
    }
}
