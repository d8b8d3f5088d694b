//! S1, S11: two members must never enter different views with the same number, and unlisted stores
//! must not decide a view.

use super::script::Script;
use crate::{Input, MemberId, Message};

/// Whether two members have entered different views with the same number.
fn views_diverged(script: &Script, one: u64, other: u64) -> bool {
    let one = script.view(one);
    let other = script.view(other);
    one.number == other.number && one != other
}

fn connect_only_1_and_3(script: &mut Script) {
    script.heal();
    script.cut_link(1, 2);
    script.cut_link(2, 3);
}

/// Members 1 and 2 decide view 2 while 3 is paused. Then 3 proposes another view 2 to 1.
#[test]
fn s1_members_do_not_vote_again_in_a_finished_instance() {
    let mut script = Script::serving(3, None);
    script.isolate(3);
    script.step(1, Input::HandOver { to: Some(MemberId(2)) });
    script.run_until("member 2 serves in view 2", |script| script.primary() == Some(2));
    connect_only_1_and_3(&mut script);
    // Member 3 does not hear of any decision until its own proposal has finished.
    script.lose(|_, to, message| to == 3 && matches!(message, Message::Paxos(paxos::Message::Decided { .. })));
    script.propose(3, 3);
    script.deliver();
    assert!(!views_diverged(&script, 1, 3));
}

/// Members 1 and 2 decide view 2, but only 1 learns the result. With `in_memory`, member 2's vote is not durable.
fn decision_known_only_to_1(in_memory: bool) -> Script {
    let mut script = Script::serving(3, None);
    script.isolate(3);
    script.lose(|_, to, message| to != 1 && matches!(message, Message::Paxos(paxos::Message::Decided { .. })));
    script.hold_disk(2, in_memory);
    script.step(1, Input::HandOver { to: Some(MemberId(2)) });
    script.deliver();
    script
}

/// Then member 3 proposes another view 2 to member 2. Returns whether that view is decided, too.
fn conflicting_view_is_decided(mut script: Script) -> bool {
    script.heal();
    script.isolate(1);
    script.propose(3, 3);
    script.deliver();
    views_diverged(&script, 1, 3)
}

#[test]
fn s11_an_earlier_vote_is_proposed_again() {
    let script = decision_known_only_to_1(false);
    assert_eq!(script.view(1).number, 2);
    assert!(!conflicting_view_is_decided(script));
}

/// Member 2 votes for view 2 and fails before the vote is durable. Then it votes for another view.
#[test]
fn s11_a_vote_is_durable_before_it_is_sent() {
    let mut script = decision_known_only_to_1(true);
    script.kill(2);
    script.start(2);
    assert!(!conflicting_view_is_decided(script));
}

#[test]
fn s11_one_member_of_three_cannot_decide_a_view() {
    let mut script = Script::serving(3, None);
    script.isolate(3);
    script.propose(3, 3);
    script.deliver();
    assert_eq!(script.view(3).number, 1);
}

/// Two of three stores are lost. The third member and the two empty stores must not decide a view.
#[test]
fn s1_unlisted_stores_cannot_vote() {
    let mut script = Script::serving(3, None);
    script.kill(1);
    script.lose_store(2);
    script.lose_store(3);
    for id in 1..=3 {
        script.start(id);
    }
    script.run(2000);
    assert_eq!(script.view(1).number, 1);
}
