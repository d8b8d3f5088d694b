//! Locks with very many holders or waiters, of which each op examines only a few.

use lock_protocol::{Command, LockSet, Request, RequestNumber};

use super::{Effect, Op, S, Script, SessionId, X, granted, name, token};
use crate::core::machine::effects::PENDING_MAX;
use crate::core::machine::steps::count_steps;

/// Creates this many shared holders of the lock "config", and one session without a lock.
fn readers(count: u64) -> (Script, SessionId) {
    let mut script = Script::new();
    for nonce in 0..count {
        let reader = script.open(nonce.into(), 60_000);
        script.acquire(reader, "config", S);
    }
    let other = script.open(count.into(), 60_000);
    script.machine.take_effects();
    (script, other)
}

#[test]
fn the_cost_of_a_cancelled_acquire_does_not_depend_on_the_number_of_holders() {
    let steps = |count| {
        let (mut script, writer) = readers(count);
        let steps = count_steps(|| {
            for _ in 0..10 {
                script.acquire(writer, "config", X);
                let acquire = script.next_number - 1;
                script.cancel(writer, "config", acquire);
            }
        });
        assert_eq!(script.machine.outstanding_revokes(None, 9), []);
        (steps, script.machine.take_effects().len())
    };
    assert_eq!(steps(10), steps(1_000));
    assert_eq!(steps(1_000).1, 10, "one effect for all holders reports each acquire");
}

#[test]
fn uncollected_effects_other_than_grants_are_capped_and_their_loss_is_reported() {
    let (mut script, writer) = readers(2);
    let held = token(&script.acquire(writer, "other", X));
    let waiter = script.open(99, 60_000);
    script.acquire(waiter, "other", X);
    script.machine.take_effects();
    for wish in 0..PENDING_MAX as u64 {
        let number = 10 + 2 * wish;
        let cancel = Command::Cancel { name: name("config"), acquire: RequestNumber(number) };
        for (number, command) in [(number, Command::Acquire { name: name("config"), mode: X }), (number + 1, cancel)] {
            let request = Request { number: RequestNumber(number), command };
            script.apply(&Op::Request { session: writer, floor: RequestNumber(number), request });
        }
    }
    let release = Command::Release { name: name("other"), token: held, requeue: None };
    let number = RequestNumber(1 << 40);
    script.apply(&Op::Request { session: writer, floor: number, request: Request { number, command: release } });
    let effects = script.machine.take_effects();
    assert_eq!((effects.len(), effects.last()), (PENDING_MAX + 2, Some(&Effect::Lost)));
    assert_eq!(granted(&effects), [(waiter, false)]);
    assert_eq!(script.machine.take_effects(), []);
}

/// Creates this many lock sets, which all wait for the held lock "item" and share "config", which is available to all
/// of them. Returns a session that neither holds nor waits for a lock.
fn create_waiting_sets(script: &mut Script, count: u64, lease_ms: u64) -> SessionId {
    let [holder, other] = [1, 2].map(|nonce| script.open(nonce, 3_600_000));
    script.acquire(holder, "item", X);
    for nonce in 0..count {
        let waiter = script.open(u128::from(10 + nonce), lease_ms);
        let set = LockSet::new([(name("config"), S), (name("item"), X)]).expect("two locks");
        script.request_with_number(waiter, 1, Command::AcquireAll { set });
    }
    other
}

/// The number of steps that an acquire and a release take.
fn acquire_release_steps(script: &mut Script, session: SessionId) -> u64 {
    count_steps(|| {
        let held = token(&script.acquire(session, "config", S));
        script.release(session, "config", held, None);
    })
}

#[test]
fn lock_cost_does_not_grow_with_the_number_of_sets_waiting_for_it_in_shared_mode() {
    let steps = |count| {
        let mut script = Script::new();
        let user = create_waiting_sets(&mut script, count, 3_600_000);
        acquire_release_steps(&mut script, user)
    };
    assert_eq!(steps(10), steps(1_000));
}

#[test]
fn sweeps_remove_the_lock_sets_of_sessions_that_died_together_and_visit_each_once() {
    let steps = |count| {
        let mut script = Script::new();
        let user = create_waiting_sets(&mut script, count, 500);
        script.advance_ms(600, &[]);
        let used = acquire_release_steps(&mut script, user);
        let swept = count_steps(|| {
            while script.machine.needs_sweep() {
                script.apply(&Op::Sweep);
            }
        });
        assert_eq!((script.waiters("config"), script.machine.session_count()), (vec![], 2));
        (used, swept)
    };
    let few = steps(100);
    let many = steps(1_000);
    assert_eq!(few.0, many.0);
    assert!(many.1 <= 11 * few.1, "{} steps for ten times as many, not {}", many.1, few.1);
}

#[test]
fn granting_a_group_of_shared_waiters_visits_each_waiter_once() {
    let steps = |count: u64| {
        let mut script = Script::new();
        let holder = script.open(1, 60_000);
        let held = token(&script.acquire(holder, "a", X));
        for nonce in 0..=count {
            let waiter = script.open(u128::from(10 + nonce), 60_000);
            script.acquire(waiter, "a", if nonce == count { X } else { S });
        }
        script.machine.take_effects();
        let steps = count_steps(|| drop(script.release(holder, "a", held, None)));
        let told = granted(&script.machine.take_effects());
        assert_eq!((told.len() as u64, told[0].1), (count, true), "each grant says that another session waits");
        steps
    };
    assert!(steps(1_000) <= 11 * steps(100));
}

#[test]
fn the_revokes_of_a_widely_held_lock_are_derived_in_pages_and_for_each_holder() {
    let (mut script, writer) = readers(7);
    let other = token(&script.acquire(SessionId(1), "a", X));
    script.acquire(writer, "a", X);
    script.acquire(writer, "config", X);
    let effect = Effect::WidelyHeld { name: name("config"), holders: 7 };
    assert!(script.machine.take_effects().contains(&effect));
    let mut all = Vec::new();
    let mut after = None;
    while let [page @ .., last] = &script.machine.outstanding_revokes(after.as_ref(), 3)[..] {
        all.extend(page.iter().chain([last]).map(|revoke| (revoke.name.clone(), revoke.session)));
        after = Some((last.session, last.name.clone()));
    }
    assert_eq!((all.len(), &all[0]), (8, &(name("a"), SessionId(1))));
    assert!(all[1..].iter().all(|(of, _)| *of == name("config")) && all.is_sorted());
    let (notices, more) = script.machine.revokes_of(SessionId(1), 9);
    assert_eq!(
        (notices.iter().filter_map(|it| it.name()).collect::<Vec<_>>(), more),
        (vec![&name("a"), &name("config")], false)
    );
    assert!(script.machine.revokes_of(SessionId(1), 1).1, "there are more pages");
    let before = script.machine.outstanding_revokes(None, 9);
    script.restart_from_snapshot();
    assert_eq!(script.machine.outstanding_revokes(None, 9), before);
    script.release(SessionId(1), "a", other, None);
    assert_eq!(script.machine.revokes_of(SessionId(1), 9).0.len(), 1);
}
