//! Operations wait out an outage, and their processes can still be stopped.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::{Cluster, Mount, Process, wait_until};

/// Starts a mount with a grace period, and cuts it off from the store. It has not cached `file`.
fn cut_off(cluster: &Cluster) -> Mount {
    let mount = Mount::start(cluster, "waiting", &["--outage-grace", "10m"]);
    fs::write(cluster.mount(1).join("file"), "text").expect("written");
    mount.link.set_cut(true);
    mount
}

/// Starts a script in a shell that handles SIGUSR1, and returns once it is waiting for the mount. `$1` is the mount's
/// directory.
fn start_waiting_script(mount: &Mount, script: &str) -> Process {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("trap : USR1; echo; {script}"), "sh"]).arg(&mount.dir);
    let mut process = Process(shell.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("sh starts"));
    // Before this line, the process may be waiting on files that it inherited from other tests.
    process.0.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("a line");
    let place = || fs::read_to_string(format!("/proc/{}/wchan", process.0.id())).unwrap_or_default();
    wait_until("the process waits", || ["request_wait_answer", "fuse"].iter().any(|name| place().contains(name)));
    process
}

fn signal(process: &Process, signal: Signal) {
    kill_process(Pid::from_child(&process.0), signal).expect("the process exists");
}

fn wait_for_exit(mut process: Process) -> ExitStatus {
    wait_until("the process has ended", || process.0.try_wait().expect("a child").is_some());
    process.0.wait().expect("a child")
}

#[test]
fn a_fatal_signal_interrupts_a_wait_but_a_handled_one_does_not() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = cut_off(&cluster);
    let handles = start_waiting_script(&mount, r#"exec 3< "$1/file""#);
    signal(&handles, Signal::USR1);
    for fatal in [Signal::TERM, Signal::KILL] {
        let killed = start_waiting_script(&mount, r#"exec 3< "$1/other""#);
        signal(&killed, Signal::USR1);
        signal(&killed, fatal);
        assert_eq!(wait_for_exit(killed).signal(), Some(fatal.as_raw()));
    }
    mount.link.set_cut(false);
    assert!(wait_for_exit(handles).success());
}

#[test]
fn sending_sigterm_to_the_mount_interrupts_waiting_calls() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = cut_off(&cluster);
    let reader = start_waiting_script(&mount, r#"exec cat "$1/file""#);
    mount.signal(Signal::TERM);
    assert_eq!(wait_for_exit(reader).code(), Some(1));
}

#[test]
fn changes_wait_when_the_store_confirms_nothing() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = Mount::start(&cluster, "waiting", &["--outage-grace", "10m"]);
    let mut file = File::create(mount.dir.join("file")).expect("created");
    file.sync_all().expect("stored");
    mount.link.set_cut(true);
    file.write_all(b"1").expect("written");
    std::thread::sleep(Duration::from_secs(2));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| file.write_all(b"2"));
        std::thread::sleep(Duration::from_millis(500));
        let has_waited = !writer.is_finished();
        mount.link.set_cut(false);
        assert!(writer.join().expect("it ends").is_ok() && has_waited);
    });
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_grace_period_outlasts_every_step_timeout_but_does_not_delay_umount() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = cut_off(&cluster);
    let reader = start_waiting_script(&mount, r#"exec cat "$1/file""#);
    let program = cluster.dir().join("umount.yfs");
    std::os::unix::fs::symlink(crate::cluster::program(), &program).expect("linked");
    let umount = Command::new(program).arg(&mount.dir).arg("-l").spawn().map(Process).expect("it starts");
    assert_eq!(wait_for_exit(umount).code(), Some(32));
    std::thread::sleep(Duration::from_secs(10));
    mount.link.set_cut(false);
    assert!(wait_for_exit(reader).success());
}
