//! Members that start from an older copy of their store.

use super::script::Script;
use crate::{Identity, Incarnation, Input, Kind, MemberId, Message, Viewstamp};

#[test]
fn a_member_with_an_older_copy_of_its_store_catches_up_and_keeps_the_entries_after_a_failover() {
    for kind in [Kind::Replica, Kind::Witness] {
        let mut script = Script::of(&[Kind::Replica, Kind::Replica, kind], None).started();
        script.commit("a");
        let (copy, view) = (script.copy_store(3), script.view(1).number);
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
    let (copy, copied) = (script.copy_store(3), script.members[&3].stored());
    script.step(1, Input::HandOver { to: Some(MemberId(2)) });
    script.run_until("member 2 serves", |script| script.primary() == Some(2));
    (0..10).for_each(|number| script.commit(&format!("{number} {}", "x".repeat(10 << 10))));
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
    let (view, refused) = (script.view(1), script.members[&3].stored());
    let from = Identity { member: MemberId(3), incarnation: Incarnation(3) };
    script.heard = Some(Vec::new());
    for _ in 0..5 {
        let message = Message::Mismatch { view: view.number, refused, have: Viewstamp::default() };
        script.step(1, Input::Message { cluster: view.cluster, from, message });
        script.run(200);
    }
    let heard = script.heard.take().expect("it was listened for");
    assert!(!heard.iter().any(|(_, _, message)| matches!(message, Message::Append { .. })), "{heard:?}");
}
