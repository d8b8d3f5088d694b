//! Linux support: `/proc`, process and signal file descriptors, and abstract sockets.

mod command_processes;
mod descendants;
mod hidden;
mod namespaces;
mod pause;
mod process;
mod signals;
mod sockets;
mod watched;

use std::path::{Path, PathBuf};

pub(crate) use self::command_processes::{adopt_orphans, check_visible, has_left_nothing, reap_orphans};
pub(crate) use self::descendants::{find, find_quickly};
pub(crate) use self::namespaces::pid_namespace;
pub(crate) use self::pause::{HAS_PAUSE, Signalled, can_pause, continue_all, pause};
pub(crate) use self::process::{is_daemon_of, program_name};
pub(crate) use self::signals::{HAS_SENDERS, SignalSource, is_ignored};
pub(crate) use self::sockets::{bind, connect};
pub(crate) use self::watched::WatchedProcess;

/// The directory that lists this process's open files.
pub(crate) const OPEN_FILES: &str = "/proc/self/fd";

/// Reads a file in `/proc`. Process and mount names can contain arbitrary bytes, so invalid UTF-8 is replaced instead
/// of making the whole file unreadable.
fn read_lossy(path: impl AsRef<Path>) -> std::io::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(path)?).into_owned())
}

/// A path to the running binary that works even if its file has been replaced.
pub(crate) fn this_program() -> PathBuf {
    "/proc/self/exe".into()
}

/// Makes the kernel kill this process when the thread that started it exits, even after an `exec`.
pub(crate) fn kill_command_with_parent() -> std::io::Result<()> {
    super::signal_at_end_of_parent(rustix::process::Signal::KILL)
}
