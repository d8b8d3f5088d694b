//! S12: members that an operator has added, or has moved to another host.

use super::script::Script;
use crate::{Change, Identity, Incarnation, Input, Kind, MemberId, Message};

const SUCCESSOR: Identity = Identity { member: MemberId(3), incarnation: Incarnation(103) };

fn with_member_3_moved() -> Script {
    let mut script = Script::serving(3, None);
    script.lose_store(3);
    script.change_and_wait(Change::Replace { member: MemberId(3), address: "new".into() }).expect("it is replaced");
    script.run(100);
    script
}

#[test]
fn s12_a_primary_keeps_the_operators_address_if_the_successor_gives_the_old_one() {
    let mut script = with_member_3_moved();
    for _ in 0..2 {
        let message = Message::Join { address: "m3".into(), kind: Kind::Replica };
        script.step(1, Input::Message { cluster: script.view(1).cluster, from: SUCCESSOR, message });
    }
    script.run_until("it is listed", |script| script.view(1).lists(SUCCESSOR.member, SUCCESSOR.incarnation));
    assert_eq!(script.view(1).slots[2].address, "new");
}

#[test]
fn s12_a_successor_with_the_old_list_gives_the_operators_address() {
    let mut script = with_member_3_moved();
    script.lose(|_, _, message| matches!(message, Message::Join { address, .. } if address != "new"));
    script.start(3);
    script.run_until("it counts", |script| script.view(1).is_in_sync(SUCCESSOR.member, SUCCESSOR.incarnation));
}

/// Whether a new member with this flush time becomes a voter within `ms` under this load.
fn is_promoted(flush_ms: u64, ops_per_second: u64, ms: u64) -> bool {
    let mut script = Script::serving(1, None);
    script.format(2, Kind::Replica);
    script.slow_down(2, flush_ms, 0);
    script
        .change_and_wait(Change::Add { member: MemberId(2), address: "m2".into(), kind: Kind::Replica })
        .expect("it is added");
    script.start(2);
    script.run_until("it is listed", |script| script.view(1).lists(MemberId(2), Incarnation(2)));
    (0..ms / 10).any(|_| {
        let submit = |_| Input::Submit { tag: 0, command: vec![0], urgent: false };
        script.step_all(1, (0..ops_per_second / 100).map(submit).collect());
        script.run(10);
        script.view(1).is_in_sync(MemberId(2), Incarnation(2))
    })
}

#[test]
fn s12_a_learner_with_flushes_of_200_ms_becomes_a_voter_under_30_000_ops_a_second() {
    assert!(is_promoted(200, 30_000, 3000));
}

#[test]
fn s12_a_learner_that_would_stall_commits_stays_a_learner() {
    assert!(!is_promoted(2500, 2000, 15_000));
}
