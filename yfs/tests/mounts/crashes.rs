//! Mount and server crashes.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::{Cluster, Mount, can_mount, wait_until, yfs_command};

/// Starts a single-replica store with two mounts that have a one-second lease. Returns `None` without permission to
/// mount.
fn with_short_lease() -> Option<(Cluster, [PathBuf; 2])> {
    can_mount().then(|| {
        let cluster = Cluster::start(&["--replicas", "1", "--lease", "1"]);
        let mounts = [1, 2].map(|number| cluster.mount(number));
        (cluster, mounts)
    })
}

#[test]
fn a_dead_mounts_files_are_unlocked_after_its_lease_expires_and_keep_their_synced_data() {
    let Some((cluster, [dead, living])) = with_short_lease() else { return };
    fs::write(living.join("other"), "before").expect("written");
    let mut file = File::create(dead.join("file")).expect("created");
    file.write_all(b"synced").expect("written");
    file.sync_all().expect("synced");
    cluster.signal("mount 1", Signal::KILL);
    fs::write(living.join("other"), "meanwhile").expect("files of other mounts stay available");
    wait_until("the file is available", || fs::read(living.join("file")).is_ok_and(|data| data == b"synced"));
    fs::write(living.join("file"), "changed").expect("written");
    assert_eq!(cluster.check(), "no errors\n");
}

#[test]
fn recovering_a_mount_does_not_repeat_its_unlink() {
    // Recovery is done by the oldest session, which belongs to the cluster's own mount.
    let Some(cluster) = Cluster::small() else { return };
    let dead = Mount::start(&cluster, "dead", &["--lease", "2"]);
    let living = Mount::start(&cluster, "living", &[]);
    fs::create_dir(dead.dir.join("d")).and_then(|()| fs::write(dead.dir.join("d/f"), "old")).expect("written");
    fs::remove_file(dead.dir.join("d/f")).expect("removed");
    fs::write(living.dir.join("d/f"), "new").expect("written");
    let dir = dead.dir.clone();
    drop(dead);
    wait_until("the mount is recovered", || cluster.process_at(&dir).is_none());
    for mount in [&cluster.mount(1), &living.dir] {
        assert_eq!(fs::read_to_string(mount.join("d/f")).expect("read"), "new");
    }
    assert_eq!(cluster.check(), "no errors\n");
}

#[test]
fn a_mount_that_was_paused_for_longer_than_its_lease_changes_nothing() {
    let Some((cluster, [paused, living])) = with_short_lease() else { return };
    fs::write(living.join("file"), "before").expect("written");
    // This change exists only in the first mount's memory when it is paused.
    fs::write(paused.join("file"), "late").expect("written");
    cluster.signal("mount 1", Signal::STOP);
    fs::write(living.join("file"), "after").expect("the lock is free after the lease");
    cluster.signal("mount 1", Signal::CONT);
    sleep(Duration::from_secs(1));
    assert_eq!(fs::read_to_string(living.join("file")).expect("read"), "after");
    wait_until("the mount works again", || {
        yfs_command().args(["losses", "--acknowledge"]).arg(&paused).output().expect("yfs runs");
        fs::read(paused.join("file")).is_ok_and(|data| data == b"after")
    });
    assert_eq!(cluster.check(), "no errors\n");
}

#[test]
fn applications_can_read_while_their_mount_loses_its_session() {
    let Some((cluster, [paused, living])) = with_short_lease() else { return };
    let is_over = AtomicBool::new(false);
    let repeat = |act: &dyn Fn()| {
        while !is_over.load(Ordering::Relaxed) {
            act();
        }
    };
    fs::write(living.join("file"), "").expect("written");
    std::thread::scope(|scope| {
        // These writes force the paused mount to keep querying the store.
        scope.spawn(|| repeat(&|| fs::write(living.join("file"), "text").expect("written")));
        for _ in 0..4 {
            scope.spawn(|| repeat(&|| drop(fs::read(paused.join("file")).expect("read"))));
        }
        for _ in 0..4 {
            sleep(Duration::from_millis(300));
            cluster.signal("mount 1", Signal::STOP);
            sleep(Duration::from_millis(1500));
            cluster.signal("mount 1", Signal::CONT);
        }
        is_over.store(true, Ordering::Relaxed);
    });
}

#[test]
fn the_file_system_survives_the_crash_of_any_server() {
    if !can_mount() {
        return;
    }
    for server in ["locks 1", "store 1", "store 2"].into_iter().take(test_size::short_or_long(2, 3)) {
        let cluster = Cluster::start(&[]);
        let mounts = [1, 2].map(|number| cluster.mount(number));
        let write = |round: usize| {
            fs::write(mounts[round % 2].join("file"), round.to_string()).expect("written");
            let read = fs::read_to_string(mounts[(round + 1) % 2].join("file")).expect("read");
            assert_eq!(read, round.to_string());
        };
        for round in 0..10 {
            write(round);
        }
        cluster.signal(server, Signal::KILL);
        for round in 10..30 {
            write(round);
        }
        assert_eq!(cluster.check(), "no errors\n");
    }
}

#[test]
fn a_call_interrupted_by_a_store_crash_leaves_no_raw_line_in_the_log() {
    let Some(cluster) = Cluster::small() else { return };
    let file = File::create(cluster.mount(1).join("file")).expect("created");
    cluster.signal("store 1", Signal::STOP);
    let synced = std::thread::spawn(move || (&file).write_all(b"text").and_then(|()| file.sync_all()));
    // The test also passes if the mount has not sent its call yet.
    sleep(Duration::from_millis(500));
    cluster.kill_member(1);
    let _member = cluster.start_member(1);
    synced.join().expect("it ends").expect("synced");
    let log = fs::read_to_string(cluster.dir().join("mount-1.log")).expect("read");
    assert!(!log.contains("RPC{") && !log.contains("tarpc"), "{log}");
    // The mount needs the store in order to stop.
    drop(cluster);
}

#[test]
fn synced_files_survive_the_crash_of_everything_and_the_loss_of_a_member() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(&[]);
    let data: Vec<u8> = (0..3_000_000_u32).flat_map(u32::to_le_bytes).collect();
    for name in ["large", "removed"] {
        let mut file = File::create(cluster.mount(1).join(name)).expect("created");
        file.write_all(&data).expect("written");
        file.sync_all().expect("synced");
    }
    cluster.crash_and_restart(|dir| fs::remove_dir_all(dir.join("store-3")).expect("the disk of a member is lost"));
    assert!(fs::read(cluster.mount(2).join("large")).expect("read") == data);
    fs::remove_file(cluster.mount(2).join("removed")).expect("removed");
    let extents = |member| cluster.extents(member);
    wait_until("all members have the extents of one file", || {
        let first = extents(1);
        let bytes: u64 = first.iter().map(|(_, bytes)| bytes).sum();
        cluster.has_bucket()
            || bytes < 2 * data.len() as u64 && !first.is_empty() && first == extents(2) && first == extents(3)
    });
    assert_eq!(cluster.check(), "no errors\n");
}
