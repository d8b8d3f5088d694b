//! Single-lock tests that spell out each event.

use std::assert_matches;

use lock_protocol::{Outcome, Requeued};

use super::*;
use script::{Script, VALID_UNTIL_NS, granted, released};

mod forced;
mod mode_change;
mod script;
pub(crate) mod sets;
mod transfer;
mod turns;

use Mode::{Exclusive, Shared};

#[test]
fn a_cached_lock_is_acquired_again_without_a_request() {
    let mut script = Script::cached(Exclusive, 5);
    assert_eq!(script.lock.start_cached(Exclusive, 0, 2), Some(FencingToken(5)));
    assert_eq!(script.lock.start_cached(Shared, 0, 2), None, "in use");
    script.end();
    assert_eq!(script.lock.start_cached(Shared, 0, 2), Some(FencingToken(5)));
    assert_eq!(script.lock.start_cached(Shared, 0, 2), Some(FencingToken(5)));
    assert!(script.sent().is_empty());
}

#[test]
fn c1_a_revoke_loses_a_trial_but_going_idle_does_not() {
    let result_of = |end: fn(&mut Script)| {
        let mut script = Script::cached(Exclusive, 5);
        script.lock.begin_trial(FencingToken(5));
        end(&mut script);
        script.flushed(5);
        assert_eq!(script.sent_texts(), ["release 5"]);
        script.lock.take_trial_result()
    };
    let rest = |script: &mut Script| {
        script.now_ns += crate::core::cache::acquisitions::HOT_IDLE_NS;
        script.step(|lock, step| lock.check_hot_grant(FencingToken(5), step));
    };
    assert_eq!(result_of(|script| _ = script.revoke(5, None)), Some(false));
    assert_eq!(result_of(rest), None);
}

#[test]
fn l45_a_lock_is_in_use_only_under_a_valid_guard_that_conflicts() {
    let mut script = Script::cached(Exclusive, 5);
    let answers =
        |script: &Script, term| [Shared, Exclusive].map(|mode| script.lock.has_conflicting_valid_user(mode, term));
    assert_eq!(answers(&script, Some(0)), [false, false], "only cached");
    script.lock.start_cached(Shared, 0, 2).expect("it is cached");
    assert_eq!(answers(&script, Some(0)), [false, true]);
    script.end();

    script.lock.start_cached(Exclusive, 0, 2).expect("it is cached");
    script.revoke(5, None);
    assert_eq!(answers(&script, Some(0)), [true, true]);
    assert_eq!(answers(&script, None), [false, false], "the lease has run out");
    assert_eq!(answers(&script, Some(1)), [false, false], "the guard is of an earlier term");
    script.end();
    assert_eq!(answers(&script, Some(0)), [false, false], "only the revoke hook has it");
}

#[test]
fn a_revoked_free_lock_is_flushed_and_then_released() {
    let mut script = Script::cached(Exclusive, 5);
    assert!(script.revoke(5, None));
    assert!(script.sent().is_empty(), "nothing leaves before the flush");
    assert_eq!(script.flush(), None);
    script.flushed(5);
    assert_eq!(script.sent_one().1, "release 5");
}

#[test]
fn a_late_notice_about_an_earlier_grant_changes_nothing() {
    let mut script = Script::cached(Exclusive, 5);
    assert!(!script.revoke(4, None));
    script.grant_notice(1, 4);
    assert_eq!(script.lock.start_cached(Exclusive, 0, 2), Some(FencingToken(5)));
    assert!(script.sent().is_empty() && script.effects.is_empty());
}

#[test]
fn a_revoke_to_shared_flushes_then_downgrades_and_keeps_the_token() {
    let mut script = Script::cached(Exclusive, 5);
    script.revoke(5, Some(Shared));
    assert_eq!(script.flush(), Some(Shared));
    script.flushed(5);
    let (number, text) = script.sent_one();
    assert_eq!(text, "downgrade 5");
    script.outcome(number, Outcome::Downgraded);
    assert_eq!(script.lock.start_cached(Shared, 0, 2), Some(FencingToken(5)));
    assert!(!script.revoke(5, Some(Shared)), "at or below the target it does nothing");
    script.end();
    assert!(script.sent().is_empty());
}

#[test]
fn a_full_revoke_during_a_downgrade_is_applied_after_the_downgrade() {
    let mut script = Script::cached(Exclusive, 5);
    script.revoke(5, Some(Shared));
    script.flush();
    assert!(script.revoke(5, None));
    script.flushed(5);
    let (number, _) = script.sent_one();
    script.outcome(number, Outcome::Downgraded);
    assert_eq!(script.flush(), None);
    script.flushed(5);
    assert_eq!(script.sent_one().1, "release 5");
}

#[test]
fn l10_a_grant_that_was_in_use_at_the_deadline_is_released_and_requested_again() {
    let mut script = Script::cached(Exclusive, 5);
    script.lock.start_cached(Exclusive, 0, 2).expect("it is cached");
    script.live = false;
    script.lock.suspend(1);
    script.wait('b', Exclusive);
    script.step(CachedLock::settle);
    assert!(script.effects.is_empty() && script.sent().is_empty(), "suspended: no guard, no flush");
    script.live = true;
    assert_eq!(script.lock.start_cached(Exclusive, 1, 3), None);
    script.step(CachedLock::settle);
    assert_eq!(script.flush(), None);
    script.flushed(5);
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 5 requeue exclusive");
    // Dropping the dead guard does not affect the new grant.
    script.lock.end_cached(0, FencingToken(5));
    let requeued = Requeued::Granted { token: FencingToken(9), others_waiting: false };
    script.outcome(number, released(Some(requeued)));
    assert_eq!(script.served(), ['b']);
    assert_eq!(script.lock.start_cached(Exclusive, 1, 4), None);
}

#[test]
fn l10_a_cached_lock_without_a_guard_survives_the_suspension() {
    let mut script = Script::cached(Exclusive, 5);
    script.live = false;
    script.lock.suspend(1);
    script.revoke(5, None);
    assert!(script.effects.is_empty(), "no flush while suspended");
    script.live = true;
    script.step(CachedLock::settle);
    assert_eq!(script.flush(), None);

    let mut script = Script::cached(Exclusive, 5);
    script.lock.suspend(1);
    assert_eq!(script.lock.start_cached(Exclusive, 0, 3), None, "a lease term that has ended serves no user");
    assert_eq!(script.lock.start_cached(Exclusive, 1, 3), Some(FencingToken(5)));
}

#[test]
fn l11_after_a_lost_grant_notice_the_acquire_is_resent_with_the_same_number() {
    let mut script = Script::new();
    script.wait('a', Exclusive);
    let (number, _) = script.sent_one();
    script.outcome(number, Outcome::Queued);
    assert_eq!(script.lock.queued(), Some((RequestNumber(number), Exclusive)));
    script.outcome(number, granted(7, false));
    assert_eq!(script.served(), ['a']);
    script.grant_notice(number, 7);
    script.outcome(number, Outcome::Queued);
    script.outcome(number, Outcome::Gone);
    assert!(script.served().is_empty() && script.sent().is_empty(), "late answers to the same number change nothing");
}

#[test]
fn l11_a_lost_place_in_the_queue_leads_to_a_new_acquire() {
    let mut script = Script::new();
    script.wait('a', Shared);
    let (number, _) = script.sent_one();
    script.outcome(number, Outcome::Queued);
    script.outcome(number, Outcome::Gone);
    let (again, text) = script.sent_one();
    assert!(again > number && text == "acquire shared");
}

#[test]
fn l12_an_acquire_without_a_waiter_is_cancelled_and_its_grant_is_not_used() {
    let mut script = Script::new();
    let id = script.wait('a', Exclusive);
    let (acquire, _) = script.sent_one();
    assert!(script.leave(id));
    let (cancel, text) = script.sent_one();
    assert_eq!(text, format!("cancel {acquire}"));
    script.wait('b', Exclusive);
    script.grant_notice(acquire, 7);
    script.revoke(7, None);
    script.outcome(acquire, granted(7, true));
    assert!(script.served().is_empty() && script.sent().is_empty(), "the cancel releases it");
    script.outcome(cancel, Outcome::Cancelled);
    assert_eq!(script.sent_one().1, "acquire exclusive");
}

#[test]
fn l12_a_revoke_of_an_unknown_grant_is_answered_with_a_release() {
    let mut script = Script::new();
    assert!(script.revoke(7, None));
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 7");
    script.revoke(7, None);
    assert!(script.sent().is_empty(), "one at a time");
    script.outcome(number, Outcome::NotHeld);
    script.wait('a', Shared);
    assert_eq!(script.sent_one().1, "acquire shared");
}

#[test]
fn l12_a_revoke_that_arrives_before_its_grant_is_remembered_and_the_first_waiter_is_served() {
    let mut script = Script::new();
    script.wait('a', Exclusive);
    let (number, _) = script.sent_one();
    assert!(script.revoke(7, None));
    assert!(!script.revoke(7, None), "no news");
    assert!(script.sent().is_empty());
    script.outcome(number, granted(7, false));
    assert_eq!(script.served(), ['a']);
    script.wait('b', Exclusive);
    script.end();
    assert_eq!(script.flush(), None);
    script.flushed(7);
    assert_eq!(script.sent_one().1, "release 7 requeue exclusive");
}

#[test]
fn l12_a_revoke_while_an_acquire_is_queued_makes_the_client_repeat_the_acquire_at_once() {
    let mut script = Script::new();
    script.wait('a', Exclusive);
    let (number, _) = script.sent_one();
    script.outcome(number, Outcome::Queued);
    script.revoke(7, None);
    assert_eq!(script.sent_one(), (number, "acquire exclusive".to_owned()));
    script.grant_notice(number, 7);
    assert_eq!(script.served(), ['a']);
    script.end();
    assert_eq!(script.flush(), None);
}

#[test]
fn l13_a_user_that_arrives_during_a_release_sends_an_acquire_immediately() {
    let (mut script, release) = releasing(5);
    script.wait('b', Exclusive);
    assert_eq!(script.lock.start_cached(Exclusive, 0, 9), None);
    let (acquire, text) = script.sent_one();
    assert_eq!((text.as_str(), script.lock.releasing()), ("acquire exclusive", Some(RequestNumber(release))));
    script.outcome(acquire, granted(6, false));
    assert_eq!(script.served(), ['b']);
    script.outcome(release, released(None));
    assert!(script.sent().is_empty() && script.lock.releasing().is_none());
}

/// A lock whose release has been sent, and the number of that request.
fn releasing(token: u64) -> (Script, u64) {
    let mut script = Script::cached(Exclusive, token);
    script.revoke(token, None);
    script.flush();
    script.flushed(token);
    let (number, _) = script.sent_one();
    (script, number)
}

#[test]
fn l13_an_acquire_that_overtakes_its_release_does_not_get_the_old_token() {
    let (mut script, release) = releasing(5);
    script.wait('b', Exclusive);
    let (acquire, _) = script.sent_one();
    script.outcome(acquire, Outcome::AlreadyHeld { token: FencingToken(5), mode: Exclusive });
    assert!(script.served().is_empty());
    script.outcome(release, released(None));
    let (again, _) = script.sent_one();
    script.outcome(again, Outcome::NotHeld);
    assert_eq!(script.sent_one().1, "acquire exclusive");
}

#[test]
fn l13_a_late_revoke_of_the_released_grant_repeats_the_next_acquire_only_once() {
    let (mut script, _) = releasing(5);
    script.wait('b', Exclusive);
    let (acquire, _) = script.sent_one();
    script.revoke(5, None);
    script.outcome(acquire, Outcome::Queued);
    assert_eq!(script.sent_one().0, acquire);
    script.outcome(acquire, Outcome::Queued);
    assert!(script.sent().is_empty());
}

#[test]
fn one_request_releases_and_reacquires_if_a_user_returns_before_it_is_sent() {
    let mut script = Script::cached(Exclusive, 5);
    script.revoke(5, None);
    script.flush();
    script.flushed(5);
    script.wait('b', Exclusive);
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 5 requeue exclusive");
    script.outcome(number, released(Some(Requeued::Queued)));
    script.grant_notice(number, 9);
    assert_eq!(script.served(), ['b']);
}

#[test]
fn l13_a_grant_known_only_to_the_server_is_replaced_and_never_used() {
    let mut script = Script::new();
    script.wait('a', Exclusive);
    let (number, _) = script.sent_one();
    script.outcome(number, Outcome::AlreadyHeld { token: FencingToken(3), mode: Shared });
    assert!(script.served().is_empty());
    let (release, text) = script.sent_one();
    assert_eq!(text, "release 3 requeue exclusive");
    script.outcome(release, released(Some(Requeued::Queued)));
    script.grant_notice(release, 11);
    assert_eq!(script.served(), ['a']);
}

#[test]
fn l13_a_grant_notice_that_arrives_before_the_answer_to_the_release_counts_once() {
    let mut script = Script::cached(Exclusive, 5);
    script.revoke(5, None);
    script.flush();
    script.wait('b', Exclusive);
    script.flushed(5);
    let (number, text) = script.sent_one();
    assert_eq!(text, "release 5 requeue exclusive");
    script.grant_notice(number, 9);
    assert_eq!(script.served(), ['b']);
    script.outcome(number, released(Some(Requeued::Queued)));
    script.end();
    assert_eq!(script.lock.start_cached(Exclusive, 0, 9), Some(FencingToken(9)));
}

#[test]
fn l17_a_lock_is_neither_released_nor_used_until_its_hook_succeeds() {
    let mut script = Script::cached(Exclusive, 5);
    script.revoke(5, None);
    script.flush();
    script.revoke(5, None);
    script.wait('b', Exclusive);
    assert!(script.effects.is_empty() && script.sent().is_empty());
    script.flushed(4);
    assert!(script.sent().is_empty(), "the flush of another grant");
    script.flushed(5);
    assert_eq!(script.sent_one().1, "release 5 requeue exclusive");
}

#[test]
fn l18_a_try_that_gives_up_leaves_the_queue() {
    let mut script = Script::new();
    let id = script.wait('a', Exclusive);
    let (acquire, _) = script.sent_one();
    script.outcome(acquire, Outcome::Queued);
    script.leave(id);
    let (cancel, text) = script.sent_one();
    assert_eq!(text, format!("cancel {acquire}"));
    script.outcome(cancel, Outcome::Cancelled);
    assert!(script.lock.is_unknown());
}

#[test]
fn an_acquire_is_not_cancelled_while_another_user_waits_for_it() {
    let mut script = Script::new();
    let first = script.wait('a', Exclusive);
    script.wait('b', Exclusive);
    let (number, _) = script.sent_one();
    assert!(script.leave(first) && !script.leave(first));
    assert!(script.sent().is_empty());
    script.outcome(number, granted(5, false));
    assert_eq!(script.served(), ['b']);
}

#[test]
fn a_queued_exclusive_acquire_becomes_a_shared_one_if_only_shared_users_wait() {
    let mut script = Script::new();
    let first = script.wait('a', Exclusive);
    let (acquire, _) = script.sent_one();
    script.outcome(acquire, Outcome::Queued);
    script.wait('b', Shared);
    assert!(script.sent().is_empty());
    script.leave(first);
    let (cancel, text) = script.sent_one();
    assert_eq!(text, format!("cancel {acquire}"));
    script.outcome(cancel, Outcome::Cancelled);
    assert_eq!(script.sent_one().1, "acquire shared");
}

#[test]
fn an_acquire_that_is_withdrawn_before_it_was_sent_is_not_sent() {
    let mut script = Script::new();
    let first = script.wait('a', Exclusive);
    assert!(script.leave(first));
    assert!(script.lock.is_unknown() && script.sent().is_empty());
    let first = script.wait('a', Exclusive);
    script.wait('b', Shared);
    script.leave(first);
    assert_eq!(script.sent_one().1, "acquire shared");
}

#[test]
fn a_grant_that_arrives_during_a_close_is_not_used() {
    let mut script = Script::cached(Exclusive, 5);
    script.revoke(5, Some(Shared));
    script.flush();
    script.flushed(5);
    let (downgrade, _) = script.sent_one();
    script.step(|lock, step| lock.close(1, true, step));
    script.outcome(downgrade, Outcome::Downgraded);
    assert_eq!(script.lock.start_cached(Shared, 1, 9), None);

    let mut script = Script::cached(Exclusive, 5);
    script.revoke(5, None);
    script.flush();
    script.wait('b', Exclusive);
    script.flushed(5);
    let (release, _) = script.sent_one();
    script.step(|lock, step| lock.close(1, true, step));
    script.outcome(release, released(Some(Requeued::Granted { token: FencingToken(9), others_waiting: false })));
    assert_eq!(script.lock.start_cached(Exclusive, 1, 9), None);
}

#[test]
fn a_lock_that_was_not_used_is_not_flushed() {
    let mut script = Script::new();
    let id = script.wait('a', Exclusive);
    let (number, _) = script.sent_one();
    script.live = false;
    script.outcome(number, granted(5, false));
    script.leave(id);
    script.live = true;
    assert!(script.step(|lock, step| lock.evict(step)));
    assert!(script.effects.is_empty());
    assert_eq!(script.sent_one().1, "release 5");
}

#[test]
fn a_limit_error_reaches_every_waiter_and_no_request_follows() {
    let mut script = Script::new();
    script.wait('a', Exclusive);
    script.wait('b', Exclusive);
    let (number, _) = script.sent_one();
    script.outcome(number, Outcome::LimitReached { limit: "full".into() });
    assert_eq!(script.effects.len(), 2);
    assert!(script.sent_texts().is_empty() && script.lock.is_unknown());
}

#[test]
fn the_waiter_learns_that_its_acquire_is_denied_and_no_request_follows() {
    let denied = Outcome::Denied { reason: "client a may not acquire 'x'".into() };
    let mut script = Script::new();
    script.wait('a', Exclusive);
    let (number, _) = script.sent_one();
    script.outcome(number, denied);
    assert_matches!(&script.effects[..], [Effect::Refuse { refusal: AcquireRefusal::Denied(_), .. }]);
    assert!(script.sent_texts().is_empty() && script.lock.is_unknown());
}

#[test]
fn only_an_idle_lock_is_evicted() {
    let mut script = Script::cached(Exclusive, 5);
    script.lock.start_cached(Shared, 0, 2).expect("it is cached");
    assert!(!script.step(|lock, step| lock.evict(step)));
    script.end();
    assert!(script.step(|lock, step| lock.evict(step)));
    assert_eq!(script.flush(), None);
    assert!(!script.step(|lock, step| lock.evict(step)), "once");
}
