//! Damage on one member, last copies, and copies of a whole store.
//!
//! `YFS_FLIPS=N` sets the number of random bit flips in the members' files.

use std::fs::{self, File, Permissions};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64;
use rustix::process::Signal;
use test_bucket::S3Server;

use crate::bucket;
use crate::cluster::{Cluster, Process, can_mount, wait_until, yfs_command};
use crate::space::random_bytes;

/// Size of the smallest file that has an extent.
pub(crate) const FILE_BYTES: u64 = 64 << 10;
/// How long an unused extent is kept.
const DELAY: Duration = Duration::from_secs(10);
pub(crate) const ONE_REPLICA_ONE_MOUNT: [&str; 4] = ["--replicas", "1", "--mounts", "1"];

/// Stores files with one extent each. Their names and contents are derived from the number.
pub(crate) fn write(dir: &Path, numbers: Range<u64>) {
    for number in numbers {
        fs::write(dir.join(number.to_string()), random_bytes(number, FILE_BYTES)).expect("written");
    }
    File::open(dir).and_then(|dir| dir.sync_all()).expect("stored");
}

pub(crate) fn assert_has_files(dir: &Path, numbers: impl IntoIterator<Item = u64>) {
    for number in numbers {
        let read = fs::read(dir.join(number.to_string())).unwrap_or_else(|error| panic!("file {number}: {error}"));
        assert!(read == random_bytes(number, FILE_BYTES), "file {number} has other contents");
    }
}

pub(crate) fn flip(path: &Path, bit: usize) {
    let file = File::options().read(true).write(true).open(path).expect("opened");
    let mut byte = [0];
    file.read_exact_at(&mut byte, bit as u64 / 8).expect("read");
    file.write_all_at(&[byte[0] ^ 1 << (bit % 8)], bit as u64 / 8).expect("written");
}

/// In each inner page of a database, flips one bit of a key with this prefix.
pub(crate) fn flip_inner_keys(path: &Path, prefix: &[u8]) {
    let offsets = inner_keys(&fs::read(path).expect("read"), prefix);
    assert!(!offsets.is_empty(), "no inner page has such a key");
    for offset in offsets {
        flip(path, 8 * offset);
    }
}

/// For each inner page, finds the offset of the middle key among those with this prefix.
fn inner_keys(database: &[u8], prefix: &[u8]) -> Vec<usize> {
    let key = |(number, page): (usize, &[u8])| {
        let count = usize::from(page[2]);
        let ends = 32 + 24 * usize::from(page[2]);
        let end = |index: usize| Some(u32::from_le_bytes(*page.get(ends + 4 * index..)?.first_chunk()?) as usize);
        let starts = [ends + 4 * count].into_iter().chain((0..count).filter_map(end)).take(count);
        let starts: Vec<_> =
            starts.filter(|start| page.get(*start..).is_some_and(|it| it.starts_with(prefix))).collect();
        Some(4096 * number + starts.get(starts.len() / 2)?)
    };
    database.chunks(4096).enumerate().filter(|(_, page)| page[0] == 2 && page[3] == 0).filter_map(key).collect()
}

pub(crate) fn free_address(host: &str) -> String {
    TcpListener::bind((host, 0)).and_then(|port| port.local_addr()).expect("a port").to_string()
}

fn log(cluster: &Cluster, id: usize) -> String {
    fs::read_to_string(cluster.dir().join(format!("store-{id}.log"))).expect("read")
}

/// Waits until a member's database has an inner page with such a key.
fn wait_for_checkpoint(cluster: &Cluster, id: usize, prefix: &[u8]) {
    let path = cluster.dir().join(format!("store-{id}/state.redb"));
    wait_until("a checkpoint", || fs::read(&path).is_ok_and(|bytes| !inner_keys(&bytes, prefix).is_empty()));
}

/// Starts a single-member store with a bucket, if possible.
fn with_bucket() -> Option<(Cluster, Arc<S3Server>)> {
    let server = bucket::can_run().then(bucket::running_server)?;
    let endpoint = server.endpoint();
    Some((
        Cluster::without_bucket(
            &[&ONE_REPLICA_ONE_MOUNT[..], &["--bucket", "s3://test", "--endpoint", &endpoint]].concat(),
        ),
        server,
    ))
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_flipped_key_in_an_inner_page_stops_the_primary_and_deletes_no_object() {
    let Some((mut cluster, _server)) = with_bucket() else { return };
    write(&cluster.mount(1), 0..300);
    wait_for_checkpoint(&cluster, 1, &[2, 0, 0, 0]);
    cluster.signal("mount 1", Signal::KILL);
    let [database, whole] = ["store-1/state.redb", "whole"].map(|name| cluster.dir().join(name));
    // The pages of an unfinished checkpoint are never read.
    wait_until("the database rests", || {
        let before = fs::read(&database).expect("read");
        std::thread::sleep(std::time::Duration::from_secs(3));
        fs::read(&database).expect("read") == before
    });
    cluster.kill_member(1);
    fs::copy(&database, &whole).expect("copied");
    flip_inner_keys(&database, &[2, 0, 0, 0]);
    let mut member = cluster.start_member(1);
    wait_until("the member stops", || member.0.try_wait().expect("it exists").is_some());
    assert!(log(&cluster, 1).contains("is damaged"), "{}", log(&cluster, 1));
    cluster.crash_and_restart(|_| fs::rename(whole, database).expect("moved"));
    assert_eq!(cluster.run_yfs(&["check", "--data"]).lines().next(), Some("no errors"));
    assert_has_files(&cluster.mount(1), (0..300).step_by(30));
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn the_check_finds_a_damaged_inner_page_that_a_running_backup_has_in_its_cache() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::without_bucket(&["--mounts", "1"]);
    write(&cluster.mount(1), 0..60);
    let members = cluster.status()["members"].as_array().expect("a list").clone();
    let id = &members.iter().find(|member| member["primary"] == false).expect("a backup")["id"];
    let id = id.as_u64().expect("a number") as usize;
    wait_for_checkpoint(&cluster, id, &[1, 0, 0, 0]);
    // A checkpoint may replace the damaged page before the check.
    wait_until("the check reports it", || {
        flip_inner_keys(&cluster.dir().join(format!("store-{id}/state.redb")), &[1, 0, 0, 0]);
        !cluster.run_yfs(&["check", "--data"]).starts_with("no errors") || log(&cluster, id).contains("is damaged")
    });
    wait_until("the member stops", || log(&cluster, id).contains("is damaged"));
    assert_has_files(&cluster.mount(1), 0..60);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn an_unused_extent_stays_until_a_second_member_agrees() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::without_bucket(&["--mounts", "1"]);
    write(&cluster.mount(1), 0..1);
    wait_until("member 1 has the extent", || cluster.extents(1).len() == 1);
    let began = Instant::now();
    fs::remove_file(cluster.mount(1).join("0")).and_then(|()| File::open(cluster.mount(1))?.sync_all()).expect("ok");
    sleep(DELAY / 3);
    for id in [2, 3] {
        cluster.kill_member(id);
    }
    if began.elapsed() >= DELAY {
        return test_size::skip("the other members lived long enough to agree");
    }
    sleep(DELAY + DELAY / 3);
    assert_eq!(cluster.extents(1).len(), 1);
    let _member = cluster.start_member(2);
    wait_until("the extent is deleted", || cluster.extents(1).is_empty());
}

#[test]
fn removing_the_member_with_the_last_copy_requires_a_flag() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::without_bucket(&["--mounts", "1"]);
    write(&cluster.mount(1), 0..5);
    wait_until("all members have the extents", || (1..=3).all(|id| cluster.extents(id).len() == 5));
    cluster.signal("mount 1", Signal::TERM);
    cluster.kill_member(3);
    for (id, (name, _)) in
        [1, 2].into_iter().flat_map(|id| cluster.extents(id).into_iter().take(2).map(move |it| (id, it)))
    {
        flip(&cluster.dir().join(format!("store-{id}/extents")).join(name), 0);
    }
    let address = free_address(cluster.addresses().0.split(':').next().expect("a host"));
    let refusal = cluster.run_yfs(&["members", "replace", "3", &address]);
    assert!(refusal.contains("no other running member has a copy of 2 extents in 2 files"), "{refusal}");
    let mut remove = yfs_command();
    remove.args(["members", "remove", "3", "--store", cluster.addresses().0]).stderr(Stdio::piped());
    let mut remove = Process(remove.spawn().expect("yfs starts"));
    // The command either waits or refuses, depending on whether the members have compared their extents since then.
    let mut lines = BufReader::new(remove.0.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("waiting for member") || line.contains("no other running member")));
    drop(remove);
    wait_until("the flag replaces it", || {
        cluster.run_yfs(&["members", "replace", "3", &address, "--accept-data-loss"]).contains("start it there")
    });
}

#[test]
fn the_check_reports_a_stopped_member_and_a_file_holding_the_wrong_extent_is_replaced() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::without_bucket(&[]);
    write(&cluster.mount(1), 0..2);
    wait_until("all members have the extents", || (1..=3).all(|id| cluster.extents(id).len() == 2));
    cluster.kill_member(1);
    let answer = cluster.run_yfs(&["check", "--data"]);
    assert!(answer.starts_with("no errors found, but not all members were checked\n"), "{answer}");
    let dir = cluster.dir().join("store-1/extents");
    let paths: Vec<_> = cluster.extents(1).into_iter().map(|(name, _)| dir.join(name)).collect();
    let right = fs::read(&paths[1]).expect("read");
    fs::copy(&paths[0], &paths[1]).expect("copied");
    let _member = start_and_repair(&cluster, 1);
    assert_has_files(&cluster.mount(2), 0..2);
    assert!(fs::read(&paths[1]).expect("read") == right);
    for mount in ["mount 1", "mount 2"] {
        cluster.signal(mount, Signal::KILL);
    }
}

#[test]
fn a_member_that_starts_from_an_old_copy_of_its_directory_catches_up() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::without_bucket(&["--mounts", "1"]);
    write(&cluster.mount(1), 0..2);
    let [used, copy] = ["store-3", "copy"].map(|name| cluster.dir().join(name));
    cluster.kill_member(3);
    assert!(Command::new("cp").arg("-a").args([&used, &copy]).status().expect("cp runs").success());
    write(&cluster.mount(1), 2..4);
    // The member only copies the new extents after it has executed their records.
    let member = cluster.start_member(3);
    wait_until("the member has the extents", || cluster.extents(3).len() == 4);
    drop(member);
    fs::remove_dir_all(&used).and_then(|()| fs::rename(&copy, &used)).expect("replaced");
    let _member = cluster.start_member(3);
    wait_until("the member has the extents again", || cluster.extents(3).len() == 4);
    cluster.signal("mount 1", Signal::KILL);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn an_old_copy_of_a_store_neither_overwrites_nor_deletes_the_objects_of_the_original() {
    let Some((mut cluster, server)) = with_bucket() else { return };
    // The copy has its own lock server. Otherwise it would recover the original's dead mount in the wrong store.
    let directories = [["store-1", "other-store"], ["locks-1", "other-locks"]];
    let swap = |dir: &Path| {
        for [used, other] in directories.map(|pair| pair.map(|name| dir.join(name))) {
            rustix::fs::renameat_with(rustix::fs::CWD, used, rustix::fs::CWD, other, rustix::fs::RenameFlags::EXCHANGE)
                .expect("exchanged");
        }
    };
    write(&cluster.mount(1), 0..2);
    cluster.crash_and_restart(|dir| {
        for pair in directories {
            assert!(Command::new("cp").arg("-a").args(pair).current_dir(dir).status().expect("run").success());
        }
    });
    write(&cluster.mount(1), 2..5);
    cluster.crash_and_restart(swap);
    fs::remove_file(cluster.mount(1).join("0")).expect("removed");
    write(&cluster.mount(1), 5..7);
    // Stopping the mount triggers a listing of the bucket, and so does the restart.
    cluster.crash_and_restart(|_| {});
    sleep(DELAY + DELAY / 2);
    assert_has_files(&cluster.mount(1), [1, 5, 6]);
    cluster.crash_and_restart(swap);
    assert_has_files(&cluster.mount(1), 0..5);
    assert!(cluster.run_yfs(&["check", "--data"]).contains("two copies of this store"));

    // The operator retires the copy. Other tests use the same server, but only this one has such a note.
    let objects = bucket::Objects::of(&server);
    let note = objects.names().into_iter().find(|name| name.ends_with("/shared")).expect("the note");
    let directory = note.strip_suffix("shared").expect("a directory");
    let is_extent = |name: &&String| name.strip_prefix(directory).is_some_and(|rest| rest.contains('/'));
    objects.delete(&note);
    wait_until("the objects of the copy are deleted", || objects.names().iter().filter(is_extent).count() == 5);
    assert_has_files(&cluster.mount(1), 0..5);
}

/// Flips a bit in a non-empty part of a member's files, and returns its location.
fn flip_anywhere(dir: &Path, random: &mut Pcg64) -> String {
    let list = |dir: &Path| {
        let mut paths: Vec<_> = fs::read_dir(dir).expect("listed").flatten().map(|file| file.path()).collect();
        paths.sort();
        paths
    };
    loop {
        let mut path = if random.random() { dir.join("state.redb") } else { dir.to_owned() };
        while path.is_dir() {
            let mut paths = list(&path);
            path = paths.swap_remove(random.random_range(0..paths.len()));
        }
        let bytes = fs::read(&path).expect("read");
        let wants_inner = path.ends_with("state.redb") && random.random();
        let is_wanted = |page: &[u8]| if wants_inner { page[0] == 2 } else { page != &[0; 4096][..page.len()] };
        let pages: Vec<_> = bytes.chunks(4096).enumerate().filter(|(_, page)| is_wanted(page)).collect();
        if !pages.is_empty() {
            // Most inner pages are free, so flip a bit in every one of them.
            let one = random.random_range(0..pages.len());
            let bits = (if wants_inner { &pages[..] } else { &pages[one..=one] }).iter().map(|(number, page)| {
                let used = page.iter().rposition(|byte| ![0, 0xff].contains(byte)).unwrap_or(0) + 1;
                8 * 4096 * number + random.random_range(0..8 * used)
            });
            let bits: Vec<usize> = bits.collect();
            for bit in &bits {
                flip(&path, *bit);
            }
            return format!("bits {bits:?} of {}", path.display());
        }
    }
}

/// Starts a member, and follows the manual's instructions if it stops. Returns once all members have all the data.
fn start_and_repair(cluster: &Cluster, id: usize) -> Process {
    let mut member = cluster.start_member(id);
    let dir = cluster.dir().join(format!("store-{id}"));
    let is_whole = || {
        let is_whole = |member: &&serde_json::Value| member["serving"] == true && member["missing_extents"] == 0;
        cluster.status()["members"].as_array().is_some_and(|members| members.iter().filter(is_whole).count() == 3)
    };
    wait_until("the member has recovered", || {
        if member.0.try_wait().expect("it exists").is_some() {
            let log = log(cluster, id);
            let line = log.lines().rfind(|line| line.starts_with("yfs: ")).unwrap_or_else(|| panic!("{log}"));
            eprintln!("{line}");
            if line.contains("state.redb") {
                fs::remove_file(dir.join("state.redb")).expect("removed");
            } else {
                fs::remove_dir_all(&dir).expect("removed");
            }
            member = cluster.start_member(id);
        }
        is_whole() && cluster.run_yfs(&["check", "--data"]) == "no errors\n"
    });
    member
}

#[test]
fn random_bit_flips_in_one_members_files_lose_no_data() {
    const FILES: u64 = 40;
    if !can_mount() {
        return;
    }
    let flips = std::env::var("YFS_FLIPS").map(|count| count.parse().expect("YFS_FLIPS is a number"));
    let cluster = Cluster::without_bucket(&[]);
    let mut members = [None, None, None];
    let writer = cluster.mount(1);
    let reader = cluster.mount(2);
    write(&writer, 0..FILES);
    for seed in 0..flips.unwrap_or_else(|_| test_size::short_or_long(3, 30)) {
        let random = &mut Pcg64::seed_from_u64(seed);
        let id = random.random_range(1..=3);
        fs::write(writer.join("last"), seed.to_string())
            .and_then(|()| File::open(&writer)?.sync_all())
            .expect("stored");
        members[id - 1].take().map_or_else(|| cluster.kill_member(id), drop);
        eprintln!("seed {seed}: {}", flip_anywhere(&cluster.dir().join(format!("store-{id}")), random));
        members[id - 1] = Some(start_and_repair(&cluster, id));
        // A change by the other mount invalidates the reader's cache for that file.
        for number in 0..FILES {
            fs::set_permissions(writer.join(number.to_string()), Permissions::from_mode(0o600)).expect("changed");
        }
        assert_has_files(&reader, 0..FILES);
        assert_eq!(fs::read_to_string(reader.join("last")).expect("read"), seed.to_string());
    }
    for mount in ["mount 1", "mount 2"] {
        cluster.signal(mount, Signal::KILL);
    }
}
