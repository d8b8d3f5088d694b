//! High file descriptors for the sockets by which others learn that this process has died.
//!
//! Linux closes the files of a killed process in descending order of their numbers. Closing
//! thousands of clients takes a fraction of a second, and the other members must not wait for that.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::process::{Resource, getrlimit};

/// Number of high file descriptors. They lie just below the limit of the process or [`NUMBERS_MAX`].
const HIGH_NUMBERS: u64 = 64;
/// End of the file descriptors that are used, if the process has a higher limit. The kernel's
/// memory for a process grows with its greatest file descriptor. Clients beyond this number are closed
/// first.
const NUMBERS_MAX: u64 = 64 << 10;

/// Returns a copy of the descriptor with a high number.
pub(crate) fn high_copy(socket: impl AsFd) -> io::Result<OwnedFd> {
    let end = getrlimit(Resource::Nofile).current.map_or(NUMBERS_MAX, |limit| limit.min(NUMBERS_MAX));
    let first = i32::try_from(end.saturating_sub(HIGH_NUMBERS)).unwrap_or_default();
    Ok(rustix::io::fcntl_dupfd_cloexec(socket, first)?)
}
