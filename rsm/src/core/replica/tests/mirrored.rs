//! S14: members acknowledge only what their mirrors have too.

use super::script::Script;
use crate::{Identity, Incarnation, Input, MemberId, Message, SlotState, Viewstamp};

fn mirror(script: &mut Script, id: u64, upto: Option<Viewstamp>) {
    script.step(id, Input::Mirrored { upto });
}

#[test]
fn s14_only_mirrored_entries_are_acknowledged() {
    let mut script = Script::serving(3, None);
    script.commit("a");
    script.run(100);
    let before = script.members[&1].log_viewstamps().last().copied();
    for id in 1..=3 {
        mirror(&mut script, id, before);
    }
    let tag = script.submit(1, "b");
    script.run(300);
    assert!(!script.answers.contains_key(&tag), "all three have it, but no mirror does");
    let last = script.members[&1].log_viewstamps().last().copied();
    mirror(&mut script, 2, last);
    script.run(100);
    assert!(!script.answers.contains_key(&tag), "one is no majority");
    mirror(&mut script, 1, last);
    script.run(100);
    assert!(script.answers.contains_key(&tag));
}

#[test]
fn s14_a_bound_between_two_entries_counts_as_the_lower_one() {
    let mut script = Script::serving(3, None);
    script.isolate(3);
    script.commit("a");
    let at = *script.members[&1].log_viewstamps().last().expect("it has entries");
    mirror(&mut script, 1, Some(at));
    let tags = [script.submit(1, "b"), script.submit(1, "c")];
    let between = Viewstamp { op: at.op + 1, ..at };
    mirror(&mut script, 1, Some(between));
    script.run(100);
    assert_eq!(tags.map(|tag| script.answers.contains_key(&tag)), [true, false], "each is an entry of its own");
}

#[test]
fn s14_a_view_starts_although_a_reported_log_was_restored_shorter() {
    let mut script = Script::serving(3, None);
    script.commit("a");
    let committed = script.members[&3].log_viewstamps().last().expect("it has entries").op;
    script.isolate(2);
    script.cut_one_way(3, 1);
    script.submit(1, "on 1 and 3, and 1 does not hear of it");
    script.run(20);
    script.kill(1);
    script.heal();
    script.lose(|_, _, message| matches!(message, Message::Fetch { .. }));
    script.propose(2, 2);
    script.run(100);
    let waits_for = script.members[&2].status().waits_for;
    assert_eq!(waits_for.as_deref(), Some("fetching missing entries from member 3"));
    script.crash_host_with_mirror_at(3, committed);
    script.heal();
    script.start(3);
    script.run_until("the view starts", |script| script.primary() == Some(2));
    script.start(1);
    script.converge();
    assert_eq!(script.journal(3), ["a"]);
}

#[test]
fn s14_a_restored_member_gets_missing_entries_again() {
    let mut script = Script::serving(3, None);
    script.commit("a");
    let before = *script.members[&3].log_viewstamps().last().expect("it has entries");
    script.commit("b");
    let last = script.members[&3].log_viewstamps().last().copied();
    script.step(1, Input::HandOver { to: Some(MemberId(2)) });
    mirror(&mut script, 3, last);
    script.run_until("member 2 serves", |script| script.primary() == Some(2));
    script.run(300);
    script.crash_host_with_mirror_at(3, before.op);
    script.start(3);
    script.run(1000);
    assert_eq!(script.members[&3].log_viewstamps(), script.members[&2].log_viewstamps());
}

#[test]
fn s14_a_new_store_without_a_mirror_is_not_ready() {
    let mut script = Script::serving(3, None);
    script.commit("a");
    script.kill(3);
    script.lose_store(3);
    script.run(1500);
    script.start(3);
    mirror(&mut script, 3, Some(Viewstamp::default()));
    let syncing = |script: &Script| {
        let slot = script.members[&3].view().and_then(|view| view.slot(MemberId(3)));
        slot.is_some_and(|slot| slot.incarnation == Incarnation(103) && slot.state == SlotState::Syncing)
    };
    script.run_until("it is listed", syncing);
    script.run_until("it has all", |script| script.members[&3].log_viewstamps() == script.members[&1].log_viewstamps());
    script.run(1000);
    assert!(syncing(&script), "it does not count without a mirror");
    script.isolate(3);
    let is_ready = |script: &mut Script| {
        script.recorded_messages = Some(Vec::new());
        let from = Identity { member: MemberId(2), incarnation: Incarnation(2) };
        let view = script.view(3);
        let message = Message::PreVote { view: view.number };
        script.step(3, Input::Message { cluster: view.cluster, from, message });
        let heard = script.recorded_messages.take().expect("it was listened for");
        let answers = heard.into_iter().filter_map(|(_, _, message)| match message {
            Message::PreVoteAnswer { ready, .. } => Some(ready),
            _ => None,
        });
        answers.collect::<Vec<_>>()
    };
    assert_eq!(is_ready(&mut script), [false]);
    mirror(&mut script, 3, None);
    assert_eq!(is_ready(&mut script), [true]);
}
