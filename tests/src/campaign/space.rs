//! The namespaces that give the campaign its own network, mounts and processes.
//!
//! The whole campaign runs as the first process of a PID namespace. When it exits for any reason, the kernel kills all
//! its processes and removes its interfaces and mounts. Only files in the temporary directory can be left behind after
//! `kill -9`.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::geteuid;
use tokio_tun::Tun;

use crate::lab::{Checked, Failure, has_shared_memory};

/// The environment variable that is set to `PROBING` or `RUNNING` inside the namespaces.
const INSIDE_VARIABLE: &str = "PLUMERIA_CAMPAIGN_INSIDE";
const PROBING: &str = "probe";
const RUNNING: &str = "run";

/// The features that the namespaces support.
#[derive(Clone, Copy, Debug)]
pub struct NamespaceFeatures {
    /// Processes can have clocks with a constant offset from the machine's.
    pub has_clock_offsets: bool,
    /// A file can be mounted as a disk.
    pub has_loop_devices: bool,
}

impl NamespaceFeatures {
    /// The missing features, each with the reason.
    pub fn missing(self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.has_clock_offsets, "clocks that differ between members: time namespaces cannot be made here"),
            (
                self.has_loop_devices,
                "disks with a file system of their own: there is no /dev/loop-control, or no mkfs.ext4",
            ),
            (has_shared_memory(), "logs in shared memory (ring): there is no /dev/shm"),
        ];
        all.into_iter().filter(|(is_there, _)| !is_there).map(|(_, what)| what)
    }
}

/// Result of [`enter`].
#[derive(Debug)]
pub enum Entered {
    /// The process runs inside the namespaces.
    Inside(NamespaceFeatures),
    /// Namespaces are unavailable, for the given reason.
    Impossible(String),
}

/// Restarts this process inside new namespaces if possible. Must be the first call in `main`.
pub fn enter() -> Entered {
    match std::env::var(INSIDE_VARIABLE).as_deref() {
        Ok(PROBING) => match prepare_namespaces() {
            Ok(_) => std::process::exit(0),
            Err(failure) => {
                eprintln!("{failure}");
                std::process::exit(1);
            }
        },
        Ok(_) => prepare_namespaces().map_or_else(|failure| Entered::Impossible(failure.to_string()), Entered::Inside),
        Err(_) => Entered::Impossible(reexec_in_namespaces()),
    }
}

/// Re-executes this binary inside the namespaces. Returns only on failure, with the reason.
fn reexec_in_namespaces() -> String {
    let again = |what: &str| -> std::io::Result<Command> {
        let mut command = Command::new("unshare");
        if !geteuid().is_root() {
            command.args(["--user", "--map-root-user"]);
        }
        command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]);
        command.arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).env(INSIDE_VARIABLE, what);
        Ok(command)
    };
    let probed = again(PROBING).and_then(|mut probe| probe.stdin(Stdio::null()).output());
    match probed {
        Ok(output) if output.status.success() => match again(RUNNING) {
            Ok(mut command) => format!("unshare: {}", command.exec()),
            Err(error) => error.to_string(),
        },
        Ok(output) => {
            let words = String::from_utf8_lossy(&output.stderr);
            words.lines().last().unwrap_or("unshare fails without a reason").to_owned()
        }
        Err(error) => format!("unshare: {error}"),
    }
}

/// Prepares the new namespaces and detects their features.
fn prepare_namespaces() -> Checked<NamespaceFeatures> {
    run("mount", &["-t", "tmpfs", "none", "/run"])?;
    if has_shared_memory() {
        run("mount", &["-t", "tmpfs", "none", "/dev/shm"])?;
    }
    run("ip", &["link", "set", "lo", "up"])?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let tried = runtime.block_on(async { Tun::builder().name("trial").build() });
    drop(tried.map_err(|error| Failure::Wrong(format!("/dev/net/tun: {error}")))?);
    let clocks = run("unshare", &["--time", "--boottime", "1000", "--monotonic", "1000", "true"]).is_ok();
    let loops = Path::new("/dev/loop-control").exists() && run("mkfs.ext4", &["-V"]).is_ok();
    Ok(NamespaceFeatures { has_clock_offsets: clocks, has_loop_devices: loops })
}

/// Moves an interface with this address into a new network namespace.
pub(crate) fn move_into_namespace(name: &str, interface: &str, address: &str) -> Checked<()> {
    run("ip", &["netns", "add", name])?;
    run("ip", &["link", "set", interface, "netns", name])?;
    run("ip", &["-n", name, "addr", "add", address, "dev", interface])?;
    run("ip", &["-n", name, "link", "set", interface, "up"])?;
    run("ip", &["-n", name, "link", "set", "lo", "up"])
}

/// The command-line prefix that runs a command in a network namespace.
pub(crate) fn command_prefix(name: &str) -> Vec<String> {
    ["nsenter".to_owned(), format!("--net=/run/netns/{name}"), "--".to_owned()].into()
}

/// A further command-line prefix, which makes the process see an uptime that is this many seconds longer.
pub(crate) fn uptime_offset_prefix(seconds: u64) -> Vec<String> {
    let seconds = seconds.to_string();
    ["unshare", "--time", "--boottime", &seconds, "--monotonic", &seconds, "--"].map(str::to_owned).into()
}

/// A further command-line prefix, which makes the process see a machine that was suspended for this many seconds.
pub(crate) fn suspend_offset_prefix(seconds: u64) -> Vec<String> {
    ["unshare", "--time", "--boottime", &seconds.to_string(), "--"].map(str::to_owned).into()
}

/// Mounts a disk of this size on a directory, backed by an image file if `durable` and by memory otherwise.
pub(crate) fn mount_disk(at: &Path, size_mib: u64, durable: bool) -> Checked<()> {
    let size = format!("{size_mib}M");
    let at_text = at.display().to_string();
    if !durable {
        return run("mount", &["-t", "tmpfs", "-o", &format!("size={size}"), "none", &at_text]);
    }
    let image = format!("{at_text}.image");
    std::fs::File::create(&image)?.set_len(size_mib << 20)?;
    run("mkfs.ext4", &["-q", "-F", "-m", "0", &image])?;
    run("mount", &["-o", "loop", &image, &at_text])
}

/// Unmounts the disk on this directory.
pub(crate) fn unmount_disk(at: &Path) -> Checked<()> {
    run("umount", &["-l", &at.display().to_string()])
}

fn run(program: &str, arguments: &[&str]) -> Checked<()> {
    let failed = |why: &str| Failure::Wrong(format!("{program} {}: {}", arguments.join(" "), why.trim()));
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if output.status.success() { Ok(()) } else { Err(failed(&String::from_utf8_lossy(&output.stderr))) }
}
