//! Quotas, evictions, and leases of different lengths.

use std::assert_matches;

use lock_protocol::{
    Evicted, ForceRelease, GroupName, LockSet, OpenWith, PermitSize, RecoveryGroup, SessionEnd, SessionOptions,
};

use super::*;
use crate::core::machine::SWEEP_MAX_STEPS;
use crate::core::primary::answers;
use crate::error_spec::assert_listed;

impl Script {
    /// Without clock tokens, the machine has to choose sessions as version 0.1.3 does.
    fn with_level_7(has_it: bool) -> Script {
        let mut script = Script::new();
        if has_it {
            script.op += 1;
            script.machine.apply(script.op, &Op::EnableLevel7.encode());
        }
        script
    }

    fn try_open_as(&mut self, nonce: u128, owner: &str, lease_ms: u64, lock_delay_ms: u64) -> Reply {
        let open = Open { nonce, lease_ms, identity: ClientIdentity::default() };
        let open = OpenWith { open, options: SessionOptions { lock_delay_ms, recovery: None } };
        self.apply(&Op::OpenAs { open, owner: owner.into(), quota: Some(2) })
    }

    pub(super) fn open_as(&mut self, owner: &str, lease_ms: u64) -> SessionId {
        assert_matches!(self.try_open_as(u128::from(self.op) + 100, owner, lease_ms, 0), Reply::Opened(_));
        SessionId(self.op)
    }

    fn request_with_quota(&mut self, quota: u64, session: SessionId, number: u64, command: Command) -> Outcome {
        let request = Request { number: RequestNumber(number), command };
        match self.apply(&Op::RequestWithin { session, floor: RequestNumber(1), request, quota }) {
            Reply::Outcome(outcome) => outcome,
            other => panic!("no outcome: {other:?}"),
        }
    }

    /// Number of 400 ms ticks until the condition holds.
    fn slow_ticks_until(&mut self, renewed: &[SessionId], is_done: impl Fn(&Machine) -> bool) -> usize {
        let keep_alives: Vec<_> = renewed.iter().map(|&session| (session, RequestNumber(1))).collect();
        let tick = Op::Tick { elapsed_us: 400_000, keep_alives };
        let mut step = |_: &usize| {
            self.apply(&tick);
            self.apply(&Op::Sweep);
            is_done(&self.machine)
        };
        (1..1000).find(&mut step).expect("it ends")
    }
}

fn lock(text: &str) -> Command {
    Command::Acquire { name: name(text), mode: X }
}

fn permit() -> Command {
    Command::AcquirePermit { name: name("s"), size: PermitSize::new(1, 1).expect("a size"), wait: true }
}

#[test]
fn l37_a_session_quota_rejects_only_its_owners_new_sessions() {
    let mut script = Script::new();
    let first = script.try_open_as(1, "a", 60_000, 0);
    let second = script.open_as("a", 60_000);
    script.restart_from_snapshot();
    assert_eq!(
        script.try_open_as(2, "a", 60_000, 0),
        Reply::Refused("the quota sessions = 2 of the client a is used up".into())
    );
    assert_listed("limit", answers::opened(&script.try_open_as(2, "a", 60_000, 0).encode()));
    assert_eq!(script.try_open_as(1, "a", 60_000, 0), first);
    script.open_as("b", 60_000);
    script.apply(&Op::Close { session: second });
    script.open_as("a", 60_000);
}

#[test]
fn l37_the_sessions_of_an_owner_share_its_lock_entries_and_can_always_release() {
    let mut script = Script::new();
    let [one, two, other] = ["a", "a", "b"].map(|owner| script.open_as(owner, 60_000));
    let held = token(&script.request_with_quota(5, one, 1, lock("x")));
    assert_eq!(script.request_with_quota(5, two, 1, lock("x")), Outcome::Queued);
    let set = Command::AcquireAll { set: LockSet::new([(name("y"), X)]).expect("a set") };
    for (number, command) in (2..).zip([lock("y"), permit(), set]) {
        let limit = "the quota lock-entries = 5 of the client a is used up".into();
        assert_eq!(script.request_with_quota(5, one, number, command), Outcome::LimitReached { limit });
    }
    token(&script.request_with_quota(5, other, 1, lock("y")));
    assert_eq!(script.request_with_quota(0, two, 1, lock("x")), Outcome::Queued);
    let release = Command::Release { name: name("x"), token: held, requeue: Some(X) };
    assert_eq!(script.request_with_quota(0, one, 5, release), Outcome::Released { requeued: None });
    assert_eq!(script.holders("x"), [two]);
}

#[test]
fn l38_an_evicted_session_leaves_its_queues_and_keeps_its_lock_until_its_lease_ends() {
    let mut script = Script::new();
    let [session, other] = ["a", "b"].map(|owner| script.open_as(owner, 10_000));
    let held = token(&script.acquire(session, "x", X));
    script.acquire(other, "x", X);
    for command in [lock("y"), permit()] {
        script.next(other, command.clone());
        script.next(session, command);
    }
    for _ in 0..1_000 {
        script.next(session, permit());
    }
    script.advance_ms(2_000, &[session, other]);
    assert_eq!(script.machine.oldest_permit_wait().as_millis(), 2_000);
    for more in [true, false] {
        let answer = Evicted::Ending { lease_left_ms: 10_000 };
        assert_eq!(script.apply(&Op::Evict { session, now: false }), Reply::Evicted { answer, more });
    }
    script.restart_from_snapshot();
    assert_eq!((script.waiters("y"), script.machine.semaphore_counts().1.waiting), (vec![], 0));
    assert_eq!(script.release(session, "x", held, None), Outcome::SessionGone);
    script.apply(&Op::Close { session });
    script.apply(&Op::End { session, end: SessionEnd::Abandoned });
    assert_eq!(script.tick(0, &[session, other]), [session]);
    assert_eq!(script.slow_ticks_until(&[session, other], |machine| machine.holders_of(&name("x")) == [other]), 25);
}

#[test]
fn l38_a_session_gets_nothing_between_the_ops_of_its_eviction() {
    for is_upgraded in [false, true] {
        let mut script = Script::with_level_7(is_upgraded);
        let [holder, session, next] = ["a", "b", "c"].map(|owner| script.open_as(owner, 10_000));
        script.acquire(session, "x", X);
        let set = Command::AcquireAll { set: LockSet::new([(name("z"), X)]).expect("a set") };
        for command in [lock("y"), set, permit()] {
            for asking in [holder, session, next] {
                script.next(asking, command.clone());
            }
        }
        for _ in 0..SWEEP_MAX_STEPS {
            script.next(session, permit());
        }
        let evict = Op::Evict { session, now: false };
        assert_matches!(script.apply(&evict), Reply::Evicted { more: true, .. });
        script.apply(&Op::Close { session: holder });
        script.restart_from_snapshot();
        script.apply(&evict);
        let chosen = if is_upgraded { next } else { session };
        assert_eq!([script.holders("y"), script.holders("z")], [[chosen]; 2]);
        assert_eq!(script.machine.semaphores.of_session(chosen).map(|owned| owned.counts.held), Some(1));
    }
}

#[test]
fn l38_a_recovery_is_not_assigned_to_an_evicted_session() {
    for is_upgraded in [false, true] {
        let mut script = Script::with_level_7(is_upgraded);
        let [dead, evicted, next] = [1, 2, 3].map(|nonce| {
            let open = Open { nonce, lease_ms: 10_000, identity: ClientIdentity::default() };
            let recovery = Some(RecoveryGroup { name: GroupName::new("v").expect("a name"), required: true });
            script.apply(&Op::OpenWith(OpenWith { open, options: SessionOptions { lock_delay_ms: 0, recovery } }));
            SessionId(script.op)
        });
        script.acquire(dead, "x", X);
        script.acquire(evicted, "y", X);
        script.apply(&Op::Evict { session: evicted, now: false });
        script.restart_from_snapshot();
        script.apply(&Op::End { session: dead, end: SessionEnd::Abandoned });
        assert_eq!(script.machine.recoveries_of(if is_upgraded { next } else { evicted }).0.count(), 1);
    }
}

#[test]
fn l38_a_session_ends_at_once_if_it_holds_nothing_or_the_operator_skips_the_wait() {
    for (command, now, has_ended) in
        [(None, false, true), (Some(permit()), false, false), (Some(lock("x")), true, true)]
    {
        let mut script = Script::new();
        let session = script.open(1, 10_000);
        if let Some(command) = command {
            script.next(session, command);
        }
        script.apply(&Op::Evict { session, now });
        assert_eq!(script.machine.usage(None).next().is_none(), has_ended);
    }
}

#[test]
fn a_withdrawal_ends_a_wait_but_never_a_grant() {
    for command in [lock("x"), permit()] {
        let mut script = Script::new();
        let [holder, waiter] = ["a", "b"].map(|owner| script.open_as(owner, 10_000));
        let granted = script.request_with_number(holder, 1, command.clone());
        script.request_with_number(waiter, 1, command.clone());
        for (session, outcome) in [(waiter, Outcome::Gone), (holder, granted)] {
            let request = Request { number: RequestNumber(1), command: command.clone() };
            assert_eq!(script.apply(&Op::Withdraw { session, request }), Reply::Outcome(outcome.clone()));
            assert_eq!(script.request_with_number(session, 1, command.clone()), outcome);
        }
    }
}

#[test]
fn l4_with_slow_ticks_a_short_lease_does_not_stretch_a_long_one() {
    let mut script = Script::new();
    let [short, long] = [500, 12_000].map(|lease_ms| script.open_as("a", lease_ms));
    script.advance_ms(2_000, &[short, long]);
    assert_eq!(script.slow_ticks_until(&[short], |machine| !machine.is_live(long)), 12_000 / 400);
    assert!(script.machine.is_live(short));
}

#[test]
fn l4_with_slow_ticks_a_long_lease_does_not_shorten_a_short_leases_deadlines() {
    for case in ["lease and delay", "abandoned", "forced lock", "forced permit"] {
        let [alone, beside_long] = [500, 60_000].map(|other_lease_ms| {
            let mut script = Script::new();
            let other = script.open_as("b", other_lease_ms);
            script.try_open_as(1, "a", 500, 700);
            let session = SessionId(script.op);
            script.next(session, if case == "forced permit" { permit() } else { lock("s") });
            let force = ForceRelease { name: name("s"), token: FencingToken(script.op), now: false };
            script.apply(&match case {
                "abandoned" => Op::End { session, end: SessionEnd::Abandoned },
                "forced lock" => Op::ForceRelease(force),
                "forced permit" => Op::ForcePermit(force),
                _ => Op::Sweep,
            });
            let renewed = if case.starts_with("forced") { vec![other, session] } else { vec![other] };
            script.slow_ticks_until(&renewed, |machine| machine.lock_count() + machine.semaphore_counts().0 == 0)
        });
        assert!(alone > 5 && beside_long == alone, "{case}: {alone} and {beside_long} ticks");
    }
}
