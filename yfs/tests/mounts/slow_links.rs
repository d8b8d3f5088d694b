//! A slow link causes delays, but no losses or errors, even without a grace period.

use std::fs::{self, File};
use std::time::Duration;

use crate::cluster::{Cluster, Mount, can_mount, wait_until};
use crate::database::repeated;

/// Writes files of these sizes over a slow link, while another mount lists them. The link is fast for the first
/// `fast_bytes`.
fn copy(kbit_per_second: u64, fast_bytes: usize, sizes: &[usize]) {
    let Some(cluster) = Cluster::small() else { return };
    let slow = Mount::start(&cluster, "slow", &[]);
    let other = cluster.mount(1);
    let sync = || File::open(&slow.dir).and_then(|root| root.sync_all());
    fs::write(slow.dir.join("fast"), vec![1; fast_bytes]).and_then(|()| sync()).expect("stored");
    slow.link.set_rate(kbit_per_second);
    let files =
        || sizes.iter().enumerate().map(|(number, size)| (number.to_string(), repeated(&number.to_string(), *size)));
    std::thread::scope(|scope| {
        let writer = scope
            .spawn(|| files().try_for_each(|(name, data)| fs::write(slow.dir.join(name), data)).and_then(|()| sync()));
        while !writer.is_finished() {
            std::thread::sleep(Duration::from_millis(500));
            for entry in fs::read_dir(&other).expect("listed") {
                entry.and_then(|entry| entry.metadata()).expect("found");
            }
        }
        writer.join().expect("it ends").expect("stored");
    });
    for (name, data) in files() {
        assert!(fs::read(other.join(&name)).expect("read") == data, "{name}");
    }
    assert!(!slow.log().contains("lost its session"));
}

#[test]
fn a_link_that_drops_to_256_kbit_loses_nothing_while_another_mount_waits() {
    copy(256, 2 << 20, &[48_000, 48_000, 512 << 10]);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_write_that_takes_longer_than_the_timeout_fails_on_neither_mount() {
    copy(256, 8 << 20, &[2 << 20, 48_000]);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_hundred_small_files_and_a_large_one_transfer_over_a_1_mbit_link() {
    copy(1000, 0, &[&[48_000; 100][..], &[8 << 20]].concat());
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_large_file_can_be_read_over_a_256_kbit_link() {
    let Some(cluster) = Cluster::small() else { return };
    let slow = Mount::start(&cluster, "slow", &[]);
    let data = repeated("text", 1 << 20);
    fs::write(cluster.mount(1).join("file"), &data).expect("written");
    slow.link.set_rate(256);
    assert!(fs::read(slow.dir.join("file")).expect("read") == data);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_mount_whose_slow_uploads_are_rejected_yields_to_other_mounts() {
    let Some(cluster) = can_mount().then(|| Cluster::without_bucket(&["--replicas", "1", "--mounts", "1"])) else {
        return;
    };
    let slow = Mount::start(&cluster, "slow", &[]);
    let extents = cluster.dir().join("store-1/extents");
    slow.link.set_rate(1000);
    fs::write(slow.dir.join("file"), vec![1; 512 << 10]).expect("written");
    // Moving the directory any earlier could make the write fail with `ENOSPC`. The upload takes four seconds.
    fs::rename(&extents, extents.with_extension("away")).expect("moved");
    let path = cluster.mount(1).join("file");
    let reader = std::thread::spawn(|| drop(fs::read(path)));
    wait_until("the other mount continues", || reader.is_finished());
    assert!(slow.log().contains("other mounts were waiting for this mount's files"));
}
