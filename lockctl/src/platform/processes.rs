//! What the operating system reveals about other processes.

use rustix::process::Pid;

/// Parses a process id.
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
    /// A process in another PID namespace, or any sender on a system other than Linux.
    Unknown,
}
