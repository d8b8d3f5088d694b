//! `umount.yfs`, which umount(8) runs as `umount.yfs DIR [-flnrv]`.
//!
//! The kernel does not wait for a FUSE file system when unmounting it. This helper unmounts it, and then waits until
//! the store has all of the mount's changes and the mount has ended its session.

use std::ffi::OsString;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::fs::{CWD, FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;
use rustix::mount::{OpenTreeFlags, open_tree};

use super::PROGRAM;
use super::mount_helper::EXIT_FAILED;
use crate::model::limits::OPERATION_TIMEOUT;

/// The names under which umount(8) runs this binary.
pub(super) const NAMES: [&str; 2] = ["umount.yfs", "umount.fuse.yfs"];
/// Where umount(8) looks for the helper.
const HELPER_PATH: &str = "/sbin/umount.yfs";
/// How long to wait for the mount process to exit. It keeps running if the file system has another mount point.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of whether it has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A sync that fails within this time indicates lost changes rather than an outage. The exact value is arbitrary, but
/// it must be well below [`OPERATION_TIMEOUT`].
const LOSS_REPORTED_WITHIN: Duration = Duration::from_secs(10);

/// Unmounts the file system as specified by the arguments.
pub(super) fn run(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    unmount(&arguments.skip(1).collect::<Vec<_>>()).unwrap_or_else(|line| {
        PROGRAM.warn(&line);
        ExitCode::from(EXIT_FAILED)
    })
}

/// Makes umount(8) use this helper for a mount, if the helper is installed. Without an entry in mount(8)'s table,
/// umount(8) only looks for the generic `fuse` helper.
pub(super) fn register(source: &str, dir: &Path) -> Result<(), String> {
    if !Path::new(HELPER_PATH).exists() {
        return Ok(());
    }
    let mut mount = Command::new("mount");
    mount.args(["--fake", "--internal-only", "--no-canonicalize", "-t", "fuse.yfs", "-o", "helper=yfs", source]);
    let problem = match mount.arg(dir).stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => format!("cannot run mount: {error}"),
    };
    Err(format!(
        "cannot register the umount helper ({problem}), so umount will not wait for unsaved changes; run 'sync {}' \
         before you unmount",
        dir.display()
    ))
}

/// Locks the local directory before it is mounted over. The mount holds the lock until it has ended its session.
pub(super) fn lock_mount_point(dir: &Path) -> Option<OwnedFd> {
    open_local(dir).filter(|local| flock(local, FlockOperation::NonBlockingLockShared).is_ok())
}

/// During a shutdown, this host's servers stop next. A session that has not ended by then keeps its locks for a whole
/// lease.
fn wait_for_exit(dir: &Path) {
    let (Some(local), began) = (open_local(dir), Instant::now()) else { return };
    while flock(&local, FlockOperation::NonBlockingLockExclusive) == Err(Errno::AGAIN) && began.elapsed() < EXIT_TIMEOUT
    {
        std::thread::sleep(EXIT_POLL_INTERVAL);
    }
}

/// Opens a mount point, unless it belongs to autofs, which would mount it again.
fn open_local(dir: &Path) -> Option<OwnedFd> {
    let path = rustix::fs::open(dir, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    rustix::fs::fstatfs(&path).ok().filter(|found| found.f_type != libc::AUTOFS_SUPER_MAGIC)?;
    rustix::fs::openat(path, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).ok()
}

/// Unmounts with umount(8), and returns its exit status. Fails if the store may be missing some of the mount's changes.
///
/// This waits for the store, and then for the mount process. `--force` skips both waits, and `--lazy` the second.
fn unmount(arguments: &[OsString]) -> Result<ExitCode, String> {
    let (dir, flags) = parse_arguments(arguments)?;
    let is_forced = has_flag(&flags, "--force", 'f');
    let is_lazy = has_flag(&flags, "--lazy", 'l');

    // Applications can write right up to the unmount, so only a sync afterwards covers all changes. This clone of the
    // mount keeps the file system reachable for that sync, without making the directory busy.
    let copy = open_tree(CWD, dir, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC);
    // Without a clone, the changes can only be stored beforehand.
    let stored_beforehand = if copy.is_err() && !is_forced { sync(CWD, dir) } else { Ok(()) };

    // Unlike the system call, umount(8) also updates its own table. With `--internal-only`, it runs no helper.
    let status = Command::new("umount").arg("--internal-only").args(flags).arg("--").arg(dir).status();
    let status = status.map_err(|error| format!("cannot run umount: {error}"))?;
    let code = ExitCode::from(status.code().and_then(|code| code.try_into().ok()).unwrap_or(EXIT_FAILED));
    if is_forced {
        return Ok(code);
    }

    // The changes must be stored even if the file system was busy, because a shutdown stops the servers next.
    let began = Instant::now();
    let stored = match copy {
        Ok(copy) => sync(copy, Path::new(".")),
        Err(_) => stored_beforehand,
    };

    // `EIO` has two causes, which differ only in timing. The mount reports lost changes immediately, and its process
    // then exits as usual. It only reports an outage after `OPERATION_TIMEOUT`, and its process cannot exit in the
    // meantime. Without a clone, the delay is not measured, so every `EIO` counts as a loss.
    let reports_loss = stored == Err(Errno::IO) && began.elapsed() < LOSS_REPORTED_WITHIN;
    let can_end = stored.is_ok() || reports_loss;
    if can_end && status.success() && !is_lazy {
        wait_for_exit(dir);
    }

    match stored {
        // `NOTCONN` means that the mount process had already exited, so there is nothing to wait for.
        Ok(()) | Err(Errno::NOTCONN) => Ok(code),
        Err(error) => Err(format!(
            "{} is {}, but its most recent changes may not have been saved ({error}); check the mount's log",
            dir.display(),
            if status.success() { "unmounted" } else { "still mounted" }
        )),
    }
}

/// Returns the directory, and the flags to pass on to umount(8).
fn parse_arguments(arguments: &[OsString]) -> Result<(&Path, Vec<&str>), String> {
    let mut dir = None;
    let mut flags = Vec::new();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        match argument.to_str() {
            // The value is the file system type, which we already know.
            Some("-t") => drop(rest.next()),
            Some("-N") => {
                return Err("-N is not supported; to unmount in another namespace, run umount under nsenter".into());
            }
            Some(flag) if flag.starts_with('-') => flags.push(flag),
            _ => dir = Some(Path::new(argument)),
        }
    }
    let dir = dir.ok_or("usage: umount.yfs DIR [-flnrv]")?;
    Ok((dir, flags))
}

/// Whether a flag is set in its long or short form. Short flags can be combined, as in `-fl`.
fn has_flag(flags: &[&str], long: &str, short: char) -> bool {
    flags.iter().any(|flag| if flag.starts_with("--") { *flag == long } else { flag.contains(short) })
}

/// Waits until the store has all changes from the mount with this root directory.
///
/// The wait has its own timeout, so that a mount that is waiting out an outage does not delay a shutdown.
fn sync(start: impl AsFd + Send + 'static, root: &Path) -> Result<(), Errno> {
    let root = root.to_owned();
    let (sender, result) = mpsc::channel();
    drop(std::thread::spawn(move || {
        let opened = rustix::fs::openat(start, root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        sender.send(opened.and_then(rustix::fs::fsync))
    }));
    result.recv_timeout(OPERATION_TIMEOUT).unwrap_or(Err(Errno::TIMEDOUT))
}
