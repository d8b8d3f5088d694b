//! `yfs mount`: mounts the file system until a signal arrives or it is unmounted.

use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use fuser::{Config, MountOption, SessionACL};
use rsm_service::StopSignals;
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use wire::Endpoint;

use super::flags::MountFlags;
use super::{PROGRAM, boot, directories, umount_helper};
use crate::model::change::Place;
use crate::mount::keeper::{Mount, MountSettings};
use crate::mount::serving::{Changes, FileSystem};

/// The default log filter. fuser warns about every request that this file system does not support, and tarpc about
/// every call that a failover interrupts, even though the mount retries it.
const LOG_FILTER: &str = "info,fuser=error,tarpc=off";
/// Number of threads that read kernel requests.
const THREADS: usize = 2;
/// How long to wait for applications that are still using the file system when it is unmounted.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Mounts the file system.
pub(super) fn run(flags: MountFlags) -> ExitCode {
    PROGRAM.start_log(LOG_FILTER);
    // Use several threads, because one kernel request may wait for another.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return PROGRAM.complain(&format!("cannot start worker threads: {error}")),
    };
    let served = runtime.block_on(serve(flags));
    runtime.shutdown_background();
    let status = served.map_or_else(|line| PROGRAM.complain(&line), |()| ExitCode::SUCCESS);
    daemon::output::flush();
    status
}

async fn serve(flags: MountFlags) -> Result<(), String> {
    // Without a handler, SIGHUP would kill the mount. Install it first, because the following steps can block.
    let hangups = signal(SignalKind::hangup()).map_err(|error| format!("cannot install signal handlers: {error}"))?;
    if !rustix::process::geteuid().is_root() {
        return Err("only root can mount yfs, because the mount is shared by all users on this host; use sudo".into());
    }
    let (locks, locks_tls) = flags.locks()?;
    let (store, store_tls) = flags.access.store()?;
    let directory = &flags.directory;
    detach_dead_mount(directory);
    directories::require("the mount point", directory)?;
    let absolute = directory
        .canonicalize()
        .map_err(|error| format!("cannot use the mount point {}: {error}", directory.display()))?;
    let _running = umount_helper::lock_mount_point(&absolute);
    let uname = rustix::system::uname();
    let place = Place {
        host: uname.nodename().to_string_lossy().into_owned(),
        directory: absolute.display().to_string(),
        pid: std::process::id(),
    };
    let lease = Duration::from_secs(flags.lease);
    let credentials = flags.credentials.read()?;
    let outage_grace = flags.outage_grace;
    let on_loss = flags.errors;
    let settings =
        MountSettings { locks, store, locks_tls, store_tls, credentials, lease, outage_grace, on_loss, place };
    let mut signals = StopSignals::new()?;
    read_certificates_on_hangup(hangups, &settings);
    let source = source(&settings);
    let mount = tokio::select! {
        mount = boot::start(settings, &absolute, &flags) => mount?,
        _ = signals.next() => return Ok(()),
    };
    let served = serve_kernel(Arc::clone(&mount), source, &absolute, &flags, &mut signals).await;
    let stopped = tokio::select! {
        biased;
        stopped = mount.stop() => stopped,
        // If the servers are unreachable, only a second signal makes the process exit.
        _ = signals.next() => {
            mount.report_changes_lost("the mount was stopped");
            Err("the mount was stopped before they were saved".into())
        }
    };
    served.and(stopped.map_err(|error| format!("the most recent changes may have been lost: {error}")))
}

/// Reloads the certificates on SIGHUP, as a member does.
fn read_certificates_on_hangup(mut hangups: Signal, settings: &MountSettings) {
    let certificates = [settings.locks_tls.clone(), settings.store_tls.clone()];
    drop(tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            for tls in certificates.iter().flatten() {
                tls.read_again();
            }
        }
    }));
}

/// The mount's source as written in `/etc/fstab`, which is how `mount -a` sees that it is mounted.
fn source(settings: &MountSettings) -> String {
    format!("{}/{}", join_endpoints(&settings.locks), join_endpoints(&settings.store))
}

/// Formats addresses as a comma-separated list.
pub(super) fn join_endpoints(endpoints: &[Endpoint]) -> String {
    endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Mounts the file system at `directory`, and serves kernel requests until it is unmounted. A stop signal unmounts it.
/// `source` is the file system's name in the mount table.
async fn serve_kernel(
    mount: Arc<Mount>,
    source: String,
    directory: &Path,
    flags: &MountFlags,
    signals: &mut StopSignals,
) -> Result<(), String> {
    let config = fuse_config(&source, flags);
    let problem = |error: std::io::Error| format!("cannot mount {}: {error}", directory.display());
    let file_system = FileSystem::new(Arc::clone(&mount), Handle::current(), synchronous_changes(flags));
    let path = directory.to_owned();
    let successor = Arc::clone(&mount);
    let new = tokio::task::spawn_blocking(move || {
        successor.inherit_locks(&path);
        fuser::Session::new(file_system, &path, &config).inspect(|_| successor.start_lock_list(&path))
    })
    .await;
    let mut session = new.unwrap_or_else(|bug| std::panic::resume_unwind(bug.into_panic())).map_err(problem)?;

    // `kernel` and `pages` track the attributes and the file pages that the kernel caches. Both write their
    // invalidations directly to the FUSE device.
    mount.kernel.connect(session.as_fd().try_clone_to_owned().map_err(problem)?);
    mount.pages.connect(session.as_fd().try_clone_to_owned().map_err(problem)?, Handle::current());
    let mut unmounter = session.unmount_callable();

    // With `--detach`, the process leaves its caller's session and process group to run in the background. It only does
    // so after mounting, because autofs recognises the processes that mount on its behalf by their group.
    if flags.detach {
        rustix::process::setsid().map_err(|error| problem(error.into()))?;
    }
    let mut served = tokio::task::spawn_blocking(move || session.run());
    // `mount.yfs` starts a detached mount, and registers that mount itself.
    if !flags.detach {
        register_umount_helper(source, directory).await;
    }
    tracing::info!("mounted at {}", directory.display());

    tokio::select! {
        // The outer error is a panic on the serving thread, and the inner one comes from the FUSE session.
        ended = &mut served => return ended.map_err(|bug| bug.to_string())?.map_err(problem),
        _ = signals.next() => {}
    }

    // Operations that are waiting out an outage must not delay the shutdown.
    mount.end_grace();
    unmounter.unmount().map_err(problem)?;
    match tokio::time::timeout(UNMOUNT_TIMEOUT, served).await {
        Ok(ended) => ended.map_err(|bug| bug.to_string())?.map_err(problem),
        Err(_) => {
            tracing::warn!(
                "{} is still in use; the processes using it will get an error on their next access",
                directory.display()
            );
            Ok(())
        }
    }
}

/// Translates the mount options into the FUSE session's configuration.
fn fuse_config(source: &str, flags: &MountFlags) -> Config {
    let subtype = MountOption::Subtype("yfs".into());
    let mut options = vec![MountOption::FSName(source.to_owned()), subtype, MountOption::DefaultPermissions];
    if has_option(flags, "sync") {
        options.push(MountOption::Sync);
    }
    if has_option(flags, "dirsync") {
        options.push(MountOption::DirSync);
    }
    options.extend([
        if has_option(flags, "ro") { MountOption::RO } else { MountOption::RW },
        if has_option(flags, "nosuid") { MountOption::NoSuid } else { MountOption::Suid },
        if has_option(flags, "nodev") { MountOption::NoDev } else { MountOption::Dev },
        if has_option(flags, "noexec") { MountOption::NoExec } else { MountOption::Exec },
    ]);

    let mut config = Config::default();
    config.mount_options = options;
    // All users on the host can use the mount. With `DefaultPermissions`, the kernel checks their permissions.
    config.acl = SessionACL::All;
    config.n_threads = Some(THREADS);
    // Each thread reads requests from its own FUSE device descriptor.
    config.clone_fd = true;
    config
}

/// The changes that the store must have before their system call returns.
fn synchronous_changes(flags: &MountFlags) -> Changes {
    if has_option(flags, "sync") {
        Changes::All
    } else if has_option(flags, "dirsync") {
        Changes::Names
    } else {
        Changes::None
    }
}

fn has_option(flags: &MountFlags, name: &str) -> bool {
    flags.options.iter().any(|option| option == name)
}

/// Makes umount(8) wait for this mount's last changes. A failure only logs a warning.
async fn register_umount_helper(source: String, directory: &Path) {
    let path = directory.to_owned();
    let register = move || {
        if let Err(line) = umount_helper::register(&source, &path) {
            tracing::warn!("{line}");
        }
    };
    drop(tokio::task::spawn_blocking(register).await);
}

/// Whether a FUSE file system is mounted at exactly this directory.
pub(super) fn is_mounted(directory: &Path) -> bool {
    let device = |path: &Path| rustix::fs::stat(path).map(|found| found.st_dev);
    rustix::fs::statfs(directory).is_ok_and(|found| found.f_type == libc::FUSE_SUPER_MAGIC)
        && device(directory) != device(&directory.join(".."))
}

/// Removes a mount left behind by a killed process. Otherwise, every access to the directory fails.
fn detach_dead_mount(directory: &Path) {
    // The kernel may still have the directory's attributes cached, so stat(2) can succeed.
    if rustix::fs::statfs(directory).is_err_and(|error| error == Errno::NOTCONN) {
        tracing::info!("removing a stale mount at {}, whose process has exited", directory.display());
        unmount(directory, UnmountFlags::DETACH).unwrap_or_default();
    }
}
