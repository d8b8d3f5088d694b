//! Lock sets.

use std::assert_matches;

use lock_protocol::{Command, FencingToken, LockSet, Mode, Outcome, RequestNumber, SessionId};
use rsm::StateMachine;

use super::{S, Script, X, granted, name, token};
use crate::core::machine::table::pass_on;
use crate::core::machine::{Effect, Limits, Machine, Op};

fn set(locks: &[(&str, Mode)]) -> LockSet {
    LockSet::new(locks.iter().map(|(text, mode)| (name(text), *mode))).expect("some locks")
}

fn acquire_all(script: &mut Script, session: SessionId, number: u64, locks: &[(&str, Mode)]) -> Outcome {
    script.request_with_number(session, number, Command::AcquireAll { set: set(locks) })
}

fn granted_now(script: &Script) -> Outcome {
    Outcome::Granted { token: FencingToken(script.op), others_waiting: false }
}

fn three_sessions(script: &mut Script) -> [SessionId; 3] {
    [1, 2, 3].map(|nonce| script.open(nonce, 60_000))
}

#[test]
fn a_set_of_free_locks_is_granted_in_one_op_with_one_token() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let outcome = acquire_all(&mut script, session, 101, &[("b", X), ("a", S)]);
    assert_eq!(outcome, granted_now(&script));
    assert_eq!((script.holders("a"), script.holders("b")), (vec![session], vec![session]));
    let released = script.release(session, "a", token(&outcome), None);
    assert_eq!(released, Outcome::Released { requeued: None });
    assert_eq!((script.holders("a"), script.holders("b")), (vec![], vec![session]));
}

#[test]
fn a_set_holds_nothing_until_its_last_lock_is_free_and_then_gets_a_notice_for_each() {
    let mut script = Script::new();
    let [first, second, waiter] = three_sessions(&mut script);
    let a = token(&script.acquire(first, "a", X));
    let b = token(&script.acquire(second, "b", X));
    assert_eq!(acquire_all(&mut script, waiter, 101, &[("a", X), ("b", X), ("c", S)]), Outcome::Queued);
    script.release(first, "a", a, None);
    assert_eq!((script.holders("a"), script.holders("c")), (vec![], vec![]));
    script.machine.take_effects();
    script.release(second, "b", b, None);
    let token = FencingToken(script.op);
    let effects = script.machine.take_effects();
    assert_eq!(["a", "b", "c"].map(|text| script.holders(text)), [[waiter], [waiter], [waiter]]);
    let told = effects.into_iter().filter_map(|effect| match effect {
        Effect::Granted { session, name, acquire, token, .. } => Some((session, name, acquire, token)),
        _ => None,
    });
    assert!(told.eq(["a", "b", "c"].map(|text| (waiter, name(text), RequestNumber(101), token))));
}

#[test]
fn all_holders_that_block_a_waiting_set_are_asked_to_release_at_once() {
    let mut script = Script::new();
    let [first, second, waiter] = three_sessions(&mut script);
    script.acquire(first, "a", X);
    script.acquire(second, "b", X);
    acquire_all(&mut script, waiter, 101, &[("a", X), ("b", S)]);
    let asked = script.machine.outstanding_revokes(None, 9);
    let asked = asked.iter().map(|revoke| (revoke.session, revoke.name.clone(), revoke.target));
    assert!(asked.eq([(first, name("a"), None), (second, name("b"), Some(S))]));
}

#[test]
fn two_sets_of_the_same_locks_are_served_one_after_the_other() {
    let mut script = Script::new();
    let [holder, one, other] = three_sessions(&mut script);
    let held = token(&script.acquire(holder, "b", X));
    assert_eq!(acquire_all(&mut script, one, 101, &[("a", X), ("b", X)]), Outcome::Queued);
    assert_eq!(acquire_all(&mut script, other, 101, &[("b", X), ("a", X)]), Outcome::Queued);
    script.release(holder, "b", held, None);
    let held = FencingToken(script.op);
    assert_eq!((script.holders("a"), script.holders("b")), (vec![one], vec![one]));
    script.release(one, "a", held, None);
    assert_eq!((script.holders("a"), script.holders("b")), (vec![], vec![one]));
    script.release(one, "b", held, None);
    assert_eq!((script.holders("a"), script.holders("b")), (vec![other], vec![other]));
}

#[test]
fn a_waiting_set_blocks_only_later_waiters_that_conflict() {
    let mut script = Script::new();
    let [holder, waiter, later] = three_sessions(&mut script);
    let held = token(&script.acquire(holder, "c", X));
    acquire_all(&mut script, waiter, 101, &[("a", S), ("b", X), ("c", X)]);
    let shared = script.acquire(later, "a", S);
    assert_eq!(shared, granted_now(&script));
    assert_eq!(script.acquire(later, "b", S), Outcome::Queued);
    script.release(holder, "c", held, None);
    assert_eq!((script.holders("a"), script.holders("b")), (vec![later, waiter], vec![waiter]));
}

#[test]
fn a_cancel_of_one_lock_removes_a_waiting_set_from_all_its_queues() {
    let mut script = Script::new();
    let [holder, waiter, later] = three_sessions(&mut script);
    script.acquire(holder, "a", X);
    acquire_all(&mut script, waiter, 101, &[("a", X), ("b", X)]);
    script.acquire(later, "b", X);
    assert_eq!(script.holders("b"), []);
    let cancel = Command::Cancel { name: name("a"), acquire: RequestNumber(101) };
    assert_eq!(script.request_with_number(waiter, 102, cancel), Outcome::Cancelled);
    assert_eq!((script.waiters("a"), script.holders("b")), (vec![], vec![later]));
    assert_eq!(acquire_all(&mut script, waiter, 101, &[("a", X), ("b", X)]), Outcome::Gone);
}

#[test]
fn a_set_that_arrives_after_its_cancel_is_not_executed() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    script.request_with_number(session, 102, Command::Cancel { name: name("b"), acquire: RequestNumber(101) });
    assert_eq!(acquire_all(&mut script, session, 101, &[("a", X), ("b", X)]), Outcome::Gone);
    assert_eq!(script.machine.lock_count(), 0);
}

#[test]
fn releasing_a_set_frees_the_locks_that_the_session_still_holds() {
    let mut script = Script::new();
    let [session, holder, _] = three_sessions(&mut script);
    let held = token(&script.acquire(session, "a", X));
    script.acquire(holder, "b", X);
    script.acquire(session, "b", X);
    assert_eq!(acquire_all(&mut script, session, 103, &[("a", X), ("b", X)]), Outcome::Queued);
    assert_eq!((script.holders("a"), script.waiters("b")), (vec![], vec![session]));
    assert_eq!(script.release(session, "a", held, None), Outcome::NotHeld);
}

/// A dead session's lock set leaves the queue for `b` when `a` is released. That must not grant `b` to a waiter that is
/// about to leave.
#[test]
fn a_session_requesting_a_set_is_not_granted_part_of_it_for_an_earlier_request() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let dying = script.open(2, 500);
    script.acquire(session, "a", X);
    acquire_all(&mut script, dying, 101, &[("a", X), ("b", X)]);
    assert_eq!(script.acquire(session, "b", X), Outcome::Queued);
    script.advance_ms(1_000, &[session]);
    script.machine.take_effects();
    assert_eq!(acquire_all(&mut script, session, 109, &[("a", X), ("b", X)]), Outcome::Queued, "behind the dead one");
    assert_eq!(granted(&script.machine.take_effects()), []);
    script.apply(&Op::Sweep);
    let acquires = script.machine.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Granted { session, acquire, .. } => Some((session, acquire)),
        _ => None,
    });
    assert!(acquires.eq([(session, RequestNumber(109)); 2]));
}

#[test]
fn a_dead_session_leaves_all_queues_of_its_set() {
    let mut script = Script::new();
    let [holder, waiter, later] = three_sessions(&mut script);
    script.acquire(holder, "c", X);
    acquire_all(&mut script, waiter, 101, &[("a", X), ("b", X), ("c", X)]);
    script.acquire(later, "a", X);
    script.apply(&Op::Close { session: waiter });
    assert_eq!((script.holders("a"), script.waiters("c")), (vec![later], vec![]));
    assert_eq!(script.machine.lock_count(), 2, "b is free and has no entry");
}

#[test]
fn a_repeated_acquire_of_a_set_or_of_one_of_its_locks_gets_the_current_outcome() {
    let mut script = Script::new();
    let [holder, waiter, _] = three_sessions(&mut script);
    let held = token(&script.acquire(holder, "a", X));
    let locks = [("a", X), ("b", X)];
    let ask = |text: &str| Command::Acquire { name: name(text), mode: X };
    assert_eq!(acquire_all(&mut script, waiter, 101, &locks), Outcome::Queued);
    assert_eq!(acquire_all(&mut script, waiter, 101, &locks), Outcome::Queued);
    assert_eq!(script.request_with_number(waiter, 101, ask("b")), Outcome::Queued);
    script.release(holder, "a", held, None);
    let granted = granted_now(&script);
    assert_eq!(acquire_all(&mut script, waiter, 101, &locks), granted);
    assert_eq!(script.request_with_number(waiter, 101, ask("b")), granted);
    script.release(waiter, "b", token(&granted), None);
    assert_eq!(script.request_with_number(waiter, 101, ask("a")), granted);
    assert_eq!(acquire_all(&mut script, waiter, 101, &locks), Outcome::Gone, "a part of the set is useless");
}

#[test]
fn a_set_continues_to_wait_after_a_snapshot() {
    let mut script = Script::new();
    let [holder, waiter, _] = three_sessions(&mut script);
    let held = token(&script.acquire(holder, "a", X));
    acquire_all(&mut script, waiter, 101, &[("a", X), ("b", S)]);
    let snapshot = script.machine.snapshot();
    script.machine = Machine::default();
    script.machine.restore(&snapshot).expect("own snapshot");
    script.release(holder, "a", held, None);
    assert_eq!((script.holders("a"), script.holders("b")), (vec![waiter], vec![waiter]));
}

#[test]
fn a_set_beyond_a_limit_is_refused_and_changes_nothing() {
    let mut script = Script::with_limits(Limits { locks_per_session: 3, waiters_per_session: 2, ..Limits::default() });
    let session = script.open(1, 60_000);
    let held = token(&script.acquire(session, "a", X));
    let refused = acquire_all(&mut script, session, 102, &[("a", X), ("b", X), ("c", X)]);
    assert_matches!(refused, Outcome::LimitReached { .. });
    assert_eq!(script.holders("a"), [session]);
    assert_eq!(script.release(session, "a", held, None), Outcome::Released { requeued: None });
}

#[test]
fn a_holder_requesting_another_lock_of_a_waiting_set_waits_until_one_of_them_backs_off() {
    let mut script = Script::new();
    let [user, waiter, _] = three_sessions(&mut script);
    let b = token(&script.acquire(user, "b", X));
    assert_eq!(acquire_all(&mut script, waiter, 101, &[("a", X), ("b", X)]), Outcome::Queued);
    assert_eq!(script.acquire(user, "a", X), Outcome::Queued);
    assert_eq!((script.holders("a"), script.waiters("a")), (vec![], vec![waiter, user]));
    script.release(user, "b", b, None);
    assert_eq!((script.holders("a"), script.holders("b")), (vec![waiter], vec![waiter]));
}

/// Creates this many lock sets, which all wait for one held lock and share another that is available to all of them.
fn many_sets(script: &mut Script, count: u64) -> (FencingToken, Vec<SessionId>) {
    let [holder, reader, _] = three_sessions(script);
    let held = token(&script.acquire(holder, "item", X));
    script.acquire(reader, "config", S);
    let waiters: Vec<SessionId> = (0..count).map(|waiter| script.open(10 + u128::from(waiter), 60_000)).collect();
    for &waiter in &waiters {
        assert_eq!(acquire_all(script, waiter, 101, &[("config", S), ("item", X)]), Outcome::Queued);
    }
    (held, waiters)
}

#[test]
fn many_sets_that_share_a_lock_are_served_in_order() {
    let mut script = Script::new();
    let (mut held, waiters) = many_sets(&mut script, 1_500);
    for waiter in waiters {
        let holder = script.holders("item")[0];
        script.request_with_number(holder, 102, Command::Release { name: name("item"), token: held, requeue: None });
        held = FencingToken(script.op);
        assert_eq!(script.holders("item"), [waiter]);
    }
    assert_eq!(script.holders("config").len(), 1_000, "a page of them");
}

#[test]
fn a_change_that_unblocks_no_set_scans_none_of_the_waiting_sets() {
    let mut script = Script::new();
    many_sets(&mut script, 50);
    let (table, mut context) = script.machine.table_and_context();
    let lock = table.locks.get_mut(&name("config")).expect("it is held");
    let before = lock.before_change();
    let full = lock.make_full(context.op);
    full.holders.clear();
    pass_on(full, &name("config"), &mut context, before, Vec::new());
    assert_eq!(context.sets_to_check.len(), 0, "they wait for 'item'");
}
