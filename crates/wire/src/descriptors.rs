//! High file descriptors for the sockets through which others learn that this process has died.
//!
//! Linux closes a killed process's files in descending descriptor order. Closing thousands of client connections takes
//! a fraction of a second, and the other members must not have to wait for that.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::process::{Resource, getrlimit};

/// Number of high file descriptors. They lie just below the process's limit or [`NUMBERS_MAX`].
const HIGH_NUMBERS: u64 = 64;
/// Upper bound on the high file descriptors, for a process with a higher limit. The kernel's memory use for a process
/// grows with its highest descriptor. Client connections above this number are closed first.
const NUMBERS_MAX: u64 = 64 << 10;

/// Duplicates the descriptor to a high number.
pub(crate) fn high_copy(socket: impl AsFd) -> io::Result<OwnedFd> {
    let end = getrlimit(Resource::Nofile).current.map_or(NUMBERS_MAX, |limit| limit.min(NUMBERS_MAX));
    let first = i32::try_from(end.saturating_sub(HIGH_NUMBERS)).unwrap_or_default();
    Ok(rustix::io::fcntl_dupfd_cloexec(socket, first)?)
}
