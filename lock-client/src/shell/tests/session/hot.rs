//! A grant without explicit caching that becomes idle in an unusual way (C1).

use super::*;

fn hot_script(run: impl Fn(Script) + Send + Sync + 'static) {
    let run = move || {
        let mut script = Script::new(LIMITS, false);
        script.client.set_cache_mode(CacheMode::Hot);
        run(script);
    };
    shuttle::check_random(run, 1);
}

#[test]
fn c1_a_lock_that_another_client_wants_to_share_is_released_and_not_downgraded() {
    hot_script(|mut script| {
        script.hold_lock(5);
        script.notices(vec![Notice::Revoke { name: name(), token: FencingToken(5), target: Some(Shared) }]);
        script.drop_guards('a');
        assert_eq!(script.submitted()[0].1[0].1, "release 5");
    });
}

#[test]
fn c1_a_grant_whose_waiter_left_while_the_lease_was_expired_is_released() {
    hot_script(|mut script| {
        script.acquire(Exclusive, 'a');
        let batch = script.submitted()[0].0;
        script.now.real_ns += 9_000 * MS;
        script.run_until_idle();
        script.answer(batch, granted(5));
        script.waiting.clear();
        script.renew_newest(Vec::new());
        script.run(2_100);
        script.renew_newest(Vec::new());
        assert_eq!(script.submitted()[0].1[0].1, "release 5");
    });
}

#[test]
fn c1_a_grant_that_arrives_while_its_waiter_leaves_is_released() {
    hot_script(|mut script| {
        script.acquire(Exclusive, 'a');
        let batch = script.submitted()[0].0;
        let answer = Ok(vec![granted(5)]);
        script.client.on_event(script.now, ClerkEvent::Submitted { session: SESSION, batch, answer });
        script.waiting.clear();
        script.run_until_idle();
        assert_eq!(script.submitted()[0].1[0].1, "release 5");
    });
}

#[test]
fn c7_waits_that_end_during_an_outage_leave_no_lock_and_no_request() {
    hot_script(|mut script| {
        script.disconnect();
        for _ in 0..10 {
            script.acquire(Exclusive, 'a');
            assert_eq!(script.client.lock_count(), 1);
            script.waiting.clear();
            assert_eq!(script.client.lock_count(), 0);
        }
        script.connect();
        assert!(script.submitted().is_empty());
    });
}
