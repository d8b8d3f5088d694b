//! Tests for acquires that are overtaken by a later release.

use std::assert_matches;

use super::*;

#[test]
fn a_release_cancels_a_waiting_acquire_unless_its_sequence_number_is_older() {
    for (acquire, release, ends) in [
        (PLAIN, PLAIN, true),
        (numbered(1), numbered(2), true),
        (numbered(1), PLAIN, true),
        (PLAIN, numbered(1), true),
        (numbered(2), numbered(1), false),
    ] {
        let mut script = Script::new();
        let holder = script.open(1);
        let key = script.open(2);
        script.take(holder, "a");
        let ask = |script: &mut Script, earlier| {
            let asked = script.sessions.request_locks(script.now, key, acquire, &wanted(&["a", "b"]), earlier);
            script.apply_effects();
            asked
        };
        let Ok(RequestResult::Waits(id)) = ask(&mut script, None) else { panic!("it waits") };
        script.release(key, release);
        script.release(holder, PLAIN);
        assert_eq!(ask(&mut script, Some(id)).err(), ends.then_some(Refusal::Overtaken), "{acquire:?} {release:?}");
        assert_eq!(script.held.is_empty(), ends);
        assert!(script.acquiring.is_empty());
    }
}

#[test]
fn an_acquire_overtaken_by_a_later_release_gets_no_lock() {
    let mut script = Script::new();
    let key = script.open(1);
    script.release(key, numbered(2));
    assert_eq!(script.try_acquire(key, numbered(1)), None);
    assert!(script.held.is_empty());
    assert_matches!(
        script.sessions.request_locks(script.now, key, numbered(1), &wanted(&["b"]), None),
        Ok(RequestResult::Waits(_))
    );
    assert!(script.try_acquire(key, numbered(3)).is_some());
}

#[test]
fn a_forgotten_release_still_rejects_older_acquires_and_cancels_no_wait_for_another_lock() {
    let mut script = Script::new();
    let holder = script.open(1);
    let key = script.open(2);
    script.take(holder, "b");
    let ask = |script: &mut Script, earlier| {
        script.sessions.request_locks(script.now, key, numbered(1), &wanted(&["b"]), earlier)
    };
    let Ok(RequestResult::Waits(id)) = ask(&mut script, None) else { panic!("it waits") };
    script.release(key, numbered(3));
    for number in 4..2 * LOCKS_MAX as u64 {
        script.sessions.release(script.now, key, numbered(number), &[name(&number.to_string())]).expect("it lives");
    }
    assert_eq!(script.try_acquire(key, numbered(2)), None);
    assert_eq!(ask(&mut script, Some(id)), Ok(RequestResult::Waits(id)));
}

#[test]
fn a_transfer_respects_later_guarantees_starts_once_and_overtakes_older_acquires() {
    let mut script = Script::new();
    let key = script.open(1);
    let token = script.try_acquire(key, numbered(1)).expect("it is free").token;
    let transfer = |script: &mut Script, number, begun: Result<(), Refusal>| {
        let grant = script.sessions.transfer(script.now, key, numbered(number), &name("a"), |_| begun)?;
        Ok(grant.map(|grant| grant.token))
    };
    script.renew(key, numbered(3));
    assert_eq!(transfer(&mut script, 2, Ok(())), Err(Refusal::Concurrent));
    assert_eq!(transfer(&mut script, 4, Err(Refusal::Stopping)), Err(Refusal::Stopping));
    assert_eq!(script.renew(key, numbered(5)).held.len(), 1);
    assert_eq!(transfer(&mut script, 7, Ok(())), Ok(Some(token)));
    assert_eq!(
        script.sessions.request_locks(script.now, key, numbered(6), &wanted(&["a"]), None),
        Err(Refusal::Overtaken)
    );
    assert_eq!(transfer(&mut script, 8, Err(Refusal::Stopping)), Ok(Some(token)));
    assert_eq!(script.renew(key, numbered(9)), Locks::default());
}
