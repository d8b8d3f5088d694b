//! Ensures that `lockctl run` has enough file descriptors, and that a background process keeps none of its caller's.

use std::fs::{self, File};
use std::io;

use crate::output::failure::Failure;
use crate::platform::OPEN_FILES;

/// Maximum number of descriptors that `lockctl` opens, on top of those it starts with. A run uses about 25, and a few
/// more during a failover.
const DESCRIPTORS_NEEDED: usize = 32;

/// Fails unless this process can open as many files as it will need. Otherwise it would run out while holding a lock.
pub(crate) fn check() -> Result<(), Failure> {
    let opened: io::Result<Vec<File>> = (0..DESCRIPTORS_NEEDED).map(|_| File::open("/dev/null")).collect();
    opened.map(drop).map_err(|error| {
        Failure::system(format!(
            "cannot open the {DESCRIPTORS_NEEDED} additional files that lockctl needs ({error}); raise the limit with 'ulimit -n'"
        ))
    })
}

/// Closes the files inherited from the caller, and leaves its working directory. Otherwise a background process would
/// keep a file system busy and an inherited `flock` held. Call this before the process opens any files of its own.
pub(crate) fn detach_from_caller() -> io::Result<()> {
    std::env::set_current_dir("/")?;
    let open: Vec<i32> = fs::read_dir(OPEN_FILES)?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|descriptor| *descriptor > 2)
        .collect();
    for descriptor in open {
        // The descriptor that was used for the listing is already closed.
        nix::unistd::close(descriptor).ok();
    }
    Ok(())
}
