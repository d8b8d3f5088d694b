//! A running member finds damage that the page cache hides, and repairs the device.

use std::path::{Path, PathBuf};

use nvm_log::{Outcome, Store, StoreContents};
use rsm::Durability;
use test_cluster::wait::until;

use crate::cluster::{Cluster, free_endpoints, run};
use crate::loop_disk::LoopDisk;

/// Offset of the log buffer in a store with a 16 MiB log (see nvm-log's FORMAT.md).
const LOG_OFFSET: u64 = 0x20_0000;
const WORDS: usize = 30;

/// A single member on a loop device, which has no other member to repair its store from.
struct Fixture {
    cluster: Cluster,
    disk: LoopDisk,
    files: [PathBuf; 3],
}

impl Fixture {
    async fn start(durability: Durability, snapshot_every_bytes: usize) -> Option<Fixture> {
        let Some(disk) = LoopDisk::mount() else {
            test_size::skip("it needs root, loop devices and e2fsprogs");
            return None;
        };
        let mut cluster = Cluster::stopped(&disk.root(), free_endpoints(1));
        cluster.durability = durability;
        cluster.snapshot_every_bytes = snapshot_every_bytes;
        cluster.start_all().await;
        for number in 1..=WORDS {
            cluster.remember(&format!("{number:0>2000}")).await;
        }
        let files = Store::files(&disk.root().join("1"));
        Some(Fixture { cluster, disk, files })
    }

    fn findings(&self) -> u64 {
        self.cluster.handle(1).statistics().store.scrub_findings
    }

    async fn damage_and_wait_for_finding(&self, file: &Path, offset: u64) {
        assert_eq!(self.findings(), 0);
        self.disk.flip(file, offset);
        until("a finding of the scrub", || self.findings() > 0).await;
    }

    /// Waits until the store that the member would find after a reboot is intact and meets the condition.
    async fn wait_for_device(&self, condition: impl Fn(&StoreContents) -> bool) {
        let copy = tempfile::tempdir().expect("a directory");
        until("the repair of the device", || {
            for (from, to) in self.files.iter().zip(Store::files(copy.path())) {
                std::fs::write(to, self.disk.read(from)).expect("there is room");
            }
            Store::read(copy.path()).is_ok_and(|found| found.outcome == Outcome::Clean && condition(&found))
        })
        .await;
    }
}

#[test]
fn log_corruption_hidden_by_the_page_cache_is_reported_and_repaired() {
    for durability in [Durability::Nvm, Durability::FullSs] {
        run(async {
            let Some(stage) = Fixture::start(durability, usize::MAX).await else { return };
            stage.damage_and_wait_for_finding(&stage.files[0], LOG_OFFSET + 20_000).await;
            stage.wait_for_device(|found| found.frames.len() > WORDS).await;
        });
    }
}

#[test]
fn snapshot_corruption_hidden_by_the_page_cache_is_reported_and_repaired() {
    run(async {
        // The words are enough for exactly one snapshot.
        let Some(stage) = Fixture::start(Durability::Nvm, 40_000).await else { return };
        stage.wait_for_device(|found| found.snapshot.is_some()).await;
        stage.damage_and_wait_for_finding(&stage.files[1], 10_000).await;
        stage.wait_for_device(|found| found.snapshot.is_some()).await;
    });
}

#[test]
fn superblock_or_control_record_corruption_hidden_by_the_page_cache_is_reported_and_repaired() {
    for magic in [b"NVM-", b"CTL1"] {
        run(async {
            let Some(stage) = Fixture::start(Durability::Nvm, usize::MAX).await else { return };
            let store = &stage.files[0];
            let offset = stage.disk.read(store).windows(4).position(|bytes| bytes == magic).expect("it is stored");
            stage.damage_and_wait_for_finding(store, offset as u64).await;
            until("the repair of the device", || stage.disk.read(store)[offset..].starts_with(magic)).await;
        });
    }
}
