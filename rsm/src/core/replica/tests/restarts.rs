//! What a restarted member retains for the others, and when it reads the entries that it has skipped.

use super::script::Script;
use crate::{ClusterId, Damage, Identity, Incarnation, Input, MemberId, Message, Record, Viewstamp};

const SNAPSHOT_EVERY_BYTES: usize = 100 << 10;

/// Three members that take their first snapshot after ten blocks.
fn cluster() -> Script {
    let mut script = Script::new(3, None);
    script.settings.snapshot_every_bytes = SNAPSHOT_EVERY_BYTES;
    script.started()
}

fn commit_blocks(script: &mut Script, count: usize) {
    for _ in 0..count {
        script.commit(&"x".repeat(SNAPSHOT_EVERY_BYTES / 10));
        script.run(100);
    }
}

fn restart(script: &mut Script, id: u64) {
    script.kill(id);
    script.start(id);
}

/// The op of each snapshot that a member has taken, and the op up to which it released its log at that point.
fn snapshots(script: &Script, id: u64) -> Vec<(u64, u64)> {
    let mut found = Vec::new();
    for record in script.records(id) {
        if let Record::Snapshot { image, release } = record {
            found.push((image.viewstamp.op, *release));
        }
    }
    found
}

#[test]
fn restarts_change_neither_what_a_member_retains_nor_when_it_takes_snapshots() {
    let mut script = cluster();
    for _ in 0..50 {
        commit_blocks(&mut script, 1);
        restart(&mut script, 3);
        script.converge();
        let log_bytes = |id| script.members[&id].status().log_bytes;
        assert_eq!(snapshots(&script, 3), snapshots(&script, 2));
        assert_eq!(log_bytes(3), log_bytes(2));
    }
    assert!(snapshots(&script, 2).len() >= 3);
}

/// Member 3 is down and lacks the last entries before the others' snapshot, and the others have since restarted. Reads
/// are held back. Returns the log's viewstamps from before the restarts.
fn with_lagging_member() -> (Script, Vec<Viewstamp>) {
    let mut script = cluster();
    commit_blocks(&mut script, 7);
    script.kill(3);
    commit_blocks(&mut script, 5);
    let log = script.members[&1].log_viewstamps();
    script.are_reads_held = true;
    restart(&mut script, 1);
    restart(&mut script, 2);
    script.run_until("the two serve again", |script| script.primary().is_some());
    script.run(500);
    for id in [1, 2] {
        assert!(first_op(&script, id) > 10 && !script.needs_skipped(id), "member {id} has skipped entries");
    }
    script.recorded_messages = Some(Vec::new());
    (script, log)
}

fn first_op(script: &Script, id: u64) -> u64 {
    script.members[&id].log_viewstamps()[0].op
}

fn was_sent(script: &Script, is_it: impl Fn(&Message) -> bool) -> bool {
    script.recorded_messages.iter().flatten().any(|(_, _, message)| is_it(message))
}

fn was_snapshot_offered(script: &Script) -> bool {
    was_sent(script, |message| matches!(message, Message::SnapshotOffer { .. }))
}

/// Checks that member 3 waits until this member has read its skipped entries, and then catches up without a snapshot.
fn expect_entries_from(script: &mut Script, id: u64) {
    script.run_until("the skipped entries are needed", |script| script.needs_skipped(id));
    script.run(400);
    assert!(script.journal(3).len() < 12);
    script.are_reads_held = false;
    script.run_until("member 3 has caught up", |script| script.journal(3).len() == 12);
    assert!(!was_snapshot_offered(script));
}

#[test]
fn a_lagging_backup_gets_skipped_entries_instead_of_the_snapshot() {
    let (mut script, _) = with_lagging_member();
    let primary = script.primary().expect("it serves");
    let log_bytes = script.members[&primary].status().log_bytes;
    script.start(3);
    expect_entries_from(&mut script, primary);
    assert_eq!(script.members[&primary].status().log_bytes, log_bytes, "the entries are counted once");
}

#[test]
fn a_backup_that_has_acknowledged_a_skipped_entry_gets_the_later_ones() {
    let (mut script, log) = with_lagging_member();
    let primary = script.primary().expect("it serves");
    let view = script.view(primary);
    let from = Identity { member: MemberId(3), incarnation: Incarnation(3) };
    let message = Message::Ack { view: view.number, verified: log[7], executed: (0, 0) };
    script.step(primary, Input::Message { cluster: view.cluster, from, message });
    script.start(3);
    expect_entries_from(&mut script, primary);
}

#[test]
fn a_lagging_new_primary_fetches_skipped_entries_instead_of_the_snapshot() {
    let (mut script, _) = with_lagging_member();
    let primary = script.primary().expect("it serves");
    script.lose(|_, to, message| to == 3 && matches!(message, Message::Append { .. }));
    script.start(3);
    script.run(200);
    script.kill(3 - primary);
    script.propose(primary, 3);
    expect_entries_from(&mut script, primary);
    assert!(was_sent(&script, |message| matches!(message, Message::Entries { .. })));
}

#[test]
fn a_member_with_a_damaged_log_gets_no_answer_until_the_skipped_entries_are_read() {
    let (mut script, log) = with_lagging_member();
    let from = Identity { member: MemberId(3), incarnation: Incarnation(3) };
    let request = Input::Message {
        cluster: ClusterId(0),
        from,
        message: Message::FetchLost { after: log[2], upto: Some(log[4]) },
    };
    script.step(1, request.clone());
    assert!(script.needs_skipped(1) && !was_sent(&script, |message| matches!(message, Message::Kept { .. })));

    script.are_reads_held = false;
    script.run(10);
    script.step(1, request);
    assert!(was_sent(&script, |message| matches!(message, Message::Kept { entries, .. } if entries.len() == 2)));
}

#[test]
fn only_skipped_entries_after_the_last_gap_are_used_and_the_snapshot_replaces_the_rest() {
    let needed_op = 9;
    for damaged_op in 1..=11 {
        let (mut script, _) = with_lagging_member();
        let primary = script.primary().expect("it serves");
        let log_bytes = script.members[&primary].status().log_bytes;
        let mut entries = script.take_skipped(primary);
        entries.retain(|entry| entry.viewstamp.op != damaged_op);
        script.step(primary, Input::SkippedRead { entries });
        assert_eq!(first_op(&script, primary), damaged_op + 1);
        assert_eq!(script.members[&primary].status().log_bytes, log_bytes, "damaged entries keep their room");

        script.start(3);
        script.converge();
        assert_eq!(was_snapshot_offered(&script), damaged_op >= needed_op, "op {damaged_op}");
    }
}

#[test]
fn skipped_entries_that_were_released_while_they_were_read_stay_released() {
    let (mut script, _) = with_lagging_member();
    let entries = script.take_skipped(1);
    let first_before = first_op(&script, 1);
    commit_blocks(&mut script, 11);
    assert_eq!(snapshots(&script, 1).len(), 2);
    script.step(1, Input::SkippedRead { entries });
    assert_eq!(first_op(&script, 1), first_before);
    let log_bytes = script.members[&1].status().log_bytes;
    assert!(log_bytes < SNAPSHOT_EVERY_BYTES * 3 / 2, "their room is free: {log_bytes} bytes are used");
}

#[test]
fn skipped_entries_are_released_when_the_log_becomes_half_full() {
    let mut script = cluster();
    commit_blocks(&mut script, 10);
    let log_bytes = script.members[&3].status().log_bytes;
    script.settings.log_capacity_bytes = 2 * log_bytes + 1000;
    restart(&mut script, 3);
    assert_eq!(script.members[&3].log_viewstamps(), [], "the snapshot covers the whole log");

    // Without a commit, there is no new snapshot that could release them.
    script.lose(|_, _, message| matches!(message, Message::Ack { .. }));
    script.submit(1, &"x".repeat(2000));
    script.run(300);
    assert!(script.records(3).iter().any(|record| matches!(record, Record::Release { .. })));
    assert!(script.members[&3].status().log_bytes < 3000);
}

#[test]
fn damaged_skipped_entries_are_released_at_once_even_after_they_were_read() {
    let (mut script, _) = with_lagging_member();
    let entries = script.take_skipped(1);
    script.step(1, Input::SkippedRead { entries });
    script.step(1, Input::Damaged { damage: Damage::Log { op: 1 } });
    assert!(script.records(1).iter().any(|record| matches!(record, Record::Release { .. })));
    script.run(100);
    assert!(!script.records(1).iter().any(|record| matches!(record, Record::Repair { .. })));
    assert!(first_op(&script, 1) > 10);
}
