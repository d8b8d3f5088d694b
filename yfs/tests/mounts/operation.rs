//! Membership changes, backup and restore.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::Signal;

use crate::bucket::store;
use crate::cluster::{Cluster, Process, can_mount, wait_until, yfs_command};
use crate::space::random_bytes;

const SIZE: u64 = 1_500_000;

/// A free address on the cluster's own loopback address.
fn new_address(cluster: &Cluster) -> String {
    let host = cluster.addresses().0.split(':').next().expect("a host");
    TcpListener::bind((host, 0)).and_then(|port| port.local_addr()).expect("a port").to_string()
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn all_members_can_be_replaced_while_the_file_system_is_mounted() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(&["--replicas", "1"]);
    let [second, third, fourth, moved] = [(); 4].map(|()| new_address(&cluster));
    let all = format!("1={},2={second},3={third}", cluster.addresses().0);
    let write =
        |number: u64| store(&cluster.mount(1).join(number.to_string()), &random_bytes(number, SIZE)).expect("stored");
    let ask = |store: &str, arguments: &[&str]| {
        let output = yfs_command().args(arguments).args(["--store", store]).output().expect("yfs runs");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let change = |store: &str, arguments: &[&str], expected: &str| {
        let members = [&["members"], arguments].concat();
        // A change has to wait for the previous one.
        wait_until(expected, || {
            Some(ask(store, &members)).inspect(|line| eprint!("{line}")).is_some_and(|line| line.contains(expected))
        });
    };
    let first = cluster.addresses().0;
    write(0);
    change(first, &["add", "2", &second], "start it there");
    change(first, &["remove", "1"], "member 2 is not responding");
    write(1);
    let _second = cluster.start_member_of(2, &format!("1={first},2={second}"));
    change(first, &["add", "3", &third], "start it there");
    let lost = cluster.start_member_of(3, &all);
    write(2);
    change(first, &["add", "4", &fourth], "start it there");
    let _fourth = cluster.start_member_of(4, &format!("{all},4={fourth}"));
    change(first, &["remove", "1"], "removed member 1");
    write(3);
    assert!(ask(&second, &["members", "replace", "3", &moved]).contains("is still running"));
    drop(lost);
    fs::remove_dir_all(cluster.dir().join("store-3")).expect("the host is lost");
    change(&second, &["replace", "3", &fourth], "member 4 already has the address");
    change(&second, &["replace", "3", &moved], "start it there");
    change(&second, &["replace", "3", &moved], "nothing changed");
    let _moved = cluster.start_member_of(3, &format!("2={second},3={moved},4={fourth}"));
    write(4);
    change(&second, &["remove", "2"], "removed member 2");
    write(5);
    for number in 0..6 {
        assert!(fs::read(cluster.mount(2).join(number.to_string())).expect("read") == random_bytes(number, SIZE));
    }
    assert!(ask(&moved, &["check", "--data"]).starts_with("no errors"));
    for mount in ["mount 1", "mount 2"] {
        cluster.signal(mount, Signal::KILL);
    }
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_mount_keeps_the_store_if_its_only_member_is_removed_as_early_as_possible() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(&["--replicas", "1", "--mounts", "1"]);
    let second = new_address(&cluster);
    wait_until("it is added", || cluster.run_yfs(&["members", "add", "2", &second]).contains("start it there"));
    let _second = cluster.start_member_of(2, &format!("1={},2={second}", cluster.addresses().0));
    wait_until("the first is removed", || cluster.run_yfs(&["members", "remove", "1"]).contains("removed member 1"));
    store(&cluster.mount(1).join("file"), &random_bytes(0, SIZE)).expect("stored");
    cluster.signal("mount 1", Signal::KILL);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_backup_taken_under_load_restores_a_point_in_time_state() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(&["--replicas", "1", "--mounts", "1"]);
    let root = cluster.mount(1);
    let backup = cluster.dir().join("backup");
    let back_up = || cluster.run_yfs(&["backup", &backup.to_string_lossy()]);
    store(&root.join("kept"), &random_bytes(0, SIZE))
        .and_then(|()| store(&root.join("0"), &random_bytes(0, SIZE)))
        .expect("stored");
    let unnamed = File::create(root.join("unnamed")).expect("created");
    fs::remove_file(root.join("unnamed")).and_then(|()| unnamed.sync_all()).expect("removed");
    assert!(cluster.run_yfs(&["backup", &cluster.dir().to_string_lossy()]).contains("is not empty"));
    let is_over = AtomicBool::new(false);
    let lines = std::thread::scope(|scope| {
        // At any moment, the file with the lowest number is complete.
        scope.spawn(|| {
            for number in (1..200).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                store(&root.join(number.to_string()), &random_bytes(number, SIZE)).expect("stored");
                fs::remove_file(root.join((number - 1).to_string())).expect("removed");
            }
        });
        let lines = [(); 3].map(|()| back_up());
        is_over.store(true, Ordering::Relaxed);
        lines
    });
    assert!(lines.iter().all(|line| line.starts_with("saved ")), "{lines:?}");
    drop(unnamed);
    wait_until("extents are deleted again", || cluster.stored_bytes() < 2 * SIZE + SIZE / 10);

    let dir = tempfile::tempdir().expect("a directory");
    let addresses = [(); 2].map(|()| new_address(&cluster));
    fs::write(dir.path().join("addresses"), addresses.join("\n")).expect("written");
    let restore = |name: &str| {
        let mut yfs = yfs_command();
        yfs.arg("restore").arg(&backup).args([
            "--id=1",
            "--log-mib=8",
            "--allow-volatile=true",
            "--cluster",
            &format!("1={}", addresses[1]),
        ]);
        let output = yfs.arg("--data-dir").arg(dir.path().join(name)).output().expect("yfs runs");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let line = restore("store-1");
    assert!(line.starts_with("restored "), "{line}");
    // The restored store replaces the old one, whose mount is still running.
    let open = File::create(root.join("late")).expect("created");
    cluster.kill_member(1);
    let member = cluster.dir().join("store-1");
    fs::remove_dir_all(&member).and_then(|()| fs::rename(dir.path().join("store-1"), &member)).expect("moved");
    let member = cluster.start_member(1);
    open.write_all_at(b"late", 0).unwrap_or_default();
    let log = || fs::read_to_string(cluster.dir().join("mount-1.log")).expect("read");
    wait_until("the old mount is refused", || log().contains("contains a different file system"));
    assert_eq!((&cluster.status()["mounts"], &*cluster.check()), (&serde_json::json!([]), "no errors\n"));
    cluster.signal("mount 1", Signal::KILL);
    drop((open, member));

    let line = restore("store-1");
    assert!(line.starts_with("restored "), "{line}");
    assert!(restore("store-1").contains("is not empty"));

    let restored = Cluster::start_in(dir, &["--replicas", "1", "--mounts", "1"]);
    let names: Vec<_> =
        fs::read_dir(restored.mount(1)).expect("listed").flatten().map(|file| file.file_name()).collect();
    let lowest: u64 = names.iter().filter_map(|name| name.to_str()?.parse().ok()).min().expect("a file");
    assert!(fs::read(restored.mount(1).join(lowest.to_string())).expect("read") == random_bytes(lowest, SIZE));
    assert!(fs::read(restored.mount(1).join("kept")).expect("read") == random_bytes(0, SIZE));
    assert_eq!(restored.status()["space"]["files"], names.len() + 1, "the file without a name is gone");
    store(&restored.mount(1).join("kept"), &random_bytes(1, SIZE)).expect("it can be changed");
    assert_eq!(restored.run_yfs(&["check", "--data"]), "no errors\n");
    assert!(restored.run_yfs(&["backup", &backup.to_string_lossy()]).contains("a backup of another file system"));
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_store_with_a_witness_keeps_format_1_and_the_witness_deletes_unused_extents() {
    if !can_mount() {
        return;
    }
    // Only this cluster's lock server is used.
    let cluster = Cluster::without_bucket(&["--replicas", "1", "--mounts", "1"]);
    let [a, b, c] = [(); 3].map(|()| new_address(&cluster));
    let _members = [4, 5, 6].map(|id| cluster.start_member_of(id, &format!("4={a},5={b},6={c}/witness")));
    let members = format!("{a},{b},{c}");
    let dir = cluster.dir().join("other");
    fs::create_dir(&dir).expect("created");
    let mut yfs = yfs_command();
    yfs.args(["mount", "--locks", cluster.addresses().1, "--store", &members]).arg(&dir).stderr(Stdio::null());
    let mut mount = Process(yfs.spawn().expect("yfs starts"));
    wait_until("it is mounted", || rustix::fs::statfs(&dir).is_ok_and(|found| found.f_type == libc::FUSE_SUPER_MAGIC));
    let upgrade = yfs_command().args(["upgrade", "--store", &members]).output().expect("yfs runs");
    assert!(String::from_utf8_lossy(&upgrade.stderr).contains("member 6 is a witness"));
    store(&dir.join("kept"), &random_bytes(0, SIZE)).expect("stored");
    let kept = cluster.extents(4).union(&cluster.extents(5)).count();
    store(&dir.join("removed"), &random_bytes(1, 4 * SIZE)).expect("stored");
    wait_until("the witness has extents", || cluster.extents(6).len() > kept);
    fs::remove_file(dir.join("removed")).expect("removed");
    wait_until("it has only needed ones", || {
        cluster.extents(4).len() <= kept + 1 && cluster.extents(6).is_subset(&cluster.extents(4))
    });
    rustix::mount::unmount(&dir, rustix::mount::UnmountFlags::DETACH).expect("unmounted");
    assert!(mount.0.wait().expect("it ends").success());
}
