//! A grant that an operator forcibly releases (L23).

use super::*;

#[test]
fn l23_a_forced_release_is_confirmed_without_a_flush_when_the_guard_is_dropped() {
    let mut script = Script::cached(Exclusive, 5);
    script.lock.start_cached(Exclusive, 0, 2).expect("it is cached");
    script.force(5);
    assert_eq!(script.lock.forced(), FencingToken(5), "its guard is dead");
    script.force(5);
    script.wait('b', Exclusive);
    assert!(
        script.effects.is_empty() && script.sent().is_empty(),
        "no flush, and no other user before the guard is dropped"
    );
    script.end();
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 5 requeue exclusive");
    script.force(5);
    assert!(script.sent().is_empty(), "said again, it counts once");
    script.outcome(number, released(Some(Requeued::Granted { token: FencingToken(9), others_waiting: false })));
    assert_eq!(script.served(), ['b']);
}

#[test]
fn l23_a_forced_release_is_confirmed_after_the_last_shared_guard_is_dropped() {
    let mut script = Script::cached(Shared, 5);
    for _ in 0..2 {
        script.lock.start_cached(Shared, 0, 2).expect("it is cached");
    }
    script.force(5);
    script.end();
    assert!(script.sent().is_empty());
    script.end();
    assert_eq!(script.sent_one().1, "release 5");
}

#[test]
fn l23_a_guard_that_is_never_dropped_delays_the_confirmation_until_its_former_deadline() {
    let mut script = Script::cached(Exclusive, 5);
    script.lock.start_cached(Exclusive, 0, 2).expect("it is cached");
    script.wait('b', Exclusive);
    script.force(5);
    script.now_ns = VALID_UNTIL_NS - 1;
    script.force(5);
    assert!(script.sent().is_empty());
    script.now_ns = VALID_UNTIL_NS;
    script.force(5);
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 5 requeue exclusive");
    script.outcome(number, released(Some(Requeued::Granted { token: FencingToken(9), others_waiting: false })));
    assert_eq!(script.served(), ['b']);
    // Dropping the dead guard does not affect the new grant.
    script.lock.end_cached(0, FencingToken(5));
    assert_eq!(script.lock.start_cached(Exclusive, 0, 3), None);
}

#[test]
fn l23_a_forced_release_is_confirmed_after_the_hook_has_stopped() {
    let mut script = Script::cached(Exclusive, 5);
    script.revoke(5, None);
    script.flush();
    assert!(script.lock.is_to_flush(FencingToken(5)));
    script.force(5);
    assert!(!script.lock.is_to_flush(FencingToken(5)), "the hook is to be dropped");
    assert!(script.lock.is_flushing() && script.sent().is_empty());
    script.flushed(4);
    assert!(script.sent().is_empty(), "that of another grant");
    script.flushed(5);
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 5");
    script.outcome(number, Outcome::NotHeld);
    assert!(script.sent().is_empty() && script.lock.is_unknown());
}

#[test]
fn l23_close_waits_for_the_hook_of_a_force_released_grant_but_not_for_its_guards() {
    let mut script = Script::cached(Exclusive, 5);
    script.revoke(5, None);
    script.flush();
    script.force(5);
    script.step(|lock, step| lock.close(1, true, step));
    assert!(script.lock.is_flushing() && script.sent().is_empty());
    script.flushed(5);
    assert!(!script.lock.is_flushing());
    assert_eq!(script.sent_one().1, "release 5");

    let mut script = Script::cached(Exclusive, 5);
    script.lock.start_cached(Exclusive, 0, 2).expect("it is cached");
    script.force(5);
    script.step(|lock, step| lock.close(1, true, step));
    assert_eq!(script.sent_one().1, "release 5");
}

#[test]
fn l23_a_forced_release_that_arrives_before_its_grant_is_confirmed_and_the_grant_is_not_used() {
    let mut script = Script::new();
    script.wait('a', Exclusive);
    let (number, _) = script.sent_one();
    script.force(7);
    assert_eq!(script.sent_one().1, "release 7");
    script.outcome(number, granted(7, false));
    assert!(script.served().is_empty());
    let (again, text) = script.sent_one();
    assert!(again > number && text == "acquire exclusive");
    script.outcome(again, granted(9, false));
    assert_eq!(script.served(), ['a']);
}

#[test]
fn l23_a_queued_acquire_whose_grant_was_force_released_is_queried_immediately() {
    let mut script = Script::new();
    script.wait('a', Exclusive);
    let (number, _) = script.sent_one();
    script.outcome(number, Outcome::Queued);
    script.force(7);
    let sent = script.sent();
    assert_eq!(sent[0], (number, "acquire exclusive".to_owned()));
    assert_eq!(sent[1].1, "release 7");
    script.outcome(number, Outcome::Gone);
    assert_eq!(script.sent_one().1, "acquire exclusive");
}

#[test]
fn l23_a_forced_release_during_a_downgrade_leaves_no_usable_grant() {
    let mut script = Script::cached(Exclusive, 5);
    script.revoke(5, Some(Shared));
    script.flush();
    script.flushed(5);
    let (number, _) = script.sent_one();
    script.force(5);
    assert!(script.sent().is_empty(), "one at a time");
    script.outcome(number, Outcome::Downgraded);
    assert_eq!(script.lock.start_cached(Shared, 0, 2), None);
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 5");
    script.outcome(number, released(None));
    assert!(script.lock.is_unknown());
}

#[test]
fn l23_the_forced_release_of_an_unknown_grant_is_confirmed() {
    let mut script = Script::new();
    script.force(7);
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 7");
    script.outcome(number, Outcome::NotHeld);
    assert!(script.lock.is_unknown());

    let mut script = Script::cached(Exclusive, 9);
    script.force(5);
    assert_eq!(script.sent_one().1, "release 5");
    assert_eq!(script.lock.start_cached(Exclusive, 0, 2), Some(FencingToken(9)), "the present grant goes on");
}
