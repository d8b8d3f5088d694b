//! High file descriptors for the sockets through which others learn that this process has died.
//!
//! Linux closes a killed process's files in descending descriptor order. Closing thousands of client connections takes
//! a fraction of a second, and the other members must not have to wait for that.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::process::{Resource, getrlimit};

/// Number of high file descriptors. They lie just below the process's limit or [`HIGH_FD_MAX`].
const HIGH_FD_COUNT: u64 = 64;
/// Upper bound on the high file descriptors, for a process with a higher limit. The kernel's memory use for a process
/// grows with its highest descriptor. Client connections above this number are closed first.
const HIGH_FD_MAX: u64 = 64 << 10;

/// Duplicates the descriptor to a high number.
pub(crate) fn dup_to_high_fd(socket: impl AsFd) -> io::Result<OwnedFd> {
    let end = getrlimit(Resource::Nofile).current.map_or(HIGH_FD_MAX, |limit| limit.min(HIGH_FD_MAX));
    let first = i32::try_from(end.saturating_sub(HIGH_FD_COUNT)).unwrap_or_default();
    Ok(rustix::io::fcntl_dupfd_cloexec(socket, first)?)
}
