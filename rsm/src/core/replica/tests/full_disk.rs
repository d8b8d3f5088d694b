//! Members whose disks have no room for a snapshot.

use super::script::Script;
use crate::{Input, Kind, Record};

/// Logs of 1 MiB, and a snapshot for every 100 KiB.
fn small_cluster() -> Script {
    small_cluster_of([Kind::Replica; 3])
}

fn small_cluster_of(kinds: [Kind; 3]) -> Script {
    let mut script = Script::of(&kinds, None);
    script.settings.snapshot_every_bytes = 100 << 10;
    script.settings.log_capacity_bytes = 1 << 20;
    script.started()
}

fn block() -> String {
    "x".repeat(40 << 10)
}

/// Sends commands to the primary for this long, whether or not they are accepted.
fn submit_for(script: &mut Script, ms: u64) {
    for _ in 0..ms / 50 {
        if let Some(primary) = script.primary() {
            script.submit(primary, &block());
        }
        script.run(50);
    }
}

/// Sends urgent commands, which are accepted even when client commands are rejected.
fn submit_urgent(script: &mut Script) {
    for tag in 1_000_000..1_000_200 {
        let Some(primary) = script.primary() else { break };
        script.step(primary, Input::Submit { tag, command: vec![0; 1 << 10], urgent: true });
        script.run(10);
    }
}

#[test]
fn a_primary_without_room_for_a_snapshot_hands_over() {
    let mut script = small_cluster();
    script.fill_disk(1, true);
    submit_for(&mut script, 15_000);
    let primary = script.primary().expect("a member serves");
    assert_ne!(primary, 1);
    script.commit("y");
    assert!(script.faults.is_empty(), "{:?}", script.faults);
}

#[test]
fn a_backup_without_room_for_a_snapshot_keeps_its_state() {
    let mut script = small_cluster();
    script.commit("a");
    script.converge();
    script.isolate(3);
    submit_for(&mut script, 3000);
    script.fill_disk(3, true);
    script.heal();
    script.run(15_000);
    let is_install = |record: &&Record| matches!(record, Record::Install { .. });
    assert_eq!(script.records(3).iter().filter(is_install).count(), 0);
    assert_eq!(script.journal(3), ["a"]);
    script.fill_disk(3, false);
    script.run_until("it has a snapshot", |script| script.records(3).iter().any(|record| is_install(&record)));
    script.converge();
}

#[test]
fn a_witness_drops_its_log_when_there_is_room_for_its_marker() {
    let mut script = small_cluster_of([Kind::Replica, Kind::Replica, Kind::Witness]);
    script.fill_disk(3, true);
    let has_room = |script: &Script| {
        let status = script.members[&3].status();
        status.log_bytes + block().len() < status.log_capacity_bytes / 8 * 7
    };
    while has_room(&script) {
        submit_for(&mut script, 50);
    }
    script.run(12_000); // it tries to drop its whole log
    script.fill_disk(3, false);
    script.kill(2);
    script.run(12_000);
    assert!(has_room(&script), "it keeps its log and accepts nothing more");
    script.commit("y");
}

#[test]
fn full_logs_have_room_for_a_barrier_after_a_restart() {
    let mut script = small_cluster();
    let fill = |script: &mut Script, is_full| (1..=3).for_each(|id| script.fill_disk(id, is_full));
    // The members take a snapshot while the log is more than half full, so they keep no entries for others.
    fill(&mut script, true);
    submit_for(&mut script, 2000);
    fill(&mut script, false);
    script.run(12_000);
    fill(&mut script, true);
    submit_for(&mut script, 3000);
    submit_urgent(&mut script);
    for replica in script.members.values() {
        let status = replica.status();
        assert!(
            status.log_bytes < status.log_capacity_bytes / 32 * 30,
            "{} bytes: urgent commands are refused too",
            status.log_bytes
        );
    }
    for id in 1..=3 {
        script.kill(id);
    }
    fill(&mut script, false);
    for id in 1..=3 {
        script.start(id);
    }
    script.run_until("they serve", |script| script.primary().is_some());
    script.run(12_000);
    script.commit("y");
}
