//! S10: creating a cluster, and members that have lost their stores.

use super::script::Script;
use crate::{Identity, Incarnation, Input, Kind, MemberId, Message};

#[test]
fn s10_three_empty_stores_create_one_cluster() {
    let script = Script::serving(3, None);
    for id in 1..=3 {
        let view = script.view(id);
        assert_eq!((view.number, view.primary), (1, MemberId(1)));
        assert_eq!(view.in_sync().count(), 3);
        assert_eq!(view.cluster, script.view(1).cluster);
    }
}

#[test]
fn s10_no_cluster_is_created_while_one_member_is_silent() {
    let mut script = Script::new(3, None);
    script.start(1);
    script.start(2);
    script.run(5000);
    assert_eq!(script.primary(), None);
    let line = script.members[&1].status().waits_for.expect("it waits");
    assert!(line.contains("member 3 (m3)"), "{line}");
    script.start(3);
    script.run_until("the cluster serves", |script| script.primary() == Some(1));
}

#[test]
fn s10_no_cluster_is_created_while_one_member_defers_it() {
    for deferring in [1, 3] {
        let mut script = Script::new(3, None);
        let defer =
            |script: &mut Script, why| script.members.get_mut(&deferring).expect("it runs").defer_bootstrap(why);
        for id in 1..=3 {
            script.start(id);
        }
        defer(&mut script, Some("waits for the operator"));
        script.run(5000);
        assert_eq!(script.primary(), None);
        assert_eq!(script.members[&deferring].status().waits_for.as_deref(), Some("waits for the operator"));
        defer(&mut script, None);
        script.run_until("the cluster serves", |script| script.primary() == Some(1));
    }
}

#[test]
fn s10_a_creator_that_defers_abandons_its_proposal() {
    let mut script = Script::new(3, None);
    for id in 1..=3 {
        script.start(id);
    }
    for (deferring, allowed) in [(3, 1), (1, 3)] {
        for (id, why) in [(deferring, Some("waits for the operator")), (allowed, None)] {
            script.members.get_mut(&id).expect("it runs").defer_bootstrap(why);
        }
        script.run(1000);
        assert!(script.members.values().all(|member| member.status().view.is_none()));
    }
}

#[test]
fn s10_no_cluster_is_created_if_configurations_differ() {
    let mut script = Script::new(3, None);
    script.start(1);
    script.start(2);
    script.settings.bootstrap.name = "another".into();
    script.start(3);
    script.run(3000);
    assert_eq!(script.primary(), None);
    assert!(script.members[&1].status().waits_for.expect("it waits").contains("member 3 was started with a different"));
}

#[test]
fn s10_a_store_lost_during_the_bootstrap_does_not_count() {
    let mut script = Script::new(3, None);
    script.start(1);
    script.start(2);
    script.start(3);
    script.hold_disk(3, true); // it answers, but view 1 never becomes durable there
    script.run(300);
    assert_eq!(script.primary(), None);
    script.lose_store(3);
    script.start(3);
    script.run_until("the cluster serves with the new store", |script| script.primary() == Some(1));
    assert!(script.view(1).lists(MemberId(3), Incarnation(103)));
    assert_eq!(script.view(1).number, 1);
}

#[test]
fn s10_an_empty_store_joins_as_a_new_incarnation() {
    let mut script = Script::serving(3, None);
    script.commit("before");
    script.lose_store(3);
    script.run(1500);
    script.commit("meanwhile");
    script.start(3);
    script.run_until("it is listed", |script| script.view(1).lists(MemberId(3), Incarnation(103)));
    script.run_until("it is in sync", |script| script.view(1).is_in_sync(MemberId(3), Incarnation(103)));
    script.commit("after");
    script.converge();
    assert_eq!(script.journal(3), ["before", "meanwhile", "after"]);
}

#[test]
fn s6_a_second_process_with_the_same_id_is_refused() {
    let mut script = Script::serving(3, None);
    let join = Message::Join { address: "m9".into(), kind: Kind::Replica };
    let impostor = Identity { member: MemberId(3), incarnation: Incarnation(999) };
    for _ in 0..20 {
        let input = Input::Message { cluster: script.view(1).cluster, from: impostor, message: join.clone() };
        script.step(1, input);
        script.run(100);
    }
    assert_eq!(script.view(1).number, 1);
    assert!(script.view(1).is_in_sync(MemberId(3), Incarnation(3)));
}

#[test]
fn s1_a_majority_of_unlisted_stores_cannot_decide_a_view() {
    let mut script = Script::serving(3, None);
    script.commit("x");
    script.kill(1);
    script.lose_store(2);
    script.lose_store(3);
    script.start(2);
    script.start(3);
    script.run(5000);
    assert_eq!(script.primary(), None, "two empty stores must not serve");
    script.start(1);
    script.run(5000);
    assert_eq!(script.primary(), None, "one whole store of three is no majority: only an operator may accept the loss");
    assert!(script.members[&1].status().waits_for.is_some());
}

#[test]
fn s10_a_store_of_another_cluster_is_refused() {
    let mut script = Script::serving(3, None);
    script.run(100);
    script.kill(2);
    let bootstrap = script.settings.bootstrap.clone();
    script.settings.bootstrap.name = "another".into();
    assert!(script.try_start(2).expect_err("refused").contains("different cluster, not 'another'"));
    script.settings.bootstrap = bootstrap.clone();
    script.settings.bootstrap.members[1].2 = Kind::Witness;
    assert!(script.try_start(2).expect_err("refused").contains("but is configured as a witness"));
    script.settings.bootstrap = bootstrap;
    script.settings.bootstrap.members.pop();
    script.try_start(2).expect("the view decides who is a member, not the configured list");
}
