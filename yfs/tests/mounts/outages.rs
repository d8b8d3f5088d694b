//! One mount or member cannot block the others.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, XattrFlags, flock, getxattr, removexattr, setxattr};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::Signal;

use crate::cluster::{Cluster, Mount, can_mount, wait_until};
use crate::coherence::with_mounts;
use crate::open_files::{open, set_lock};

#[test]
fn a_mount_that_cannot_reach_the_store_gives_way_to_one_that_can() {
    let Some(cluster) = Cluster::small() else { return };
    let isolated = Mount::start(&cluster, "isolated", &["--errors", "continue"]);
    let mut file = open(&isolated.dir.join("file"));
    file.write_all(b"stored").and_then(|()| file.sync_all()).expect("synced");
    isolated.link.set_cut(true);
    file.write_all(b" and lost").expect("written");
    assert_eq!(fs::read(cluster.mount(1).join("file")).expect("read without a timeout"), b"stored");
    isolated.link.set_cut(false);
    assert_eq!(file.sync_all().map_err(|error| error.raw_os_error()), Err(Some(libc::EIO)));
    assert_eq!(fs::read(isolated.dir.join("file")).expect("the mount works again"), b"stored");
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn during_a_total_store_outage_waits_do_not_accumulate_and_no_change_is_lost() {
    let Some(cluster) = Cluster::small() else { return };
    let [writing, reading] = ["writing", "reading"].map(|name| Mount::start(&cluster, name, &[]));
    let [changed, clean] = ["changed", "clean"].map(|name| open(&writing.dir.join(name)));
    let reader = open(&reading.dir.join("clean"));
    clean.write_all_at(b"text", 0).and_then(|()| clean.sync_all()).expect("synced");
    changed.write_all_at(b"old", 0).and_then(|()| changed.sync_all()).expect("synced");
    for mount in [&writing, &reading] {
        mount.link.set_cut(true);
    }
    changed.write_all_at(b"new", 0).expect("written");
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| reader.read_at(&mut [0; 4], 0).expect_err("the store is down"));
            scope.spawn(|| fs::read(reading.dir.join("changed")).expect_err("the store is down"));
        }
    });
    assert!(began.elapsed() < Duration::from_secs(50), "{:?}", began.elapsed());
    for mount in [&writing, &reading] {
        mount.link.set_cut(false);
    }
    changed.sync_all().expect("nothing was lost");
    assert_eq!(fs::read(reading.dir.join("changed")).expect("read"), b"new");
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_store_that_answers_slowly_is_usable() {
    let Some(cluster) = Cluster::small() else { return };
    let slow = Mount::start(&cluster, "slow", &[]);
    let mut file = open(&slow.dir.join("file"));
    slow.link.set_delay_ms(3500);
    file.write_all(b"text").and_then(|()| file.sync_all()).expect("synced");
}

#[test]
fn a_mount_that_is_stopped_without_the_store_is_recovered() {
    let Some(cluster) = Cluster::small() else { return };
    let mut stopped = Mount::start(&cluster, "stopped", &[]);
    let [holder, waiter] = [&stopped.dir, &cluster.mount(1)].map(|dir| open(&dir.join("file")));
    flock(&holder, FlockOperation::LockExclusive).expect("locked");
    assert_eq!(flock(&waiter, FlockOperation::NonBlockingLockExclusive), Err(Errno::AGAIN));
    // The inode's lock returns to the holder's mount, so that its close needs no request.
    flock(&holder, FlockOperation::LockExclusive).and_then(|()| rustix::fs::fsync(&holder)).expect("synced");
    stopped.link.set_cut(true);
    drop(holder);
    stopped.signal(Signal::TERM);
    wait_until("the lock is free", || flock(&waiter, FlockOperation::NonBlockingLockExclusive).is_ok());
    assert!(stopped.process.wait().expect("it ends").success(), "no change was lost");
    assert_eq!(cluster.process_at(&stopped.dir), None);
}

#[test]
fn unlocks_cannot_split_a_lock_into_more_ranges_than_the_store_accepts() {
    with_mounts("ranges", |mounts| {
        let [holder, other] = mounts.each_ref().map(|mount| open(&mount.join("file")));
        set_lock(&holder, libc::F_WRLCK, 0, 0).expect("locked");
        let refused = (1..=3300).find_map(|byte| Some((byte, set_lock(&holder, libc::F_UNLCK, 2 * byte, 1).err()?)));
        assert_eq!(refused, Some((1000, Errno::NOLCK)));
        set_lock(&holder, libc::F_UNLCK, 0, 0).expect("unlocked");
        set_lock(&other, libc::F_WRLCK, 0, 0).expect("locked");
    });
}

/// An in-memory file system, which is unmounted on drop.
struct Disk(PathBuf);

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(&self.0, UnmountFlags::DETACH).unwrap_or_default();
    }
}

#[test]
fn a_full_member_does_not_block_writes_and_removes_extents_before_copying() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::without_bucket(&["--mounts", "1"]);
    let disk = Disk(cluster.dir().join("store-3/extents"));
    // A member keeps 512 MiB free, so this disk has room for one of the two files.
    cluster.crash_and_restart(|_| {
        fs::create_dir_all(&disk.0).expect("created");
        mount("none", &disk.0, "tmpfs", MountFlags::empty(), c"size=516m").expect("mounted");
    });
    let write = |byte: u8| {
        let mut file = File::create(cluster.mount(1).join("file")).expect("created");
        file.write_all(&vec![byte; 3 << 20]).and_then(|()| file.sync_all()).expect("stored");
    };
    let is_complete = || !cluster.extents(1).is_empty() && cluster.extents(1) == cluster.extents(3);
    write(1);
    wait_until("the third member has the file", is_complete);
    let first = cluster.extents(3);
    cluster.signal("store 3", Signal::STOP);
    write(2);
    cluster.signal("store 3", Signal::CONT);
    wait_until("the third member has the new file", || is_complete() && cluster.extents(3).is_disjoint(&first));
}

#[test]
fn an_extended_attribute_can_be_removed_from_a_full_store() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::without_bucket(&["--replicas", "1", "--mounts", "1"]);
    let file = cluster.mount(1).join("file");
    let set = || setxattr(&file, "user.colour", b"red", XattrFlags::empty());
    let sync = || File::open(&file).and_then(|file| file.sync_all()).expect("stored");
    File::create(&file).expect("created");
    set().expect("set");
    sync();

    // A mount keeps 1 GiB of a member's disk free, so this disk counts as full.
    let disk = Disk(cluster.dir().join("store-1/extents"));
    cluster.crash_and_restart(|_| {
        mount("none", &disk.0, "tmpfs", MountFlags::empty(), c"size=516m").expect("mounted");
    });
    wait_until("the store is full", || set() == Err(Errno::NOSPC));

    assert_eq!(removexattr(&file, "user.colour"), Ok(()));
    sync();
    assert_eq!(getxattr(&file, "user.colour", &mut [0; 8]), Err(Errno::NODATA));
}
