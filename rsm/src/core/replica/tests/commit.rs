//! S3, S9: what is committed, and what is executed.

use super::script::Script;
use crate::mutant::Mutant;
use crate::{Incarnation, MemberId, Message};

#[test]
fn s3_an_entry_that_only_the_primary_holds_is_not_committed() {
    let mut script = Script::serving(3, None);
    script.isolate(1);
    let tag = script.submit(1, "alone");
    script.run(150);
    assert!(!script.answers.contains_key(&tag));
    assert!(script.journal(1).is_empty());
}

#[test]
fn s3_the_primary_counts_itself_when_its_write_is_durable() {
    let mut script = Script::serving(3, None);
    script.hold_disk(1, true);
    script.isolate(3);
    let tag = script.submit(1, "x");
    script.run(150);
    assert!(!script.answers.contains_key(&tag), "member 2 alone is no majority");
    script.hold_disk(1, false);
    script.run(50);
    assert!(script.answers.contains_key(&tag));
}

#[test]
fn s3_two_backups_commit_while_the_primarys_disk_is_slow() {
    let mut script = Script::serving(3, None);
    script.hold_disk(1, true);
    let tag = script.submit(1, "x");
    script.run(50);
    assert!(script.answers.contains_key(&tag));
}

/// A syncing member acknowledges an entry, and the only in-sync backup does not. Returns whether
/// the entry is committed.
fn newcomer_counts(mutant: Option<Mutant>) -> bool {
    let mut script = Script::serving(3, mutant);
    script.lose_store(3);
    script.run(1500);
    script.start(3);
    script.run_until("it is listed", |script| script.view(1).lists(MemberId(3), Incarnation(103)));
    assert!(!script.view(1).is_in_sync(MemberId(3), Incarnation(103)));
    script.cut_link(1, 2);
    script.cut_link(2, 3);
    let before = script.members[&1].commit();
    script.submit(1, "x");
    script.deliver(); // no time passes, so the member does not become in sync
    script.members[&1].commit() > before
}

#[test]
fn s3_s7_a_syncing_members_acknowledgement_does_not_commit() {
    assert!(!newcomer_counts(None));
    assert!(newcomer_counts(Some(Mutant::SyncingCounts)), "the scenario notices the injected bug");
}

#[test]
#[should_panic(expected = "S3: in-sync members that are a majority hold a committed entry")]
fn s3_a_primary_that_would_commit_without_a_majority_stops() {
    crate::mutant::assert_injected_bugs();
    newcomer_counts(Some(Mutant::SyncingCounts));
}

/// Member 1 sends two entries only to member 2 and fails. View 2 starts from members 1 and 3
/// without them. Returns whether member 2 then acknowledges its old entries, and whether it
/// executes them.
fn old_branch_is_acked_or_executed(mutant: Option<Mutant>) -> (bool, bool) {
    let mut script = Script::serving(3, mutant);
    script.commit("base");
    script.converge();
    script.isolate(3);
    script.hold_disk(1, true);
    script.submit(1, "x");
    script.submit(1, "y");
    // Member 2 holds x and y durably, but member 1's own write never becomes durable.
    script.deliver();
    let stale = script.members[&2].status().last;
    script.isolate(2);
    script.kill(1);
    script.heal();
    script.isolate(2);
    script.start(1);
    script.run_until("members 1 and 3 serve without member 2", |script| script.primary().is_some());
    script.commit("z");
    script.heal();
    script.recorded_messages = Some(Vec::new());
    script.run(200);
    let acknowledged = script.recorded_messages.take().unwrap_or_default().iter().any(|(from, _, message)| {
        matches!(message, Message::Ack { view, verified, .. } if *from == 2 && *view > 1 && *verified == stale)
    });
    (acknowledged, !script.faults.is_empty() || script.journal(2) != ["base", "z"])
}

#[test]
fn s3_an_unverified_entry_is_neither_acknowledged_nor_executed() {
    assert_eq!(old_branch_is_acked_or_executed(None), (false, false));
    assert!(old_branch_is_acked_or_executed(Some(Mutant::AcksUnverified)).0, "the scenario notices an ack");
}

#[test]
fn s9_a_backup_executes_only_committed_entries() {
    let mut script = Script::serving(3, None);
    script.isolate(3);
    script.hold_disk(1, true);
    script.submit(1, "held by member 2 alone");
    script.run(100);
    assert!(script.journal(2).is_empty(), "it is in its log, and not executed");
    assert_eq!(script.members[&2].log_viewstamps().len(), 2);
}
