//! Taking snapshots, and sending them to lagging members.

use std::collections::BTreeSet;

use super::script::Script;
use crate::core::limits::SNAPSHOT_PART_BYTES;
use crate::{Identity, Incarnation, Input, MemberId, Message, Record, SnapshotImage, StateMachine, Viewstamp};

/// Members that take a snapshot for every 100 KiB of log, with room for many.
fn with_frequent_snapshots() -> Script {
    let mut script = Script::new(3, None);
    script.settings.snapshot_every_bytes = 100 << 10;
    script.started()
}

fn block(letter: &str) -> String {
    letter.repeat(40 << 10)
}

fn images(script: &Script, id: u64) -> Vec<&SnapshotImage> {
    let mut images = Vec::new();
    for record in script.records(id) {
        if let Record::Snapshot { image, .. } = record {
            images.push(&**image);
        }
    }
    images
}

#[test]
fn each_part_of_a_snapshot_waits_until_the_previous_one_is_durable() {
    let mut script = with_frequent_snapshots();
    for _ in 0..12 {
        script.commit(&block("x"));
    }
    script.run(500);
    let before = script.records(1).len();
    script.hold_disk(1, true);
    script.commit(&block("y"));
    script.commit(&block("z"));
    script.run(300);
    let is_part = |record: &&Record| matches!(record, Record::SnapshotPart { .. } | Record::Snapshot { .. });
    assert!(script.records(1)[before..].iter().filter(is_part).count() <= 1, "the next part waits for the held disk");
    script.hold_disk(1, false);
    for _ in 0..20 {
        script.commit(&block("y"));
    }
    script.run(500);
    let mut next = 0;
    let mut parts = 0;
    for record in script.records(1) {
        match record {
            Record::SnapshotPart { offset, bytes, .. } => {
                assert!(bytes.len() <= SNAPSHOT_PART_BYTES, "{} bytes in one step", bytes.len());
                assert!(*offset == 0 || *offset == next, "parts follow each other");
                next = offset + bytes.len() as u64;
                parts += 1;
            }
            Record::Snapshot { image, .. } => {
                let ahead = if image.size_bytes() > SNAPSHOT_PART_BYTES as u64 { next } else { 0 };
                assert!(image.size_bytes() - ahead <= SNAPSHOT_PART_BYTES as u64, "the rest is one part, too");
            }
            _ => {}
        }
    }
    assert!(parts >= 5, "{parts} parts: the states were larger than one");
}

#[test]
fn a_member_without_room_for_a_snapshot_tries_again_later() {
    let mut script = with_frequent_snapshots();
    script.hold_disk(1, true);
    for _ in 0..4 {
        script.commit(&block("x"));
    }
    script.run(100);
    let begun = |script: &Script| {
        let of = |record: &Record| match record {
            Record::SnapshotPart { viewstamp, .. } => Some(*viewstamp),
            Record::Snapshot { image, .. } => Some(image.viewstamp),
            _ => None,
        };
        script.records(1).iter().filter_map(of).collect::<BTreeSet<_>>()
    };
    let first = begun(&script);
    let viewstamp = *first.first().expect("one is under way");
    script.step(1, Input::NoRoom { viewstamp });
    script.hold_disk(1, false);
    script.commit(&block("y"));
    script.run(5000);
    assert!(script.members[&1].newest_snapshot().is_none());
    assert_eq!(script.members[&1].log_viewstamps()[0].op, 1, "nothing is released");
    assert_eq!(begun(&script), first, "it is not tried again at once");
    script.run(6000);
    assert!(script.members[&1].newest_snapshot().is_some_and(|image| image.viewstamp > viewstamp));
}

#[test]
fn a_full_log_is_released_up_to_the_snapshot_after_a_restart() {
    let mut script = with_frequent_snapshots();
    for _ in 0..4 {
        script.commit(&block("x"));
    }
    script.run(500);
    let last = script.members[&1].newest_snapshot().expect("it has one").viewstamp;
    script.kill(1);
    script.isolate(1);
    script.settings.log_capacity_bytes = 200 << 10;
    script.start(1);
    let start = |script: &Script| script.members[&1].log_viewstamps()[0].op;
    assert_eq!(start(&script), 1, "it was kept for other members");
    script.run(500);
    assert_eq!(start(&script), last.op + 1);
}

#[test]
fn s7_a_syncing_member_with_the_barrier_in_a_snapshot_is_ready() {
    let mut script = with_frequent_snapshots();
    script.commit("a");
    script.lose_store(3);
    script.run(1500);
    script.start(3);
    script.step(3, Input::Mirrored { upto: Some(Viewstamp::default()) });
    let is_listed = |script: &Script| script.view(1).lists(MemberId(3), Incarnation(103));
    script.run_until("it is listed", is_listed);
    script.isolate(3);
    let barrier = *script.members[&1].log_viewstamps().last().expect("it has entries");
    for _ in 0..30 {
        script.commit(&block("x"));
        script.run(100);
    }
    assert!(script.members[&1].log_viewstamps()[0] > barrier, "the barrier is gone from the log");
    script.heal();
    script.run_until("it has a snapshot", |script| script.members[&3].newest_snapshot().is_some());
    script.isolate(3);
    script.step(3, Input::Mirrored { upto: None });
    script.recorded_messages = Some(Vec::new());
    let view = script.view(3);
    let from = Identity { member: MemberId(2), incarnation: Incarnation(2) };
    script.step(3, Input::Message { cluster: view.cluster, from, message: Message::PreVote { view: view.number } });
    let is_ready =
        |(_, _, message): &(u64, u64, Message)| matches!(message, Message::PreVoteAnswer { ready: true, .. });
    assert!(script.recorded_messages.iter().flatten().any(is_ready));
}

#[test]
fn ops_between_two_parts_do_not_change_a_snapshot() {
    let mut script = with_frequent_snapshots();
    for _ in 0..25 {
        script.commit(&block("x"));
    }
    script.run(500);
    let machine = script.members[&1].machine().clone();
    let images = images(&script, 1);
    assert!(images.len() >= 3, "{} snapshots", images.len());
    for image in images {
        let mut then = super::script::Journal::default();
        let until = machine.0.iter().filter(|(op, _)| *op <= image.viewstamp.op);
        for (op, command) in until {
            then.push(*op, command);
        }
        assert!(*image.joined() == *then.snapshot(), "the state at {}", image.viewstamp);
    }
}

#[test]
fn snapshots_are_rarer_if_the_state_is_larger() {
    let mut script = with_frequent_snapshots();
    for _ in 0..60 {
        script.commit(&block("x"));
    }
    script.run(1000);
    let images = images(&script, 1);
    let ops: Vec<u64> = images.iter().map(|image| image.viewstamp.op).collect();
    assert!(
        (3..10).contains(&ops.len()),
        "each about twice as large as the one before, up to a share of the log: {ops:?}"
    );
    let start = script.members[&1].log_viewstamps()[0].op;
    assert_eq!(start, ops[ops.len() - 2] + 1, "the log starts behind the snapshot before the last");
}

#[test]
fn a_member_that_is_behind_gets_the_log_or_a_snapshot_whichever_is_shorter() {
    let mut script = with_frequent_snapshots();
    script.commit(&block("x"));
    script.commit(&block("x"));
    script.kill(3);
    script.commit(&block("x"));
    script.run(500);
    assert!(!images(&script, 1).is_empty());
    script.recorded_messages = Some(Vec::new());
    script.start(3);
    script.converge();
    let offers = |script: &Script| {
        let heard = script.recorded_messages.iter().flatten();
        heard.filter(|(.., message)| matches!(message, Message::SnapshotOffer { .. })).count()
    };
    assert_eq!(offers(&script), 0, "one block is less than a snapshot of three");
    script.lose_store(3);
    script.start(3);
    script.converge();
    assert!(offers(&script) > 0, "a snapshot is less than all entries since the beginning");
    assert_eq!(script.journal(3).len(), 3);
}

#[test]
fn a_transfer_continues_with_another_member() {
    let mut script = with_frequent_snapshots();
    script.kill(3);
    for _ in 0..30 {
        script.commit(&block("x"));
        script.run(100);
    }
    let ends = |id| images(&script, id).last().map(|image| (image.viewstamp, image.digest()));
    assert_eq!(ends(1), ends(2), "both took it at the same op");
    script.recorded_messages = Some(Vec::new());
    script.start(3);
    let offsets = |script: &Script| -> Vec<(u64, u64)> {
        let of = |(from, to, message): &(u64, u64, Message)| match message {
            Message::FetchChunk { offset, .. } if *from == 3 => Some((*to, *offset)),
            _ => None,
        };
        script.recorded_messages.iter().flatten().filter_map(of).collect()
    };
    script.lose(|from, to, message| {
        from == 1 && to == 3 && matches!(message, Message::Chunk { offset, .. } if *offset >= 512 << 10)
    });
    script.run(500);
    assert!(offsets(&script).contains(&(1, 512 << 10)), "it got half of it from member 1: {:?}", offsets(&script));
    script.step(1, Input::HandOver { to: Some(MemberId(2)) });
    script.run_until("member 2 serves", |script| script.primary() == Some(2));
    script.converge();
    let from_two: Vec<u64> =
        offsets(&script).into_iter().filter(|(to, _)| *to == 2).map(|(_, offset)| offset).collect();
    assert_eq!(from_two.first(), Some(&(512 << 10)), "and goes on from there: {from_two:?}");
    assert_eq!(script.journal(3).len(), 30);
}

#[test]
fn a_snapshot_that_is_being_fetched_is_kept_beside_a_newer_one() {
    let mut script = with_frequent_snapshots();
    script.kill(3);
    for _ in 0..30 {
        script.commit(&block("x"));
    }
    script.run(500);
    script.recorded_messages = Some(Vec::new());
    script.start(3);
    script.lose(|_, to, message| to == 3 && matches!(message, Message::Chunk { offset, .. } if *offset > 0));
    script.run(300);
    let before = images(&script, 1).last().map(|image| image.viewstamp);
    for _ in 0..40 {
        script.commit(&block("y"));
    }
    assert_ne!(images(&script, 1).last().map(|image| image.viewstamp), before, "a newer one was taken");
    script.heal();
    script.converge();
    let fetched = script.recorded_messages.iter().flatten().filter_map(|(from, _, message)| match message {
        Message::FetchChunk { viewstamp, offset, .. } if *from == 3 && *offset > 0 => Some(*viewstamp),
        _ => None,
    });
    assert_eq!(fetched.min(), before, "it went on with the one that it had begun");
    assert_eq!(script.journal(3).len(), 70);
}

#[test]
fn a_paused_member_accepts_only_entries_that_fit_its_log() {
    // All waiting entries reach the log before a snapshot can start.
    let mut script = Script::new(3, None);
    script.settings.snapshot_every_bytes = 100 << 10;
    script.settings.log_capacity_bytes = 1 << 20;
    let mut script = script.started();
    for _ in 0..20 {
        script.commit(&block("x"));
    }
    script.run(500);
    script.pause(3);
    for _ in 0..30 {
        script.commit(&block("y"));
    }
    let before = script.members[&3].log.bytes();
    script.resume(3);
    let after = script.members[&3].log.bytes();
    assert!(before < after && after <= script.settings.log_capacity_bytes / 8 * 7, "from {before} to {after} bytes");
    script.converge();
    assert_eq!(script.journal(3).len(), 50);
}
