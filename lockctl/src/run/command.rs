//! A running command: its first process, its other processes, and its watchdog.
//!
//! The first process leads a process group. It is reaped only after all others have ended. Until
//! then, the kernel does not reuse the group's number, so a signal never reaches an unrelated
//! process.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitIdStatus, waitid};

use crate::output::failure::{Failure, exit};
use crate::platform::command_processes::{Adoption, CommandProcesses, GroupId, RUN_ID, new_run_id};
use crate::platform::{self, Signalled};
use crate::run::launch;
use crate::run::watchdog::Watchdog;

/// Time for which a command must survive a signal, so that the signal counts as a request to reload.
const RELOAD: Duration = Duration::from_secs(5);
/// Lowest exit status that is no normal end. `timeout` uses it, and shells report a signal with a greater one.
const ABNORMAL_MIN: i32 = 124;

/// A command that was started.
#[derive(Debug)]
pub(crate) struct RunningCommand {
    child: Child,
    leader: Pid,
    processes: CommandProcesses,
    watchdog: Watchdog,
    /// The leaders that [`RunningCommand::track`] has found last.
    tracked: Vec<GroupId>,
    /// The processes of the last pause or continuation.
    signalled: Signalled,
    request: Option<EndRequest>,
}

/// A signal that the command has got. An end after it is not normal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EndRequest {
    /// A signal such as SIGHUP, which can also ask for a reload. It counts until this time.
    Possible(Instant),
    Certain,
}

impl RunningCommand {
    /// Starts the command, which is stopped until [`RunningCommand::resume`]. Call this on the main
    /// thread: the kernel kills the command when the thread that started it ends.
    pub(crate) fn start(command: &[OsString], environment: Vec<(&'static str, String)>) -> Result<Self, Failure> {
        let failed = |error| Failure::system(format!("the command could not be started: {error}"));
        let (run_id, inherited) = (new_run_id(), platform::adopt_orphans().map_err(failed)?);
        let mut child = launch::command(command);
        let mut child = child.envs(environment).env(RUN_ID, &run_id).process_group(0).spawn().map_err(failed)?;
        let leader = Pid::from_child(&child);
        let processes = CommandProcesses { group: leader, run_id, known_groups: Vec::new(), adoption: None };
        match wait_until_stopped(leader).and_then(|()| Watchdog::start(&processes)) {
            Ok(watchdog) => Ok(RunningCommand {
                child,
                leader,
                processes: CommandProcesses {
                    adoption: Some(Adoption { watchdog: watchdog.id(), inherited, includes_daemons: true }),
                    ..processes
                },
                watchdog,
                tracked: Vec::new(),
                signalled: Signalled::default(),
                request: None,
            }),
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
    pub(crate) fn forward(&mut self, signal: Signal) {
        if signal != Signal::WINCH {
            let request = match signal {
                Signal::TERM | Signal::INT | Signal::QUIT => EndRequest::Certain,
                _ => EndRequest::Possible(Instant::now() + RELOAD),
            };
            self.request = self.request.max(Some(request));
        }
        if self.request == Some(EndRequest::Certain) {
            // The signal can end the wrapper of a worker that belongs to another user.
            platform::remember_leaders(&mut self.processes);
        }
        self.processes.signal_group(signal);
    }

    /// Passes the groups and sessions of the command to the watchdog.
    pub(crate) fn track(&mut self) {
        if self.request == Some(EndRequest::Certain) {
            // The kernel can reuse the number of a session that has ended.
            platform::remember_leaders(&mut self.processes);
        }
        let mut leaders = platform::leaders_below(self.leader);
        leaders.extend(&self.processes.known_groups);
        if leaders != self.tracked && matches!(self.has_ended(), Ok(false)) {
            self.watchdog.track(&leaders);
            self.tracked = leaders;
        }
    }

    /// Lets the stopped processes of its group continue.
    pub(crate) fn resume(&self) {
        self.processes.signal_group(Signal::CONT);
    }

    /// Lets all of its stopped processes continue while they `may_run`, except for the commands of nested runs. It
    /// waits at most `patience` to keep their order.
    pub(crate) fn resume_all(&mut self, patience: Duration, may_run: impl Fn() -> bool) {
        // A run around this one may have paused the daemons, too.
        self.signalled = platform::continue_all(&mut self.with_daemons(), Instant::now() + patience, &may_run);
        if may_run() {
            self.watchdog.anchor(&[]);
            self.processes.known_groups.retain(|_| self.request == Some(EndRequest::Certain));
        }
    }

    /// Continues the processes that have stopped themselves after [`RunningCommand::resume_all`].
    pub(crate) fn keep_running(&self, may_run: impl Fn() -> bool) {
        self.signalled.continue_stopped(may_run);
    }

    /// Whether [`RunningCommand::pause`] can be expected to succeed.
    pub(crate) fn can_pause(&self) -> bool {
        platform::can_pause(&self.processes)
    }

    /// Stops all of its processes. It waits at most `patience` to keep their order. Returns false if one may still run.
    pub(crate) fn pause(&mut self, patience: Duration) -> bool {
        let is_paused = self.stop_all(patience);
        self.track();
        if is_paused {
            self.watchdog.anchor(&self.signalled.linked_groups());
        }
        is_paused
    }

    /// Stops the processes that another program has continued during a pause. Returns false if one may still run.
    pub(crate) fn keep_paused(&mut self, patience: Duration) -> bool {
        self.signalled.are_stopped() || self.stop_all(patience)
    }

    fn stop_all(&mut self, patience: Duration) -> bool {
        platform::pause(&mut self.processes, Instant::now() + patience)
            .map(|stopped| self.signalled = stopped)
            .is_some()
    }

    /// Sends SIGTERM to all processes of the command. A stopped one sees it only if it `may_run`. Returns false if they
    /// belong to another user, as under `sudo`.
    pub(crate) fn terminate(&mut self, may_run: impl Fn() -> bool) -> bool {
        self.request = Some(EndRequest::Certain);
        platform::remember_leaders(&mut self.processes);
        let is_ours = self.processes.signal_group(Signal::TERM);
        platform::signal_others(&mut self.processes, Signal::TERM);
        self.watchdog.track(&self.processes.known_groups);
        self.resume_all(Duration::ZERO, may_run);
        is_ours
    }

    /// Sends SIGKILL to all processes of the command. Returns false if they belong to another user.
    pub(crate) fn kill(&mut self) -> bool {
        self.processes.kill()
    }

    /// Whether the first process has ended.
    pub(crate) fn has_ended(&self) -> io::Result<bool> {
        Ok(self.end()?.is_some())
    }

    fn end(&self) -> io::Result<Option<WaitIdStatus>> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(waitid(WaitId::Pid(self.leader), options)?)
    }

    /// Lets the daemons leave the command if its first process has ended normally.
    pub(crate) fn spare_daemons(&mut self) {
        let status = self.end().ok().flatten().and_then(|end| end.exit_status());
        let is_signalled = self.request > Some(EndRequest::Possible(Instant::now()));
        if status.is_some_and(|status| status < ABNORMAL_MIN) && !is_signalled {
            self.processes.known_groups.clear();
            self.processes.adoption.iter_mut().for_each(|adoption| adoption.includes_daemons = false);
        }
    }

    /// Whether the first process has failed, and only daemons still run.
    pub(crate) fn has_failed_with_daemons(&mut self) -> bool {
        let has_failed = self.end().ok().flatten().is_some_and(|end| end.exit_status() != Some(0));
        has_failed && !self.runs() && platform::is_running(&mut self.with_daemons())
    }

    fn with_daemons(&self) -> CommandProcesses {
        let mut processes = self.processes.clone();
        processes.adoption.iter_mut().for_each(|adoption| adoption.includes_daemons = true);
        processes
    }

    /// The signal that stopped the leader. Each stop is reported once.
    pub(crate) fn stopped(&self) -> Option<Signal> {
        stopped(self.leader)
    }

    /// Whether any process of the command runs.
    pub(crate) fn runs(&mut self) -> bool {
        platform::is_running(&mut self.processes)
    }

    /// Reaps orphans that became children of this process.
    pub(crate) fn reap_orphans(&self) {
        platform::reap_orphans(&[self.leader, self.watchdog.id()]);
    }

    /// Reaps the leader, after which the kernel may reuse the group's number. Returns the exit
    /// status of the leader, or `None` if it still runs because it cannot be killed.
    pub(crate) fn release(mut self) -> Option<u8> {
        self.reap_orphans();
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
