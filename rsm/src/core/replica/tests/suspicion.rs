//! S6, S15: when a primary is replaced, and how soon.

use super::script::Script;
use crate::{Incarnation, Input, MemberId, Message};

#[test]
fn s6_a_failed_backup_causes_no_view_change() {
    let mut script = Script::serving(3, None);
    script.kill(3);
    for round in 0..20 {
        script.commit(&format!("without it {round}"));
    }
    script.start(3);
    script.converge();
    assert_eq!(script.view(1).number, 1, "the view has not changed");
    assert_eq!(script.journal(3).len(), 20);
}

#[test]
fn s15_a_quick_restart_of_a_backup_does_not_stop_the_service() {
    let mut script = Script::serving(3, None);
    script.kill(2); // so member 3 is needed for each commit
    script.commit("a");
    script.kill(3);
    script.start(3);
    script.commit("b");
    assert_eq!(script.view(1).number, 1);
}

#[test]
fn s15_a_failed_primary_is_replaced_within_half_a_second() {
    for (told, bound_ms) in [(false, 500), (true, 120)] {
        let mut script = Script::serving(3, None);
        script.run(500);
        script.kill(1);
        let killed_at = script.now;
        if told {
            script.step(2, Input::Unreachable { member: MemberId(1), incarnation: None });
            script.step(3, Input::Unreachable { member: MemberId(1), incarnation: None });
        }
        script.run_until("a new primary serves", |script| script.primary().is_some());
        let took_ms = (script.now - killed_at) / 1000;
        assert!(took_ms <= bound_ms, "told {told}: {took_ms} ms");
    }
}

#[test]
fn only_the_first_candidate_replaces_the_primary_without_promises() {
    for (killed, primary) in [(&[1][..], Some(2)), (&[1, 2], None)] {
        let mut script = Script::serving(5, None);
        script.lose(|_, _, message| matches!(message, Message::Paxos(paxos::Message::Prepare { .. })));
        for &member in killed {
            script.kill(member);
        }
        script.run(2000);
        assert_eq!(script.primary(), primary);
    }
}

#[test]
fn a_distant_second_candidate_does_not_interrupt_round_zero() {
    for (flush_ms, delay_ms) in [(0, 20), (0, 40), (0, 60), (0, 80), (50, 40)] {
        let mut script = Script::serving(3, None);
        for member in 1..=3 {
            script.slow_down(member, flush_ms, delay_ms);
        }
        script.commit("measures the disks");
        script.run(1000);
        script.lose(|_, _, message| matches!(message, Message::Paxos(paxos::Message::Prepare { .. })));
        script.kill(1);
        script.run(3000);
        assert_eq!(script.primary(), Some(2), "flush {flush_ms} ms, delay {delay_ms} ms");
    }
}

#[test]
fn a_first_candidate_that_gets_no_prevotes_delays_the_second_only_briefly() {
    let mut script = Script::serving(3, None);
    script.lose(|_, to, message| to == 2 && matches!(message, Message::PreVoteAnswer { .. }));
    script.kill(1);
    script.run(700);
    assert_eq!(script.primary(), Some(3));
}

#[test]
fn s15_a_disconnected_member_cannot_replace_a_working_primary() {
    let mut script = Script::serving(3, None);
    script.cut_one_way(1, 3); // member 3 hears member 2, but not the primary
    script.run(3000);
    assert_eq!(script.primary(), Some(1));
    assert_eq!(script.view(1).number, 1);
    script.heal();
    script.isolate(3);
    script.run(3000);
    script.heal();
    script.run(500);
    assert_eq!(script.view(1).number, 1, "nor when it comes back");
}

#[test]
fn s15_a_primary_without_a_majority_steps_down() {
    let mut script = Script::serving(3, None);
    script.isolate(1);
    script.run_until("it has stopped to serve", |script| !script.members[&1].status().is_primary);
    assert!(script.members[&1].status().waits_for.is_some());
}

#[test]
fn s15_the_exit_of_another_process_with_the_primarys_id_is_ignored() {
    let mut script = Script::serving(3, None);
    for id in [2, 3] {
        let input = Input::Unreachable { member: MemberId(1), incarnation: Some(Incarnation(666)) };
        script.step(id, input);
    }
    script.run(30);
    assert_eq!(script.view(1).number, 1);
}

/// Member 2 of three is the primary.
fn with_second_as_primary() -> Script {
    let mut script = Script::serving(3, None);
    script.step(1, Input::HandOver { to: Some(MemberId(2)) });
    script.run_until("member 2 serves", |script| script.primary() == Some(2));
    script.run(500);
    script
}

#[test]
fn a_failed_primary_is_replaced_by_the_member_with_the_next_number() {
    let mut script = with_second_as_primary();
    script.kill(2);
    script.run_until("a new primary serves", |script| script.primary().is_some());
    assert_eq!(script.primary(), Some(3));
}

#[test]
fn a_primary_hands_over_to_the_member_with_the_next_number_unless_it_is_behind() {
    for (missed, silent_ms, expected) in [(1, 0, 3), (5, 0, 1), (1, 150, 1)] {
        let mut script = with_second_as_primary();
        for number in 0..=missed {
            script.submit(2, &format!("entry {number}"));
            script.flush();
            script.deliver();
            script.flush();
            script.deliver();
            script.pause(3);
        }
        script.run(silent_ms);
        script.step(2, Input::HandOver { to: None });
        script.resume(3);
        script.run_until("a new primary serves", |script| script.primary().is_some_and(|primary| primary != 2));
        assert_eq!(script.primary(), Some(expected), "{missed} entries behind, silent for {silent_ms} ms");
    }
}
