//! Members that start from an older copy of their store.

use super::script::Script;
use crate::{Identity, Incarnation, Input, Kind, MemberId, Message, Viewstamp};

#[test]
fn a_member_with_an_older_copy_of_its_store_catches_up_and_keeps_the_entries_after_a_failover() {
    for kind in [Kind::Replica, Kind::Witness] {
        let mut script = Script::of(&[Kind::Replica, Kind::Replica, kind], None).started();
        script.commit("a");
        let copy = script.copy_store(3);
        let view = script.view(1).number;
        script.kill(2);
        script.commit("b");
        script.start_from(3, copy);
        script.expect_within(1000, "it has the entry again", |script| {
            script.members[&3].stored() == script.members[&1].stored()
        });
        assert_eq!(script.view(1).number, view);
        script.kill(1);
        script.start(2);
        script.run_until("another member serves", |script| script.primary().is_some());
        script.converge();
        assert_eq!(script.journal(2), ["a", "b"]);
    }
}

#[test]
fn a_member_with_a_copy_from_an_older_view_gets_a_snapshot_while_the_others_commit() {
    let mut script = Script::new(3, None);
    script.settings.snapshot_every_bytes = 20 << 10;
    let mut script = script.started();
    script.commit("a");
    let copy = script.copy_store(3);
    let copied = script.members[&3].stored();
    script.step(1, Input::HandOver { to: Some(MemberId(2)) });
    script.run_until("member 2 serves", |script| script.primary() == Some(2));
    for number in 0..10 {
        script.commit(&format!("{number} {}", "x".repeat(10 << 10)));
    }
    script.converge();
    assert!(script.members[&2].log.base() > copied, "the log's beginning is gone");
    let view = script.view(2).number;
    script.start_from(3, copy);
    for _ in 0..20 {
        script.commit("more");
        script.run(50);
    }
    assert!(script.journal(3).len() > 11, "it has caught up under load");
    script.converge();
    assert_eq!(script.view(2).number, view);
}

#[test]
fn late_mismatches_do_not_make_the_primary_send_entries_again() {
    let mut script = Script::serving(3, None);
    script.commit("a");
    script.converge();
    let view = script.view(1);
    let refused = script.members[&3].stored();
    let from = Identity { member: MemberId(3), incarnation: Incarnation(3) };
    script.recorded_messages = Some(Vec::new());
    for _ in 0..5 {
        let message = Message::Mismatch { view: view.number, refused, have: Viewstamp::default() };
        script.step(1, Input::Message { cluster: view.cluster, from, message });
        script.run(200);
    }
    let heard = script.recorded_messages.take().expect("it was listened for");
    assert!(!heard.iter().any(|(_, _, message)| matches!(message, Message::Append { .. })), "{heard:?}");
}

/// Members 1 and 2 commit entries. Then 2 starts from an older copy and serves with 3, while 1 is cut off.
fn after_a_lost_tail(lost_primaries: &[u64]) -> Script {
    let mut script = Script::serving(3, None);
    script.commit("a");
    script.converge();
    let copy = script.copy_store(2);
    script.kill(3);
    for &next in lost_primaries {
        script.step(3 - next, Input::HandOver { to: Some(MemberId(next)) });
        script.run_until("the other member serves", |script| script.primary() == Some(next));
    }
    for _ in 0..5 {
        script.commit("lost");
    }
    script.isolate(1);
    script.start_from(2, copy);
    script.start(3);
    script.run_until("another member serves", |script| script.primary().is_some_and(|id| id != 1));
    for _ in 0..10 {
        script.commit("b");
    }
    script.heal();
    script
}

#[test]
fn a_member_with_lost_entries_stops_even_if_its_acknowledgement_precedes_all_new_entries() {
    let mut script = after_a_lost_tail(&[]);
    script.lose(|_, to, message| to == 1 && matches!(message, Message::Append { .. }));
    script.run(500);
    script.lose(|_, _, _| false);
    script.run_until("member 1 stops", |script| script.faults.contains_key(&1));
    assert!(script.faults[&1].contains("committed entries are lost"));
}

#[test]
fn a_lost_tail_with_view_changes_is_reported() {
    let mut script = after_a_lost_tail(&[2, 1]);
    script.run_until("a member stops", |script| script.faults.values().any(|line| line.contains("entries are lost")));
}

#[test]
fn only_a_view_that_contradicts_the_members_own_is_reported_as_a_loss() {
    for (step, is_forked) in [(0, false), (0, true), (1, false), (1, true)] {
        let mut script = Script::serving(3, None);
        let mut value = script.view(3);
        if is_forked {
            value.primary = MemberId(2);
        }
        if step == 1 {
            value = value.successor(MemberId(2), &[], &[]);
        }
        let cluster = value.cluster;
        let from = Identity { member: MemberId(2), incarnation: Incarnation(2) };
        script.step(3, Input::Message { cluster, from, message: Message::Paxos(paxos::Message::Decided { value }) });
        assert_eq!(script.members[&3].has_lost(Viewstamp::default()), is_forked);
    }
}
