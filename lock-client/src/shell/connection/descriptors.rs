//! Keeps spare connections out of the second half of the process's file descriptors, which is left to the application
//! and to searches.
//!
//! All clients of the process share one count, so that they cannot all take the same free descriptor. It uses no mutex,
//! because a fork could copy that while it is locked.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::shell::platform::boot_ns;

/// Why a spare connection is not opened, or is closed.
pub(super) const SHORT: &str = "the process is using more than half of its file descriptors";
/// A count stays valid for this multiple of the time that it took, because it reads an entry for each open file.
const VALID_FACTOR: u64 = 1000;
/// Longest validity, ns, because a pause of the process can lengthen a count.
const VALID_MAX_NS: u64 = 10_000_000_000;

/// Number of descriptors that are left in the first half. It is negative if the process uses more.
static ROOM: AtomicI64 = AtomicI64::new(0);
/// Boot time at which [`ROOM`] must be counted again, ns.
static EXPIRES_NS: AtomicU64 = AtomicU64::new(0);

/// Returns whether a spare connection may be opened, and counts it.
pub(super) fn take() -> bool {
    refresh();
    ROOM.try_update(Relaxed, Relaxed, |room| (room > 0).then(|| room - 1)).is_ok()
}

/// Returns whether a spare connection must be closed, and counts it as closed.
pub(super) fn give_back() -> bool {
    refresh();
    ROOM.try_update(Relaxed, Relaxed, |room| (room < 0).then(|| room + 1)).is_ok()
}

fn refresh() {
    let began_ns = boot_ns();
    if began_ns >= EXPIRES_NS.load(Relaxed) {
        ROOM.store(count_room(), Relaxed);
        let valid_ns = VALID_FACTOR.saturating_mul(boot_ns() - began_ns).min(VALID_MAX_NS);
        EXPIRES_NS.store(began_ns + valid_ns, Relaxed);
    }
}

fn count_room() -> i64 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let half = (limit / 2).cast_signed();
    match std::fs::read_dir("/dev/fd") {
        Ok(open) => half - open.count() as i64,
        Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => -half,
        // Nothing shows that the process is short of descriptors.
        Err(_) => half,
    }
}
