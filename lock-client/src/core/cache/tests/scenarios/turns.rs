//! The order of local users (L14), and the release of a shared grant before an exclusive acquire
//! (L15).

use super::*;

#[test]
fn l14_after_a_revoke_at_most_sixteen_existing_waiters_are_served() {
    let mut script = Script::new();
    script.wait('x', Exclusive);
    let (number, _) = script.sent_one();
    script.outcome(number, granted(5, false));
    assert_eq!(script.served(), ['x']);
    for waiter in ('A'..='Z').take(20) {
        script.wait(waiter, Exclusive);
    }
    script.revoke(5, None);
    let mut served = 0;
    loop {
        script.end();
        match script.served().len() {
            0 => break,
            count => served += count,
        }
    }
    assert_eq!(served, 16);
    assert_eq!(script.flush(), None);

    let mut script = Script::cached(Exclusive, 5);
    script.lock.start_cached(Exclusive, 0, 1).expect("it is cached");
    script.revoke(5, None);
    script.wait('b', Exclusive);
    script.end();
    assert!(script.served().is_empty(), "it came after the revoke");
    assert_eq!(script.flush(), None);
}

#[test]
fn l14_a_revoked_shared_lock_admits_no_new_users_alongside_its_current_ones() {
    let mut script = Script::cached(Shared, 5);
    script.lock.start_cached(Shared, 0, 2).expect("it is cached");
    script.revoke(5, None);
    assert_eq!(script.lock.start_cached(Shared, 0, 3), None);
    script.wait('b', Shared);
    assert!(script.served().is_empty());
    script.end();
    assert_eq!(script.flush(), None);
}

#[test]
fn l14_after_the_yield_window_only_the_first_waiter_is_served() {
    let mut script = Script::new();
    script.wait('a', Exclusive);
    script.wait('b', Exclusive);
    let (number, _) = script.sent_one();
    script.live = false;
    script.outcome(number, granted(5, true));
    script.now_ns += YIELD_WINDOW_NS;
    script.live = true;
    script.step(CachedLock::settle);
    assert_eq!(script.served(), ['a']);
    script.end();
    assert!(script.served().is_empty());
    assert_eq!(script.flush(), None);
    script.flushed(5);
    assert_eq!(script.sent_one().1, "release 5 requeue exclusive");
}

#[test]
fn l14_an_exclusive_waiter_blocks_later_shared_users() {
    let mut script = Script::new();
    for (waiter, mode) in [('a', Exclusive), ('b', Shared), ('c', Shared), ('d', Exclusive), ('e', Shared)] {
        script.wait(waiter, mode);
    }
    let (number, _) = script.sent_one();
    script.outcome(number, granted(5, false));
    assert_eq!(script.served(), ['a']);
    script.end();
    assert_eq!(script.served(), ['b', 'c']);
    assert_eq!(script.lock.start_cached(Shared, 0, 2), None);
    script.end();
    assert!(script.served().is_empty());
    script.end();
    assert_eq!(script.served(), ['d']);
}

#[test]
fn l15_a_shared_grant_is_released_before_the_lock_is_requested_exclusively() {
    let mut script = Script::cached(Shared, 5);
    script.wait('b', Exclusive);
    assert_eq!(script.flush(), None);
    script.flushed(5);
    assert_eq!(script.sent_one().1, "release 5 requeue exclusive");
}

#[test]
fn a_released_lock_passes_to_the_next_local_user_with_a_later_grant() {
    let mut script = Script::cached(Exclusive, 5);
    script.lock.start_cached(Exclusive, 0, 1).expect("it is cached");
    script.wait('b', Exclusive);
    script.release(5);
    assert!(script.served().is_empty(), "not under the same grant");
    assert_eq!(script.flush(), None);
    script.flushed(5);
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 5 requeue exclusive");
    let requeued = Requeued::Granted { token: FencingToken(6), others_waiting: false };
    script.outcome(number, released(Some(requeued)));
    assert_eq!(script.served(), ['b']);
}

#[test]
fn a_released_lock_stays_with_the_users_that_share_it() {
    let mut script = Script::cached(Shared, 5);
    script.lock.start_cached(Shared, 0, 1).expect("it is cached");
    script.lock.start_cached(Shared, 0, 2).expect("it is shared");
    script.release(5);
    assert_eq!(script.lock.start_cached(Shared, 0, 3), Some(FencingToken(5)));
    script.release(5);
    assert!(script.effects.is_empty() && script.sent().is_empty());
    script.release(5);
    assert_eq!(script.flush(), None);
    script.flushed(5);
    assert_eq!(script.sent_one().1, "release 5");
}

#[test]
fn l27_a_grant_with_a_value_is_not_reused_once_its_users_are_gone() {
    let mut script = Script::cached(Shared, 5);
    script.lock.start_cached(Shared, 0, 1).expect("it is cached");
    script.lock.on_published(FencingToken(5));
    assert_eq!(script.lock.start_cached(Shared, 0, 2), Some(FencingToken(5)), "others can share it meanwhile");
    script.end();
    assert!(script.sent().is_empty());
    script.end();
    assert_eq!(script.flush(), None);
    script.wait('b', Shared);
    script.flushed(5);
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 5 requeue shared");
    let requeued = Requeued::Granted { token: FencingToken(6), others_waiting: false };
    script.outcome(number, released(Some(requeued)));
    assert_eq!(script.served(), ['b']);
    script.end();
    assert_eq!(script.lock.start_cached(Shared, 0, 3), Some(FencingToken(6)), "the next grant has no value");
}

#[test]
fn l14_a_revoke_ends_only_if_a_later_renewal_does_not_repeat_it() {
    let mut script = Script::cached(Shared, 5);
    script.lock.start_cached(Shared, 0, 2).expect("it is cached");
    script.revoke(5, None);
    script.wait('b', Shared);
    script.now_ns = 20;
    script.revoke(5, None);
    script.step(|lock, step| lock.clear_revoke_older_than(10, step));
    assert!(script.served().is_empty(), "the renewal has repeated it");
    script.step(|lock, step| lock.clear_revoke_older_than(30, step));
    assert_eq!(script.served(), ['b']);
}

#[test]
fn c11_a_stale_section_keeps_its_grant_despite_revokes_and_local_waiters() {
    let mut script = Script::cached(Shared, 5);
    let token = script.lock.start_cached(Shared, 0, 2).expect("it is cached");
    script.lock.suspend(1);
    script.lock.set_stale_section(token);
    script.revoke(5, None);
    script.wait('b', Shared);
    script.step(|lock, step| lock.clear_revoke_older_than(30, step));
    assert!(script.effects.is_empty() && script.sent().is_empty());
    script.lock.set_stale_section(FencingToken(0));
    script.step(|lock, step| lock.settle(step));
    assert_eq!(script.flush(), None);
}
