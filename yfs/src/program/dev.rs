//! `yfs dev`: runs lock servers, a store and mounts on this host.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use rsm_service::{DataDir, Processes, StopSignals, endpoints, is_in_memory, shell};
use rustix::mount::{UnmountFlags, unmount};

use super::flags::DevFlags;
use super::mount::is_mounted;
use super::{PROGRAM, bucket};
use crate::model::change::BucketAddress;

/// How long to wait for all mounts to become usable.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks of the mounts.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Log sizes in MiB. A member writes its whole log when it first starts.
const LOCKS_LOG_MIB: u64 = 16;
const STORE_LOG_MIB: u64 = 40;
/// Maximum size of the address file in bytes. It has at most ten lines.
const ADDRESSES_MAX_BYTES: u64 = 4096;
const COLON_ERROR: &str = "--dir must not contain a colon, because colons separate the mount points in YFS_MOUNTS";

/// The servers, and the file system's location.
struct Dev {
    dir: PathBuf,
    mounts: Vec<PathBuf>,
    /// Addresses of the lock servers.
    locks: String,
    /// Addresses of the store's members.
    store: String,
    bucket: Option<BucketAddress>,
}

/// Runs everything until a signal arrives or the `--exec` command exits.
pub(super) async fn run(flags: DevFlags) -> ExitCode {
    start_and_watch(&flags).await.unwrap_or_else(|line| PROGRAM.complain(&line))
}

async fn start_and_watch(flags: &DevFlags) -> Result<ExitCode, String> {
    let mut signals = StopSignals::new()?;
    let bucket = bucket_address(flags)?;
    if flags.exec.is_some() && flags.dir.as_ref().is_some_and(|dir| dir.to_string_lossy().contains(':')) {
        return Err(COLON_ERROR.into());
    }
    let dir = DataDir::new(&PROGRAM, "--dir", flags.dir.as_deref())?;
    if flags.dir.is_none() {
        // This lets other users on the host use the mounts, but not see the data next to them.
        let passable = std::fs::Permissions::from_mode(0o711);
        std::fs::set_permissions(dir.path(), passable)
            .map_err(|error| format!("cannot set the permissions of {}: {error}", dir.path().display()))?;
    }
    let dev = Dev::new(dir.path(), flags, bucket)?;
    let mut processes = Processes::new(&dir)?;
    let result = dev.run(flags, &mut processes, &mut signals).await;
    // The mounts need the servers to write their last changes.
    processes.stop_from(2 * usize::from(flags.replicas)).await;
    for mount in &dev.mounts {
        // A killed process leaves its mount behind.
        unmount(mount, UnmountFlags::DETACH).unwrap_or_default();
    }
    processes.stop().await;
    result
}

impl Dev {
    fn new(dir: &Path, flags: &DevFlags, bucket: Option<BucketAddress>) -> Result<Self, String> {
        let mounts: Vec<PathBuf> = (1..=flags.mounts).map(|number| dir.join(number.to_string())).collect();
        for mount in &mounts {
            match std::fs::create_dir(mount) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(format!("cannot create the mount point {}: {error}", mount.display()));
                }
                _ => {}
            }
        }
        let addresses = addresses(dir, 2 * flags.replicas)?;
        let (locks, store) = addresses.split_at(flags.replicas.into());
        Ok(Dev { dir: dir.to_owned(), mounts, locks: locks.join(","), store: store.join(","), bucket })
    }

    async fn run(
        &self,
        flags: &DevFlags,
        processes: &mut Processes,
        signals: &mut StopSignals,
    ) -> Result<ExitCode, String> {
        let start = async {
            self.start_servers(flags, processes)?;
            self.set_bucket(flags).await?;
            self.start_mounts(flags, processes)?;
            self.wait_until_mounted(processes).await
        };
        tokio::select! {
            ready = Box::pin(start) => ready?,
            status = signals.next() => return Ok(status),
        }
        let exec = match &flags.exec {
            Some(command) => {
                let mounts = std::env::join_paths(&self.mounts).map_err(|_| COLON_ERROR)?;
                let mut exec = shell(command);
                exec.env("YFS_MOUNTS", mounts).env("YFS_STORE", &self.store).env("LOCK_ENDPOINTS", &self.locks);
                exec.env_remove(wire::credentials::VARIABLE);
                Some(exec)
            }
            None => {
                PROGRAM.announce(&self.instructions(processes));
                None
            }
        };
        processes.watch(signals, exec, false).await
    }

    async fn set_bucket(&self, flags: &DevFlags) -> Result<(), String> {
        let Some(address) = &self.bucket else { return Ok(()) };
        let members = self.store.split(',').filter_map(|address| address.parse().ok()).collect();
        bucket::set(address, flags.credentials.read()?, members, None).await
    }

    fn start_servers(&self, flags: &DevFlags, processes: &mut Processes) -> Result<(), String> {
        let members = |list: &str| {
            let members = (1..).zip(list.split(',')).map(|(id, endpoint): (u16, _)| format!("{id}={endpoint}"));
            members.collect::<Vec<_>>().join(",")
        };
        let servers = [
            (&lock_server::PROGRAM, "locks", &self.locks, LOCKS_LOG_MIB),
            (&PROGRAM, "store", &self.store, STORE_LOG_MIB),
        ];
        for (program, kind, list, log_mib) in servers {
            for id in 1..=flags.replicas {
                let name = format!("{kind} {id}");
                let mut arguments = vec![
                    format!("--id={id}"),
                    format!("--cluster={}", members(list)),
                    format!("--data-dir={}", self.dir.join(format!("{kind}-{id}")).display()),
                    format!("--allow-volatile={}", is_in_memory(&self.dir)),
                    "--auto-init".into(),
                ];
                if ["LOG_MIB", "CONFIG"].iter().all(|name| std::env::var_os(program.variable(name)).is_none()) {
                    arguments.push(format!("--log-mib={log_mib}"));
                }
                if program == &PROGRAM {
                    arguments.insert(0, "store".into());
                    arguments.extend(credentials(flags));
                }
                processes.start(program, &name, arguments)?;
            }
        }
        Ok(())
    }

    fn start_mounts(&self, flags: &DevFlags, processes: &mut Processes) -> Result<(), String> {
        for (number, mount) in (1..).zip(&self.mounts) {
            let mut arguments = vec![
                "mount".into(),
                format!("--locks={}", self.locks),
                format!("--store={}", self.store),
                format!("--lease={}", flags.lease),
                mount.display().to_string(),
            ];
            arguments.extend(credentials(flags));
            let number: u16 = number;
            processes.start(&PROGRAM, &format!("mount {number}"), arguments)?;
        }
        Ok(())
    }

    async fn wait_until_mounted(&self, processes: &mut Processes) -> Result<(), String> {
        let began = Instant::now();
        while !self.mounts.iter().all(|mount| is_mounted(mount)) {
            processes.check()?;
            if began.elapsed() > START_TIMEOUT {
                let waited = wire::readable(START_TIMEOUT);
                return Err(format!("the file system was not mounted within {waited}; {}", processes.advice_on_logs()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn instructions(&self, processes: &Processes) -> String {
        let mounts: Vec<_> = self.mounts.iter().map(|mount| mount.display().to_string()).collect();
        let mut text = format!("# one file system at {}\n", mounts.join(" and "));
        text += &format!("# data and logs are in {}\n", self.dir.display());
        text += &format!("export YFS_STORE={} LOCK_ENDPOINTS={}\n", self.store, self.locks);
        for (name, id) in processes.running() {
            text += &format!("# {name}: kill -9 {id}\n");
        }
        text + "# Ctrl-C unmounts and stops everything\n"
    }
}

fn bucket_address(flags: &DevFlags) -> Result<Option<BucketAddress>, String> {
    let (Some(bucket), Some(endpoint)) = (&flags.bucket, &flags.endpoint) else { return Ok(None) };
    bucket::address(bucket, endpoint, &flags.region).map(Some)
}

fn credentials(flags: &DevFlags) -> Option<String> {
    flags.credentials.bucket_credentials.as_ref().map(|source| format!("--bucket-credentials={}", source.display()))
}

/// Returns addresses for the servers. They are saved in the directory, because the servers need the same addresses
/// after a restart.
///
/// They use a dedicated loopback address, because on 127.0.0.1, another process could take one of the ports before its
/// server starts or while it is restarting.
fn addresses(dir: &Path, count: u16) -> Result<Vec<String>, String> {
    let file = dir.join("addresses");
    if file.exists() {
        let text = wire::input::read_text(&file, ADDRESSES_MAX_BYTES);
        let text = text.map_err(|problem| format!("cannot read {}: {problem}", file.display()))?;
        let addresses: Vec<String> = text.lines().map(str::to_owned).collect();
        if addresses.len() != usize::from(count) {
            let dir = dir.display();
            let before = addresses.len() / 2;
            return Err(format!("{dir} was created with --replicas {before}; use that value, or a new --dir"));
        }
        return Ok(addresses);
    }
    let host = Ipv4Addr::new(127, rand::random(), rand::random(), rand::random_range(2..255));
    let ports: io::Result<Vec<TcpListener>> = (0..count).map(|_| TcpListener::bind((host, 0))).collect();
    let ports = ports.map_err(|error| format!("cannot listen on {host}: {error}"))?;
    let addresses: Vec<String> = endpoints(&ports)?.iter().map(ToString::to_string).collect();
    daemon::files::replace(&file, addresses.join("\n").as_bytes(), 0o644)
        .map_err(|error| format!("cannot write {}: {error}", file.display()))?;
    Ok(addresses)
}
