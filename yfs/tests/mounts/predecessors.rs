//! Processes that held file locks on a dead mount, and then reach the next mount at the same directory.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;

use crate::cluster::{Cluster, Mount, Process, wait_until};
use crate::python::Python;
use crate::replays::{error_code, losses, sync};

fn start(cluster: &Cluster, arguments: &[&str]) -> Mount {
    Mount::start(cluster, "host", &[&["--lease", "2"], arguments].concat())
}

/// Kills a mount, unmounts it lazily, and mounts again.
fn crash_and_mount(cluster: &Cluster, mount: Mount, arguments: &[&str]) -> Mount {
    sync(&mount);
    drop(mount);
    start(cluster, arguments)
}

/// Starts a job under `flock` that reads the counter, and adds `amount` once its input is closed.
fn start_job(dir: &Path, amount: u32) -> Process {
    let script = format!("count=$(cat $0/counter); echo; read line; echo $((count + {amount})) > $0/counter");
    let mut command = Command::new("flock");
    command.arg(dir.join("lockfile")).args(["sh", "-c", &script]).arg(dir);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut job = Process(command.spawn().expect("started"));
    job.0.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it has read the counter");
    job
}

fn succeeds(mut job: Process) -> bool {
    job.0.wait().expect("it ends").success()
}

/// Starts a process that has `lockfile` open as `file`, and runs a line in it.
fn start_holder(dir: &Path, line: &str) -> Option<Python> {
    let mut python = Python::start()?;
    let open = format!("path = {:?}; file = os.open(path, os.O_RDWR | os.O_CREAT)", dir.join("lockfile"));
    assert_eq!(python.run(&format!("import struct; from fcntl import *; {open}; {line}")), 0, "{line}");
    Some(python)
}

/// Changes a file through its path.
const WRITE: &str = "os.close(os.open(path + '.data', os.O_WRONLY | os.O_CREAT | os.O_TRUNC))";

fn change(mount: &Mount) -> Option<i32> {
    error_code(fs::write(mount.dir.join("other"), ""))
}

#[test]
fn a_job_under_flock_cannot_overwrite_the_next_holder_after_its_mount_was_killed_or_stopped() {
    for signal in [Signal::KILL, Signal::TERM] {
        let Some(cluster) = Cluster::small() else { return };
        let mut mount = start(&cluster, &[]);
        fs::write(mount.dir.join("counter"), "100\n").expect("written");
        let late = start_job(&mount.dir, 1);
        sync(&mount);
        mount.signal(signal);
        mount.process.wait().expect("it ends");
        drop(mount);
        // The loss also survives an intermediate mount.
        drop(start(&cluster, &[]));
        let mount = start(&cluster, &[]);

        assert!(succeeds(start_job(&cluster.mount(1), 10)));
        let listed = losses(&mount.dir, &[]);
        assert!(!succeeds(late), "{signal:?}");
        assert_eq!(listed, (Some(1), "/lockfile\n".into()));
        wait_until("the mount accepts changes", || change(&mount).is_none());
        assert!(succeeds(start_job(&mount.dir, 1)));
        assert_eq!(fs::read_to_string(mount.dir.join("counter")).expect("read"), "111\n");
        assert_eq!(losses(&mount.dir, &[]), (Some(0), String::new()));
    }
}

#[test]
fn an_inherited_flock_stays_with_a_child_of_its_holder_until_it_is_acknowledged() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let child = "import subprocess; child = subprocess.Popen('cat', stdin=subprocess.PIPE, pass_fds=[file])";
    let Some(_holder) = start_holder(&mount.dir, &format!("flock(file, LOCK_EX); {child}; os.close(file)")) else {
        return;
    };
    let mount = crash_and_mount(&cluster, mount, &[]);
    assert_eq!(change(&mount), Some(libc::EROFS));
    assert_eq!(losses(&mount.dir, &["--acknowledge"]), (Some(0), "/lockfile\n".into()));
    assert_eq!(change(&mount), None);
}

#[test]
fn an_fcntl_write_lock_holder_cannot_use_the_next_mount_until_it_closes_the_file() {
    for lock in ["lockf(file, LOCK_EX)", "fcntl(file, F_OFD_SETLK, struct.pack('hhqqq', F_WRLCK, 0, 0, 0, 0))"] {
        let Some(cluster) = Cluster::small() else { return };
        let mount = start(&cluster, &[]);
        let Some(mut holder) = start_holder(&mount.dir, lock) else { return };
        let mount = crash_and_mount(&cluster, mount, &[]);
        assert_eq!((holder.run(WRITE), change(&mount)), (libc::EIO, None), "{lock}");
        assert_eq!(holder.run("os.close(file)"), libc::ENOTCONN);
        wait_until("the process can use the mount", || holder.run(WRITE) == 0);
    }
}

#[test]
fn processes_without_a_write_lock_on_the_crashed_mount_can_use_the_next_one() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let mut processes = Vec::new();
    let lines = [
        "os.chdir(os.path.dirname(path))",
        "flock(file, LOCK_SH); lockf(file, LOCK_SH)",
        "flock(file, LOCK_EX); flock(file, LOCK_UN); lockf(file, LOCK_EX); lockf(file, LOCK_UN)",
        "flock(file, LOCK_EX); flock(file, LOCK_SH); lockf(file, LOCK_EX); lockf(file, LOCK_SH)",
        "lockf(file, LOCK_EX); os.close(os.dup(file))",
        "flock(file, LOCK_EX); os.unlink(path)",
    ];
    for (number, line) in lines.into_iter().enumerate() {
        let dir = mount.dir.join(number.to_string());
        fs::create_dir(&dir).expect("created");
        let Some(process) = start_holder(&dir, line) else { return };
        processes.push(process);
    }
    // The operator stops this job in time, while the other processes keep the old connection open.
    let job = start_holder(&mount.dir, "flock(file, LOCK_EX)");
    sync(&mount);
    drop((mount, job));

    let mount = start(&cluster, &[]);
    for (process, line) in processes.iter_mut().zip(lines) {
        assert_eq!(process.run(WRITE), 0, "{line}");
    }
    assert_eq!(losses(&mount.dir, &[]), (Some(0), String::new()));
}

#[test]
fn a_lock_on_a_lazily_unmounted_mount_does_not_block_changes_until_that_mount_dies() {
    let Some(cluster) = Cluster::small() else { return };
    let old = start(&cluster, &[]);
    let Some(mut holder) = start_holder(&old.dir, "flock(file, LOCK_EX)") else { return };
    unmount(&old.dir, UnmountFlags::DETACH).expect("unmounted");
    let mount = start(&cluster, &[]);
    assert_eq!(holder.run(WRITE), 0);
    old.signal(Signal::KILL);
    wait_until("the mount rejects changes", || change(&mount) == Some(libc::EROFS));
}
