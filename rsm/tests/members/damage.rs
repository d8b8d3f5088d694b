//! Damaged stores: a member repairs its store from the others, or starts as a new incarnation.

use std::assert_matches;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::cluster::{Cluster, free_endpoints, run, status};
use nvm_log::{Options, Outcome, Store, StoreContents};
use rsm::{Handle, Identity, Rejection, SlotState, Viewstamp};
use test_cluster::wait::until;
use tokio::task::JoinHandle;

/// Offset of the log buffer in a store with a 16 MiB log (see nvm-log's FORMAT.md).
const RING: u64 = 0x20_0000;
/// Size of a block of the medium in bytes.
const BLOCK: u64 = 4096;
/// The content of a damaged block.
const CORRUPT_BYTE: u8 = 0x5a;
/// Delay between the words that the load submits.
const SUBMIT_INTERVAL: Duration = Duration::from_millis(5);

/// Submits words one after the other until it is stopped.
struct Load {
    handles: Arc<Mutex<Vec<Handle>>>,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl Load {
    fn start(handles: Vec<Handle>, first: usize) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let done = Arc::new(AtomicUsize::new(first));
        let stopped = Arc::clone(&stop);
        let count = Arc::clone(&done);
        let handles = Arc::new(Mutex::new(handles));
        let all = Arc::clone(&handles);
        let task = tokio::spawn(async move {
            let mut pace = tokio::time::interval(SUBMIT_INTERVAL);
            while !stopped.load(Ordering::Relaxed) {
                let known = all.lock().expect("not poisoned").clone();
                if submit(&known, &word(count.load(Ordering::Relaxed) + 1)).await {
                    count.fetch_add(1, Ordering::Relaxed);
                }
                pace.tick().await;
            }
        });
        Load { handles, stop, acknowledged: done, task }
    }

    /// Adds a member that may become primary.
    fn add(&self, handle: &Handle) {
        self.handles.lock().expect("not poisoned").push(handle.clone());
    }

    /// Waits until this many more words have been acknowledged.
    async fn wait_for_acks(&self, more: usize) {
        let until = self.acknowledged.load(Ordering::Relaxed) + more;
        let mut look = tokio::time::interval(SUBMIT_INTERVAL);
        while self.acknowledged.load(Ordering::Relaxed) < until {
            look.tick().await;
        }
    }

    /// Stops the load. Returns the number of acknowledged words.
    async fn end(self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("no panic");
        self.acknowledged.load(Ordering::Relaxed)
    }
}

/// A word that fills half a block.
fn word(number: usize) -> String {
    format!("{number:0>2000}")
}

async fn submit(handles: &[Handle], word: &str) -> bool {
    for handle in handles {
        match handle.submit(word.into(), false).await {
            Ok(_) => return true,
            Err(Rejection::Unknown) => return false,
            Err(_) => {}
        }
    }
    false
}

struct Fixture {
    cluster: Cluster,
    dir: tempfile::TempDir,
}

impl Fixture {
    /// Three members that have executed this many words and rarely take snapshots.
    async fn with_words(words: usize) -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        Fixture { cluster: Cluster::start(dir.path(), 3).await, dir }.after_executing(words).await
    }

    /// Three members that have executed this many words, with a snapshot for each
    /// `snapshot_every_bytes` of log.
    async fn with(words: usize, snapshot_every_bytes: usize) -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let mut cluster = Cluster::stopped(dir.path(), free_endpoints(3));
        cluster.snapshot_every_bytes = snapshot_every_bytes;
        cluster.start_all().await;
        Fixture { cluster, dir }.after_executing(words).await
    }

    async fn after_executing(self, words: usize) -> Fixture {
        self.add(1, words).await;
        self.cluster.agree(words).await;
        self
    }

    async fn add(&self, first: usize, last: usize) {
        for number in first..=last {
            self.cluster.remember(&word(number)).await;
        }
    }

    async fn backup(&self) -> u64 {
        self.cluster.primary().await % 3 + 1
    }

    fn store(&self, id: u64) -> File {
        self.file(id, "store")
    }

    fn file(&self, id: u64, name: &str) -> File {
        let path: PathBuf = self.dir.path().join(id.to_string()).join(name);
        OpenOptions::new().read(true).write(true).open(path).expect("the member's store")
    }

    /// What the next start of a stopped member will find.
    fn opened(&self, id: u64) -> StoreContents {
        let options = Options { ring_bytes: 16 << 20, ..Options::default() };
        Store::open(&self.dir.path().join(id.to_string()), &options).expect("it opens").1
    }

    fn load(&self, without: u64, words: usize) -> Load {
        let others = self.cluster.members.iter().filter(|(id, _)| **id != without);
        Load::start(others.map(|(_, member)| member.handle.clone()).collect(), words)
    }

    /// Waits until the member is in sync under its present incarnation.
    async fn in_sync(&self, id: u64) -> Identity {
        let handle = self.cluster.handle(id);
        status(handle, |status| {
            let Identity { member, incarnation } = handle.identity();
            let lists = |view: &rsm::View| view.is_in_sync(member, incarnation);
            status.serving && status.view.as_ref().is_some_and(lists)
        })
        .await;
        handle.identity()
    }

    /// Damages a stopped backup's store, restarts the backup under load, and checks that all members have all
    /// acknowledged words. Returns the backup's identity before and after.
    async fn check_survives(mut self, words: usize, damage: impl FnOnce(&Fixture, u64)) -> (Identity, Identity) {
        let id = self.backup().await;
        let before = self.cluster.handle(id).identity();
        self.cluster.kill(id).await;
        let load = self.load(id, words);
        load.wait_for_acks(5).await;
        damage(&self, id);
        self.cluster.restart(id).await;
        load.add(self.cluster.handle(id));
        load.wait_for_acks(5).await;
        let after = self.in_sync(id).await;
        load.wait_for_acks(5).await;
        let words = load.end().await;
        self.cluster.agree(words).await;
        // It is repaired on the medium too.
        self.cluster.stop(id).await;
        self.cluster.restart(id).await;
        assert_eq!(self.in_sync(id).await, after);
        self.cluster.agree(words).await;
        (before, after)
    }
}

/// A member's two snapshot files and their ops, newer one first.
fn snapshots(stage: &Fixture, id: u64) -> [(u64, File); 2] {
    let mut found = ["snapshot-a", "snapshot-b"].map(|name| {
        let file = stage.file(id, name);
        let mut op = [0; 8];
        file.read_exact_at(&mut op, 24).expect("a snapshot was taken");
        (u64::from_le_bytes(op), file)
    });
    found.sort_by_key(|(op, _)| std::cmp::Reverse(*op));
    found
}

/// The end of the used part of the log buffer.
fn ring_end(store: &File) -> u64 {
    let mut end = RING;
    let mut block = [0; BLOCK as usize];
    loop {
        store.read_exact_at(&mut block, end).expect("within the store");
        if block.iter().all(|byte| *byte == 0) {
            return end;
        }
        end += BLOCK;
    }
}

fn corrupt_block(store: &File, at: u64) {
    store.write_all_at(&[CORRUPT_BYTE; BLOCK as usize], at / BLOCK * BLOCK).expect("within the store");
}

/// Damages the log of a stopped backup with this many words, and checks that the damage is found
/// when it starts. Returns the backup's identity before and after.
fn check_survives_log_damage(words: usize, damage: impl FnOnce(&File, u64)) -> (Identity, Identity) {
    run(async {
        let stage = Fixture::with_words(words).await;
        let spoil_log = |stage: &Fixture, id| {
            let store = stage.store(id);
            damage(&store, ring_end(&store));
            let outcome = stage.opened(id).outcome;
            assert_matches!(outcome, Outcome::Corrupt { .. }, "nothing to repair: {outcome:?}");
        };
        stage.check_survives(words, spoil_log).await
    })
}

#[test]
fn a_damaged_log_is_repaired_while_the_others_serve() {
    let (before, after) = check_survives_log_damage(30, |store, end| corrupt_block(store, RING + (end - RING) / 2));
    assert_eq!(before, after, "the same store");
}

#[test]
fn two_damaged_blocks_are_repaired() {
    let (before, after) = check_survives_log_damage(30, |store, end| {
        corrupt_block(store, RING + (end - RING) / 4);
        corrupt_block(store, RING + (end - RING) / 4 * 3);
    });
    assert_eq!(before, after, "the same store");
}

#[test]
fn a_member_without_the_end_of_its_log_starts_as_a_new_incarnation() {
    let (before, after) = check_survives_log_damage(30, |store, end| {
        corrupt_block(store, end - 2 * BLOCK);
        corrupt_block(store, end - BLOCK);
    });
    assert_ne!(before.incarnation, after.incarnation);
}

#[test]
fn a_member_without_its_log_starts_as_a_new_incarnation() {
    let (before, after) = check_survives_log_damage(10, |store, end| {
        let zeros = vec![0; usize::try_from(end - RING).expect("a small log")];
        store.write_all_at(&zeros, RING).expect("within the store");
    });
    assert_ne!(before.incarnation, after.incarnation);
}

#[test]
fn members_with_different_damage_repair_each_other() {
    run(async {
        let mut stage = Fixture::with_words(30).await;
        for id in 1..=3 {
            stage.cluster.kill(id).await;
        }
        for (id, eighth) in [(1, 2), (2, 4), (3, 6)] {
            let store = stage.store(id);
            corrupt_block(&store, RING + (ring_end(&store) - RING) / 8 * eighth);
            assert_matches!(stage.opened(id).outcome, Outcome::Corrupt { .. });
        }
        stage.cluster.start_all().await;
        stage.add(31, 31).await;
        stage.cluster.agree(31).await;
        for member in stage.cluster.members.values() {
            let view = member.handle.status().view.clone().expect("it knows a view");
            assert!(view.slots.iter().all(|slot| slot.state == SlotState::InSync));
        }
    });
}

#[test]
fn a_damaged_store_is_not_discarded_while_its_member_is_needed() {
    run(async {
        let mut stage = Fixture::with_words(10).await;
        let id = stage.backup().await;
        let before = stage.cluster.handle(id).identity();
        stage.cluster.stop_all().await;
        let store = stage.store(id);
        let end = ring_end(&store);
        corrupt_block(&store, end - BLOCK);
        corrupt_block(&store, end - 2 * BLOCK);
        let other = id % 3 + 1;
        stage.cluster.restart(id).await;
        stage.cluster.restart(other).await;
        let waiting = status(stage.cluster.handle(id), |status| status.waits_for.is_some()).await;
        assert!(
            waiting.waits_for.as_deref().is_some_and(|line| line.contains("once a majority of them is available")),
            "{waiting:?}"
        );
        // The other member is up and answers, but there is no majority.
        status(stage.cluster.handle(other), |status| status.waits_for.is_some()).await;
        assert_eq!(stage.cluster.handle(id).identity(), before);
        stage.cluster.restart(other % 3 + 1).await;
        assert_ne!(stage.in_sync(id).await, before);
        stage.add(11, 11).await;
        stage.cluster.agree(11).await;
    });
}

/// Flips a bit in the last frame, and destroys the flush proofs of both format versions.
fn corrupt_tail_and_proofs(store: &File) {
    let at = ring_end(store) - BLOCK;
    let mut block = [0; BLOCK as usize];
    store.read_exact_at(&mut block, at).expect("within the store");
    *block.iter_mut().rfind(|byte| **byte != 0).expect("a frame") ^= 1;
    store.write_all_at(&block, at).expect("within the store");
    for proof_offset in [0x2000, 0x3000, 0x2_0000, 0x3_0000] {
        corrupt_block(store, proof_offset);
    }
}

/// The viewstamp in a member's `flushed` or `committed` file.
fn noted_viewstamp(stage: &Fixture, id: u64, name: &str) -> Option<Viewstamp> {
    let bytes = std::fs::read(stage.dir.path().join(id.to_string()).join(name)).ok()?;
    let (_, note): (u64, &[u8]) = postcard::from_bytes(&bytes).ok()?;
    postcard::from_bytes::<(u128, Viewstamp)>(note).ok().map(|(_, entry)| entry)
}

#[test]
fn s10_a_damaged_tail_whose_flush_is_noted_forms_no_majority_with_a_lagging_member() {
    run(async {
        let mut stage = Fixture::with_words(3).await;
        let primary = stage.cluster.primary().await;
        let damaged = primary % 3 + 1;
        let lagging = (primary + 1) % 3 + 1;
        let before = stage.cluster.handle(damaged).identity();
        stage.cluster.kill(lagging).await;
        stage.add(4, 4).await;
        stage.cluster.agree(4).await;
        stage.cluster.kill(primary).await;
        let last = status(stage.cluster.handle(damaged), |status| !status.serving).await.last;
        until("the note of the flush", || noted_viewstamp(&stage, damaged, "flushed") == Some(last)).await;
        stage.cluster.kill(damaged).await;
        corrupt_tail_and_proofs(&stage.store(damaged));
        // Opening the store here drops the tail, so the member finds a clean log.
        assert!(stage.opened(damaged).last_op < last.op);
        stage.cluster.restart(lagging).await;
        stage.cluster.restart(damaged).await;
        let waits_for = stage.cluster.handle(damaged).status().waits_for.clone();
        assert!(waits_for.is_some_and(|line| line.contains("once a majority of them is available")));
        stage.cluster.restart(primary).await;
        assert_ne!(stage.in_sync(damaged).await, before);
        stage.cluster.agree(4).await;
    });
}

#[test]
fn s10_a_torn_tail_that_only_the_backups_have_flushed_needs_no_third_member() {
    run(async {
        let mut stage = Fixture::with_words(3).await;
        let primary = stage.cluster.primary().await;
        let file = stage.dir.path().join(primary.to_string()).join("flushed");
        until("the note of a flush", || noted_viewstamp(&stage, primary, "flushed").is_some()).await;
        let earlier = std::fs::read(&file).expect("it is there");
        stage.add(4, 4).await;
        stage.cluster.agree(4).await;
        let last = Some(status(stage.cluster.handle(primary), |status| status.commit_op > 4).await.last);
        let is_noted =
            |id| noted_viewstamp(&stage, id, "flushed") >= last && noted_viewstamp(&stage, id, "committed") >= last;
        until("the notes", || (1..=3).all(is_noted)).await;
        for id in [primary, primary % 3 + 1, (primary + 1) % 3 + 1] {
            stage.cluster.kill(id).await;
        }
        corrupt_tail_and_proofs(&stage.store(primary));
        std::fs::write(file, earlier).expect("written");
        stage.cluster.restart(primary).await;
        stage.cluster.restart(primary % 3 + 1).await;
        stage.cluster.agree(4).await;
    });
}

#[test]
fn the_previous_snapshot_replaces_a_damaged_one() {
    run(async {
        let stage = Fixture::with(100, 32 << 10).await;
        let (before, after) = stage
            .check_survives(100, |stage, id| {
                let [(_, newest), (older, _)] = snapshots(stage, id);
                corrupt_block(&newest, BLOCK);
                assert_eq!(stage.opened(id).snapshot.map(|(meta, _)| meta.op), Some(older));
            })
            .await;
        assert_eq!(before, after);
    });
}

#[test]
fn a_member_without_snapshots_starts_as_a_new_incarnation() {
    run(async {
        let stage = Fixture::with(100, 32 << 10).await;
        let (before, after) = stage
            .check_survives(100, |stage, id| {
                snapshots(stage, id).iter().for_each(|(_, file)| corrupt_block(file, BLOCK))
            })
            .await;
        assert_ne!(before.incarnation, after.incarnation);
    });
}

#[test]
fn a_running_member_repairs_its_log() {
    run(async {
        let mut stage = Fixture::with_words(30).await;
        let id = stage.cluster.primary().await;
        let store = stage.store(id);
        let end = ring_end(&store);
        corrupt_block(&store, RING + (end - RING) / 2);
        // The repair rewrites the second half of the log after the first copy.
        until("the repair of the log", || ring_end(&store) > end + (end - RING) / 3).await;
        stage.add(31, 31).await;
        let before = stage.cluster.handle(id).identity();
        stage.cluster.kill(id).await;
        let recovery = stage.opened(id);
        assert_eq!(recovery.outcome, Outcome::Clean);
        // The last word may be committed before it was stored here.
        assert!(recovery.frames.len() >= 31, "a barrier and the words: {}", recovery.frames.len());
        stage.cluster.restart(id).await;
        assert_eq!(stage.in_sync(id).await, before);
        stage.cluster.agree(31).await;
    });
}

#[test]
fn a_running_member_repairs_its_snapshot() {
    run(async {
        let stage = Fixture::with(100, 32 << 10).await;
        let id = stage.backup().await;
        let mut spoilt = 0;
        until("the repair of the snapshot", || {
            let [(op, newest), (older, _)] = snapshots(&stage, id);
            // A snapshot that was under way has replaced the damaged one. Damage the new one, too.
            if op > spoilt {
                corrupt_block(&newest, BLOCK);
                spoilt = op;
            }
            let mut block = [0; BLOCK as usize];
            newest.read_exact_at(&mut block, BLOCK).expect("within the snapshot");
            older < op && block != [CORRUPT_BYTE; BLOCK as usize]
        })
        .await;
    });
}
