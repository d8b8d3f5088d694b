//! The processes that belong to a command.
//!
//! `run/core/mod.rs` defines which processes those are, and lists the proofs of descent that a search accepts.
//! [`CommandProcesses`] holds the data for these proofs.
//!
//! `platform` finds the processes, but only on Linux can it find those outside the process group.

use std::collections::HashSet;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use nix::unistd::getpgid;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process};

/// The environment variable that holds the run id. A nested run appends its own.
pub(crate) const RUN_ID: &str = "LOCKCTL_RUN";

/// The environment variable that makes `lockctl` act as the background process of `lockctl acquire`. Its value is the
/// owner.
pub(crate) const HOLDS_FOR: &str = "LOCKCTL_HOLDS_FOR";

/// The name under which each [`Kind::Helper`] runs.
pub(crate) const WATCHDOG_NAME: &str = "plumeria-watchdog";

/// The ids of the enclosing runs, followed by a new, unique run id.
pub(crate) fn new_run_id() -> String {
    let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let outer = std::env::var(RUN_ID).map(|outer| format!("{outer},")).unwrap_or_default();
    format!("{outer}{}.{started}", std::process::id())
}

/// The processes of one command.
#[derive(Clone, Debug)]
pub(crate) struct CommandProcesses {
    /// The first process's process group, which has the same id as the process.
    pub(crate) group: Pid,
    /// The value of [`RUN_ID`] that the first process was started with.
    pub(crate) run_id: String,
    /// The groups and sessions found by earlier searches. They let us find the orphans that `adoption` does not cover.
    pub(crate) known_groups: Vec<GroupId>,
    /// `None` in the watchdog.
    pub(crate) adoption: Option<Adoption>,
}

/// Determines which children of `lockctl` are orphans of the command. An orphan that we cannot signal is excluded,
/// because another user's daemon would keep the lock forever.
#[derive(Clone, Debug)]
#[cfg_attr(any(plumeria_portable, not(target_os = "linux")), expect(dead_code))]
pub(crate) struct Adoption {
    pub(crate) watchdog: Pid,
    /// The children that `lockctl` inherited from its caller, as after `> >(tee log)` in a shell.
    pub(crate) inherited: Vec<Pid>,
}

/// A process group or session, identified by the process that created it, which may have exited since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupId {
    pub(crate) id: Pid,
    /// Start time in ticks, which distinguishes this process from a later one with the same pid. It is 0 if the process
    /// exited before the search.
    pub(crate) started: u64,
}

/// The result of a search for a command's running processes.
#[derive(Debug)]
pub(crate) struct Found {
    /// Parents come first.
    pub(crate) descendants: Vec<Descendant>,
    /// False if a process that may belong to the command was unreadable.
    pub(crate) is_complete: bool,
}

/// A running process that belongs to a command.
#[derive(Debug)]
pub(crate) struct Descendant {
    pub(crate) process: Process,
    pub(crate) kind: Kind,
    /// The session that has lost its parent, if this process is in or below it. For a shell in tmux, this is the tmux
    /// server's session.
    pub(crate) detached_with: Option<Pid>,
}

/// How a process relates to this run and to the runs nested in its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(any(plumeria_portable, not(target_os = "linux")), allow(dead_code))]
pub(crate) enum Kind {
    /// No nested run is responsible for it.
    Own,
    /// It is in the process group to which a nested run forwards signals.
    NestedGroup,
    /// It is any other process of a nested run's command.
    NestedOther,
    /// A watchdog, an anchor or a listener for terminal signals.
    Helper,
}

impl Kind {
    pub(crate) fn is_nested(self) -> bool {
        matches!(self, Kind::NestedGroup | Kind::NestedOther)
    }
}

/// The status of a process at the time of a search.
#[derive(Clone, Debug)]
#[cfg_attr(any(plumeria_portable, not(target_os = "linux")), allow(dead_code))]
pub(crate) struct Process {
    pub(crate) id: Pid,
    /// The file name of its executable, which Linux truncates to 15 bytes.
    pub(crate) name: String,
    pub(crate) parent: Option<Pid>,
    pub(crate) group: Option<Pid>,
    pub(crate) session: Option<Pid>,
    /// Start time in ticks, or 0 if unknown. It distinguishes this process from a later one with the same pid.
    pub(crate) started: u64,
    /// State of the main thread, as a letter from proc_pid_stat(5), or `None` if the system hides it.
    pub(super) state: Option<char>,
    pub(super) threads: u64,
}

impl Process {
    /// A process for which only the pid and the name are known.
    pub(super) fn named(id: Pid, name: &str) -> Self {
        Process { id, name: name.into(), parent: None, group: None, session: None, started: 0, state: None, threads: 1 }
    }

    /// Whether we can signal it. False if it belongs to another user.
    pub(crate) fn can_be_signalled(&self) -> bool {
        test_kill_process(self.id) != Err(Errno::PERM)
    }

    /// The process group that it created, if any.
    pub(super) fn own_group(&self) -> Option<GroupId> {
        (self.group == Some(self.id)).then_some(GroupId { id: self.id, started: self.started })
    }
}

/// Whether a process with this name is a `lockctl`.
pub(crate) fn is_lockctl(name: &str) -> bool {
    name == "lockctl"
}

impl CommandProcesses {
    /// Sends SIGKILL to the process group and to the included processes outside it, and returns them. The same
    /// restriction applies as for [`CommandProcesses::signal_group`].
    pub(crate) fn kill(&mut self, is_included: impl Fn(&Descendant) -> bool) -> Vec<Descendant> {
        // A running parent could replace its killed worker with one in a new session.
        super::pause(self, Instant::now(), &is_included);
        let found = self.kill_outside_group(is_included);
        self.signal_group(Signal::KILL);
        found.descendants
    }

    /// Sends SIGKILL to the included processes outside the group. Returns all included processes except the helpers.
    pub(crate) fn kill_outside_group(&mut self, is_included: impl Fn(&Descendant) -> bool) -> Found {
        let Found { descendants, is_complete } = super::find(self);
        let (helpers, descendants): (Vec<_>, Vec<_>) =
            descendants.into_iter().filter(is_included).partition(|it| it.kind == Kind::Helper);
        // When a parent or a helper exits, the kernel may resume a paused process, so kill them last.
        for it in helpers.iter().chain(&descendants).rev().filter(|it| it.process.group != Some(self.group)) {
            it.process.signal(Signal::KILL);
        }
        Found { descendants, is_complete }
    }

    /// Sends a signal to the process group. Only call this while the group still has a process, even if that is just a
    /// zombie.
    pub(crate) fn signal_group(&self, signal: Signal) {
        // This fails if the whole group belongs to another user, which the next search will reveal.
        kill_process_group(self.group, signal).ok();
    }

    /// The other groups and sessions of these processes, as far as they are known.
    pub(crate) fn groups_of(&self, processes: &[Descendant]) -> Vec<GroupId> {
        let mut used: HashSet<Pid> =
            processes.iter().flat_map(|it| [it.process.group, it.process.session]).flatten().collect();
        let all = processes.iter().filter_map(|it| it.process.own_group()).chain(self.known_groups.iter().copied());
        all.filter(|it| it.id != self.group && used.remove(&it.id)).collect()
    }
}

/// A process's process group, or `None` if the process is gone or its group belongs to the kernel or to another PID
/// namespace.
pub(crate) fn group_of(process: Pid) -> Option<Pid> {
    // rustix's `getpgid` panics if the group belongs to the kernel or to another PID namespace.
    let group = getpgid(Some(nix::unistd::Pid::from_raw(process.as_raw_pid()))).ok()?;
    Pid::from_raw(group.as_raw())
}

#[cfg(test)]
impl Descendant {
    pub(crate) fn example(id: i32, parent: i32, group: i32) -> Self {
        let [id, parent, group] = [id, parent, group].map(Pid::from_raw);
        let process = Process { parent, group, ..Process::named(id.expect("not 0"), "sh") };
        Descendant { process, kind: Kind::Own, detached_with: None }
    }
}
