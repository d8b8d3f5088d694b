//! A mount that starts before its servers. The `/etc/fstab` entry is tested in `tests/hosts/test_yfs.py`.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use test_size::short_or_long;

use crate::cluster::{Cluster, Process, program, wait_until};

/// Runs `mount.yfs` on the directory while the lock server is paused, waits until it is mounted, and then unmounts it.
fn mount_before_the_lock_server(cluster: &Cluster, mut helper: Command, dir: &Path, absence: Duration) {
    let output = cluster.dir().join("helper.log");
    cluster.signal("locks 1", Signal::STOP);
    helper.arg(cluster.source()).arg(dir).arg("-o").arg(format!("at-boot,log={}/boot.log", cluster.dir().display()));
    helper.env("YFS_BUCKET_CREDENTIALS", crate::bucket::CREDENTIALS).stdin(Stdio::null());
    let mut helper = Process(helper.stderr(File::create(&output).expect("created")).spawn().expect("it starts"));
    let names_it = |text: String| text.contains("is waiting") && text.contains(cluster.addresses().1);
    wait_until("the helper names the lock server", || fs::read_to_string(&output).is_ok_and(names_it));
    let has_local_files = fs::read_dir(dir).expect("listed").next().is_some();
    assert_eq!(fs::read_to_string(&output).expect("read").contains("is not empty"), has_local_files);
    let early = fs::write(dir.join("early"), "");
    std::thread::sleep(absence);
    cluster.signal("locks 1", Signal::CONT);
    assert!(helper.0.wait().expect("it ends").success());
    let late = fs::write(dir.join("late"), "");
    unmount(dir, UnmountFlags::empty()).expect("unmounted");
    let log = fs::metadata(cluster.dir().join("boot.log")).expect("it exists");
    assert_eq!(log.permissions().mode() & 0o077, 0, "only root can read the log");
    assert!(early.is_err() && late.is_ok() && cluster.mount(1).join("late").exists());
}

#[test]
fn a_mount_at_boot_waits_for_its_servers_and_no_file_is_created_below_it() {
    let Some(cluster) = Cluster::small() else { return };
    let dir = cluster.dir().join("boot");
    fs::create_dir_all(dir.join("local")).expect("created");
    let local = File::open(&dir).expect("opened");
    let Ok(flags) = ioctl_getflags(&local) else { return test_size::skip("the file system has no immutable flag") };
    let mut helper = Command::new(program());
    helper.arg0("mount.yfs");
    // Without `at-boot`, a mount gives up after 60 seconds.
    mount_before_the_lock_server(&cluster, helper, &dir, Duration::from_secs(short_or_long(0, 75)));
    let after_unmount = fs::write(dir.join("file"), "");
    ioctl_setflags(&local, flags - IFlags::IMMUTABLE).expect("set");
    assert!(after_unmount.is_err());
}

#[test]
fn a_directory_that_cannot_be_made_immutable_is_covered_during_the_wait() {
    let Some(cluster) = Cluster::small() else { return };
    if Command::new("setpriv").arg("--version").output().is_err() {
        return test_size::skip("setpriv is missing");
    }
    let [dir, link] = ["boot", "mount.yfs"].map(|name| cluster.dir().join(name));
    fs::create_dir(&dir).expect("created");
    std::os::unix::fs::symlink(program(), &link).expect("linked");
    let mut helper = Command::new("setpriv");
    helper.args(["--bounding-set=-linux_immutable", "--inh-caps=-linux_immutable"]).arg(link);
    mount_before_the_lock_server(&cluster, helper, &dir, Duration::ZERO);
    fs::remove_dir(&dir).expect("the directory is empty, and the cover is gone");
}
