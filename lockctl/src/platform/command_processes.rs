//! The processes that belong to a command.
//!
//! A process belongs to the command if
//!
//! - it is in the command's process group,
//! - it has the command's run id in its environment, and is in the session of `lockctl`,
//! - its parent belongs to the command, in any session, as under `su`,
//! - it has lost its parent, so that the kernel has made it a child of `lockctl` (see [`Adoption`]), or
//! - the [`GroupId`] of its group or session belongs to the command.
//!
//! A *daemon* is an orphan in another session. It leaves the command when the command ends normally. The background
//! process of `lockctl acquire` never belongs to a command, because its lock can be for another process.
//!
//! `platform` finds the processes. Only on Linux does it find those outside the group.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use nix::unistd::getpgid;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};

/// The variable that holds the run id. A run inside a run adds its own.
pub(crate) const RUN_ID: &str = "LOCKCTL_RUN";

/// The variable that makes this program the background process of `lockctl acquire`. Its value is the owner.
pub(crate) const HOLDS_FOR: &str = "LOCKCTL_HOLDS_FOR";

/// The name under which the watchdog and its anchors run.
pub(crate) const WATCHDOG_NAME: &str = "plumeria-watchdog";

/// The run ids of the runs around this one, followed by a run id that no other run has.
pub(crate) fn new_run_id() -> String {
    let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let outer = std::env::var(RUN_ID).map(|outer| format!("{outer},")).unwrap_or_default();
    format!("{outer}{}.{started}", std::process::id())
}

/// The processes of one command.
#[derive(Clone, Debug)]
pub(crate) struct CommandProcesses {
    pub(crate) group: Pid,
    pub(crate) run_id: String,
    /// The leaders that earlier searches have found. They lead to the orphans that `adoption` does not cover.
    pub(crate) known_groups: Vec<GroupId>,
    /// `None` in the watchdog.
    pub(crate) adoption: Option<Adoption>,
}

/// Which children of `lockctl` are orphans of the command. An orphan that takes no signals is left out, because a
/// daemon of another user would keep the lock for ever.
#[derive(Clone, Debug)]
#[cfg_attr(any(plumeria_portable, not(target_os = "linux")), expect(dead_code))]
pub(crate) struct Adoption {
    pub(crate) watchdog: Pid,
    /// The children that `lockctl` has from its caller, as after `> >(tee log)` in a shell.
    pub(crate) inherited: Vec<Pid>,
    pub(crate) includes_daemons: bool,
}

/// A process of the command that has created a process group or a session. It may have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupId {
    pub(crate) id: Pid,
    /// Start time in ticks. It distinguishes this process from a later one with the same number. It is 0 if the
    /// leader had ended before the search.
    pub(crate) started: u64,
}

impl CommandProcesses {
    /// Sends SIGKILL to all processes. Returns false if the group belongs to another user. The same limit applies as for
    /// [`CommandProcesses::signal_group`].
    pub(crate) fn kill(&mut self) -> bool {
        // A running parent could replace its killed worker with one in a new session.
        super::pause(self, Instant::now());
        super::signal_others(self, Signal::KILL);
        self.signal_group(Signal::KILL)
    }

    /// Sends a signal to the process group. Returns false if all of it belongs to another user, as
    /// under `sudo`. Call this only while the group has a process, which can be one that waits to
    /// be reaped.
    pub(crate) fn signal_group(&self, signal: Signal) -> bool {
        kill_process_group(self.group, signal) != Err(Errno::PERM)
    }
}

/// The process group of a process. `None` if the process is gone, or if its group belongs to the
/// kernel or to another PID namespace.
pub(crate) fn group_of(process: Pid) -> Option<Pid> {
    // `getpgid` of rustix panics if the group belongs to the kernel or to another PID namespace.
    let group = getpgid(Some(nix::unistd::Pid::from_raw(process.as_raw_pid()))).ok()?;
    Pid::from_raw(group.as_raw())
}
