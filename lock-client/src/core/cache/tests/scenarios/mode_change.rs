//! Downgrades and upgrades.

use std::assert_matches;

use super::*;

fn grant(token: u64, mode: Mode) -> GuardKey {
    GuardKey::new(FencingToken(token), mode, 0)
}

impl Script {
    /// A lock with this grant and one user in the same mode.
    fn used(mode: Mode, token: u64) -> Self {
        let mut script = Script::cached(mode, token);
        script.lock.start_cached(mode, 0, 2).expect("it is cached");
        script
    }

    fn downgrade(&mut self, token: u64) {
        let lowered = self.step(|lock, step| lock.downgrade(grant(token, Exclusive), step));
        assert_eq!(lowered, grant(token, Shared));
    }

    fn upgrade(&mut self, token: u64) -> Upgrade {
        self.step(|lock, step| lock.upgrade(grant(token, Shared), 'u', step))
    }

    /// A lock in the middle of an upgrade, with the waiter and the request number.
    fn upgrading(token: u64) -> (Self, WaiterId, u64) {
        let mut script = Script::used(Shared, token);
        let Upgrade::Waits(id) = script.upgrade(token) else { panic!("the server has to be asked") };
        let (number, text) = script.sent_one();
        assert_eq!(text, format!("upgrade {token}"));
        (script, id, number)
    }

    fn served_grant(&mut self) -> GuardKey {
        match std::mem::take(&mut self.effects).as_slice() {
            [Effect::Serve { waiter: 'u', guard }] => *guard,
            other => panic!("{other:?}"),
        }
    }
}

fn upgraded(token: u64) -> Outcome {
    Outcome::Upgraded { token: FencingToken(token) }
}

#[test]
fn a_downgrade_lets_local_shared_waiters_in_without_a_request() {
    let mut script = Script::used(Exclusive, 5);
    script.wait('b', Shared);
    script.wait('c', Exclusive);
    script.downgrade(5);
    assert_eq!(script.served(), ['b']);
    assert!(script.sent().is_empty());
    script.end();
    assert!(script.served().is_empty(), "one reader is left");
    script.end();
    assert_eq!(script.served(), ['c']);
}

#[test]
fn a_local_reader_that_came_after_the_revoke_does_not_delay_readers_of_other_sessions() {
    let mut script = Script::used(Exclusive, 5);
    script.revoke(5, Some(Shared));
    script.wait('b', Shared);
    script.downgrade(5);
    assert_eq!(script.flush(), Some(Shared));
    script.flushed(5);
    let (number, _) = script.sent_one();
    script.outcome(number, Outcome::Downgraded);
    assert_eq!(script.served(), ['b'], "beside the first");
}

#[test]
fn readers_in_other_sessions_are_admitted_while_the_downgrading_user_still_reads() {
    let mut script = Script::used(Exclusive, 5);
    script.revoke(5, Some(Shared));
    assert!(script.effects.is_empty(), "it writes");
    script.downgrade(5);
    assert_eq!(script.flush(), Some(Shared));
    script.flushed(5);
    let (number, text) = script.sent_one();
    assert_eq!(text, "downgrade 5");
    script.outcome(number, Outcome::Downgraded);
    assert_eq!(script.lock.start_cached(Shared, 0, 3), Some(FencingToken(5)), "beside the first");
    script.revoke(5, None);
    script.end();
    assert!(script.effects.is_empty());
    script.end();
    assert_eq!(script.flush(), None);
}

#[test]
fn l10_a_grant_is_released_if_the_lease_ran_out_while_a_user_read_during_a_downgrade() {
    let mut script = Script::used(Exclusive, 5);
    script.revoke(5, Some(Shared));
    script.downgrade(5);
    script.flush();
    script.lock.suspend(1);
    script.flushed(5);
    let (number, _) = script.sent_one();
    script.outcome(number, Outcome::Downgraded);
    assert_eq!(script.flush(), None);
    script.flushed(5);
    assert_eq!(script.sent_one().1, "release 5");
}

#[test]
fn an_upgrade_under_an_exclusive_grant_needs_no_request_and_keeps_the_token() {
    let mut script = Script::cached(Exclusive, 5);
    script.lock.start_cached(Shared, 0, 2).expect("it is cached");
    assert_eq!(script.upgrade(5), Upgrade::Done(grant(5, Exclusive)));
    assert!(script.sent().is_empty());
    assert_eq!(script.lock.start_cached(Shared, 0, 3), None);
    script.end();
    assert_eq!(script.lock.start_cached(Shared, 0, 3), Some(FencingToken(5)));
}

#[test]
fn an_upgrade_that_the_server_grants_has_a_new_token_and_excludes_local_readers() {
    let (mut script, _, number) = Script::upgrading(5);
    assert_eq!(script.lock.start_cached(Shared, 0, 3), None);
    script.wait('b', Shared);
    script.outcome(number, upgraded(9));
    assert_eq!(script.served_grant(), grant(9, Exclusive));
    script.end();
    assert_eq!(script.served(), ['b']);
    script.end();
    assert_eq!(script.lock.start_cached(Exclusive, 0, 4), Some(FencingToken(9)));
}

#[test]
fn an_upgrade_that_could_deadlock_returns_the_shared_guard() {
    let (mut script, _, number) = Script::upgrading(5);
    script.revoke(5, None);
    script.outcome(number, Outcome::NotUpgraded);
    assert_eq!(script.served_grant(), grant(5, Shared));
    assert!(script.sent().is_empty());
    script.end();
    assert_eq!(script.flush(), None, "the revoke that came meanwhile is followed");
}

#[test]
fn an_upgrade_fails_immediately_with_another_local_user_a_waiter_or_a_revoke() {
    let mut script = Script::used(Shared, 5);
    script.lock.start_cached(Shared, 0, 3).expect("it is cached");
    assert_eq!(script.upgrade(5), Upgrade::Refused, "both would wait for each other");
    script.end();
    script.wait('b', Exclusive);
    assert_eq!(script.upgrade(5), Upgrade::Refused, "a waiter comes first");

    let mut script = Script::used(Shared, 5);
    script.revoke(5, None);
    assert_eq!(script.upgrade(5), Upgrade::Refused);
    let mut script = Script::used(Shared, 5);
    script.live = false;
    assert_eq!(script.upgrade(5), Upgrade::Refused, "no lease");
    assert!(script.sent().is_empty());
}

#[test]
fn an_abandoned_upgrade_leaves_a_cached_exclusive_lock() {
    let (mut script, id, number) = Script::upgrading(5);
    assert!(script.leave(id) && !script.leave(id));
    script.outcome(number, upgraded(9));
    assert!(script.effects.is_empty());
    assert_eq!(script.lock.start_cached(Exclusive, 0, 3), Some(FencingToken(9)));
}

#[test]
fn a_revoke_that_overtakes_the_answer_to_an_upgrade_is_remembered() {
    let (mut script, _, number) = Script::upgrading(5);
    script.revoke(9, Some(Shared));
    script.outcome(number, upgraded(9));
    assert_eq!(script.served_grant(), grant(9, Exclusive));
    script.end();
    assert_eq!(script.flush(), Some(Shared));
}

#[test]
fn l10_lease_expiry_during_an_upgrade_invalidates_the_guard_and_releases_the_lock() {
    let (mut script, _, number) = Script::upgrading(5);
    script.live = false;
    script.lock.suspend(1);
    script.outcome(number, upgraded(9));
    assert_eq!(script.served_grant(), grant(5, Shared), "of the term that is over");
    script.live = true;
    script.step(CachedLock::settle);
    assert_eq!(script.flush(), None);
    script.flushed(9);
    assert_eq!(script.sent_one().1, "release 9");
}

#[test]
fn l23_a_grant_force_released_during_an_upgrade_is_not_used_and_is_confirmed_on_guard_drop() {
    for (forced, outcome) in [(5, Outcome::NotHeld), (9, upgraded(9))] {
        let (mut script, _, number) = Script::upgrading(5);
        script.force(forced);
        script.outcome(number, outcome);
        assert_eq!(script.served_grant(), grant(5, Shared));
        assert!(script.lock.forced() >= FencingToken(5), "so the guard is dead");
        assert!(script.sent().is_empty());
        script.end();
        assert_eq!(script.sent_texts(), [format!("release {forced}")]);
    }
}

#[test]
fn l23_a_forced_release_is_confirmed_once_if_not_held_arrives_before_the_notice() {
    let (mut script, _, number) = Script::upgrading(5);
    script.outcome(number, Outcome::NotHeld);
    assert_eq!(script.served_grant(), grant(5, Shared));
    assert_eq!(script.lock.forced(), FencingToken(5));
    script.force(5);
    assert!(script.sent().is_empty());
    script.end();
    assert_eq!(script.sent_texts(), ["release 5"]);
    script.force(5);
    assert!(script.sent().is_empty());
}

#[test]
fn close_aborts_a_pending_upgrade() {
    let (mut script, _, number) = Script::upgrading(5);
    script.step(|lock, step| lock.close(1, true, step));
    assert_matches!(script.effects.as_slice(), [Effect::End { waiter: 'u' }], "{:?}", script.effects);
    script.outcome(number, upgraded(9));
    assert!(script.sent().is_empty());
}
