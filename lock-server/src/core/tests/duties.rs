//! A primary's time-critical duties: ticks, revokes and grant notices.

use std::assert_matches;
use std::time::Duration;

use lock_protocol::{Command, NOTICES_MAX, Notice, Outcome, Refusal, Renewed, SessionId};
use rsm::Rejection;

use super::{Primary, S, X, ms, name, token};
use crate::core::machine::Op;
use crate::core::primary::{RetryerEvent, RevokerEvent};

#[test]
fn each_transmission_of_a_keep_alive_is_answered_with_its_stamp_and_renews_the_lease() {
    // L2
    let mut primary = Primary::new();
    let session = primary.open(1, 2_000);
    primary.run_until(ms(500));
    let [first, again] = [primary.keep_alive(session), primary.keep_alive(session)];
    primary.run_until(ms(700));
    for stamp in [first, again] {
        assert_eq!(primary.answer_to(stamp), Some(&Ok(Renewed { stamp, notices: vec![], more: false })));
    }
    primary.run_until(ms(1_900));
    primary.keep_alive(session);
    assert!(primary.expiry_time(session) >= ms(3_900), "not answered from memory");
}

#[test]
fn leases_end_even_if_no_request_arrives() {
    // L4
    let mut primary = Primary::new();
    let session = primary.open(1, 2_000);
    primary.acquire(session, "a", X);
    let died = primary.expiry_time(session);
    assert!(died >= ms(2_000) && died <= ms(2_000 + 2 * 200 + 100), "{died:?}");
    assert!(primary.due().is_some(), "time goes on for a session that is not swept yet");
    primary.apply(&Op::Sweep);
    assert_eq!(primary.due(), None, "and stands still without sessions");
}

#[test]
fn time_without_sessions_does_not_count() {
    let mut primary = Primary::new();
    let other = primary.open(1, 500);
    primary.run_until(ms(100));
    primary.apply(&Op::Close { session: other });
    assert_eq!(primary.due(), None);
    primary.now += ms(60_000);
    primary.open(2, 500);
    primary.now = primary.due().expect("a tick");
    let Some(Op::Tick { elapsed_us, .. }) = primary.close() else { panic!("a tick") };
    assert_eq!(elapsed_us, 50_000, "not a minute, which only the cap would make harmless");
}

/// The ticker learns of the new view some time after the view's barrier was executed.
#[test]
fn a_member_that_stays_primary_in_the_next_view_counts_no_time_twice() {
    let mut primary = Primary::new();
    primary.open(1, 2_000);
    primary.run_until(ms(250));
    let barrier = primary.clock_reading();
    primary.run_until(ms(400));
    primary.ticker.begin(primary.now, barrier);
    primary.now = ms(450);
    let Some(Op::Tick { elapsed_us, .. }) = primary.close() else { panic!("a tick") };
    assert_eq!(elapsed_us, 50_000, "the last tick was closed at 400 ms");
}

#[test]
fn after_a_busy_tick_its_keep_alives_are_answered_before_later_ones() {
    // L6
    let mut primary = Primary::new();
    let session = primary.open(1, 500);
    primary.run_until(ms(100));
    let early = primary.keep_alive(session);
    primary.now = primary.due().expect("a tick");
    assert!(primary.close().is_some());
    assert_eq!((primary.close(), primary.due()), (None, None), "one is uncommitted at a time");
    let late = primary.keep_alive(session);
    primary.reject(Rejection::Busy);
    assert_eq!((primary.answer_to(early), primary.answer_to(late)), (None, None), "none is refused");
    primary.run_until(primary.now + ms(100));
    let stamps: Vec<_> = primary.answers.iter().map(|(stamp, _)| *stamp).collect();
    assert_eq!(stamps, [early, late]);
    assert!(primary.answers.iter().all(|(_, answer)| answer.is_ok()));
}

#[test]
fn a_tick_takes_all_keep_alives_in_several_ops_if_necessary() {
    // L6
    let mut primary = Primary::new();
    let session = primary.open(1, 500);
    primary.run_until(ms(100));
    let stamps: Vec<_> = (0..7_000).map(|_| primary.keep_alive(session)).collect();
    primary.run_until(ms(170));
    assert_eq!(primary.answers.iter().map(|(stamp, _)| *stamp).collect::<Vec<_>>(), stamps);
    assert!(primary.expiry_time(session) >= ms(600), "the elapsed time is in the first op alone");
}

#[test]
fn a_tick_with_an_unknown_outcome_refuses_its_keep_alives_and_its_time_is_lost() {
    let mut primary = Primary::new();
    let session = primary.open(1, 500);
    primary.run_until(ms(100));
    let stamp = primary.keep_alive(session);
    primary.now = primary.due().expect("a tick");
    primary.close();
    primary.reject(Rejection::Unknown);
    assert_eq!(primary.answer_to(stamp), Some(&Err(Refusal::Unknown)));
    primary.now += ms(50);
    let Some(Op::Tick { elapsed_us, .. }) = primary.close() else { panic!("a tick") };
    assert_eq!(elapsed_us, 50_000);
}

#[test]
fn pending_keep_alives_are_returned_when_the_member_stops_serving() {
    let mut primary = Primary::new();
    let session = primary.open(1, 500);
    let stamp = primary.keep_alive(session);
    assert_eq!(primary.ticker.end(), [stamp]);
    assert_eq!((primary.due(), primary.close()), (None, None));
}

#[test]
fn a_new_session_with_a_shorter_lease_makes_the_next_tick_earlier() {
    let mut primary = Primary::new();
    primary.open(1, 20_000);
    assert_eq!(primary.due(), Some(ms(1_000)));
    primary.now = ms(200);
    primary.open(2, 500);
    assert_eq!(primary.due(), Some(ms(250)));
}

#[test]
fn a_dead_client_expires_even_if_failovers_are_more_frequent_than_its_lease() {
    // L8: each failover may lose the time since the last tick, and extends no lease.
    let mut primary = Primary::new();
    let session = primary.open(1, 10_000);
    for _ in 0..100 {
        primary.run_until(primary.now + ms(2_000));
        primary.fail_over();
        if !primary.machine.is_live(session) {
            break;
        }
    }
    assert!(!primary.machine.is_live(session));
    let bound = ms(10_000 + 1_000) + 8 * ms(500) + ms(2_000);
    assert!(primary.now <= bound, "{:?}", primary.now);
}

#[test]
fn a_holder_without_a_callback_connection_gets_revokes_with_its_keep_alives() {
    // L16
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 2_000), primary.open(2, 60_000)];
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(waiter, "a", X);
    let stamp = primary.keep_alive(holder);
    primary.run_until(ms(200));
    let Some(Ok(renewed)) = primary.answer_to(stamp) else { panic!("no answer") };
    assert_matches!(&renewed.notices[..], [Notice::Revoke { token, .. }] if *token == held);
    assert_eq!(primary.received_notices(holder), []);
    primary.connected.insert(holder);
    primary.revoker.on_event(primary.now, RevokerEvent::Connected(holder));
    primary.deliver_notices();
    assert_eq!(primary.received_notices(holder).len(), 1, "and when it connects, at once");
}

#[test]
fn a_revoke_is_repeated_until_the_holder_releases() {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    primary.connected.insert(holder);
    let held = token(&primary.acquire(holder, "a", X));
    assert_eq!(primary.acquire(waiter, "a", X), Outcome::Queued);
    assert_eq!(primary.received_notices(holder).len(), 1, "at once");
    primary.run_until(ms(10_000));
    let told = primary.received_notices(holder).len();
    assert_eq!(told, 1 + 8, "after 0.25, 0.5, 1, 2, 4, 6, 8 and 10 seconds");
    primary.release(holder, "a", held);
    primary.run_until(ms(30_000));
    assert_eq!(primary.received_notices(holder).len(), told);
    assert_eq!(primary.revoker.due(), None, "nothing is left to look at");
}

#[test]
fn a_client_that_does_not_answer_gets_one_call_at_a_time() {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    primary.connected.insert(holder);
    primary.ignores_calls = true;
    for lock in 0..100 {
        primary.acquire(holder, &format!("{lock}"), X);
        primary.acquire(waiter, &format!("{lock}"), X);
    }
    primary.run_until(ms(1_000));
    assert_eq!(primary.calls.len(), 1);
    primary.run_until(ms(4_000));
    assert!(
        primary.calls.len() >= 2 && primary.received_notices(holder).len() >= 101,
        "given up, and told all of it then"
    );
}

#[test]
fn a_grant_notice_is_repeated_until_it_is_acknowledged_or_too_old() {
    // L11
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    primary.connected.insert(waiter);
    primary.ignores_calls = true;
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(waiter, "a", X);
    primary.release(holder, "a", held);
    primary.run_until(ms(60_000));
    let told = primary.received_notices(waiter).len();
    assert!((4..=10).contains(&told), "{told} times in 15 s");
    assert_eq!(primary.retryer.due(), None);
}

#[test]
fn a_client_that_connects_later_gets_its_grant_notice_until_it_acknowledges() {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(waiter, "a", X);
    primary.release(holder, "a", held);
    primary.run_until(ms(1_000));
    primary.connected.insert(waiter);
    primary.retryer.on_event(primary.now, RetryerEvent::Connected(waiter));
    primary.deliver_notices();
    assert_eq!(primary.received_notices(waiter).len(), 1);
    primary.run_until(ms(20_000));
    assert_eq!(primary.received_notices(waiter).len(), 1);
}

#[test]
fn after_a_failover_the_waiter_learns_of_its_grant_by_asking() {
    // L11: a new primary does not derive grant notices.
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(waiter, "a", X);
    primary.release(holder, "a", held);
    primary.fail_over();
    primary.connected.insert(waiter);
    primary.retryer.on_event(primary.now, RetryerEvent::Connected(waiter));
    primary.run_until(Duration::from_secs(20));
    assert_eq!(primary.received_notices(waiter), []);
    assert_eq!(primary.holders("a"), [waiter]);
}

#[test]
fn a_holder_of_many_contended_locks_gets_all_revokes_in_pages_and_they_are_repeated() {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    let names: Vec<_> = (0..1_300).map(|lock| format!("{lock:04}")).collect();
    for text in &names {
        primary.acquire(holder, text, X);
        primary.acquire(waiter, text, X);
    }
    primary.connected.insert(holder);
    primary.fail_over();
    for _ in 0..2 {
        primary.run_until(primary.now + ms(200));
        let told: Vec<_> = primary
            .received_notices(holder)
            .iter()
            .map(|notice| notice.name().expect("a revoke").as_str().to_owned())
            .collect();
        assert!(told == names, "{} names, each once, in three calls", told.len());
        assert_eq!(primary.calls.len(), 3);
        primary.calls.clear();
        // The next round begins 250 ms after this one ends.
        primary.run_until(ms(265));
    }
}

/// Each of `holders` sessions holds all of these locks, and another session waits for them.
fn contended_locks(holders: u128, locks: u64) -> (Primary, Vec<SessionId>) {
    let mut primary = Primary::new();
    let [wanting, holders @ ..] = &(0..=holders).map(|nonce| primary.open(nonce, 3_600_000)).collect::<Vec<_>>()[..]
    else {
        panic!("one at least wants")
    };
    for (&session, mode) in holders.iter().map(|holder| (holder, S)).chain([(wanting, X)]) {
        for number in 1..=locks {
            primary.request_with_number(
                session,
                number,
                number,
                Command::Acquire { name: name(&format!("{number}")), mode },
            );
        }
    }
    (primary, holders.to_vec())
}

#[test]
fn the_notices_of_a_session_are_derived_once_for_all_its_keep_alives_in_a_tick() {
    let (mut primary, holders) = contended_locks(1, NOTICES_MAX as u64 + 1);
    let stamps: Vec<u64> = (0..256).map(|_| primary.keep_alive(holders[0])).collect();
    primary.run_until(primary.now + ms(3_000));
    assert_eq!(primary.visits, [NOTICES_MAX]);
    for stamp in stamps {
        let Some(Ok(renewed)) = primary.answer_to(stamp) else { panic!("{stamp} is renewed") };
        assert_eq!((renewed.stamp, renewed.notices.len(), renewed.more), (stamp, NOTICES_MAX, true));
    }
}

#[test]
fn the_notices_of_very_many_sessions_are_derived_in_several_visits() {
    let (mut primary, holders) = contended_locks(40, NOTICES_MAX as u64);
    let stamps: Vec<u64> = holders.iter().map(|&holder| primary.keep_alive(holder)).collect();
    primary.run_until(primary.now + ms(3_000));
    assert_eq!(primary.visits, [16 * NOTICES_MAX, 16 * NOTICES_MAX, 8 * NOTICES_MAX]);
    for stamp in stamps {
        let Some(Ok(renewed)) = primary.answer_to(stamp) else { panic!("{stamp} is renewed") };
        assert_eq!((renewed.notices.len(), renewed.more), (NOTICES_MAX, false));
    }
}
