//! Requests that are repeated, late, cancelled, or beyond a limit.

use std::assert_matches;

use lock_protocol::{Command, LockSet, Outcome, Request, RequestNumber};
use rsm::StateMachine;

use super::{S, Script, X, name, token};
use crate::core::machine::limits::ENTRY_MAX_BYTES;
use crate::core::machine::{Limits, Op, Reply};
use crate::core::primary::answers;
use crate::error_spec::assert_listed;

#[test]
fn a_repeated_acquire_whose_grant_notice_was_lost_is_answered_with_the_grant() {
    let mut script = Script::new();
    let [first, second] = [script.open(1, 60_000), script.open(2, 60_000)];
    let acquire = Command::Acquire { name: name("a"), mode: X };
    let held = token(&script.request_with_number(first, 1, acquire.clone()));
    assert_eq!(script.request_with_number(second, 1, acquire.clone()), Outcome::Queued);
    assert_eq!(script.request_with_number(second, 1, acquire.clone()), Outcome::Queued);
    let released =
        script.request_with_number(first, 2, Command::Release { name: name("a"), token: held, requeue: None });
    assert_eq!(released, Outcome::Released { requeued: None });
    let granted = token(&script.request_with_number(second, 1, acquire.clone()));
    assert!(granted > held);
    script.restart_from_snapshot();
    assert_eq!(token(&script.request_with_number(second, 1, acquire.clone())), granted);
    assert_eq!(script.request_with_number(first, 1, acquire.clone()), Outcome::Gone, "its grant has ended");
    script.request_with_number(second, 2, Command::Release { name: name("a"), token: granted, requeue: None });
    assert_eq!(script.request_with_number(second, 1, acquire), Outcome::Gone);
    assert_eq!(script.machine.lock_count(), 0);
}

#[test]
fn a_waiter_below_its_floor_still_gets_the_current_outcome_of_its_acquire() {
    let mut script = Script::new();
    let [first, second] = [script.open(1, 60_000), script.open(2, 60_000)];
    let acquire = Command::Acquire { name: name("a"), mode: X };
    let held = token(&script.request_with_number(first, 1, acquire.clone()));
    assert_eq!(script.request_with_number(second, 1, acquire.clone()), Outcome::Queued);
    let ask = |script: &mut Script| {
        let request = Request { number: RequestNumber(1), command: acquire.clone() };
        match script.apply(&Op::Request { session: second, floor: RequestNumber(2), request }) {
            Reply::Outcome(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(ask(&mut script), Outcome::Queued);
    script.request_with_number(first, 2, Command::Release { name: name("a"), token: held, requeue: None });
    let granted = token(&ask(&mut script));
    assert!(granted > held);
    script.request_with_number(second, 2, Command::Release { name: name("a"), token: granted, requeue: None });
    assert_eq!(ask(&mut script), Outcome::BelowFloor, "and it is not executed again");
    assert_eq!(script.machine.lock_count(), 0);
}

#[test]
fn after_a_requeue_an_acquire_with_the_releases_request_number_gets_its_outcome() {
    let mut script = Script::new();
    let [first, second] = [script.open(1, 60_000), script.open(2, 60_000)];
    let held = token(&script.acquire(first, "a", X));
    script.acquire(second, "a", X);
    script.request_with_number(first, 50, Command::Release { name: name("a"), token: held, requeue: Some(X) });
    let acquire = Command::Acquire { name: name("a"), mode: X };
    assert_eq!(script.request_with_number(first, 50, acquire.clone()), Outcome::Queued);
    script.apply(&Op::Close { session: second });
    assert!(token(&script.request_with_number(first, 50, acquire)) > held);
}

#[test]
fn a_repeated_request_after_a_snapshot_is_not_executed_again() {
    let mut script = Script::new();
    let [first, second] = [script.open(1, 60_000), script.open(2, 60_000)];
    let held = token(&script.acquire(first, "a", X));
    let release = Command::Release { name: name("a"), token: held, requeue: None };
    assert_eq!(script.request_with_number(first, 100, release.clone()), Outcome::Released { requeued: None });
    token(&script.acquire(second, "a", X));
    script.restart_from_snapshot();
    assert_eq!(script.request_with_number(first, 100, release), Outcome::Released { requeued: None });
    assert_eq!(script.holders("a"), [second]);
    let acquire = Command::Acquire { name: name("b"), mode: X };
    let held = token(&script.request_with_number(first, 101, acquire.clone()));
    script.request_with_number(first, 102, Command::Release { name: name("b"), token: held, requeue: None });
    script.restart_from_snapshot();
    assert_eq!(script.request_with_number(first, 101, acquire), Outcome::Gone);
    assert_eq!(script.machine.lock_count(), 1);
}

#[test]
fn a_cancel_after_the_grant_releases_the_lock_once() {
    let mut script = Script::new();
    let [first, second, third] = [script.open(1, 60_000), script.open(2, 60_000), script.open(3, 60_000)];
    let held = token(&script.acquire(first, "a", X));
    assert_eq!(script.request_with_number(second, 50, Command::Acquire { name: name("a"), mode: X }), Outcome::Queued);
    script.release(first, "a", held, None);
    assert_eq!(script.acquire(third, "a", X), Outcome::Queued);
    let cancel = Command::Cancel { name: name("a"), acquire: RequestNumber(50) };
    assert_eq!(script.request_with_number(second, 51, cancel.clone()), Outcome::Cancelled);
    assert_eq!(script.holders("a"), [third], "granted to the next waiter in the same op");
    assert_eq!(script.request_with_number(second, 51, cancel.clone()), Outcome::Cancelled);
    assert_eq!(script.request_with_number(second, 52, cancel), Outcome::Cancelled, "also with a new number");
    assert_eq!(script.holders("a"), [third]);
}

#[test]
fn shared_waiters_behind_a_cancelled_exclusive_one_are_granted() {
    let mut script = Script::new();
    let [holder, writer, reader] = [script.open(1, 60_000), script.open(2, 60_000), script.open(3, 60_000)];
    script.acquire(holder, "a", S);
    assert_eq!(script.request_with_number(writer, 50, Command::Acquire { name: name("a"), mode: X }), Outcome::Queued);
    assert_eq!(script.acquire(reader, "a", S), Outcome::Queued, "no shared one overtakes a waiting exclusive");
    assert_eq!(script.cancel(writer, "a", 50), Outcome::Cancelled);
    assert_eq!(script.holders("a"), [holder, reader]);
    assert_eq!(script.request_with_number(writer, 50, Command::Acquire { name: name("a"), mode: X }), Outcome::Gone);
}

#[test]
fn an_acquire_that_arrives_after_its_cancel_is_not_executed() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    assert_eq!(script.cancel(session, "a", 50), Outcome::Cancelled);
    script.restart_from_snapshot();
    assert_eq!(script.request_with_number(session, 50, Command::Acquire { name: name("a"), mode: X }), Outcome::Gone);
    assert_eq!(script.machine.lock_count(), 0);
}

#[test]
fn a_release_that_arrives_after_its_cancel_is_executed_without_its_requeue() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let held = token(&script.acquire(session, "a", X));
    assert_eq!(script.cancel(session, "a", 50), Outcome::Cancelled);
    let release = Command::Release { name: name("a"), token: held, requeue: Some(X) };
    assert_eq!(script.request_with_number(session, 50, release.clone()), Outcome::Released { requeued: None });
    assert_eq!(script.request_with_number(session, 50, release), Outcome::Released { requeued: None });
    assert_eq!(script.machine.lock_count(), 0);
}

#[test]
fn a_number_below_the_floor_or_beyond_the_window_is_not_executed() {
    let mut script = Script::with_limits(Limits { request_window: 8, ..Limits::default() });
    let session = script.open(1, 60_000);
    let mut ask = |number: u64, floor: u64| {
        let command = Command::Acquire { name: name(&format!("{number}")), mode: X };
        let request = Request { number: RequestNumber(number), command };
        script.apply(&Op::Request { session, floor: RequestNumber(floor), request })
    };
    assert_matches!(ask(8, 1), Reply::Outcome(Outcome::Granted { .. }));
    assert_matches!(ask(9, 1), Reply::Outcome(Outcome::LimitReached { .. }));
    assert_matches!(ask(9, 5), Reply::Outcome(Outcome::Granted { .. }), "it was refused, not executed");
    assert_eq!(ask(4, 1), Reply::Outcome(Outcome::BelowFloor), "a late floor does not lower it");
    assert_eq!(script.machine.lock_count(), 2);
    script.apply(&Op::Tick { elapsed_us: 0, keep_alives: vec![(session, RequestNumber(9))] });
    let request = Request { number: RequestNumber(8), command: Command::Acquire { name: name("x"), mode: X } };
    let late = script.apply(&Op::Request { session, floor: RequestNumber(1), request });
    assert_eq!(late, Reply::Outcome(Outcome::BelowFloor), "the keep-alive's floor counts");
}

#[test]
fn a_session_at_its_limits_is_refused_while_others_are_served() {
    let limits = Limits { locks_per_session: 3, waiters_per_session: 1, sessions: 2, ..Limits::default() };
    let mut script = Script::with_limits(limits);
    let [first, second] = [script.open(1, 60_000), script.open(2, 60_000)];
    assert_listed("limit", answers::opened(&script.try_open(3, 500).encode()));
    for text in ["a", "b", "c"] {
        token(&script.acquire(first, text, X));
    }
    assert_matches!(script.acquire(first, "d", X), Outcome::LimitReached { .. });
    assert_eq!(script.acquire(second, "a", X), Outcome::Queued);
    assert_matches!(script.acquire(second, "b", X), Outcome::LimitReached { .. });
    token(&script.acquire(second, "d", X));
    script.restart_from_snapshot();
    assert_matches!(script.acquire(first, "e", X), Outcome::LimitReached { .. }, "limits are in the snapshot");
}

#[test]
fn at_the_cluster_wide_limit_acquires_are_rejected_until_a_lock_is_released() {
    let mut script = Script::with_limits(Limits { entries: 8, ..Limits::default() });
    let [first, second] = [script.open(1, 60_000), script.open(2, 60_000)];
    // Each acquire takes two entries: a grant and an outcome.
    let held = ["a", "b", "c", "d"].map(|text| token(&script.acquire(first, text, X)));
    let set = LockSet::new([(name("e"), X)]).expect("one lock");
    for command in [
        Command::Acquire { name: name("e"), mode: X },
        Command::Acquire { name: name("a"), mode: X },
        Command::AcquireAll { set },
    ] {
        let Outcome::LimitReached { limit } = script.next(second, command) else { panic!("no entry is left") };
        assert_eq!(limit, "what all sessions hold, wait for and are answered: at most 8");
    }
    let released = script.release(first, "a", held[0], Some(X));
    assert_eq!(released, Outcome::Released { requeued: None }, "the release is done without the requeue");
    script.apply(&Op::Close { session: first });
    token(&script.acquire(second, "e", X));
}

#[test]
fn at_the_cluster_wide_limit_a_session_can_still_release_locks() {
    let mut script = Script::with_limits(Limits { entries: 8, ..Limits::default() });
    let session = script.open(1, 60_000);
    let acquire = |text| Command::Acquire { name: name(text), mode: X };
    let held = token(&script.request_with_number(session, 1_000, acquire("far")));
    for (number, text) in (1..).zip(["a", "b", "c", "d"]) {
        script.request_with_number(session, number, acquire(text));
    }
    let release = Command::Release { name: name("far"), token: held, requeue: None };
    assert_eq!(
        token(&script.request_with_number(session, 1_000, acquire("far"))),
        held,
        "a repetition gets the same answer"
    );
    let refused = script.request_with_number(session, 65, release.clone());
    assert_eq!(
        refused,
        Outcome::LimitReached { limit: "request numbers above the session's floor: at most 64".into() }
    );
    assert_eq!(script.request_with_number(session, 64, release), Outcome::Released { requeued: None });
}

/// The entry limit is based on the size of an entry.
#[test]
fn no_entry_in_a_snapshot_is_larger_than_the_limit_assumes() {
    let mut script = Script::new();
    script.op = (1 << 53) - 100;
    let [holder, waiter] = [1, 2].map(|nonce| script.open(nonce, 60_000));
    let size = |script: &Script| script.machine.snapshot().len() as u64;
    let long = |last: &str| name(&("x".repeat(254) + last));
    let floor = RequestNumber(u64::MAX - 100);
    script.apply(&Op::Tick { elapsed_us: 0, keep_alives: vec![(holder, floor), (waiter, floor)] });
    let mut number = floor.0;
    let mut ask = |script: &mut Script, session, command| {
        number += 1;
        let request = Request { number: RequestNumber(number), command };
        let before = size(script);
        script.apply(&Op::Request { session, floor, request });
        size(script) - before
    };
    let held = ask(&mut script, holder, Command::Acquire { name: long("1"), mode: X });
    let set = LockSet::new([(long("1"), X), (long("2"), X)]).expect("two locks");
    let waited = ask(&mut script, waiter, Command::AcquireAll { set });
    let answered = ask(&mut script, holder, Command::Acquire { name: long("1"), mode: X });
    println!("measured: {held} bytes for a grant, {waited} for two places, {answered} for an outcome");
    // Each request also adds an outcome.
    assert!(held <= 2 * ENTRY_MAX_BYTES && waited <= 3 * ENTRY_MAX_BYTES && answered <= 64);
    assert!(held > ENTRY_MAX_BYTES * 3 / 4, "the limit is much too low");
}
