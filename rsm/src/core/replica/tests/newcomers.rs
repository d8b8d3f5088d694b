//! S7: the service depends on a syncing member, because another store is lost or another member is
//! down.

use std::sync::atomic::{AtomicU64, Ordering};

use super::script::Script;
use crate::{Incarnation, MemberId, Message};

fn is_listed(script: &Script) -> bool {
    script.view(1).lists(MemberId(3), Incarnation(103))
}

/// Member 3 has lost its store and has caught up again, but no view lists it as in sync yet. Member
/// 2 is about to lose its store too.
fn ready_and_not_promoted() -> Script {
    let mut script = Script::serving(3, None);
    script.lose_store(3);
    script.run(1500);
    script.start(3);
    script.run_until("it is listed", is_listed);
    script.lose(|_, _, message| matches!(message, Message::Paxos(paxos::Message::Prepare { .. })));
    script.commit("x");
    script.run(50);
    assert!(!script.view(1).is_in_sync(MemberId(3), Incarnation(103)), "no view has counted it in");
    script
}

#[test]
fn s7_a_restarted_primary_promotes_a_syncing_member_that_has_caught_up() {
    let mut script = ready_and_not_promoted();
    script.kill(1);
    script.lose_store(2);
    script.heal();
    script.start(1);
    script.run_until("the two serve", |script| script.primary().is_some());
    assert_eq!(script.journal(1), ["x"]);
}

#[test]
fn s7_a_syncing_member_is_still_ready_after_a_restart() {
    let mut script = ready_and_not_promoted();
    script.kill(1);
    script.kill(3);
    script.lose_store(2);
    script.heal();
    script.start(1);
    script.start(3);
    script.run_until("the two serve", |script| script.primary().is_some());
    assert_eq!(script.journal(1), ["x"]);
}

#[test]
fn s7_a_primary_that_stepped_down_waits_for_a_syncing_member_that_is_needed() {
    let mut script = ready_and_not_promoted();
    script.lose_store(2);
    script.isolate(3);
    script.run(3000);
    assert!(!script.members[&1].status().is_primary, "it hears no other member");
    script.heal();
    script.run_until("the two serve", |script| script.primary().is_some());
    assert_eq!(script.journal(1), ["x"]);
}

/// Every other request for a snapshot piece is lost, so each piece waits for a retransmission.
fn is_slow(_: u64, _: u64, message: &Message) -> bool {
    static REQUESTS: AtomicU64 = AtomicU64::new(0);
    matches!(message, Message::FetchChunk { .. }) && REQUESTS.fetch_add(1, Ordering::Relaxed) % 2 == 1
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn s7_a_primary_without_a_majority_stays_while_a_syncing_member_copies_its_state() {
    let mut script = Script::new(3, None);
    script.settings.snapshot_every_bytes = 100 << 10;
    let mut script = script.started();
    for _ in 0..60 {
        script.commit(&"x".repeat(40 << 10));
    }
    script.lose_store(3);
    script.run(1500);
    script.lose(is_slow);
    script.start(3);
    script.run_until("it is listed", is_listed);
    script.kill(2);
    let since = script.now;
    let view = script.view(1).number;
    script.submit(1, "y");
    let is_promoted = |script: &Script| script.view(1).is_in_sync(MemberId(3), Incarnation(103));
    script.run_until("the syncing member counts", is_promoted);
    assert!(script.now - since > 2 * script.settings.timing.stall, "longer than a primary may stand still");
    assert_eq!(script.view(1).number, view + 1, "the view that promotes it was the next");
    script.run_until("the two serve", |script| script.primary().is_some());
    script.commit("z");
}
