//! Exclusive locks that stay held for a lock delay after their holder dies.

use std::assert_matches;

use lock_protocol::{ForceRelease, OpenWith, RetainedLocks, SessionEnd, SessionOptions};

use super::*;
use crate::core::machine::SWEEP_MAX_STEPS;

impl Script {
    fn open_delayed(&mut self, nonce: u128, lease_ms: u64, lock_delay_ms: u64) -> SessionId {
        let open = Open { nonce, lease_ms, identity: ClientIdentity::default() };
        let options = SessionOptions { lock_delay_ms, recovery: None };
        match self.apply(&Op::OpenWith(OpenWith { open, options })) {
            Reply::Opened(opened) => opened.session,
            other => panic!("not opened: {other:?}"),
        }
    }

    fn end(&mut self, session: SessionId, end: SessionEnd) {
        assert_eq!(self.apply(&Op::End { session, end }), Reply::Closed);
    }

    fn retained(&mut self) -> Vec<RetainedLocks> {
        match self.apply(&Op::Read(Query::Kept { after: None, limit: 9 })) {
            Reply::Answer(QueryAnswer::Kept { entries, more: false }) => entries,
            other => panic!("no answer: {other:?}"),
        }
    }

    fn sweep(&mut self) {
        while self.machine.needs_sweep() {
            self.apply(&Op::Sweep);
        }
    }

    /// Lets time pass until the session expires, and renews the other one.
    fn expire(&mut self, session: SessionId, other: SessionId) {
        while self.machine.is_live(session) {
            self.tick(50, &[other]);
        }
    }
}

#[test]
fn after_an_expiry_exclusive_locks_are_retained_for_the_lock_delay_and_shared_ones_are_free() {
    let mut script = Script::new();
    let [holder, waiter] = [script.open_delayed(1, 500, 2_000), script.open(2, 60_000)];
    let held = token(&script.acquire(holder, "x", X));
    script.acquire(holder, "s", S);
    script.acquire(waiter, "w", X);
    script.acquire(holder, "w", X);
    script.acquire(waiter, "x", X);
    script.acquire(waiter, "s", X);
    script.expire(holder, waiter);
    let died_us = script.machine.service_time_us();
    script.sweep();
    assert_eq!((script.holders("x"), script.holders("s")), (vec![holder], vec![waiter]));
    assert_eq!(script.waiters("w"), [], "it waits in no queue");
    let retained = script.retained();
    assert_eq!((retained[0].session, retained[0].locks, retained[0].delay_left_ms), (holder, 1, 2_000));
    assert_eq!(script.machine.outstanding_revokes(None, 9), [], "a dead holder is not asked");
    script.restart_from_snapshot();
    while script.holders("x") == [holder] {
        assert!(script.machine.service_time_us() - died_us < 2_200_000, "retained for too long");
        script.tick(50, &[waiter]);
        script.sweep();
    }
    assert!(script.machine.service_time_us() - died_us >= 2_000_000, "released too early");
    assert_eq!((script.holders("x"), script.retained().len()), (vec![waiter], 0));
    let Reply::Answer(QueryAnswer::Inspect(entry)) = script.apply(&Op::Read(Query::Inspect { name: name("x") })) else {
        panic!("one lock")
    };
    assert!(entry.holders[0].token > held);
    assert_eq!(script.machine.session_count(), 1, "the dead session is removed");
}

#[test]
fn nothing_is_retained_after_a_release_or_a_close() {
    for end in [Op::Close { session: SessionId(1) }, Op::End { session: SessionId(1), end: SessionEnd::Flushed }] {
        let mut script = Script::new();
        let [holder, waiter] = [script.open_delayed(1, 500, 2_000), script.open(2, 60_000)];
        let held = token(&script.acquire(holder, "r", X));
        script.acquire(holder, "x", X);
        script.acquire(waiter, "r", X);
        script.acquire(waiter, "x", X);
        script.release(holder, "r", held, None);
        assert_eq!((script.holders("r"), script.holders("x")), (vec![waiter], vec![holder]));
        assert_eq!(script.apply(&end), Reply::Closed);
        assert_eq!((script.holders("x"), script.machine.session_count()), (vec![waiter], 1));
    }
}

#[test]
fn an_abandoned_session_retains_its_locks_for_the_whole_lock_delay() {
    let mut script = Script::new();
    let [holder, waiter] = [script.open_delayed(1, 60_000, 2_000), script.open(2, 60_000)];
    script.acquire(holder, "x", X);
    script.acquire(waiter, "x", X);
    script.end(holder, SessionEnd::Abandoned);
    assert!(!script.machine.is_live(holder) && script.holders("x") == [holder]);
    // The elapsed time of the next tick began up to one cap before the op, so the delay is longer
    // by a cap.
    for _ in 0..3 {
        script.tick(1_000, &[waiter]);
        script.sweep();
        assert_eq!(script.holders("x"), [holder]);
    }
    script.tick(1_000, &[waiter]);
    script.sweep();
    assert_eq!(script.holders("x"), [waiter]);
    script.end(holder, SessionEnd::Abandoned);
}

#[test]
fn sweeps_skip_many_retained_locks_in_bounded_steps_and_resume_after_a_snapshot() {
    let mut script = Script::new();
    let [holder, other] = [script.open_delayed(1, 500, 1_000), script.open(2, 60_000)];
    let count = 2 * SWEEP_MAX_STEPS as u64 + 500;
    for lock in 0..count {
        let mode = if lock % 5 == 0 { S } else { X };
        script.acquire(holder, &format!("{lock:05}"), mode);
    }
    script.expire(holder, other);
    let mut ops = 0;
    while script.machine.needs_sweep() {
        let mut restored = Machine::default();
        restored.restore(&script.machine.snapshot()).expect("own snapshot");
        script.apply(&Op::Sweep);
        restored.apply(script.op, &Op::Sweep.encode());
        assert_eq!(restored.digest(), script.machine.digest(), "it continues where the first one was");
        ops += 1;
    }
    assert_eq!((ops, script.machine.lock_count() as u64), (3, count - count / 5));
    while script.machine.lock_count() > 0 {
        script.tick(50, &[other]);
        script.sweep();
    }
    assert_eq!(script.machine.session_count(), 1);
}

#[test]
fn a_lock_delay_is_capped_and_a_repeated_open_does_not_change_it() {
    let mut script = Script::new();
    let [holder, other] = [script.open_delayed(1, 500, u64::MAX), script.open(2, 60_000)];
    assert_eq!(script.open_delayed(1, 500, 0), holder, "the same nonce finds the same session");
    script.acquire(holder, "x", X);
    script.expire(holder, other);
    assert_eq!(script.retained()[0].delay_left_ms, 3_600_000);
}

#[test]
fn a_forced_lock_does_not_wait_for_the_lock_delay_when_its_holder_dies() {
    for is_abandoned in [false, true] {
        let mut script = Script::new();
        let [holder, waiter] = [script.open_delayed(1, 500, 60_000), script.open(2, 60_000)];
        let forced = token(&script.acquire(holder, "forced", X));
        for text in ["retained", "shared"] {
            script.acquire(holder, text, if text == "retained" { X } else { S });
            script.acquire(waiter, text, X);
        }
        script.acquire(waiter, "forced", X);
        let force = |now| Op::ForceRelease(ForceRelease { name: name("forced"), token: forced, now });
        assert_matches!(script.apply(&force(false)), Reply::Forced(ended) if ended.len() == 1);
        assert_eq!(script.holders("forced"), [holder], "blocked while the holder may rely on it");
        script.machine.take_effects();
        if is_abandoned {
            script.end(holder, SessionEnd::Abandoned);
        } else {
            script.expire(holder, waiter);
        }
        assert_eq!(script.holders("forced"), [waiter], "in the op in which it died");
        let told = granted(&script.machine.take_effects());
        assert!(told.contains(&(waiter, false)), "{told:?}");
        script.sweep();
        assert_eq!(["retained", "shared"].map(|text| script.holders(text)), [[holder], [waiter]]);
        assert_eq!(script.apply(&force(true)), Reply::Forced(vec![]), "no session holds it with that token");
        script.restart_from_snapshot();
    }
}

#[test]
fn a_dead_session_whose_only_locks_were_taken_by_force_retains_nothing() {
    let mut script = Script::new();
    let [holder, waiter] = [script.open_delayed(1, 500, 60_000), script.open(2, 60_000)];
    let forced = token(&script.acquire(holder, "a", X));
    script.acquire(waiter, "a", X);
    script.apply(&Op::ForceRelease(ForceRelease { name: name("a"), token: forced, now: false }));
    script.expire(holder, waiter);
    script.sweep();
    assert_eq!((script.holders("a"), script.machine.session_count()), (vec![waiter], 1));
}

#[test]
fn a_forced_lock_is_not_granted_to_a_session_that_dies_in_the_same_op_as_its_holder() {
    let mut script = Script::new();
    let [holder, dying] = [1, 2].map(|nonce| script.open_delayed(nonce, 500, 60_000));
    let heir = script.open(3, 60_000);
    let forced = token(&script.acquire(holder, "a", X));
    script.acquire(holder, "b", X);
    script.acquire(dying, "c", X);
    script.acquire(dying, "a", X);
    script.acquire(heir, "a", X);
    script.apply(&Op::ForceRelease(ForceRelease { name: name("a"), token: forced, now: false }));
    while script.machine.is_live(holder) || script.machine.is_live(dying) {
        script.tick(50, &[heir]);
    }
    assert_eq!(script.holders("a"), [heir]);
}

#[test]
fn force_frees_a_lock_in_its_lock_delay_only_if_the_operator_skips_the_delay() {
    let mut script = Script::new();
    let [holder, other] = [script.open_delayed(1, 500, 60_000), script.open(2, 60_000)];
    let held = token(&script.acquire(holder, "a", X));
    script.expire(holder, other);
    let force = Op::ForceRelease(ForceRelease { name: name("a"), token: held, now: true });
    let Reply::Refused(why) = script.apply(&force) else { panic!("refused") };
    assert!(why.contains("its lock delay is not over") && why.contains("--without-recovery"), "{why}");
}
