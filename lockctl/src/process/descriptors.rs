//! File descriptors: enough for `lockctl run`, and none of the caller's in a background process.

use std::fs::{self, File};
use std::io;

use crate::output::failure::Failure;
use crate::platform::OPEN_FILES;

/// Descriptors that `lockctl` opens at most, beside those that it has at its start. A run uses
/// about 25, and a failover of the cluster some more.
const NEEDED: usize = 32;

/// Fails unless this process can open as many files as it will need. Otherwise it would run out of
/// them while it holds a lock.
pub(crate) fn check() -> Result<(), Failure> {
    let opened: io::Result<Vec<File>> = (0..NEEDED).map(|_| File::open("/dev/null")).collect();
    opened.map(drop).map_err(|error| {
        Failure::system(format!(
            "cannot open the {NEEDED} additional files that lockctl needs ({error}); raise the limit with 'ulimit -n'"
        ))
    })
}

/// Closes the files that the caller has open and leaves its directory. Otherwise a background
/// process would keep a file system busy and an inherited `flock` held. Call this before the
/// process opens files of its own.
pub(crate) fn leave_caller() -> io::Result<()> {
    std::env::set_current_dir("/")?;
    let open: Vec<i32> = fs::read_dir(OPEN_FILES)?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|descriptor| *descriptor > 2)
        .collect();
    for descriptor in open {
        // The list's own descriptor is closed already.
        nix::unistd::close(descriptor).ok();
    }
    Ok(())
}
