//! Transfers and claims.

use std::assert_matches;
use std::time::Duration;

use lock_protocol::{
    Evicted, ForceRelease, ForcedGrant, GroupName, LockSet, OpenWith, RecoveryGroup, Requeued, SessionOptions,
};

use super::*;

const DIGEST: u128 = 77;
const PARKED: Outcome = Outcome::Released { requeued: None };
const FLOOR: RequestNumber = RequestNumber(1);

impl Script {
    fn request(&mut self, command: Command) -> Request {
        self.next_number += 1;
        Request { number: RequestNumber(self.next_number - 1), command }
    }

    fn outcome_of(&mut self, op: &Op) -> Outcome {
        self.op += 1;
        match Reply::decode(&self.machine.apply(self.op, &op.encode())) {
            Ok(Reply::Outcome(outcome)) => outcome,
            other => panic!("no outcome: {other:?}"),
        }
    }

    fn transfer(&mut self, session: SessionId, token: FencingToken, within_ms: u64, quota: Option<u64>) -> Outcome {
        let request = self.request(Command::Release { name: name("a"), token, requeue: None });
        self.outcome_of(&Op::Transfer { session, floor: FLOOR, request, digest: DIGEST, within_ms, quota })
    }

    fn claim_with(&mut self, session: SessionId, digest: u128, quota: Option<u64>) -> Outcome {
        let request = self.request(Command::Acquire { name: name("a"), mode: X });
        self.outcome_of(&Op::Claim { session, floor: FLOOR, request, digest, quota })
    }

    pub(super) fn claim(&mut self, session: SessionId) -> Outcome {
        self.claim_with(session, DIGEST, None)
    }

    /// Acquires the lock "a" and parks it for 10 s. Returns the parking session.
    pub(super) fn park(&mut self, session: SessionId) -> SessionId {
        let token = token(&self.acquire(session, "a", X));
        assert_eq!(self.transfer(session, token, 10_000, None), PARKED);
        SessionId(self.op)
    }

    pub(super) fn force_release_a(&mut self, token: u64, now: bool) -> Reply {
        self.apply(&Op::ForceRelease(ForceRelease { name: name("a"), token: FencingToken(token), now }))
    }
}

fn clients() -> (Script, [SessionId; 3]) {
    let mut script = Script::new();
    let sessions = ["shop", "shop", "mail"].map(|owner| script.open_as(owner, 60_000));
    (script, sessions)
}

#[test]
fn l40_only_the_first_claim_with_the_secret_gets_the_lock_and_it_overtakes_the_queue() {
    let (mut script, [sender, worker, waiter]) = clients();
    let parking = script.park(sender);
    assert_eq!([waiter, worker].map(|session| script.acquire(session, "a", X)), [Outcome::Queued, Outcome::Queued]);
    assert_eq!((script.machine.take_effects(), script.machine.outstanding_revokes(None, 9)), (vec![], vec![]));
    script.apply(&Op::Close { session: sender });
    script.restart_from_snapshot();
    assert_eq!(script.claim_with(worker, DIGEST + 1, None), Outcome::NotHeld);
    assert_eq!((script.holders("a"), script.waiters("a")), (vec![parking], vec![waiter, worker]));

    let claimed = script.claim(worker);
    assert_eq!(claimed, Outcome::Granted { token: FencingToken(script.op), others_waiting: true });
    assert_eq!(granted(&script.machine.take_effects()), [], "no notice offers the grant to a local waiter");
    assert_eq!(script.machine.outstanding_revokes(None, 9)[0].token, token(&claimed));
    assert_eq!([worker, waiter].map(|session| script.claim(session)), [Outcome::NotHeld, Outcome::NotHeld]);
    assert_eq!((script.holders("a"), script.waiters("a")), (vec![worker], vec![waiter]));
}

#[test]
fn l20_a_repeated_transfer_or_claim_gets_the_same_answer_and_a_cancel_ends_a_claim() {
    let (mut script, [sender, worker, _]) = clients();
    let parking = script.park(sender);
    let number = script.next_number;
    script.next_number += 1;
    script.cancel(worker, "a", number);
    script.next_number = number;
    assert_eq!(script.claim(worker), Outcome::Gone, "its cancel came first");
    script.next_number = 50;
    let claimed = token(&script.claim(worker));
    script.restart_from_snapshot();
    script.next_number = number - 1;
    assert_eq!(script.transfer(sender, FencingToken(parking.0 - 1), 10_000, None), PARKED);
    script.next_number = 50;
    assert_eq!(token(&script.claim(worker)), claimed);
    script.cancel(worker, "a", 50);
    assert_eq!(script.holders("a"), []);
}

#[test]
fn a_transfer_can_requeue_its_session_and_parks_the_lock_even_if_that_requeue_was_cancelled() {
    for requeued in [Some(Requeued::Queued), None] {
        let (mut script, [session, ..]) = clients();
        let token = token(&script.acquire(session, "a", X));
        let request = script.request(Command::Release { name: name("a"), token, requeue: Some(S) });
        if requeued.is_none() {
            script.cancel(session, "a", request.number.0);
        }
        let op = Op::Transfer { session, floor: FLOOR, request, digest: DIGEST, within_ms: 1, quota: None };
        assert_eq!(script.outcome_of(&op), Outcome::Released { requeued });
        script.restart_from_snapshot();
        assert_matches!(script.claim(session), Outcome::Granted { others_waiting: false, .. });
    }
}

#[test]
fn a_claim_removes_its_sessions_waiting_lock_set_from_all_queues() {
    let (mut script, [sender, worker, other]) = clients();
    script.park(sender);
    let set = LockSet::new([(name("a"), X), (name("b"), X)]).expect("a set");
    script.next(worker, Command::AcquireAll { set });
    assert_eq!(script.acquire(other, "b", X), Outcome::Queued);
    script.claim(worker);
    assert_eq!([script.holders("a"), script.holders("b")], [[worker], [other]]);
}

#[test]
fn l40_clients_and_restarts_cannot_move_the_deadline_and_it_expires_without_sessions() {
    let mut script = Script::new();
    let sender = script.open(1, 60_000);
    let parking = script.park(sender);
    assert_eq!(script.machine.shortest_client_lease(), Some(Duration::from_secs(60)));
    let guesser = script.open(DIGEST, 60_000);
    assert!(guesser != parking && !script.machine.is_opened_by(parking, DIGEST));
    assert_eq!(script.release(parking, "a", FencingToken(parking.0), None), Outcome::SessionGone);
    for session in [sender, guesser, parking] {
        script.apply(&Op::Close { session });
    }
    // The deadline includes an extra tick cap of 1 s.
    for left_ms in (0..=10).rev().map(|seconds| seconds * 1000) {
        script.restart_from_snapshot();
        assert_eq!(script.machine.parked("", None).entries[0].left_ms, left_ms);
        assert!(script.machine.shortest_lease().is_some(), "the primary ticks");
        assert_eq!(script.tick(1000, &[parking]), [parking]);
    }
    script.restart_from_snapshot();
    let worker = script.open(2, 60_000);
    assert_eq!(script.claim(worker), Outcome::NotHeld, "the ticket is void before the sweep");
    script.apply(&Op::Sweep);
    let machine = &script.machine;
    assert_eq!((machine.lock_count(), machine.parked_count(), machine.lock_entries_of("")), (0, 0, 0));
}

#[test]
fn an_operator_ends_a_parked_lock_at_once_and_a_restore_does_not_wait_for_it() {
    let (mut script, [sender, worker, _]) = clients();
    let session = script.park(sender);
    assert_eq!(script.force_release_a(session.0 - 1, false), Reply::Forced(vec![]), "the sender's grant has ended");
    assert_eq!(
        script.force_release_a(session.0, false),
        Reply::Forced(vec![ForcedGrant { session, withheld_ms: None }])
    );
    assert_eq!(script.claim(worker), Outcome::NotHeld);
    let session = script.park(sender);
    assert_eq!(
        script.apply(&Op::Evict { session, now: false }),
        Reply::Evicted { answer: Evicted::Ended, more: false }
    );
    let statistics = script.machine.statistics();
    assert_eq!((statistics.forced_grants, statistics.opened_sessions, statistics.closed_sessions), (2, 3, 0));

    let token = token(&script.acquire(sender, "a", X));
    assert_eq!(script.transfer(sender, token, 3_600_000, None), PARKED);
    let restored = Machine::restored(&script.machine.snapshot(), 1000, Duration::ZERO).expect("a state");
    assert_eq!(restored.waits_after_restore(), Some(Duration::from_secs(60)));
}

#[test]
fn l23_a_forced_grant_cannot_be_parked_and_must_be_confirmed_before_a_claim() {
    let (mut script, [sender, worker, _]) = clients();
    let forced = token(&script.acquire(sender, "a", X));
    script.force_release_a(forced.0, false);
    assert_eq!(script.transfer(sender, forced, 1000, None), Outcome::NotHeld);
    let forced = token(&script.acquire(worker, "a", X));
    script.force_release_a(forced.0, true);
    script.park(sender);
    assert_eq!(script.claim(worker), Outcome::AlreadyHeld { token: forced, mode: X });
    script.release(worker, "a", forced, None);
    assert!(token(&script.claim(worker)) > forced);
}

#[test]
fn shared_locks_recovery_groups_and_out_of_range_times_are_denied_with_no_effect() {
    let (mut script, [sender, ..]) = clients();
    let recovery = Some(RecoveryGroup { name: GroupName::new("g").expect("a name"), required: false });
    let open = Open { nonce: 9, lease_ms: 60_000, identity: ClientIdentity::default() };
    script.apply(&Op::OpenWith(OpenWith { open, options: SessionOptions { lock_delay_ms: 0, recovery } }));
    let member = SessionId(script.op);
    for (session, mode, within_ms) in [(sender, S, 1), (member, X, 1), (sender, X, 0), (sender, X, 3_600_001)] {
        let token = token(&script.acquire(session, "a", mode));
        assert_matches!(script.transfer(session, token, within_ms, None), Outcome::Denied { .. });
        assert_eq!(script.release(session, "a", token, None), Outcome::Released { requeued: None });
    }
    let parking = script.park(sender);
    assert_matches!(script.claim(member), Outcome::Denied { .. });
    assert_eq!(script.holders("a"), [parking]);
}

#[test]
fn l37_a_parked_lock_costs_its_sender_eight_entries_and_does_not_lock_workers_out() {
    let mut script = Script::with_limits(Limits { sessions: 3, ..Limits::default() });
    let sender = script.open_as("shop", 60_000);
    let held = token(&script.acquire(sender, "a", X));
    assert_matches!(script.transfer(sender, held, 1000, Some(7)), Outcome::LimitReached { .. });
    assert_eq!(script.transfer(sender, held, 1000, Some(8)), PARKED);
    script.restart_from_snapshot();
    assert_eq!(script.machine.lock_entries_of("shop"), 8);
    let [worker, other] = ["shop", "mail"].map(|owner| script.open_as(owner, 60_000));
    assert_matches!(script.claim_with(other, DIGEST, Some(0)), Outcome::LimitReached { .. });
    assert!(token(&script.claim_with(worker, DIGEST, Some(8))) > held);
    assert_eq!(script.machine.lock_entries_of("shop"), 1);

    let mut full = Script::with_limits(Limits { entries: 7, ..Limits::default() });
    let sender = full.open(1, 60_000);
    let held = token(&full.acquire(sender, "a", X));
    assert_matches!(full.transfer(sender, held, 1000, None), Outcome::LimitReached { .. });
}

#[test]
fn logged_transfer_and_claim_encodings_are_stable() {
    let mut script = Script::new();
    let session = SessionId(7);
    let request = script.request(Command::Release { name: name("a"), token: FencingToken(9), requeue: None });
    let op = Op::Transfer { session, floor: FLOOR, request, digest: DIGEST, within_ms: 5, quota: Some(8) };
    assert_eq!(op.encode(), [2, 3, 7, 1, 1, 2, 1, b'a', 9, 0, 77, 5, 1, 8]);
    let request = script.request(Command::Acquire { name: name("a"), mode: X });
    let op = Op::Claim { session, floor: FLOOR, request, digest: DIGEST, quota: None };
    assert_eq!(op.encode(), [2, 4, 7, 1, 2, 0, 1, b'a', 1, 77, 0]);
}

#[test]
fn wait_time_for_a_parked_lock_accumulates_across_a_chain_of_transfers() {
    let (mut script, all @ [sender, worker, waiter]) = clients();
    script.park(sender);
    script.advance_ms(100, &all);
    assert_eq!(script.machine.oldest_parked_wait(), Duration::ZERO);
    assert_eq!(script.acquire(waiter, "a", X), Outcome::Queued);
    script.advance_ms(300, &all);
    assert_eq!(script.machine.oldest_parked_wait().as_millis(), 300);
    let claimed = token(&script.claim(worker));
    assert_eq!(script.machine.oldest_parked_wait(), Duration::ZERO);
    assert_eq!(script.transfer(worker, claimed, 10_000, None), PARKED);
    script.advance_ms(100, &all);
    assert_eq!(script.machine.oldest_parked_wait().as_millis(), 400);
}
