//! Disk space: holes, data that has to be moved, and damaged extents.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};

use rand::{Rng, RngExt, SeedableRng};
use rand_pcg::Pcg64;
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use rustix::io::Errno;

use crate::cluster::{Cluster, Mount, can_mount, wait_until};

const BLOCK: u64 = 16 << 10;
const MIB: u64 = 1 << 20;

pub(crate) fn random_bytes(seed: u64, length: u64) -> Vec<u8> {
    let mut bytes = vec![0; length as usize];
    Pcg64::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

fn punch(file: &File, offset: u64, length: u64) {
    fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length).expect("punched");
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn holes_stay_holes_and_a_listing_survives_changes() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(&["--replicas", "1"]);
    let file = File::create(cluster.mount(1).join("sparse")).expect("created");
    let filled = |file: &File| file.metadata().expect("it exists").blocks() * 512;
    file.write_all_at(&random_bytes(1, 8 * BLOCK), 0).expect("written");
    assert_eq!((filled(&file), seek(&file, SeekFrom::Hole(5))), (8 * BLOCK, Ok(8 * BLOCK)));
    file.write_all_at(b"x", 100 * MIB + 7).expect("written");
    assert_eq!(filled(&file), 9 * BLOCK);
    punch(&file, 2 * BLOCK, 3 * BLOCK);
    file.set_len(1 << 40).expect("extended");
    for file in [&file, &File::open(cluster.mount(2).join("sparse")).expect("opened")] {
        assert_eq!(filled(file), 6 * BLOCK);
        let holes = [0, 2 * BLOCK + 1, 5 * BLOCK, 100 * MIB].map(|offset| seek(file, SeekFrom::Hole(offset)));
        assert_eq!(holes, [2 * BLOCK, 2 * BLOCK + 1, 8 * BLOCK, 100 * MIB + BLOCK].map(Ok));
        let data = [1, 2 * BLOCK, 8 * BLOCK, 101 * MIB].map(|offset| seek(file, SeekFrom::Data(offset)));
        assert_eq!(data, [Ok(1), Ok(5 * BLOCK), Ok(100 * MIB), Err(Errno::NXIO)]);
        assert_eq!(seek(file, SeekFrom::Hole(1 << 40)), Err(Errno::NXIO));
    }
    let free = rustix::fs::statvfs(cluster.mount(1)).map(|found| found.f_bavail * found.f_frsize).expect("known");
    if free < 1 << 43 {
        assert_eq!(fallocate(&file, FallocateFlags::empty(), 0, 1 << 44), Err(Errno::NOSPC));
    }

    let [one, other] = [1, 2].map(|number| cluster.mount(number).join("dir"));
    fs::create_dir(&one).expect("created");
    File::create(one.join("0")).expect("created");
    for number in 1..1100 {
        fs::hard_link(one.join("0"), one.join(number.to_string())).expect("linked");
    }
    let mut names = Vec::new();
    for (index, entry) in fs::read_dir(&other).expect("opened").enumerate() {
        names.push(entry.expect("listed").file_name().to_string_lossy().parse::<u32>().expect("an old name"));
        if index % 200 == 0 {
            File::create(one.join(format!("new-{index}"))).expect("created");
        }
    }
    assert!(names.into_iter().eq(0..1100));
    assert_eq!(fs::read_dir(&other).expect("opened").count(), 1106);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn the_cache_of_a_file_that_keeps_changing_does_not_grow_with_the_file() {
    const FILE_MIB: u64 = 640;
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(&["--replicas", "1", "--mounts", "1"]);
    let file = File::create_new(cluster.mount(1).join("large")).expect("created");
    let data = random_bytes(1, MIB);
    let mut read = vec![0; MIB as usize];
    for part in 0..FILE_MIB {
        file.write_all_at(&data, part * MIB).expect("written");
    }
    for part in 0..FILE_MIB {
        file.write_all_at(&part.to_le_bytes(), FILE_MIB * MIB).expect("written");
        file.read_exact_at(&mut read, part * MIB).expect("read");
        assert!(read == data, "part {part}");
    }
    let process = cluster.process_at(&cluster.mount(1)).expect("the mount runs");
    let status = fs::read_to_string(format!("/proc/{}/status", process.as_raw_nonzero())).expect("a status");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")?.trim().parse().ok());
    let peak_mib = peak.map(|kib: u64| kib >> 10).expect("the peak of its memory");
    assert!(peak_mib < 560, "{peak_mib} MiB");
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_huge_file_is_cleared_in_steps_and_a_crash_leaves_its_beginning() {
    const GIB: u64 = 1 << 30;
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(&["--replicas", "1", "--mounts", "1"]);
    let slow = Mount::start(&cluster, "slow", &["--lease", "5"]);
    let file = File::create(slow.dir.join("huge")).expect("created");
    for gib in 0..60 {
        file.write_all_at(&[7; BLOCK as usize], gib * GIB).expect("written");
    }
    // The size, and the number of data bytes at the start of each GiB.
    let seen = || {
        let file = File::open(cluster.mount(1).join("huge")).expect("opened");
        let data = |gib: u64| {
            let mut block = [0; BLOCK as usize];
            file.read_at(&mut block, gib * GIB).expect("read");
            block.iter().filter(|byte| **byte == 7).count() as u64
        };
        (file.metadata().expect("it exists").len(), (0..60).map(data).collect::<Vec<_>>())
    };
    punch(&file, 50 * GIB + 5, 4 * GIB + 4);
    file.set_len(56 * GIB + 3).expect("cut");
    let expected = [&[BLOCK; 50][..], &[5, 0, 0, 0, BLOCK - 9, BLOCK, 3, 0, 0, 0]].concat();
    assert_eq!(seen(), (56 * GIB + 3, expected));

    slow.link.set_delay_ms(150);
    let used = || cluster.status()["space"]["disk_used_bytes"].as_u64().expect("a number");
    std::thread::scope(|scope| {
        scope.spawn(|| file.set_len(0));
        wait_until("the store has executed some steps", || used() < 48 * BLOCK);
        slow.signal(rustix::process::Signal::KILL);
    });
    let (size, data) = seen();
    assert!(size > 0 && size % GIB == 0, "{size}");
    assert!((0..).zip(data).all(|(gib, bytes)| bytes == if gib < size / GIB { BLOCK } else { 0 }));
    assert_eq!(cluster.check(), "no errors\n");
}

#[test]
fn large_writes_from_an_unaligned_buffer_make_about_one_extent_each() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::without_bucket(&["--replicas", "1", "--mounts", "1"]);
    let buffer = random_bytes(1, MIB + 8192);
    let mut file = File::create(cluster.mount(1).join("file")).expect("created");
    // The kernel splits a write that touches more than 256 pages.
    let data = &buffer[buffer.as_ptr().align_offset(4096) + 16..][..MIB as usize];
    for _ in 0..16 {
        file.write_all(data).expect("written");
    }
    file.sync_all().expect("stored");
    // The mount may tidy the file if the test is delayed between two writes.
    assert!(cluster.extents(1).len() < 28, "{:?}", cluster.extents(1));
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn data_leaves_the_database_and_unused_parts_of_extents_are_freed() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(&["--replicas", "1"]);
    let path = |mount, name| cluster.mount(mount).join(name);
    let mut files = [("pieces", 900 << 10), ("random", 4 * MIB), ("punched", 4 * MIB)]
        .map(|(name, size)| (name, random_bytes(size, size)));
    let mut file = File::create(path(1, "pieces")).expect("created");
    for piece in files[0].1.chunks(10_240) {
        file.write_all(piece).expect("written");
    }
    let open = |(name, data): &(&str, Vec<u8>)| {
        fs::write(cluster.mount(1).join(name), data)
            .and_then(|()| File::options().write(true).open(cluster.mount(1).join(name)))
    };
    let overwritten = open(&files[1]).expect("written");
    let punched = open(&files[2]).expect("written");
    let mut random = Pcg64::seed_from_u64(1);
    for seed in 0..500 {
        let offset = random.random_range(0..1024) * 4096;
        let piece = random_bytes(seed, 4096);
        overwritten.write_all_at(&piece, offset as u64).expect("written");
        files[1].1[offset..offset + 4096].copy_from_slice(&piece);
    }
    for offset in (0..4).map(|mib| mib * MIB + BLOCK) {
        punch(&punched, offset, MIB - BLOCK);
        files[2].1[offset as usize..][..(MIB - BLOCK) as usize].fill(0);
    }
    let modified = || fs::metadata(path(2, "random")).and_then(|found| found.modified()).expect("known");
    let before = modified();
    File::open(cluster.mount(1)).and_then(|root| root.sync_all()).expect("stored");
    let data = 56 * BLOCK + 4 * MIB + 4 * BLOCK;
    wait_until("all whole blocks are in extents without much waste", || {
        let space = &cluster.status()["space"];
        space["extent_used_bytes"] == data
            && space["extent_bytes"].as_u64().max(Some(cluster.stored_bytes())) < Some(data + data / 10)
    });
    assert!(files.iter().all(|(name, data)| fs::read(path(2, name)).expect("read") == *data));
    assert_eq!((modified(), &*cluster.run_yfs(&["check", "--data"])), (before, "no errors\n"));
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn damaged_extents_are_replaced_and_a_lost_one_is_reported() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::without_bucket(&["--mounts", "1"]);
    let file = File::create(cluster.mount(1).join("file")).expect("created");
    file.write_all_at(&random_bytes(1, 3 * MIB), 0).and_then(|()| file.sync_all()).expect("stored");
    let ino = file.metadata().expect("it exists").ino();
    drop(file);
    wait_until("all members have the extents", || (1..=3).all(|member| cluster.extents(member).len() >= 3));
    let names: Vec<_> = cluster.extents(1).into_iter().map(|(name, _)| name).collect();
    let dir = cluster.dir().to_owned();
    let path = |member: u8, index: usize| dir.join(format!("store-{member}/extents")).join(&names[index]);
    let damage = |member, index| {
        File::options()
            .write(true)
            .open(path(member, index))
            .and_then(|file| file.write_all_at(b"damage", 9))
            .expect("damaged")
    };
    let is_whole = |index| {
        [2, 3].map(|member| fs::read(path(member, index)).ok()) == [1, 1].map(|_| fs::read(path(1, index)).ok())
    };
    cluster.crash_and_restart(|_| {
        damage(2, 0);
        fs::write(path(3, 1), "").expect("cut");
    });
    wait_until("the members have scrubbed their extents", || is_whole(0) && is_whole(1));
    fs::remove_file(path(2, 0)).expect("removed");
    for member in 1..=3 {
        damage(member, 2);
    }
    let report = cluster.run_yfs(&["check", "--data"]);
    let lost = format!("inode {ino}: no good copy of extent {} was found\n", names[2].display());
    assert!(report.starts_with(&lost) && report.contains("found 1 missing or damaged extent replica;"), "{report}");
    wait_until("the removed copy is back", || is_whole(0));
}
