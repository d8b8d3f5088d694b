//! What the operating system shows of other processes.

use std::collections::BTreeMap;

use rustix::process::Pid;

/// The values of variables and arguments, by name.
pub(crate) type Variables = BTreeMap<String, String>;

/// The path by which a process names its standard input.
pub(crate) const STANDARD_INPUT: &str = "/dev/stdin";

/// Reads the number of a process.
pub(crate) fn pid(text: &str) -> Option<Pid> {
    text.parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw)
}

/// The sender of a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(any(plumeria_portable, not(target_os = "linux")), allow(dead_code))]
pub(crate) enum Sender {
    /// The kernel, for example for Ctrl-C at the terminal.
    Kernel,
    Process(Pid),
    /// A process in another PID namespace, or any sender on another system than Linux.
    Unknown,
}

/// What is known of a running process.
#[derive(Clone, Debug, Default)]
pub(crate) struct Process {
    /// It exists, and has not ended.
    pub(crate) is_running: bool,
    pub(crate) parent: Option<Pid>,
    /// The leader of its Unix session. `None` if that process is outside this PID namespace.
    pub(crate) session: Option<Pid>,
    /// The addresses of its stack and its arguments, which a fork inherits and each `exec` chooses anew. `None` if the
    /// kernel hides them, as it does from other users.
    pub(crate) layout: Option<[u64; 3]>,
    /// It has executed no program since it was forked.
    pub(crate) is_fork: bool,
    /// It has waited for the end of a child, possibly before it executed its current program.
    pub(crate) has_had_children: bool,
    pub(crate) arguments: Vec<String>,
    /// Environment with which it has started.
    pub(crate) variables: Variables,
}

/// A file of a process was not read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unread {
    /// It is a pipe or a socket. Reading would take the text away from the process.
    pub(crate) is_pipe: bool,
}

/// Access to the running processes.
pub(crate) trait Processes {
    fn process(&self, pid: Pid) -> Process;
    /// The text of a file that the process names.
    fn file(&self, pid: Pid, path: &str) -> Result<String, Unread>;
}
