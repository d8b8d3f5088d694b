//! Restarted members skip the entries that their snapshots cover, but still supply them to others.

use std::assert_matches;
use std::fs::File;
use std::os::unix::fs::FileExt;

use nvm_log::{Outcome, Store, StoreContents};
use rsm::Durability;

use crate::cluster::{Cluster, free_endpoints, run, status};

/// Offset of the log buffer in the store (see nvm-log's FORMAT.md).
const LOG_OFFSET: u64 = 0x20_0000;
const WORD_BYTES: usize = 60_000;
/// Number of words that a cluster commits before its snapshot.
const COVERED: usize = 40;

/// Three members that take a snapshot only when a test asks for it.
async fn cluster(dir: &tempfile::TempDir, durability: Durability) -> Cluster {
    let mut cluster = Cluster::stopped(dir.path(), free_endpoints(3));
    cluster.durability = durability;
    cluster.memory_dir = dir.path().join("memory");
    cluster.start_all().await;
    cluster
}

async fn remember(cluster: &Cluster, numbers: impl Iterator<Item = usize>) {
    for number in numbers {
        cluster.remember(&format!("{number:0>WORD_BYTES$}")).await;
    }
}

async fn take_snapshots(cluster: &Cluster, ids: &[u64]) {
    for id in ids {
        cluster.handle(*id).snapshot().await.expect("it has executed entries");
    }
}

/// The store of a stopped member.
fn stored(cluster: &Cluster, id: u64) -> StoreContents {
    let parent = if cluster.durability == Durability::Ring { &cluster.memory_dir } else { &cluster.dir };
    Store::read(&parent.join(id.to_string())).expect("it opens")
}

/// Damages a word's entry in a stopped member's store.
fn damage_word(cluster: &Cluster, id: u64, number: usize) {
    let [path, ..] = Store::files(&cluster.dir.join(id.to_string()));
    let store = File::options().write(true).open(path).expect("the member's store");
    store.write_all_at(b"damage", LOG_OFFSET + (number * WORD_BYTES + WORD_BYTES / 2) as u64).expect("written");
}

#[cfg(target_os = "linux")]
#[test]
fn startup_reads_only_the_snapshot_later_entries_and_a_fixed_overhead() {
    run(async {
        let dir = tempfile::tempdir().expect("a directory");
        let mut cluster = cluster(&dir, Durability::Nvm).await;
        // One word is repeated, so the snapshot is much smaller than the entries that it covers.
        remember(&cluster, std::iter::repeat_n(0, COVERED)).await;
        cluster.agree(1).await;
        take_snapshots(&cluster, &[3]).await;
        remember(&cluster, 1..3).await;
        cluster.agree(3).await;
        cluster.kill(3).await;
        cluster.restart(3).await;
        cluster.agree(3).await;

        let needed_bytes = (1 + 2) * WORD_BYTES as u64;
        // Opening a store reads the control records, and scans an eighth of a small log beyond its end for damage.
        let constant_bytes = cluster.log_bytes / 8 + (256 << 10);
        let read_bytes = cluster.members[&3].read_bytes;
        assert!((needed_bytes..needed_bytes + constant_bytes).contains(&read_bytes), "it read {read_bytes} bytes");
    });
}

/// Member 3 misses the last words that the others' snapshots cover. The others then restart, one at a time.
async fn with_lagging_member(dir: &tempfile::TempDir, durability: Durability) -> Cluster {
    let mut cluster = cluster(dir, durability).await;
    remember(&cluster, 0..COVERED - 3).await;
    cluster.agree(COVERED - 3).await;
    cluster.stop(3).await;
    remember(&cluster, COVERED - 3..COVERED).await;
    cluster.agree(COVERED).await;
    take_snapshots(&cluster, &[1, 2]).await;
    for id in [1, 2] {
        cluster.kill(id).await;
        cluster.restart(id).await;
        status(cluster.handle(id), |status| status.serving).await;
    }
    cluster
}

#[test]
fn after_a_rolling_restart_a_lagging_member_gets_entries_instead_of_a_snapshot() {
    let shared_memory = tempfile::tempdir_in("/dev/shm").ok().map(|dir| (dir, Durability::Ring));
    let disk = (tempfile::tempdir().expect("a directory"), Durability::Nvm);
    for (dir, durability) in [disk].into_iter().chain(shared_memory) {
        run(async {
            let mut cluster = with_lagging_member(&dir, durability).await;
            cluster.restart(3).await;
            cluster.agree(COVERED).await;
            cluster.stop(3).await;
            assert!(stored(&cluster, 3).snapshot.is_none(), "{durability}");
        });
    }
}

#[test]
fn a_lagging_member_gets_the_snapshot_if_the_skipped_entries_are_damaged() {
    run(async {
        let dir = tempfile::tempdir().expect("a directory");
        let mut cluster = with_lagging_member(&dir, Durability::Nvm).await;
        cluster.stop_all().await;
        for id in [1, 2] {
            damage_word(&cluster, id, COVERED - 2);
        }
        cluster.start_all().await;
        cluster.agree(COVERED).await;
        cluster.stop(3).await;
        assert!(stored(&cluster, 3).snapshot.is_some());
    });
}

#[test]
fn after_a_restart_of_all_members_a_damaged_log_is_repaired_with_skipped_entries() {
    run(async {
        let dir = tempfile::tempdir().expect("a directory");
        let mut cluster = cluster(&dir, Durability::Nvm).await;
        remember(&cluster, 0..COVERED).await;
        cluster.agree(COVERED).await;
        take_snapshots(&cluster, &[1, 2]).await;
        let identity = cluster.handle(3).identity();
        cluster.stop_all().await;
        damage_word(&cluster, 3, COVERED / 2);
        assert_matches!(stored(&cluster, 3).outcome, Outcome::Corrupt { .. });

        cluster.start_all().await;
        cluster.agree(COVERED).await;
        assert_eq!(cluster.handle(3).identity(), identity, "it has kept its store");
    });
}
