//! S12: adding, removing and replacing members.

use std::assert_matches;

use super::script::Script;
use crate::mutant::Mutant;
use crate::{Change, ChangeError, Identity, Incarnation, Input, Kind, MemberId, Message, SlotState};

fn add(id: u64) -> Change {
    Change::Add { member: MemberId(id), address: format!("m{id}"), kind: Kind::Replica }
}

fn remove(id: u64) -> Change {
    Change::Remove { member: MemberId(id) }
}

fn replace(id: u64) -> Change {
    Change::Replace { member: MemberId(id), address: format!("m{id}") }
}

fn refusal(answer: Result<u64, ChangeError>) -> String {
    match answer {
        Err(ChangeError::Refused(reason)) => reason,
        other => panic!("{other:?}"),
    }
}

fn slot_state(script: &Script, id: u64) -> Option<SlotState> {
    let view = script.view(script.primary().expect("a member serves"));
    view.slot(MemberId(id)).map(|slot| slot.state)
}

#[test]
fn s12_an_added_member_is_a_learner_until_it_has_caught_up() {
    let mut script = Script::serving(3, None);
    script.commit("before");
    script.format(4, Kind::Replica);
    let number = script.change_and_wait(add(4)).expect("it is added");
    let view = script.view(1);
    assert_eq!((view.number, slot_state(&script, 4)), (number, Some(SlotState::Learner)));
    assert_eq!((view.majority(), view.voters().count()), (2, 3), "it counts for nothing");
    script.start(4);
    script.run_until("it counts", |script| slot_state(script, 4) == Some(SlotState::InSync));
    assert_eq!(script.view(1).majority(), 3);
    script.commit("after");
    script.converge();
    assert_eq!(script.journal(4), ["before", "after"]);
}

#[test]
fn s12_a_diverged_learner_does_not_outvote_the_only_voter() {
    let mut script = Script::serving(1, None);
    script.format(2, Kind::Replica);
    script.change_and_wait(add(2)).expect("it is added");
    script.run_until("the new view serves", |script| script.primary().is_some());
    script.commit("before");

    let primary = script.members.get_mut(&1).expect("it runs");
    let (op, hash) = primary.state.last_hash().expect("it has executed the op");
    primary.compare_with_backup(script.now, MemberId(2), (op, !hash));
    script.run(500);

    assert!(script.faults.is_empty(), "{:?}", script.faults);
    script.commit("after");
}

#[test]
fn s12_a_store_that_was_not_added_is_refused() {
    let mut script = Script::serving(3, None);
    script.format(4, Kind::Replica);
    script.start(4);
    script.run(1000);
    let line = script.members[&4].status().waits_for.expect("it waits");
    assert!(line.contains("no member 4; add it first"), "{line}");
    script.change_and_wait(add(4)).expect("it is added");
    script.run_until("it counts", |script| slot_state(script, 4) == Some(SlotState::InSync));
}

#[test]
fn s12_a_cluster_grows_to_five_members_and_shrinks_to_one() {
    let mut script = Script::serving(1, None);
    let mut expected = Vec::new();
    for id in 2..=5 {
        script.add_voter(id, Kind::Replica);
        expected.push(format!("with {id}"));
        script.commit(&format!("with {id}"));
    }
    assert_eq!(script.view(1).majority(), 3);
    script.converge();
    for id in (2..=5).rev() {
        script.change_and_wait(remove(id)).expect("it is removed");
        script.run_until("the others serve", |script| script.primary() == Some(1));
        expected.push(format!("without {id}"));
        script.commit(&format!("without {id}"));
        script.run_until("it stops", |script| script.faults.contains_key(&id));
    }
    assert_eq!(script.journal(1), expected);
    assert!(refusal(script.change_and_wait(remove(1))).contains("not a majority"), "the last member stays");
}

#[test]
fn s12_adding_a_member_while_another_is_down_does_not_stop_the_service() {
    let mut script = Script::serving(3, None);
    script.kill(3);
    script.format(4, Kind::Replica);
    script.change_and_wait(add(4)).expect("it is added");
    script.run(3000);
    script.commit("the spare has not come");
    assert_eq!(slot_state(&script, 4), Some(SlotState::Learner));
    script.start(4);
    script.run_until("it counts", |script| slot_state(script, 4) == Some(SlotState::InSync));
    script.commit("three of four are up");
    script.change_and_wait(remove(3)).expect("the dead one is removed");
    script.run_until("the others serve", |script| script.primary().is_some());
    assert_eq!(script.view(1).majority(), 2);
    script.commit("three of three");
}

/// An entry is committed on members 1, 2 and 3 of five. Members 4 and 5 do not have it, but hear
/// from the primary.
fn with_entry_on_three_of_five() -> Script {
    let mut script = Script::serving(5, None);
    script.lose(|_, to, message| to >= 4 && matches!(message, Message::Append { .. }));
    script.commit("e");
    script
}

/// Only members 4 and 5 are left. Returns whether the entry is lost.
fn is_entry_lost(mut script: Script) -> bool {
    script.heal();
    script.kill(1);
    script.run(3000);
    let Some(primary) = script.primary() else { return false };
    !script.journal(primary).contains(&"e".to_owned())
}

#[test]
fn s12_the_number_of_voters_changes_only_after_a_view_that_has_started() {
    let mut script = with_entry_on_three_of_five();
    script.lose(|_, to, message| {
        to >= 4 && matches!(message, Message::Append { .. }) || matches!(message, Message::Report { .. })
    });
    script.change_and_wait(remove(2)).expect("n becomes four");
    script.run(100);
    assert_eq!(script.primary(), None, "the view cannot start, because no report arrives");
    let tag = script.request_change(1, remove(3));
    script.run(100);
    assert_eq!(script.changes[&tag], Err(ChangeError::ViewChanging));
    assert!(!is_entry_lost(script));
}

#[test]
fn s12_a_view_removes_at_most_one_member() {
    let mut script = with_entry_on_three_of_five();
    script.change_and_wait(remove(2)).expect("n shrinks");
    assert!(!is_entry_lost(script));
}

fn learner_commits(mutant: Option<Mutant>) -> bool {
    let mut script = Script::serving(3, mutant);
    script.format(4, Kind::Replica);
    script.change_and_wait(add(4)).expect("it is added");
    script.lose(|from, _, message| from == 4 && matches!(message, Message::Ack { .. }));
    script.start(4);
    script.run_until("its store is listed", |script| script.view(1).lists(MemberId(4), Incarnation(4)));
    script.run_until("the view serves", |script| script.primary() == Some(1));
    script.run(100);
    assert_eq!(slot_state(&script, 4), Some(SlotState::Learner));
    script.heal();
    script.cut_link(1, 2);
    script.cut_link(1, 3);
    let before = script.members[&1].commit();
    script.submit(1, "x");
    script.deliver(); // no time passes, so the member does not become in sync
    script.members[&1].commit() > before
}

#[test]
fn s12_a_learners_acknowledgement_does_not_commit() {
    assert!(!learner_commits(None));
    assert!(learner_commits(Some(Mutant::LearnerCounts)), "the scenario notices");
}

#[test]
fn s12_a_failed_learner_does_not_stop_the_service() {
    let mut script = Script::serving(3, None);
    script.format(4, Kind::Replica);
    script.change_and_wait(add(4)).expect("it is added");
    script.hold_disk(4, true); // nothing becomes durable there
    script.start(4);
    script.run(1000);
    script.commit("x");
    assert_eq!(slot_state(&script, 4), Some(SlotState::Learner));
    script.lose_store(4);
    script.run(2000);
    script.commit("y");
    script.start(4);
    script.run_until("its new store is listed", |script| script.view(1).lists(MemberId(4), Incarnation(104)));
    script.kill(4);
    script.run_until("the others serve", |script| script.primary().is_some());
    script.run(500);
    if slot_state(&script, 4) == Some(SlotState::Learner) {
        script.change_and_wait(remove(4)).expect("it is removed");
        assert_eq!(script.view(1).majority(), 2);
    }
    script.run_until("the others serve", |script| script.primary().is_some());
    script.commit("z");
}

#[test]
fn s12_a_learner_does_not_count_in_a_failover() {
    let mut script = Script::serving(3, None);
    script.format(4, Kind::Replica);
    script.change_and_wait(add(4)).expect("it is added");
    script.start(4);
    script.run_until("its store is listed", |script| script.view(1).lists(MemberId(4), Incarnation(4)));
    script.kill(1);
    script.cut_link(2, 3);
    script.run(3000);
    assert_eq!(script.primary(), None, "one voter and a learner are no majority");
    script.heal();
    script.run_until("members 2 and 3 serve", |script| script.primary().is_some());
    script.run_until("it counts", |script| slot_state(script, 4) == Some(SlotState::InSync));
    script.commit("x");
    script.converge();
    assert_eq!(script.journal(4), ["x"]);
}

#[test]
fn s12_a_removed_member_stops_when_it_is_started_again() {
    let mut script = Script::serving(3, None);
    script.kill(3);
    script.change_and_wait(remove(3)).expect("it is removed");
    script.run_until("the others serve", |script| script.primary().is_some());
    let number = script.view(1).number;
    for _ in 0..2 {
        script.faults.clear();
        script.start(3);
        script.run_until("it stops", |script| script.faults.contains_key(&3));
        let line = &script.faults[&3];
        assert!(line.contains("member 3 cannot continue, because it was removed") && !line.contains('\n'), "{line}");
    }
    assert_eq!(script.view(1).number, number, "it caused no view change");
    script.commit("x");
}

#[test]
fn s12_a_removed_learner_learns_of_its_removal() {
    let mut script = Script::serving(3, None);
    script.format(4, Kind::Replica);
    script.change_and_wait(add(4)).expect("it is added");
    script.hold_disk(4, true);
    script.start(4);
    script.run_until("its store is listed", |script| script.view(1).lists(MemberId(4), Incarnation(4)));
    script.hold_disk(4, false);
    script.deliver();
    script.isolate(4);
    script.change_and_wait(remove(4)).expect("it is removed");
    script.run(1000);
    script.heal();
    script.run_until("it stops", |script| script.faults.contains_key(&4));
    assert!(script.faults[&4].contains("it was removed"), "{:?}", script.faults);
}

#[test]
fn s12_late_messages_of_a_removed_member_are_ignored() {
    let mut script = Script::serving(3, None);
    script.kill(3);
    script.change_and_wait(remove(3)).expect("it is removed");
    script.run_until("the others serve", |script| script.primary().is_some());
    script.isolate(2);
    script.submit(1, "x");
    script.deliver();
    let view = script.view(1);
    let before = script.members[&1].commit();
    let removed = Identity { member: MemberId(3), incarnation: Incarnation(3) };
    let last = script.members[&1].status().last;
    assert!(last > before);
    let late = [
        Message::Ack { view: view.number, verified: last, executed: (0, 0) },
        Message::Report { view: view.number, last },
        Message::StepDown { view: view.number },
        Message::PreVoteAnswer { view: view.number, yes: true, last, log_start: last, ready: true },
        Message::Join { address: "m3".into(), kind: Kind::Replica },
    ];
    for message in late {
        for _ in 0..3 {
            script.step(1, Input::Message { cluster: view.cluster, from: removed, message: message.clone() });
        }
    }
    assert_eq!((script.members[&1].commit(), script.view(1)), (before, view));
}

#[test]
fn s12_a_primary_hands_over_before_it_is_removed() {
    let mut script = Script::serving(3, None);
    script.commit("x");
    let Err(ChangeError::NotPrimary { hint: Some(hint) }) = script.change_and_wait(remove(1)) else {
        panic!("it hands over")
    };
    script.run_until("another serves", |script| script.primary().is_some_and(|id| id != 1));
    let primary = script.primary().expect("another serves");
    assert_eq!(hint, format!("m{primary}"));
    script.change_and_wait(remove(1)).expect("it is removed");
    script.run_until("it stops", |script| script.faults.contains_key(&1));
    script.run_until("the others serve", |script| script.primary().is_some());
    script.commit("y");
    script.converge();
    assert_eq!(script.journal(2), ["x", "y"]);
}

#[test]
fn s12_a_change_that_would_stop_the_service_is_refused() {
    let mut script = Script::serving(5, None);
    assert!(refusal(script.change_and_wait(add(3))).contains("already has a member 3"));
    assert!(refusal(script.change_and_wait(remove(9))).contains("no member 9"));
    assert!(refusal(script.change_and_wait(replace(9))).contains("no member 9"));
    let same_address = Change::Add { member: MemberId(6), address: "m2".into(), kind: Kind::Replica };
    assert!(refusal(script.change_and_wait(same_address)).contains("member 2 already has the address m2"));
    let nowhere = Change::Add { member: MemberId(6), address: String::new(), kind: Kind::Replica };
    assert!(refusal(script.change_and_wait(nowhere)).contains("an address must be"));
    let tag = script.request_change(2, add(6));
    assert_eq!(script.changes[&tag], Err(ChangeError::NotPrimary { hint: Some("m1".into()) }));
    script.kill(4);
    script.kill(5);
    script.run(1000);
    assert!(refusal(script.change_and_wait(remove(2))).contains("2 of 4 members would be up"));
    assert!(refusal(script.change_and_wait(replace(2))).contains("2 of 5 members would be up"));
    assert!(refusal(script.change_and_wait(remove(1))).contains("2 of 4 members would be up"));
    assert_eq!(script.view(1).number, 1, "nothing has happened");
    script.change_and_wait(remove(5)).expect("a dead one may go");
}

#[test]
fn s12_a_member_that_was_down_before_the_view_does_not_count_for_a_removal() {
    let mut script = Script::serving(3, None);
    script.lose_store(3);
    script.run(2000);
    script.kill(2);
    script.start(2); // it does not know which members are up
    script.run_until("it is in sync", |script| script.primary() == Some(1) && script.members[&2].commit().op > 0);
    script.step(1, Input::HandOver { to: Some(MemberId(2)) });
    script.run_until("it serves", |script| script.primary() == Some(2));
    assert!(refusal(script.change_and_wait(remove(1))).contains("1 of 2 members would be up"));
    script.commit("members 1 and 2 go on");
}

#[test]
fn s12_a_member_that_has_just_failed_does_not_count_for_a_removal() {
    let mut script = Script::serving(3, None);
    script.commit("all three are heard");
    script.lose_store(3);
    assert!(refusal(script.change_and_wait(remove(2))).contains("1 of 2 members would be up"));
    script.start(3);
    script.run_until("its new store is in sync", |script| {
        script.primary().is_some() && script.view(1).is_in_sync(MemberId(3), Incarnation(103))
    });
    script.change_and_wait(remove(2)).expect("now it may go");
    script.commit("members 1 and 3 go on");
}

#[test]
fn s12_only_one_change_can_be_pending_at_a_time() {
    let mut script = Script::serving(3, None);
    script.hold_disk(1, true); // its promise is not durable, so the proposal is not sent
    let first = script.request_change(1, add(4));
    let second = script.request_change(1, add(5));
    assert!(refusal(script.changes[&second].clone()).contains("another change"));
    script.hold_disk(1, false);
    script.run_until("the first is made", |script| script.changes.contains_key(&first));
    assert_eq!(script.changes[&first], Ok(2));
}

#[test]
fn s12_a_change_during_a_failover_is_refused() {
    let mut script = Script::serving(3, None);
    script.kill(1);
    let backup = script.request_change(2, add(4));
    assert_matches!(script.changes[&backup], Err(ChangeError::NotPrimary { .. }));
    script.lose(|_, _, message| matches!(message, Message::Ack { .. }));
    script.run_until("there is a new primary", |script| script.members[&2].status().is_primary);
    let tag = script.request_change(2, add(4));
    assert_eq!(script.changes[&tag], Err(ChangeError::ViewChanging), "its barrier is not committed");
    script.heal();
    script.run_until("it serves", |script| script.primary().is_some());
    assert!(script.view(2).slot(MemberId(4)).is_none());
    script.change_and_wait(add(4)).expect("now it can be");
}

#[test]
fn s12_a_change_of_a_disconnected_primary_is_made_at_most_once() {
    let mut script = Script::serving(3, None);
    script.isolate(1);
    let tag = script.request_change(1, add(4));
    script.run_until("the primary gives up", |script| script.changes.contains_key(&tag));
    assert_eq!(script.changes[&tag], Err(ChangeError::Unknown));
    script.run_until("the others serve", |script| script.primary().is_some_and(|id| id != 1));
    script.heal();
    script.converge();
    match script.change_and_wait(add(4)) {
        Ok(_) => {}
        Err(ChangeError::Refused(reason)) => assert!(reason.contains("already has a member 4"), "{reason}"),
        other => panic!("{other:?}"),
    }
    script.run(500);
    assert_eq!(script.view(2).slots.iter().filter(|slot| slot.member == MemberId(4)).count(), 1);
}

#[test]
fn s12_a_change_that_has_votes_is_made_by_the_next_proposer() {
    let mut script = Script::serving(3, None);
    script.lose(|_, _, message| {
        matches!(message, Message::Paxos(paxos::Message::Accepted { .. } | paxos::Message::Decided { .. }))
    });
    script.request_change(1, add(4));
    script.run(50);
    script.kill(1);
    script.heal();
    script.run_until("a member serves", |script| script.primary().is_some());
    assert_eq!(slot_state(&script, 4), Some(SlotState::Learner), "its value had a vote, and so it is decided");
    script.commit("x");
}

#[test]
fn s12_an_empty_store_takes_the_place_of_a_replaced_one() {
    let mut script = Script::serving(3, None);
    script.commit("x");
    script.change_and_wait(replace(3)).expect("its slot is free");
    assert_eq!(slot_state(&script, 3), Some(SlotState::Syncing));
    script.run_until("the old store stops", |script| script.faults.contains_key(&3));
    assert!(script.faults[&3].contains("it was replaced"), "{:?}", script.faults);
    script.run_until("the others serve", |script| script.primary().is_some());
    assert!(refusal(script.change_and_wait(replace(2))).contains("majority"), "one after the other");
    script.lose_store(3);
    script.start(3);
    script.run_until("it is in sync", |script| {
        script.primary().is_some() && slot_state(script, 3) == Some(SlotState::InSync)
    });
    script.converge();
    assert_eq!(script.journal(3), ["x"]);
}

#[test]
fn s12_a_member_that_missed_all_changes_catches_up() {
    let mut script = Script::serving(3, None);
    script.kill(3);
    script.add_voter(4, Kind::Replica);
    script.change_and_wait(remove(2)).expect("it is removed");
    script.run_until("the others serve", |script| script.primary().is_some());
    script.commit("x");
    script.start(3);
    script.converge();
    assert_eq!(script.journal(3), ["x"]);
    assert_eq!(script.view(3).slots.iter().map(|slot| slot.member.0).collect::<Vec<_>>(), [1, 3, 4]);
}

#[test]
fn s7_a_new_incarnation_learns_the_current_primary_from_a_backup() {
    let mut script = Script::serving(3, None);
    script.commit("a");
    script.kill(3);
    script.add_voter(4, Kind::Replica);
    script.step(1, Input::HandOver { to: Some(MemberId(4)) });
    script.run_until("the new member serves", |script| script.primary() == Some(4));
    script.lose_memory(3);
    // A member rejects connections from members that it does not know.
    script.lose(|from, to, _| (from, to) == (4, 3));
    script.start(3);
    script.run_until("it is listed again", |script| script.view(4).lists(MemberId(3), Incarnation(103)));
}
