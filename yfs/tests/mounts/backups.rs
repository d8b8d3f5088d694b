//! Damaged backups, backups of a damaged store, and a backup from an older version.

use std::fs;
use std::io::{Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::bucket::{self, Objects};
use crate::cluster::{Cluster, can_mount, wait_until, yfs_command};
use crate::damage::{FILE_BYTES, ONE_REPLICA_ONE_MOUNT, assert_has_files, flip, flip_inner_keys, free_address, write};
use crate::database::{assert_has_old_files, repeated, unpack};
use crate::space::random_bytes;

const BLOCK: usize = 16 << 10;

/// Runs `yfs` with these arguments and a path, and returns its exit status and output.
fn run(arguments: &[&str], path: &Path) -> (i32, String) {
    let output = yfs_command().args(arguments).arg(path).output().expect("yfs runs");
    (output.status.code().expect("it exits"), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

fn back_up(cluster: &Cluster, backup: &Path) -> (i32, String) {
    run(&["backup", "--store", cluster.addresses().0], backup)
}

fn verify(backup: &Path) -> (i32, String) {
    run(&["backup", "--verify"], backup)
}

/// Restores a backup and mounts the result. Also returns the command's exit status and output.
fn restore(backup: &Path) -> (Cluster, (i32, String)) {
    let dir = tempfile::tempdir().expect("a directory");
    let host = format!("127.42.{}.2", rand::random::<u8>());
    let addresses = [(); 2].map(|()| free_address(&host));
    fs::write(dir.path().join("addresses"), addresses.join("\n")).expect("written");
    let members = format!("--cluster=1={}", addresses[1]);
    let data = dir.path().join("store-1");
    let flags = ["--id=1", "--log-mib=8", "--allow-volatile=true", &members, "--data-dir", &data.to_string_lossy()];
    let result = run(&[&["restore"], &flags[..]].concat(), backup);
    assert!(result.1.contains("restored "), "{result:?}");
    (Cluster::start_in(dir, &ONE_REPLICA_ONE_MOUNT), result)
}

#[track_caller]
fn assert_reports_only(result: &(i32, String), path: &str) {
    let named: Vec<_> = result.1.lines().filter(|line| line.starts_with('/')).collect();
    let expected = format!("{path}: some of its data is missing or damaged");
    assert!(result.0 == 1 && named == [expected], "{result:?}");
}

/// Finds the extent in this directory that holds the data of a file created by [`write`].
fn extent_of(dir: &Path, number: u64) -> PathBuf {
    let mut files = fs::read_dir(dir.join("extents")).expect("listed").flatten().map(|file| file.path());
    let data = random_bytes(number, FILE_BYTES);
    files.find(|path| fs::read(path).is_ok_and(|found| found.starts_with(&data))).expect("an extent")
}

/// Checks all but one block of a file created by [`write`]. It reads them in order, so that the mount reads ahead.
fn assert_has_other_blocks(dir: &Path, number: u64, damaged: usize) {
    let mut file = fs::File::open(dir.join(number.to_string())).expect("opened");
    let mut found = vec![0; BLOCK];
    for (index, block) in random_bytes(number, FILE_BYTES).chunks(BLOCK).enumerate() {
        if index == damaged {
            file.seek_relative(BLOCK as i64).expect("skipped");
        } else {
            file.read_exact(&mut found).unwrap_or_else(|error| panic!("block {index}: {error}"));
            assert!(found == block, "block {index}");
        }
    }
}

fn store_with_backup(files: u64) -> Option<(Cluster, PathBuf)> {
    let cluster = can_mount().then(|| Cluster::without_bucket(&ONE_REPLICA_ONE_MOUNT))?;
    write(&cluster.mount(1), 0..files);
    let backup = cluster.dir().join("backup");
    assert_eq!(back_up(&cluster, &backup).0, 0);
    Some((cluster, backup))
}

#[test]
fn a_flipped_bit_in_an_extent_of_a_backup_costs_one_file_until_the_next_backup() {
    let Some((cluster, backup)) = store_with_backup(20) else { return };
    flip(&extent_of(&backup, 7), 5);
    for name in ["file-system", "extents/id"] {
        flip(&backup.join(name), 7);
    }
    let (restored, result) = restore(&backup);
    assert_reports_only(&result, "/7");
    assert_has_files(&restored.mount(1), (0..20).filter(|number| *number != 7));
    assert!(restored.run_yfs(&["check", "--data"]).contains("no good copy"));
    fs::remove_file(restored.mount(1).join("7")).expect("removed");
    write(&restored.mount(1), 7..8);
    assert_eq!(restored.run_yfs(&["check", "--data"]), "no errors\n");

    assert_reports_only(&verify(&backup), "/7");
    let repaired = back_up(&cluster, &backup);
    assert!(repaired.0 == 0 && repaired.1.contains("copied 1 of 20 extents"), "{repaired:?}");
    assert_eq!(verify(&backup), (0, "no errors\n".into()));
}

#[test]
fn a_backup_file_holding_the_wrong_extent_is_detected_and_repaired() {
    let Some((cluster, backup)) = store_with_backup(2) else { return };
    fs::copy(extent_of(&backup, 0), extent_of(&backup, 1)).expect("copied");
    assert_reports_only(&verify(&backup), "/1");
    assert_eq!((back_up(&cluster, &backup).0, verify(&backup).0), (0, 0));
}

#[test]
fn huge_unrelated_files_in_a_backup_are_replaced_without_being_read() {
    let Some((cluster, backup)) = store_with_backup(2) else { return };
    for path in [extent_of(&backup, 1), backup.join("file-system"), backup.join("extents/id")] {
        fs::File::create(path).and_then(|file| file.set_len(1 << 40)).expect("a sparse file");
    }
    assert_reports_only(&verify(&backup), "/1");
    assert_eq!((back_up(&cluster, &backup).0, verify(&backup).0), (0, 0));
}

#[test]
fn an_extent_that_the_store_has_lost_costs_one_file_and_the_earlier_backup_is_kept() {
    let Some((cluster, backup)) = store_with_backup(3) else { return };
    fs::create_dir(cluster.mount(1).join("new")).expect("created");
    write(&cluster.mount(1).join("new"), 3..6);
    fs::remove_file(cluster.mount(1).join("0"))
        .and_then(|()| fs::File::open(cluster.mount(1))?.sync_all())
        .expect("ok");
    // The backup already has the first of these two extents.
    for number in [1, 4] {
        fs::remove_file(extent_of(&cluster.dir().join("store-1"), number)).expect("removed");
    }
    for _ in 0..2 {
        assert_reports_only(&back_up(&cluster, &backup), "/new/4");
    }
    let (restored, result) = restore(&backup);
    assert_reports_only(&result, "/new/4");
    assert_has_files(&restored.mount(1), 1..3);
    assert_has_files(&restored.mount(1).join("new"), [3, 5]);
    let mut kept: Vec<_> = fs::read_dir(&backup).expect("listed").flatten().map(|entry| entry.path()).collect();
    kept.retain(|path| path.to_string_lossy().contains("/before-"));
    assert_eq!(kept.iter().map(|path| verify(path).0).collect::<Vec<_>>(), [0]);
    assert_has_files(&restore(&kept[0]).0.mount(1), 0..3);
}

#[test]
fn a_backup_takes_each_block_from_any_copy_and_reports_only_files_that_use_a_lost_block() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::without_bucket(&["--mounts", "1"]);
    write(&cluster.mount(1), 0..3);
    wait_until("all members have the extents", || (1..=3).all(|id| cluster.extents(id).len() == 3));
    // File 2 keeps three of its four blocks, so the mount does not rewrite them.
    let file = fs::File::options().write(true).open(cluster.mount(1).join("2")).expect("opened");
    let punch = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
    rustix::fs::fallocate(&file, punch, BLOCK as u64, BLOCK as u64).expect("punched");
    file.sync_all().expect("stored");
    drop(file);
    // A member would replace its damaged copy while another one is still intact.
    cluster.crash_and_restart(|dir| {
        for id in 1..=3 {
            for (number, block) in [(0, id), (1, 2), (2, 1)] {
                flip(&extent_of(&dir.join(format!("store-{id}")), number), 8 * block * BLOCK);
            }
        }
    });
    let backup = cluster.dir().join("backup");
    // The backup only needs a majority, and each block of file 0 is on two members.
    assert_reports_only(&back_up(&cluster, &backup), "/1");
    assert_reports_only(&verify(&backup), "/1");
    let (restored, result) = restore(&backup);
    assert_reports_only(&result, "/1");
    assert_has_files(&restored.mount(1), [0]);
    assert_has_other_blocks(&restored.mount(1), 1, 2);
    assert_has_other_blocks(&restored.mount(1), 2, 1);
    assert_eq!(restored.run_yfs(&["check", "--data"]).matches("no good copy").count(), 1);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_missing_and_a_damaged_object_of_a_bucket_cost_only_their_blocks() {
    let Some(server) = bucket::own_server() else { return };
    let flags = ["--bucket", "s3://test", "--endpoint", &server.endpoint()];
    let cluster = Cluster::without_bucket(&[&ONE_REPLICA_ONE_MOUNT[..], &flags].concat());
    let objects = Objects::of(&server);
    write(&cluster.mount(1), 0..3);
    let object_of = |number| {
        let data = random_bytes(number, FILE_BYTES);
        let mut found = None;
        wait_until("the file is in the bucket", || {
            let extents = objects.names().into_iter().filter(|name| name.ends_with(|last: char| last.is_ascii_digit()));
            let mut all = extents.map(|name| (objects.get(&name), name));
            found = all.find(|(object, _)| object.starts_with(&data[..BLOCK]));
            found.is_some()
        });
        found.expect("it was found")
    };
    objects.delete(&object_of(0).1);
    let (mut damaged, name) = object_of(1);
    damaged[BLOCK + 100] ^= 1;
    objects.put(&name, damaged);
    let backup = cluster.dir().join("backup");
    let (status, output) = back_up(&cluster, &backup);
    let named: Vec<_> = output.lines().filter_map(|line| line.strip_prefix('/')?.split(':').next()).collect();
    assert!(status == 1 && named == ["0", "1"], "{output}");
    let restored = restore(&backup).0;
    assert_has_files(&restored.mount(1), [2]);
    assert_has_other_blocks(&restored.mount(1), 1, 1);
}

#[test]
fn a_flipped_bit_in_a_backups_inner_page_loses_no_data() {
    let Some((cluster, backup)) = store_with_backup(40) else { return };
    flip_inner_keys(&backup.join("state.redb"), &[1, 0, 0, 0]);
    let (restored, result) = restore(&backup);
    assert_has_files(&restored.mount(1), 0..40);
    assert!(result.0 == 0 && result.1.contains("no data was lost"), "{result:?}");
    assert_eq!((verify(&backup).0, back_up(&cluster, &backup).0, verify(&backup).0), (1, 0, 0));
}

#[test]
fn a_backup_without_the_page_of_its_root_directory_is_restored_with_the_other_files() {
    let Some((_cluster, backup)) = store_with_backup(40) else { return };
    let path = backup.join("state.redb");
    let bytes = fs::read(&path).expect("read");
    // This leaf starts with the head, whose key is one byte long, and the root's inode.
    let is_first = |page: &[u8]| page[0] == 1 && page[4 + 8 * usize::from(page[2])..].starts_with(&[0, 1, 0, 0, 0]);
    let offset = 4096 * bytes.chunks(4096).position(is_first).expect("the first leaf") as u64;
    fs::File::options().write(true).open(path).and_then(|file| file.write_all_at(&[0; 4096], offset)).expect("written");
    let (restored, result) = restore(&backup);
    assert!(result.0 == 1 && result.1.contains("/: its owner, permissions"), "{result:?}");
    let list = |dir: PathBuf| fs::read_dir(dir).expect("listed").flatten().map(|entry| entry.path());
    let files = list(restored.mount(1)).flat_map(|path| if path.is_dir() { list(path).collect() } else { vec![path] });
    let found: Vec<_> = files.map(|path| fs::read(path).expect("read")).collect();
    let count = (0..40).filter(|number| found.contains(&random_bytes(*number, FILE_BYTES))).count();
    // The first inodes are in the lost page, together with their names.
    assert!(count == found.len() && (10..40).contains(&count), "{count} files: {result:?}");
    write(&restored.mount(1), 100..102);
    assert_eq!(restored.run_yfs(&["check", "--data"]), "no errors\n");
}

#[test]
fn a_backup_written_by_commit_6184f6a8_is_verified_and_restored() {
    if can_mount() {
        let dir = unpack("backup-6184f6a8");
        assert_eq!(verify(&dir.path().join("backup")), (0, "no errors\n".into()));
        let (restored, (status, _)) = restore(&dir.path().join("backup"));
        assert_has_old_files(&restored);
        assert_eq!((status, &*restored.run_yfs(&["check", "--data"])), (0, "no errors\n"));
    }
}

/// The fixture has labelled extents, two patches in its database, and a third that is only in its log.
#[test]
fn a_store_of_format_3_opens_with_its_patches_and_serves_as_a_backup() {
    if !can_mount() {
        return;
    }
    let copy = unpack("store-format-3");
    let mut data = repeated("patched", 3 * BLOCK);
    let member = copy.path().join("store-1");
    fs::write(member.join("file-system"), "").expect("written");
    let (restored, (status, _)) = restore(&member);
    for offset in [5, 20_000] {
        data[offset..offset + 5].copy_from_slice(b"PATCH");
    }
    assert!(status == 0 && fs::read(restored.mount(1).join("patched")).expect("read") == data);
    let cluster = Cluster::start_in(unpack("store-format-3"), &ONE_REPLICA_ONE_MOUNT);
    data[40_000..40_005].copy_from_slice(b"PATCH");
    assert!(fs::read(cluster.mount(1).join("patched")).expect("read") == data);
    assert_has_old_files(&cluster);
    assert_eq!(cluster.run_yfs(&["check", "--data"]), "no errors\n");
}

#[test]
fn an_older_copy_of_a_store_does_not_replace_a_newer_backup() {
    if !can_mount() {
        return;
    }
    let [newer, older] = [(); 2].map(|()| Cluster::start_in(unpack("store-6184f6a8"), &ONE_REPLICA_ONE_MOUNT));
    let backup = newer.dir().join("backup");
    // Each of these writes uses up an op.
    for number in 0..100 {
        bucket::store(&newer.mount(1).join("new"), &[number]).expect("stored");
    }
    assert_eq!(back_up(&newer, &backup).0, 0);
    let refusal = back_up(&older, &backup);
    assert!(refusal.0 == 2 && refusal.1.contains("is newer than the store"), "{refusal:?}");
    assert_eq!(fs::read(restore(&backup).0.mount(1).join("new")).expect("read"), [99]);
}

#[test]
fn patches_in_an_upgraded_store_survive_a_restart_and_a_restore() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start_in(unpack("store-6184f6a8"), &ONE_REPLICA_ONE_MOUNT);
    let path = cluster.mount(1).join("patched");
    let mut data = random_bytes(1, 64 << 10);
    let open = || fs::File::options().write(true).open(&path).expect("opened");
    fs::write(&path, &data).expect("written");
    // Mounts do not tidy files of this size.
    data.truncate(48 << 10);
    open().set_len(48 << 10).and_then(|()| open().sync_all()).expect("stored");
    cluster.run_yfs(&["upgrade"]);
    cluster.crash_and_restart(|_| {});
    let in_extents = |cluster: &Cluster| cluster.status()["space"]["extent_used_bytes"].as_u64().expect("a number");
    let before = in_extents(&cluster);
    for offset in [5, 20_000, 40_000] {
        data[offset..offset + 5].copy_from_slice(b"patch");
        open().write_all_at(b"patch", offset as u64).and_then(|()| open().sync_all()).expect("stored");
    }
    assert_eq!(in_extents(&cluster), before, "the blocks stay in their extent");
    cluster.crash_and_restart(|_| {});
    let backup = cluster.dir().join("backup");
    assert_eq!(back_up(&cluster, &backup).0, 0);
    for cluster in [&cluster, &restore(&backup).0] {
        assert!(fs::read(cluster.mount(1).join("patched")).expect("read") == data);
        assert_has_old_files(cluster);
        assert_eq!(cluster.run_yfs(&["check", "--data"]), "no errors\n");
    }
}
