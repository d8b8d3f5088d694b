//! The members' databases: upgrading an older store, and members that have to fetch a copy.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::{Cluster, Process, can_mount, wait_until, yfs_command};

/// A store written by commit 51de296, with a snapshot followed by log entries.
pub(crate) fn old_store() -> Option<Cluster> {
    can_mount()
        .then(|| Cluster::start_in(unpack("store-51de296"), &["--replicas", "1", "--mounts", "1", "--lease", "1"]))
}

/// Unpacks a fixture into a directory. All fixtures contain the files that [`assert_has_old_files`] expects.
pub(crate) fn unpack(name: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let fixture = format!("{}/tests/fixtures/{name}.tar.xz", env!("CARGO_MANIFEST_DIR"));
    let unpacked = Command::new("tar").args(["-xf", &fixture, "-C"]).arg(dir.path()).status();
    assert!(unpacked.expect("tar runs").success());
    dir
}

/// The same output as `yes`.
pub(crate) fn repeated(line: &str, length: usize) -> Vec<u8> {
    format!("{line}\n").bytes().cycle().take(length).collect()
}

pub(crate) fn assert_has_old_files(cluster: &Cluster) {
    let root = cluster.mount(1);
    let read = |name: &str| fs::read(root.join(name)).expect(name);
    for number in 1..=100 {
        assert!(read(&format!("d/f{number}")) == repeated(&format!("file {number}"), 70 * number));
    }
    assert!(read("numbers") == (1..=60_000).flat_map(|number| format!("{number}\n").into_bytes()).collect::<Vec<_>>());
    let mut large = repeated("large", 2 << 20);
    large[100_000] = b'X';
    assert!(read("large") == large);
    let mut end = [1; 4];
    File::open(root.join("sparse")).and_then(|file| file.read_exact_at(&mut end, (1 << 30) - 1)).expect("read");
    assert_eq!((&end, &*read("last")), (b"\0end", &b"last\n"[..]));
    assert_eq!(fs::read_link(root.join("link")).expect("a link"), Path::new("d/f1"));
    assert_eq!(fs::metadata(root.join("d/e/hard")).expect("it exists").nlink(), 2);
    let mut colour = [0; 4];
    rustix::fs::getxattr(root.join("d/f3"), "user.colour", &mut colour).expect("it exists");
    assert_eq!((&colour, &*cluster.check()), (b"blue", "no errors\n"));
}

fn upgrade(cluster: &Cluster) {
    let expected = "the store now uses the current format, which keeps metadata on disk and lets mounts replay \
                    unsaved changes after an outage\n";
    assert_eq!(cluster.run_yfs(&["upgrade"]), expected);
    wait_until("the database exists", || cluster.dir().join("store-1/state.redb").exists());
}

/// Writes and stores this many files of 12 KiB. They all go through the log.
fn write_files(dir: &Path, count: usize) {
    fs::create_dir(dir).expect("created");
    for number in 0..count {
        fs::write(dir.join(number.to_string()), repeated(&number.to_string(), 12 << 10)).expect("written");
    }
    // This also stores all earlier changes. An `fsync` of the directory would not cover the last file's data.
    File::open(dir.join((count - 1).to_string())).and_then(|file| file.sync_all()).expect("stored");
}

fn assert_has_files(dir: &Path, count: usize) {
    assert_eq!(fs::read_dir(dir).expect("listed").count(), count);
    for number in 0..count {
        assert!(fs::read(dir.join(number.to_string())).expect("read") == repeated(&number.to_string(), 12 << 10));
    }
}

#[test]
fn a_store_written_by_commit_51de296_opens_and_survives_a_stop_during_its_upgrade() {
    let Some(mut cluster) = old_store() else { return };
    assert_has_old_files(&cluster);
    assert_eq!(cluster.status()["format"], 1);
    let database = cluster.dir().join("store-1/state.redb");
    // A directory at the first checkpoint's path stops the member before it has a database or a marker.
    let first = database.with_extension("first");
    cluster.signal("mount 1", Signal::KILL);
    cluster.kill_member(1);
    let mut member = cluster.start_member(1);
    wait_until("the member serves", || cluster.status()["format"] == 1);
    fs::create_dir(&first).expect("created");
    let mut yfs = yfs_command();
    let upgrading = yfs.args(["upgrade", "--store", cluster.addresses().0]).stdout(Stdio::null()).spawn().map(Process);
    wait_until("the member has stopped", || member.0.try_wait().expect("a child").is_some());
    drop(upgrading);
    fs::remove_dir(&first).expect("removed");
    let [dir, saved] = ["store-1", "saved"].map(|name| cluster.dir().join(name));
    fs::rename(&dir, &saved).expect("moved");
    // The command exists only in the log, and the first checkpoint is half written.
    let steps: [&dyn Fn(); 2] = [&|| {}, &|| fs::write(&first, [7; 9000]).expect("written")];
    for step in steps {
        drop(fs::remove_dir_all(&dir));
        assert!(Command::new("cp").arg("-a").args([&saved, &dir]).status().expect("cp runs").success());
        step();
        let _member = cluster.start_member(1);
        wait_until("the member has a database", || cluster.status()["format"] == 2 && database.exists());
        assert_eq!((&cluster.status()["space"]["files"], &*cluster.check()), (&108.into(), "no errors\n"));
    }
    cluster.crash_and_restart(|_| {});
    upgrade(&cluster);
    // After these files, the member releases the part of the log that contains the upgrade.
    write_files(&cluster.mount(1).join("new"), 150);
    cluster.crash_and_restart(|_| {});
    assert_has_old_files(&cluster);
    assert_has_files(&cluster.mount(1).join("new"), 150);

    cluster.kill_member(1);
    fs::remove_file(&database).expect("removed");
    let mut member = cluster.start_member(1);
    assert_eq!(member.0.wait().expect("it ends").code(), Some(2));
    let log = fs::read_to_string(cluster.dir().join("store-1.log")).expect("read");
    assert!(log.contains("state.redb is missing"), "{log}");
    cluster.signal("mount 1", Signal::KILL);
}

#[test]
fn a_store_written_by_commit_6184f6a8_opens_with_its_database() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start_in(unpack("store-6184f6a8"), &["--replicas", "1", "--mounts", "1"]);
    assert_has_old_files(&cluster);
    write_files(&cluster.mount(1).join("new"), 20);
    cluster.crash_and_restart(|_| {});
    assert_has_old_files(&cluster);
    assert_has_files(&cluster.mount(1).join("new"), 20);
    assert_eq!(cluster.run_yfs(&["check", "--data"]), "no errors\n");
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn an_upgrade_that_is_killed_at_any_time_loses_nothing() {
    for delay_ms in (0..60).step_by(6) {
        let Some(mut cluster) = old_store() else { return };
        let mut yfs = yfs_command();
        let upgrading = Process(
            yfs.args(["upgrade", "--store", cluster.addresses().0]).stdout(Stdio::null()).spawn().expect("started"),
        );
        std::thread::sleep(Duration::from_millis(delay_ms));
        cluster.crash_and_restart(|_| drop(upgrading));
        upgrade(&cluster);
        assert_has_old_files(&cluster);
    }
}

#[test]
fn after_a_rolling_restart_a_member_that_is_slightly_behind_copies_no_database() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(&["--mounts", "1"]);
    let log = |id: usize| fs::read_to_string(cluster.dir().join(format!("store-{id}.log"))).expect("read");
    let has_snapshot = |id: usize| {
        let snapshot = cluster.dir().join(format!("store-{id}/snapshot-a"));
        fs::metadata(snapshot).is_ok_and(|file| file.len() > 0)
    };
    let caught_up_count = |id: usize| log(id).matches(" caught up ").count();
    let start = |id: usize| {
        let before = caught_up_count(id);
        let member = cluster.start_member_logging(id, "info");
        wait_until("the member has caught up", || caught_up_count(id) > before);
        member
    };

    // The members take their first snapshot after a sixth of the log, which is about 440 files. On a slow host it takes
    // fewer, because the mount writes more and smaller records.
    write_files(&cluster.mount(1).join("known"), 250);
    cluster.kill_member(3);
    write_files(&cluster.mount(1).join("missed"), 330);
    wait_until("the others have a snapshot", || has_snapshot(1) && has_snapshot(2));
    let _others = [1, 2].map(|id| {
        cluster.kill_member(id);
        start(id)
    });

    let _lagging = start(3);
    assert!(!log(3).contains("copying the database"), "{}", log(3));
    assert!([1, 2].map(log).concat().contains("read the skipped log entries"));
    assert_eq!(cluster.check(), "no errors\n");
    cluster.signal("mount 1", Signal::KILL);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn members_that_are_behind_or_lack_their_database_copy_it_under_load() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(&[]);
    let one = cluster.mount(1);
    let other = cluster.mount(2);
    write_files(&one.join("removed"), 100);
    cluster.kill_member(3);
    fs::remove_dir_all(one.join("removed")).expect("removed");
    write_files(&one.join("missed"), 1500);
    let log = |id: u8| fs::read_to_string(cluster.dir().join(format!("store-{id}.log"))).expect("read");
    let copies = |id: u8| log(id).matches("finished copying the database").count();
    let is_over = AtomicBool::new(false);
    let mut members = Vec::new();
    let rounds = std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let rounds = (0..2000).take_while(|_| !is_over.load(Ordering::Relaxed));
            rounds.map(|round| write_files(&one.join(format!("load-{round}")), 5)).count()
        });
        let killed = cluster.start_member(3);
        wait_until("member 3 begins a copy", || log(3).contains("copying the database from"));
        drop(killed);
        members.push(cluster.start_member(3));
        wait_until("member 3 has a copy", || copies(3) > 0);
        is_over.store(true, Ordering::Relaxed);
        load.join().expect("no write fails")
    });
    // The other members lose their databases one after the other, so in the end, all data has come from member 3.
    for id in [2, 1] {
        cluster.kill_member(id.into());
        write_files(&one.join(format!("without-{id}")), 5);
        fs::remove_file(cluster.dir().join(format!("store-{id}/state.redb"))).expect("removed");
        members.push(cluster.start_member(id.into()));
        wait_until("the member has a copy", || copies(id) > 0);
    }
    drop(members.remove(1));
    assert_has_files(&other.join("missed"), 1500);
    for round in 0..rounds {
        assert_has_files(&other.join(format!("load-{round}")), 5);
    }
    assert!(!other.join("removed").exists());
    assert_eq!(cluster.check(), "no errors\n");
    for mount in ["mount 1", "mount 2"] {
        cluster.signal(mount, Signal::KILL);
    }
}
