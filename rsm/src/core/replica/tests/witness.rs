//! S13: witnesses.

use std::assert_matches;

use super::script::Script;
use crate::mutant::Mutant;
use crate::{Change, ChangeError, Incarnation, Input, Kind, MemberId, Message, SlotState};

use Kind::{Replica, Witness};

/// Replicas 1 and 2, and witness 3, which drops its log as soon as it may.
fn two_and_a_witness(mutant: Option<Mutant>) -> Script {
    let mut script = Script::of(&[Replica, Replica, Witness], mutant);
    script.settings.snapshot_every_bytes = 2 << 10;
    script.started()
}

fn commit_many(script: &mut Script, first: u64, count: u64) {
    for number in first..first + count {
        script.commit(&format!("{number}: {}", "x".repeat(200)));
    }
}

fn holds_all(script: &Script, id: u64, count: usize) -> bool {
    let journal = script.journal(id);
    journal.len() == count && (1..).zip(&journal).all(|(number, command)| command.starts_with(&format!("{number}:")))
}

fn log_start(script: &Script, id: u64) -> u64 {
    script.members[&id].log_viewstamps().first().map_or(u64::MAX, |viewstamp| viewstamp.op)
}

#[test]
fn s13_two_witnesses_of_three_are_refused() {
    let mut script = Script::of(&[Replica, Witness, Witness], None);
    for id in 1..=3 {
        script.start(id);
    }
    script.run(3000);
    assert_eq!(script.primary(), None);
    let line = script.members[&1].status().waits_for.expect("it waits");
    assert!(line.contains("2 of 3 members are witnesses"), "{line}");
}

#[test]
fn s13_a_witness_may_create_the_cluster_but_a_replica_is_primary() {
    let mut script = Script::of(&[Witness, Replica, Replica], None).started();
    assert_eq!(script.primary(), Some(2));
    script.commit("x");
    script.converge();
    assert_eq!(script.journal(3), ["x"]);
}

#[test]
fn s13_a_witness_votes_and_acknowledges_but_does_not_execute() {
    let mut script = two_and_a_witness(None);
    script.kill(2);
    script.commit("the primary and the witness hold it");
    assert!(script.journal(3).is_empty());
    script.kill(1);
    script.start(2);
    script.run_until("member 2 serves", |script| script.primary() == Some(2));
    assert_eq!(script.journal(2), ["the primary and the witness hold it"], "the witness's log has it");
    script.commit("with the witness alone");
    script.kill(3);
    script.start(3);
    script.commit("it remembers what it is");
    assert!(script.journal(3).is_empty());
}

#[test]
fn s13_a_witness_is_never_primary() {
    let mut script = two_and_a_witness(None);
    script.step(1, Input::HandOver { to: Some(MemberId(3)) });
    script.run(500);
    assert_eq!((script.primary(), script.view(1).number), (Some(1), 1));
    script.kill(1);
    script.kill(2);
    script.run(5000);
    assert_eq!(script.primary(), None);
    script.start(2);
    script.run_until("a replica serves", |script| script.primary() == Some(2));
}

/// Replica 2 is disconnected while 1 and the witness commit. Then 1 loses its store. Returns
/// whether replica 2 gets everything.
fn the_slow_replica_has_everything(mutant: Option<Mutant>) -> bool {
    let mut script = two_and_a_witness(mutant);
    commit_many(&mut script, 1, 20);
    script.isolate(2);
    commit_many(&mut script, 21, 60);
    script.lose_store(1);
    script.heal();
    script.run(3000);
    script.primary() == Some(2) && holds_all(&script, 2, 80)
}

#[test]
fn s13_a_witness_keeps_what_a_slow_replica_lacks() {
    assert!(the_slow_replica_has_everything(None));
    assert!(!the_slow_replica_has_everything(Some(Mutant::WitnessDropsEarly)), "the scenario notices");
}

#[test]
fn s13_a_witness_drops_what_both_replicas_hold() {
    let mut script = two_and_a_witness(None);
    commit_many(&mut script, 1, 60);
    script.run(200);
    let start = log_start(&script, 3);
    assert!(start > 20, "its log starts at {start}");
    script.kill(3);
    script.start(3);
    assert_eq!(log_start(&script, 3), start);
    script.kill(2);
    commit_many(&mut script, 61, 5);
}

#[test]
fn s13_a_witness_drops_nothing_while_a_replica_is_replaced() {
    let mut script = Script::of(&[Replica, Replica, Replica, Replica, Witness], None);
    script.settings.snapshot_every_bytes = 2 << 10;
    let mut script = script.started();
    commit_many(&mut script, 1, 40);
    script.run(200);
    script.lose_store(4);
    script.run(1500);
    script.hold_disk(4, true); // it is listed, but never catches up
    script.start(4);
    script.run_until("it is listed", |script| script.view(1).lists(MemberId(4), Incarnation(104)));
    script.run_until("the primary serves", |script| script.primary() == Some(1));
    let start = log_start(&script, 5);
    commit_many(&mut script, 41, 40);
    script.run(500);
    assert_eq!(log_start(&script, 5), start, "it drops nothing, though three replicas hold all of it");
    script.hold_disk(4, false);
    script.run_until("it is in sync", |script| script.view(1).is_in_sync(MemberId(4), Incarnation(104)));
    script.run_until("the primary serves", |script| script.primary() == Some(1));
    commit_many(&mut script, 81, 5);
    script.run_until("the witness drops again", |script| log_start(script, 5) > start);
}

#[test]
fn s13_a_witness_without_room_stores_a_snapshot_for_others() {
    let mut script = Script::of(&[Replica, Replica, Witness], None);
    script.settings.snapshot_every_bytes = 100 << 10;
    script.settings.log_capacity_bytes = 512 << 10;
    let mut script = script.started();
    script.isolate(2);
    for number in 1..=60 {
        script.commit(&format!("{number}: {}", "x".repeat(30 << 10)));
        // The state outgrows the log, so the primary needs some time for its snapshots.
        script.run(30);
    }
    assert!(log_start(&script, 3) > 30, "1.8 MB do not fit into its log of 512 KiB");
    script.lose_store(1);
    script.heal();
    script.run_until("the other replica serves", |script| script.primary() == Some(2));
    assert!(holds_all(&script, 2, 60), "{:?}", script.journal(2).len());
    script.start(1);
    script.run_until("the lost one is back", |script| {
        script.primary() == Some(2) && script.view(2).is_in_sync(MemberId(1), Incarnation(101))
    });
    script.converge();
    assert!(holds_all(&script, 1, 60));
}

/// With a short retransmit time the witness asks for a snapshot more often than for the last view.
#[test]
fn s13_a_full_witness_learns_of_its_removal() {
    let mut script = Script::of(&[Replica, Replica, Replica, Witness], None);
    script.settings.timing.retransmit = 30_000;
    script.settings.log_capacity_bytes = 256 << 10;
    let mut script = script.started();
    script.lose(|_, to, message| to == 4 && matches!(message, Message::SnapshotOffer { .. } | Message::Release { .. }));
    for _ in 0..6 {
        script.commit(&"x".repeat(30 << 10));
    }
    script.isolate(4);
    script.change_and_wait(Change::Remove { member: MemberId(4) }).expect("the replicas are a majority");
    script.heal();
    script.run_until("the witness stops", |script| script.faults.contains_key(&4));
}

#[test]
fn s13_a_full_witness_acknowledges_nothing_until_it_has_a_snapshot() {
    let mut script = Script::of(&[Replica, Replica, Witness], None);
    script.start(1);
    script.start(2);
    script.settings.log_capacity_bytes = 256 << 10;
    script.start(3);
    script.run_until("the cluster serves", |script| script.primary() == Some(1));
    script.isolate(2);
    script.lose(|_, to, message| to == 3 && matches!(message, Message::SnapshotOffer { .. }));
    let block = "x".repeat(30 << 10);
    let tags: Vec<_> = (0..12).map(|_| script.submit(1, &block)).collect();
    script.run(300);
    let done = |script: &Script| tags.iter().filter(|tag| matches!(script.answers.get(tag), Some(Ok(_)))).count();
    assert!((1..12).contains(&done(&script)), "{} of 12 commands found room", done(&script));
    assert!(log_start(&script, 3) <= 2, "nothing was dropped but the barrier, which both replicas hold");
    script.lose(|_, _, _| false);
    script.run_until("all are answered", |script| done(script) == 12);
    assert!(log_start(&script, 3) > 2, "the snapshot took the place of what was dropped");
}

/// With four replicas and a witness, 4 is behind, and 1 and 3 fail. The witness has dropped entries that 4 lacks.
/// Returns whether 4 can become primary.
fn lagging_replica_takes_over(mutant: Option<Mutant>) -> bool {
    let mut script = Script::of(&[Replica, Replica, Replica, Replica, Witness], mutant);
    script.settings.snapshot_every_bytes = 2 << 10;
    let mut script = script.started();
    // The replicas take at most one snapshot, so they still have the whole log.
    script.isolate(4);
    commit_many(&mut script, 1, 7);
    script.run(200);
    script.settings.snapshot_every_bytes = 1 << 20;
    assert!(log_start(&script, 5) > 2, "the witness has dropped its log's beginning");
    script.kill(1);
    script.kill(3);
    script.heal();
    script.propose(4, 4);
    script.run(800);
    script.primary() == Some(4) && holds_all(&script, 4, 7)
}

#[test]
fn s13_a_new_primary_prefers_fetching_from_a_replica_over_a_witness() {
    assert!(lagging_replica_takes_over(None));
    assert!(!lagging_replica_takes_over(Some(Mutant::WitnessLogAlone)), "the scenario notices");
}

#[test]
fn s13_the_number_of_voters_changes_only_if_enough_replicas_hold_the_barrier() {
    let mut script = Script::of(&[Replica, Replica, Replica, Witness], None).started();
    script.lose(|_, to, message| to == 3 && matches!(message, Message::Append { .. }));
    script.step(1, Input::HandOver { to: Some(MemberId(2)) });
    script.run_until("member 2 serves", |script| script.primary() == Some(2));
    script.run(100);
    let refused = script.change_and_wait(Change::Remove { member: MemberId(1) });
    let Err(ChangeError::Refused(reason)) = refused else { panic!("{refused:?}") };
    assert!(reason.contains("only 1 of the remaining replicas would have the full log, but 2 are"), "{reason}");
    script.heal();
    script.run(300);
    script.change_and_wait(Change::Remove { member: MemberId(1) }).expect("replica 3 has caught up");
    script.run_until("the others serve", |script| script.primary().is_some());
    script.commit("x");
}

#[test]
fn s13_changes_keep_the_witnesses_a_minority() {
    let mut script = two_and_a_witness(None);
    let refused = script.change_and_wait(Change::Remove { member: MemberId(2) });
    assert_matches!(&refused, Err(ChangeError::Refused(reason)) if reason.contains("would be witnesses"));
    let second = Change::Add { member: MemberId(4), address: "m4".into(), kind: Witness };
    let refused = script.change_and_wait(second);
    assert_matches!(&refused, Err(ChangeError::Refused(reason)) if reason.contains("would be witnesses"));
    script.add_voter(4, Replica);
    script.add_voter(5, Witness);
    let view = script.view(script.primary().expect("a member serves"));
    assert_eq!((view.majority(), view.in_sync().count()), (3, 5));
    script.kill(1);
    script.kill(3);
    script.run_until("three of five serve", |script| script.primary().is_some());
    script.commit("x");
    assert!(script.journal(5).is_empty());
}

#[test]
fn s13_a_witness_that_lost_its_store_returns_as_a_new_incarnation() {
    let mut script = two_and_a_witness(None);
    commit_many(&mut script, 1, 30);
    script.lose_store(3);
    script.run(1500);
    script.start(3);
    script.run_until("it is in sync", |script| script.view(1).is_in_sync(MemberId(3), Incarnation(103)));
    assert!(script.view(1).slots.iter().all(|slot| slot.state == SlotState::InSync));
    script.run_until("the primary serves", |script| script.primary() == Some(1));
    script.kill(2);
    commit_many(&mut script, 31, 5);
    script.kill(1);
    script.start(2);
    script.run_until("replica 2 serves", |script| script.primary() == Some(2));
    assert!(holds_all(&script, 2, 35));
}
