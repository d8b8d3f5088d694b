//! Tests for ending sessions, shutting down the service, and changing held locks.

use std::assert_matches;

use lock_client::PermitSize;

use super::*;

#[test]
fn only_open_sessions_count_against_the_limit_and_ended_ones_leave_nothing_behind() {
    let mut script = Script::new();
    let new = |number: u128| NewSession { name: "x".into(), lease: LEASE, request_id: Some(number.to_string()) };
    let max = SESSIONS_MAX as u128;
    for number in 0..2 * max {
        let key = script.sessions.open(script.now, SessionKey(number), new(number)).expect("there is room");
        if number < max {
            script.sessions.close(script.now, key, PLAIN).expect("it lives");
        }
    }
    assert_matches!(script.sessions.open(script.now, SessionKey(2 * max), new(0)), Err(Refusal::Limit(_)));
    script.advance(LEASE);
    let Sessions { sessions, by_request_id, timers, ended, ended_until, .. } = &script.sessions;
    assert_eq!([sessions.len(), by_request_id.len(), timers.len(), ended.len(), ended_until.len()], [0; 5]);
    assert_eq!((script.ended.len(), script.sessions.counts().expired), (2 * SESSIONS_MAX, SESSIONS_MAX as u64));
}

#[test]
fn the_cluster_session_outlives_a_close_that_a_renewal_has_overtaken() {
    let mut script = Script::new();
    let key = script.open(1);
    script.try_acquire(key, numbered(1)).expect("it is free");
    script.renew(key, numbered(3));
    assert_eq!(script.sessions.close(script.now, key, numbered(2)), Ok(vec![]));
    script.advance(LEASE - Duration::from_millis(1));
    assert_eq!((script.held.len(), script.ended.len()), (1, 0));
    script.advance(Duration::from_millis(1));
    assert_eq!((script.held.len(), script.ended), (0, vec![(key, Ending::Closed)]));
}

#[test]
fn a_stopping_service_serves_only_holders_and_never_gives_their_locks_back() {
    let mut script = Script::new();
    let holder = script.open(1);
    let waiter = script.open(2);
    script.take(holder, "a");
    let Ok(RequestResult::Waits(id)) = script.ask(waiter, &["a"], None) else { panic!("it is in use") };
    script.sessions.stop(script.now);
    assert_eq!(script.ask(waiter, &["a"], Some(id)), Err(Refusal::Stopping));
    script.take(holder, "b");
    assert_eq!((script.sessions.counts().busy, script.acquiring.len()), (1, 0));
    script.sessions.finish();
    script.apply_effects();
    assert_eq!((script.held.len(), script.ended), (2, vec![(holder, Ending::Abandoned), (waiter, Ending::Closed)]));
}

#[test]
fn a_new_permit_does_not_cut_short_the_guarantee_of_the_lost_one_it_replaces() {
    let mut script = Script::new();
    let key = script.open(1);
    let item = Item::Permit { name: name("a").name().clone(), id: String::new() };
    let wanted = Wanted { items: vec![item], kind: GrantKind::Permit(PermitSize::new(2, 1).expect("a size")) };
    for token in [1, 2] {
        script.lose(token - 1);
        let Ok(RequestResult::Waits(id)) = script.sessions.request_locks(script.now, key, PLAIN, &wanted, None) else {
            panic!("new")
        };
        script.apply_effects();
        let asked = script.sessions.request_locks(script.now, key, PLAIN, &wanted, Some(id));
        assert_matches!(asked, Ok(RequestResult::Held(held)) if held[0].token == token);
        script.advance(LEASE / 4);
    }
    assert_eq!(script.held.len(), 2);
    assert_eq!(script.renew(key, PLAIN).lost[0].token, 1);
    script.advance(LEASE / 2);
    assert_eq!((script.held.len(), script.held[0].token), (1, 2));
}

#[test]
fn a_change_overtaken_by_a_later_one_has_no_effect() {
    let mut script = Script::new();
    let key = script.open(1);
    let token = script.try_acquire(key, numbered(2)).expect("it is free").token;
    let mut change = |number, lock| script.sessions.change(script.now, key, numbered(number), &name(lock));
    assert_eq!(change(1, "a"), Ok(ChangeResult::Overtaken));
    assert_matches!(change(4, "a"), Ok(ChangeResult::Held(_)));
    assert_eq!(change(3, "a"), Ok(ChangeResult::Overtaken));
    assert_matches!(change(5, "b"), Err(Refusal::Conflict(_)));
    script.lose(token);
    assert_eq!(script.sessions.change(script.now, key, numbered(6), &name("a")), Ok(ChangeResult::Lost));
}
