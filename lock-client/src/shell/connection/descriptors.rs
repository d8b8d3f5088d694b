//! Keeps spare connections out of the second half of the process's file descriptors, which is reserved for the
//! application and for searches.
//!
//! All clients in the process share one count, so that they cannot all take the same free descriptor. The count uses no
//! mutex, because a fork could copy the mutex while it is locked.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::shell::platform::boot_ns;

/// Why a spare connection is not opened, or is closed.
pub(super) const FD_SHORTAGE: &str = "the process is using more than half of its file descriptors";
/// A count stays valid for this multiple of the time it took, because counting reads an entry for every open file.
const COUNT_TTL_FACTOR: u64 = 1000;
/// How long a count stays valid at most, in ns. The cap is needed because a process pause can make counting take
/// longer.
const COUNT_TTL_MAX_NS: u64 = 10_000_000_000;

/// The number of descriptors left in the first half. It is negative if the process is using more.
static FD_HEADROOM: AtomicI64 = AtomicI64::new(0);
/// The boot time at which [`FD_HEADROOM`] must be recounted, in ns.
static EXPIRES_NS: AtomicU64 = AtomicU64::new(0);

/// Returns whether a spare connection may be opened, and counts it.
pub(super) fn take() -> bool {
    refresh();
    FD_HEADROOM.try_update(Relaxed, Relaxed, |room| (room > 0).then(|| room - 1)).is_ok()
}

/// Returns whether a spare connection must be closed, and counts it as closed.
pub(super) fn give_back() -> bool {
    refresh();
    FD_HEADROOM.try_update(Relaxed, Relaxed, |room| (room < 0).then(|| room + 1)).is_ok()
}

fn refresh() {
    let began_ns = boot_ns();
    if began_ns >= EXPIRES_NS.load(Relaxed) {
        FD_HEADROOM.store(count_headroom(), Relaxed);
        let valid_ns = COUNT_TTL_FACTOR.saturating_mul(boot_ns() - began_ns).min(COUNT_TTL_MAX_NS);
        EXPIRES_NS.store(began_ns + valid_ns, Relaxed);
    }
}

fn count_headroom() -> i64 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let half = (limit / 2).cast_signed();
    match std::fs::read_dir("/dev/fd") {
        Ok(open) => half - open.count() as i64,
        Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => -half,
        // There is no evidence that the process is short of descriptors.
        Err(_) => half,
    }
}
