//! Tests `ring` mode after process and host crashes.

use std::path::Path;
use std::time::Duration;

use crate::cluster::{Cluster, Words, free_endpoints, run, status};
use rsm::{Backend, Durability, Identity, MemberId, Node, SlotState, View};
use tempfile::TempDir;

/// A cluster with its directories.
struct Fixture {
    cluster: Cluster,
    words: usize,
    _dirs: [TempDir; 2],
}

impl Fixture {
    /// A cluster whose members all have mirrors. `None` if this host has no shared memory.
    async fn bootstrapped(count: u64) -> Option<Fixture> {
        Fixture::with_logs_of(count, 16 << 20).await
    }

    async fn with_logs_of(count: u64, log_bytes: u64) -> Option<Fixture> {
        let shared = Path::new("/dev/shm");
        if !shared.is_dir() {
            test_size::skip("no /dev/shm");
            return None;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let memory = tempfile::tempdir_in(shared).expect("a directory");
        let mut cluster = Cluster::stopped(dir.path(), free_endpoints(count));
        cluster.durability = Durability::Ring;
        cluster.memory_dir = memory.path().to_owned();
        cluster.log_bytes = log_bytes;
        cluster.snapshot_every_bytes = usize::MAX; // as rarely as the log's room allows
        cluster.start_all().await;
        let mut stage = Fixture { cluster, words: 0, _dirs: [dir, memory] };
        stage.check_progress().await;
        stage.wait_until_ring_complete().await;
        Some(stage)
    }

    /// Waits until each member's mirror is the member before it.
    async fn wait_until_ring_complete(&self) {
        let count = self.cluster.endpoints.len() as u64;
        let before = |id: u64| if id == 1 { count } else { id - 1 };
        let is_mirrored = |id: u64| *self.cluster.handle(id).mirror().borrow() == Some(MemberId(before(id)));
        while !(1..=count).all(is_mirrored) {
            for id in 1..=count {
                self.wait_until_mirrored_by(id, before(id)).await;
            }
        }
    }

    fn identity(&self, id: u64) -> Identity {
        self.cluster.handle(id).identity()
    }

    async fn wait_until_mirrored_by(&self, id: u64, mirror: u64) {
        let mut known = self.cluster.handle(id).mirror();
        known.wait_for(|known| *known == Some(MemberId(mirror))).await.expect("it runs");
    }

    /// Stops a member as if its host had crashed, so its memory is lost.
    async fn kill_with_host(&mut self, id: u64) {
        self.cluster.kill(id).await;
        std::fs::remove_dir_all(self.cluster.memory_dir.join(id.to_string())).expect("it had memory");
    }

    /// Restarts the members one at a time with this memory directory.
    async fn move_memories_to(&mut self, dir: &Path) {
        self.cluster.memory_dir = dir.to_owned();
        for id in 1..=3 {
            self.cluster.kill(id).await;
            self.check_progress().await;
            self.cluster.restart(id).await;
            self.check_progress().await;
            self.wait_until_ring_complete().await;
        }
    }

    /// Checks that all running members execute another word.
    async fn check_progress(&mut self) {
        self.words += 1;
        let word = format!("word {}", self.words);
        assert_eq!(self.cluster.remember(&word).await, self.words as u64, "nothing is forgotten");
        self.cluster.agree(self.words).await;
    }

    /// Waits until all members are in sync. Returns the listed stores.
    async fn in_sync(&self) -> Vec<Identity> {
        let primary = self.cluster.primary().await;
        let are = |view: &View| view.slots.iter().all(|slot| slot.state == SlotState::InSync);
        let status = status(self.cluster.handle(primary), |status| status.view.as_ref().is_some_and(are)).await;
        let slots = status.view.iter().flat_map(|view| &view.slots);
        slots.map(|slot| Identity { member: slot.member, incarnation: slot.incarnation }).collect()
    }
}

#[test]
fn after_a_process_crash_a_member_uses_its_own_memory() {
    run(async {
        let Some(mut stage) = Fixture::bootstrapped(3).await else { return };
        let before = stage.in_sync().await;
        stage.cluster.kill(2).await;
        stage.check_progress().await;
        stage.wait_until_mirrored_by(3, 1).await;
        stage.cluster.restart(2).await;
        stage.check_progress().await;
        stage.wait_until_ring_complete().await;
        assert_eq!(stage.in_sync().await, before);
    });
}

#[test]
fn after_a_host_crash_a_member_is_restored_from_its_mirror() {
    run(async {
        let Some(mut stage) = Fixture::bootstrapped(3).await else { return };
        let before = stage.in_sync().await;
        for id in [2, 1] {
            stage.kill_with_host(id).await;
            stage.check_progress().await;
            stage.cluster.restart(id).await;
            stage.check_progress().await;
            stage.wait_until_ring_complete().await;
        }
        assert_eq!(stage.in_sync().await, before, "no member was replaced or out of sync");
    });
}

#[test]
fn a_crash_of_two_out_of_three_hosts_loses_nothing() {
    run(async {
        let Some(mut stage) = Fixture::bootstrapped(3).await else { return };
        let before = [stage.identity(1), stage.identity(2), stage.identity(3)];
        stage.kill_with_host(2).await;
        stage.kill_with_host(1).await;
        stage.cluster.restart(1).await;
        assert_eq!(stage.identity(1), before[0], "its mirror is 3");
        stage.cluster.restart(2).await;
        assert_ne!(stage.identity(2), before[1], "its mirror was 1, which has lost that memory");
        stage.check_progress().await;
        stage.wait_until_ring_complete().await;
        assert_eq!(stage.in_sync().await, [before[0], stage.identity(2), before[2]]);
    });
}

#[test]
fn s14_a_member_waits_for_a_late_mirror_and_refuses_copies_meanwhile() {
    run(async {
        let Some(mut stage) = Fixture::bootstrapped(3).await else { return };
        let before = stage.in_sync().await;
        stage.kill_with_host(2).await;
        stage.kill_with_host(1).await;
        stage.cluster.kill(3).await;
        stage.cluster.restart(2).await;
        stage.cluster.restart(1).await;
        status(stage.cluster.handle(2), |status| status.identity != before[1]).await;
        let gives_up = status(stage.cluster.handle(1), |status| status.identity != before[0]);
        let longer_than_its_timeout = Duration::from_secs(7);
        tokio::time::timeout(longer_than_its_timeout, gives_up).await.expect_err("it keeps its incarnation");

        stage.cluster.stop(1).await;
        let settings = stage.cluster.settings(1);
        let source = rsm::read_old_store(&settings.data_dir, &settings.memory_dir).expect("readable");
        assert!(source.expect("a store").lacks_memory, "a restore must not use the empty memory");
        stage.cluster.restart(1).await;
        let waits_for = stage.cluster.handle(1).status().waits_for.clone();
        assert!(waits_for.is_some_and(|line| line.contains("once member 3 (its mirror)")));
        stage.cluster.restart(3).await;
        stage.check_progress().await;
        stage.wait_until_ring_complete().await;
        assert_eq!(stage.in_sync().await, [before[0], stage.identity(2), before[2]]);
    });
}

#[test]
fn s14_a_member_stops_waiting_for_a_silent_mirror_when_a_primary_is_active_without_it() {
    run(async {
        let Some(mut stage) = Fixture::bootstrapped(5).await else { return };
        let before = stage.identity(3);
        stage.kill_with_host(3).await;
        stage.cluster.kill(2).await;
        stage.cluster.restart(3).await;
        stage.check_progress().await;
        assert_ne!(stage.identity(3), before);
    });
}

#[test]
fn two_members_of_five_are_restored_at_the_same_time() {
    run(async {
        let Some(mut stage) = Fixture::bootstrapped(5).await else { return };
        let before = stage.in_sync().await;
        stage.kill_with_host(2).await;
        stage.kill_with_host(4).await;
        stage.check_progress().await;
        stage.cluster.restart(4).await;
        stage.cluster.restart(2).await;
        stage.check_progress().await;
        assert_eq!(stage.in_sync().await, before);
    });
}

#[test]
fn a_member_is_restored_with_a_snapshot_and_the_log() {
    run(async {
        let Some(mut stage) = Fixture::bootstrapped(3).await else { return };
        let word = "x".repeat(60 << 10);
        for count in 0..120 {
            stage.words += 1;
            stage.cluster.remember(&format!("{word} {count}")).await;
        }
        stage.wait_until_ring_complete().await;
        let before = stage.in_sync().await;
        stage.kill_with_host(3).await;
        stage.cluster.restart(3).await;
        let restored = status(stage.cluster.handle(3), |_| true).await;
        assert!(restored.executed_op > 60, "from a snapshot: {}", restored.executed_op);
        stage.check_progress().await;
        assert_eq!(stage.in_sync().await, before);
    });
}

#[test]
fn an_incomplete_memory_is_not_used() {
    run(async {
        let Some(mut stage) = Fixture::bootstrapped(3).await else { return };
        let before = stage.in_sync().await;
        let memory = stage.cluster.memory_dir.join("2");
        let options = nvm_log::Options { backend: Backend::Shm, ..nvm_log::Options::default() };
        let mut marks = Vec::new();
        for mark in [&b"none"[..], b""] {
            stage.cluster.kill(2).await;
            let (mut store, recovery) = nvm_log::Store::open(&memory, &options).expect("it is there");
            marks.push(recovery.control);
            store.set_control(mark).expect("written");
            store.close().expect("closed");
            stage.cluster.restart(2).await;
            stage.check_progress().await;
            stage.wait_until_ring_complete().await;
        }
        assert_ne!(marks[0], marks[1], "it was restored from the mirror");
        assert_eq!(stage.in_sync().await, before);
    });
}

#[test]
fn a_member_with_less_room_than_its_mirror_starts_as_a_new_incarnation() {
    run(async {
        let Some(mut stage) = Fixture::with_logs_of(3, 32 << 20).await else { return };
        let word = "x".repeat(60 << 10);
        for count in 0..80 {
            stage.words += 1;
            stage.cluster.remember(&format!("{word} {count}")).await;
        }
        stage.wait_until_ring_complete().await;
        let before = stage.identity(3);
        stage.kill_with_host(3).await;
        stage.cluster.log_bytes = 4 << 20;
        stage.cluster.restart(3).await;
        assert_ne!(stage.identity(3), before);
        stage.check_progress().await;
        assert!(stage.in_sync().await.contains(&stage.identity(3)));
    });
}

#[test]
fn s14_an_outdated_memory_is_refused_unless_the_mirror_replaces_it() {
    run(async {
        let Some(mut stage) = Fixture::bootstrapped(3).await else { return };
        let before = stage.in_sync().await;
        let first = stage.cluster.memory_dir.clone();
        stage.move_memories_to(&first.join("second")).await;
        for id in 1..=3 {
            stage.cluster.kill(id).await;
        }
        let settings = rsm::NodeSettings { memory_dir: first.join("1"), ..stage.cluster.settings(1) };
        let refused = Node::start(settings.clone(), Words::default(), tokio::runtime::Handle::current()).map(drop);
        assert!(refused.is_err_and(|error| error.to_string().contains("'current-memory'")));
        let source = rsm::read_old_store(&settings.data_dir, &settings.memory_dir).expect("readable");
        assert!(source.expect("a store").lacks_memory, "a restore must not use it either");

        stage.cluster.start_all().await;
        stage.check_progress().await;
        stage.wait_until_ring_complete().await;
        stage.move_memories_to(&first).await;
        assert_eq!(stage.in_sync().await, before);
    });
}

#[test]
fn a_directory_with_no_memory_number_accepts_its_memory_and_records_the_number() {
    run(async {
        let Some(mut stage) = Fixture::bootstrapped(3).await else { return };
        let file = |stage: &Fixture, id| stage.cluster.settings(id).data_dir.join("current-memory");
        let named = std::fs::read(file(&stage, 1)).expect("it is there");
        for id in 1..=3 {
            stage.cluster.kill(id).await;
            std::fs::remove_file(file(&stage, id)).expect("removed");
        }
        stage.cluster.start_all().await;
        stage.check_progress().await;
        assert_eq!(std::fs::read(file(&stage, 1)).expect("it is there"), named);
    });
}
