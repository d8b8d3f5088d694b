//! S12: a member that is removed while its vote is needed.

use super::script::Script;
use crate::{Change, MemberId, Message};

fn is_decided(message: &Message) -> bool {
    matches!(message, Message::Paxos(paxos::Message::Decided { .. }))
}

/// View 2 removes member 4 from a cluster of four. Its proposer, member 1, has failed, and member 4 has decided the
/// view with its own vote and those of 2 and 3. Of the others, only member 3 knows it.
fn decided_by_the_removed_member() -> Script {
    let mut script = Script::serving(4, None);
    script.commit("x");
    script.lose(|_, to, message| to == 1 && matches!(message, Message::Paxos(paxos::Message::Accepted { .. })));
    script.request_change(1, Change::Remove { member: MemberId(4) });
    script.run(100); // it waits for heartbeats
    script.kill(1);
    script.heal();
    script.lose(|_, to, message| to == 2 && is_decided(message));
    script.propose(4, 4);
    script.deliver();
    assert_eq!((script.view(2).number, script.view(3).number), (1, 2));
    script
}

/// Member 3, the only one of the remaining three that knows the view, loses its store. The others must still serve,
/// because three members tolerate one failure.
#[test]
fn s12_a_removed_member_stays_until_a_majority_knows() {
    let mut script = decided_by_the_removed_member();
    script.run(3000);
    assert!(!script.faults.contains_key(&4), "{:?}", script.faults);
    script.lose_store(3);
    script.start(1);
    script.heal();
    script.run(3000);
    assert!(script.primary().is_some());
    assert!(script.faults[&4].contains("it was removed"), "it stops, too");
}

#[test]
fn s12_a_leaving_member_continues_after_a_restart() {
    let mut script = decided_by_the_removed_member();
    for _ in 0..2 {
        let line = script.members[&4].status().waits_for.expect("it does not serve");
        assert!(
            line.contains("will stop once 2 other members have confirmed") && line.ends_with("(1 so far)"),
            "{line}"
        );
        script.kill(4);
        script.start(4);
        script.run(500);
    }
    script.heal();
    script.run_until("it stops", |script| script.faults.contains_key(&4));
    script.run_until("2 and 3 serve", |script| script.primary().is_some());
    assert_eq!(script.view(2).number, script.view(3).number);
}

#[test]
fn s12_a_leaving_member_hears_only_of_durable_views() {
    let mut script = decided_by_the_removed_member();
    script.hold_disk(2, true);
    script.heal();
    script.run(1000);
    assert_eq!(script.view(2).number, 2, "it knows, and would forget it in a crash");
    assert!(script.faults.is_empty(), "{:?}", script.faults);
    script.hold_disk(2, false);
    script.run_until("it stops", |script| script.faults.contains_key(&4));
}

#[test]
fn s12_a_leaving_member_that_reaches_no_other_stops_and_reports_that_its_store_is_needed() {
    let mut script = decided_by_the_removed_member();
    script.isolate(4);
    script.run(95_000);
    assert!(!script.faults.contains_key(&4));
    script.run(15_000);
    assert!(script.faults[&4].contains("keep this data directory"), "{:?}", script.faults);
    script.heal();
    script.start(1);
    script.start(4);
    script.run_until("the others serve", |script| script.primary().is_some());
    script.run_until("it stops", |script| !script.members.contains_key(&4));
}

#[test]
fn s12_a_member_that_was_removed_while_it_was_down_stops() {
    let mut script = Script::serving(4, None);
    script.isolate(4);
    script.change_and_wait(Change::Remove { member: MemberId(4) }).expect("it is removed");
    script.propose(1, 2);
    script.run_until("member 2 serves", |script| script.primary() == Some(2));
    script.kill(1);
    script.kill(3);
    script.heal();
    script.run_until("one that knows a later view is enough", |script| script.faults.contains_key(&4));
}
