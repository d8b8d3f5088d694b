//! What happens before a mount exists: waiting for the servers, and protecting the mount point.

use std::collections::HashSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::{IFlags, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use tokio::time::{sleep, timeout};

use super::flags;
use crate::mount::keeper::{Mount, MountSettings, OpenError};

/// How long to wait for the lock servers and the store, unless `--at-boot` is set.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between attempts.
const START_RETRY_DELAY: Duration = Duration::from_millis(200);
/// An attempt that takes longer than this is reported before its result is known.
const SLOW_ATTEMPT: Duration = Duration::from_secs(3);
/// Maximum number of reasons for waiting to report. Each is reported once.
const REASONS_MAX: usize = 100;

/// Opens the first session for a mount at this directory.
///
/// The servers may start later than the mount, so this retries for [`START_TIMEOUT`], or indefinitely with `--at-boot`,
/// and reports what it is waiting for.
pub(super) async fn start(
    settings: MountSettings,
    directory: &Path,
    flags: &flags::MountFlags,
) -> Result<Arc<Mount>, String> {
    // At boot, applications may start before the mount, which would then hide the local files that they create. The
    // protection requires `--at-boot`, and can outlive this process; see `protect`.
    let _cover = if flags.at_boot { protect(directory, flags)? } else { None };
    let began = Instant::now();
    let mut reported = HashSet::new();
    // Each reason is reported once, so that a long wait does not fill the log.
    let mut report = |reason: String| {
        if reported.len() < REASONS_MAX && !reported.contains(&reason) {
            tracing::info!("waiting to mount: {reason}");
            tell_helper(flags, &format!("{} is waiting to be mounted: {reason}", directory.display()));
            reported.insert(reason);
        }
    };

    loop {
        let mut attempt = Box::pin(Mount::start(settings.clone()));
        let result = match timeout(SLOW_ATTEMPT, &mut attempt).await {
            Ok(result) => result,
            Err(_) => {
                let locks = super::mount::join_endpoints(&settings.locks);
                let store = super::mount::join_endpoints(&settings.store);
                report(format!(
                    "a majority of the store's members ({store}) and of the lock servers ({locks}) must be reachable"
                ));
                attempt.await
            }
        };

        match result {
            Ok(mount) => return Ok(mount),
            // A retry would use the same wrong settings.
            Err(OpenError::BucketSettings(line)) => return Err(line),
            Err(error) if !flags.at_boot && began.elapsed() >= START_TIMEOUT => return Err(error.to_string()),
            Err(error) => report(error.to_string()),
        }
        sleep(START_RETRY_DELAY).await;
    }
}

/// `mount.yfs` passes this line on to its caller, unless it has already exited.
fn tell_helper(flags: &flags::MountFlags, line: &str) {
    if flags.detach {
        drop(writeln!(std::io::stdout(), "{line}"));
    }
}

/// An empty, read-only file system mounted over a directory. It is unmounted when this value is dropped.
struct Cover(PathBuf);

impl Drop for Cover {
    fn drop(&mut self) {
        unmount(&self.0, UnmountFlags::DETACH).unwrap_or_default();
    }
}

/// Prevents applications from creating local files that the mount would hide.
///
/// The immutable flag also stays in effect between an unmount and the next mount. However, root cannot set it in a user
/// namespace, and some file systems do not support it. In those cases, a cover protects the directory while we wait.
fn protect(directory: &Path, flags: &flags::MountFlags) -> Result<Option<Cover>, String> {
    // With autofs, applications wait for the mount.
    let is_automatic = rustix::fs::statfs(directory).is_ok_and(|found| found.f_type == libc::AUTOFS_SUPER_MAGIC);
    if is_automatic {
        return Ok(None);
    }
    let name = directory.display();
    if std::fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()) {
        let line = format!(
            "{name} is not empty, so its files will be hidden while yfs is mounted and can be modified by accident at \
             other times; move them elsewhere"
        );
        tracing::warn!("{line}");
        tell_helper(flags, &line);
    }
    let Err(error) = make_immutable(directory) else { return Ok(None) };
    tracing::warn!(
        "cannot make {name} immutable: {error}; avoid writing there while yfs is unmounted, because the files would \
         end up on the local disk"
    );
    match mount("yfs-waiting", directory, "tmpfs", MountFlags::RDONLY, c"mode=755") {
        Ok(()) => Ok(Some(Cover(directory.to_owned()))),
        Err(error) => Err(format!("cannot mount {name}: {error}")),
    }
}

fn make_immutable(directory: &Path) -> Result<(), Errno> {
    let opened = rustix::fs::open(directory, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let present = rustix::fs::ioctl_getflags(&opened)?;
    if present.contains(IFlags::IMMUTABLE) {
        return Ok(());
    }
    rustix::fs::ioctl_setflags(&opened, present | IFlags::IMMUTABLE)
}
