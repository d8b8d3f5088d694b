//! Reservations. Each call also checks that the state survives a snapshot with the same entries.

use std::assert_matches;
use std::time::Duration;

use lock_protocol::reservation::ReservationAnswer::{Found, Gone, InUse, LimitReached};
use lock_protocol::reservation::{ReservationAnswer, ReservationCall, Reserved, Take, TakeOver, Term};
use lock_protocol::{ForceRelease, OpenWith, PermitSize, Refusal, SessionOptions};

use super::*;

const MINUTE: Term = Term::Ms(60_000);
const RESERVED: ReservationAnswer = InUse { is_reserved: true };

fn take(holder: &str, term: Term) -> Take {
    Take::new(vec![name("a")], holder, term)
}

fn guaranteed(holder: &str, term: Term) -> Take {
    Take { wants_promise: true, ..take(holder, term) }
}

fn permit(holder: &str) -> Take {
    Take { permit: PermitSize::new(2, 1).ok(), ..take(holder, Term::Forever) }
}

impl Script {
    fn call_as(
        &mut self,
        owner: &str,
        quota: Option<u64>,
        call: ReservationCall,
    ) -> Result<ReservationAnswer, Refusal> {
        self.op += 1;
        let reply = self.machine.apply(self.op, &Op::Reservation { call, owner: owner.into(), quota }.encode());
        let used = self.machine.resources();
        let snapshot = self.machine.snapshot();
        self.machine.restore(&snapshot).expect("its own snapshot");
        self.machine.set_serving(true);
        assert_eq!((self.machine.resources(), self.machine.snapshot()), (used, snapshot));
        let Ok(Reply::Reservation(answer)) = Reply::decode(&reply) else { panic!("{reply:?}") };
        answer
    }

    fn call(&mut self, call: ReservationCall) -> ReservationAnswer {
        self.call_as("shop", None, call).expect("an answer")
    }

    fn try_take(&mut self, take: &Take) -> ReservationAnswer {
        self.call(ReservationCall::Take(Box::new(take.clone())))
    }

    #[track_caller]
    fn reserve(&mut self, take: &Take) -> Reserved {
        match self.try_take(take) {
            ReservationAnswer::Reserved(reserved) => *reserved,
            other => panic!("not reserved: {other:?}"),
        }
    }

    fn open_session_as(&mut self, owner: &str, lease_ms: u64) -> SessionId {
        let open = Open { nonce: self.op.into(), lease_ms, identity: ClientIdentity::default() };
        let open = OpenWith { open, options: SessionOptions::default() };
        self.apply(&Op::OpenAs { open, owner: owner.into(), quota: None });
        SessionId(self.op)
    }

    fn borrower(&mut self, owner: &str, holder: &str) -> SessionId {
        let session = self.open_session_as(owner, 3_600_000);
        self.call(ReservationCall::Borrow { session, holder: holder.into() });
        session
    }

    /// Lets time pass, and returns the holders of the lock "a".
    fn holders_after(&mut self, ms: u64) -> Vec<SessionId> {
        self.advance_ms(ms, &[]);
        self.apply(&Op::Sweep);
        self.holders("a")
    }
}

#[test]
fn l41_a_retry_only_extends_a_reservation_and_a_late_call_does_not_affect_the_next_one() {
    let mut script = Script::new();
    let first = script.reserve(&take("ann", Term::Ms(1000))).reservation;
    for term_ms in [5000, 2000] {
        let Reserved { reservation: again, is_new, .. } = script.reserve(&take("ann", Term::Ms(term_ms)));
        assert_eq!((again.id, again.token, again.left_ms, is_new), (first.id, first.token, Some(5000), false));
    }
    assert_eq!(script.try_take(&take("bob", MINUTE)), RESERVED);
    assert_eq!(script.call_as("mail", None, ReservationCall::Take(take("ann", MINUTE).into())), Ok(RESERVED));
    assert_matches!(script.call_as("mail", None, ReservationCall::Free { id: first.id }), Err(Refusal::Denied(_)));
    assert_eq!(script.holders_after(5500), [first.id], "the first tick can add 500 ms from before the take");
    assert_eq!(script.holders_after(50), []);

    let second = script.reserve(&take("ann", MINUTE)).reservation;
    assert_eq!(script.call(ReservationCall::Extend { id: first.id, term: MINUTE }), Gone);
    assert_eq!(script.call(ReservationCall::Free { id: first.id }), Found(vec![]));
    assert_eq!(script.call(ReservationCall::Free { id: second.id }), Found(vec![second]));
    assert_eq!((script.machine.has_sessions(), script.machine.usage(None).count()), (false, 0));
}

#[test]
fn l41_a_grant_becomes_a_reservation_and_a_retry_still_waiting_does_not_recreate_it() {
    for wanted in [take("ann", MINUTE), Take { permit: PermitSize::new(1, 1).ok(), ..take("ann", MINUTE) }] {
        let mut script = Script::new();
        let id = script.reserve(&Take { holder: "bob".into(), ..wanted.clone() }).reservation.id;
        let [first, second] = [(); 2].map(|()| {
            let session = script.open_session_as("shop", 60_000);
            let waiting = Take { session: Some(session), ..wanted.clone() };
            assert_matches!(script.try_take(&waiting), InUse { .. });
            match wanted.permit {
                Some(size) => script.next(session, Command::AcquirePermit { name: name("a"), size, wait: true }),
                None => script.acquire(session, "a", X),
            };
            waiting
        });
        script.advance_ms(1000, &[]);
        assert_eq!(script.machine.oldest_reservation_wait(), Duration::from_secs(1));
        script.call(ReservationCall::Free { id });
        let id = script.reserve(&first).reservation.id;
        script.apply(&Op::Close { session: first.session.expect("a session") });
        assert_eq!(script.reserve(&second).reservation.id, id);
        script.call(ReservationCall::Free { id });
        assert_eq!(script.try_take(&second), Gone);
    }
}

#[test]
fn l42_a_forced_release_waits_for_the_guarantee_and_blocks_further_extensions() {
    let mut script = Script::new();
    let id = script.reserve(&take("ann", Term::Forever)).reservation.id;
    assert_eq!(script.reserve(&guaranteed("ann", Term::Ms(5000))).promise_ms, Some(5000));
    script.force_release_a(id.0, false);
    assert_eq!(script.call(ReservationCall::Extend { id, term: MINUTE }), Gone);
    assert_eq!(script.try_take(&take("ann", MINUTE)), RESERVED);
    assert_eq!([7000, 50].map(|ms| script.holders_after(ms)), [vec![id], vec![]]);

    let reserved = script.reserve(&Take { wants_promise: true, ..permit("ann") });
    assert_eq!(reserved.promise_ms, Some(900_000));
    let token = reserved.reservation.token.expect("a token");
    for (now, left) in [(false, 1), (true, 0)] {
        script.apply(&Op::ForcePermit(ForceRelease { name: name("a"), token, now }));
        assert_eq!(script.machine.reservation_count(), left);
    }
}

#[test]
fn l42_a_take_over_jumps_the_queue_after_the_guarantee_and_a_cancelled_one_has_no_effect() {
    let mut script = Script::new();
    let id = script.reserve(&take("ann", Term::Forever)).reservation.id;
    let extension = guaranteed("ann", Term::Ms(5000));
    script.reserve(&extension);
    let [waiter, cancelled, rival] = [(); 3].map(|()| script.open_session_as("shop", 3_600_000));
    script.acquire(waiter, "a", X);
    let take_over = |session| Take { take_over: TakeOver::AfterPromise, session: Some(session), ..take("bob", MINUTE) };
    assert_eq!(script.try_take(&take_over(cancelled)), RESERVED);
    script.acquire(cancelled, "a", X);
    let borrower = script.borrower("shop", "ann");
    assert_eq!((script.reserve(&extension).promise_ms, script.acquire(borrower, "a", X)), (None, Outcome::Queued));
    script.apply(&Op::Close { session: cancelled });
    assert_eq!(script.holders("a"), [borrower]);
    assert_eq!(script.try_take(&Take { take_over: TakeOver::Now, ..take_over(rival) }), RESERVED);
    script.apply(&Op::Close { session: borrower });
    assert_eq!((script.holders_after(7000), script.try_take(&take_over(rival))), (vec![id], RESERVED));
    script.advance_ms(50, &[]);
    let new = script.reserve(&take_over(rival)).reservation.id;
    assert_eq!((script.holders("a"), script.waiters("a")), (vec![new], vec![waiter]));
}

#[test]
fn l43_only_the_holder_borrows_and_the_lock_returns_with_a_new_token() {
    let mut script = Script::new();
    let id = script.reserve(&take("ann", Term::Forever)).reservation.id;
    let [first, second, last] = [(); 3].map(|()| script.borrower("shop", "ann"));
    let lent = token(&script.acquire(first, "a", X));
    script.release(first, "a", lent, None);
    assert_eq!(script.holders("a"), [id], "also without a queue");
    let strangers = [script.borrower("mail", "ann"), script.borrower("shop", "bob")];
    assert_eq!(strangers.map(|session| script.acquire(session, "a", X)), [Outcome::Queued, Outcome::Queued]);
    let lent = token(&script.acquire(first, "a", X));
    assert_eq!(script.acquire(second, "a", X), Outcome::Queued);
    let Reserved { reservation, promise_ms, .. } = script.reserve(&guaranteed("ann", MINUTE));
    assert_eq!((reservation.token, reservation.borrower, promise_ms), (None, Some(first), None));
    assert_matches!(script.next(first, Command::Downgrade { name: name("a"), token: lent }), Outcome::Denied { .. });
    script.release(first, "a", lent, None);
    script.apply(&Op::Evict { session: second, now: true });
    assert_eq!(granted(&script.machine.take_effects()), [(second, true)]);
    assert_eq!(script.machine.reservation(id).and_then(|it| it.token), Some(FencingToken(script.op)));

    script.acquire(last, "a", X);
    script.call(ReservationCall::Free { id });
    assert_eq!(script.holders("a"), [last]);
    script.apply(&Op::Close { session: last });
    assert_eq!(script.holders("a"), [strangers[0]]);
}

#[test]
fn l44_a_restore_keeps_reservations_with_new_tokens_and_waits_for_their_guarantees() {
    let mut script = Script::new();
    let old = [guaranteed("ann", MINUTE), permit("ann"), permit("bob")].map(|take| script.reserve(&take).reservation);
    let session = script.open_session_as("shop", 1000);
    script.call(ReservationCall::Borrow { session, holder: "ann".into() });
    script.acquire(session, "a", X);
    script.machine = Machine::restored(&script.machine.snapshot(), 1000, Duration::ZERO).expect("its own state");
    script.op = script.machine.applied_op();
    for old in &old {
        let new = script.machine.reservation(old.id).expect("it is kept");
        assert!(new.token > Some(FencingToken(1000)) && new.slot == old.slot, "{new:?}");
    }
    script.advance_ms(60_000 - 50, &[]);
    let other = ReservationCall::Take(Take::new(vec![name("b")], "ann", MINUTE).into());
    for call in [other, ReservationCall::Extend { id: old[0].id, term: MINUTE }] {
        assert_matches!(script.call_as("shop", None, call), Err(Refusal::Busy(_)));
    }
    assert_eq!(script.holders_after(60_000), [old[0].id]);
    assert_eq!(script.try_take(&permit("cid")), InUse { is_reserved: false });
}

#[test]
fn l37_limits_refuse_only_new_reservations_and_leave_room_for_sessions() {
    let mut script = Script::with_limits(Limits { entries: 6 * 16, sessions: 1, ..Limits::default() });
    let numbered = |number| Take::new(vec![name(&format!("n/{number}"))], "ann", MINUTE);
    for (number, is_refused) in [(0, false), (1, true), (0, false)] {
        let answer = script.call_as("shop", Some(15), ReservationCall::Take(numbered(number).into()));
        assert_eq!(matches!(answer, Ok(LimitReached(_))), is_refused);
    }
    for number in 1..6 {
        script.reserve(&numbered(number));
    }
    assert_eq!(script.try_take(&numbered(6)), LimitReached("the cluster stores at most 6 reservations".into()));
    let session = script.open_session_as("shop", 1000);
    token(&script.acquire(session, "a", X));
    assert_eq!(script.machine.owned_sessions(None).entries.len(), 1);

    let first = script.machine.reservations("n/", false, None);
    let rest = script.machine.reservations("n/", false, first.entries.last().map(|it| (it.name.clone(), it.id)));
    assert_eq!((first.entries.len(), first.more, rest.entries.len(), rest.more), (4, true, 2, false));
    assert_eq!(script.machine.reservations("n/", true, None).entries, []);
}

#[test]
fn level_10_op_reply_and_snapshot_encodings_are_stable() {
    assert_eq!(Op::EnableLevel10 { floor: Some(9) }.encode(), [2, 5, 1, 9]);
    let mut script = Script::new();
    let id = script.reserve(&Take { note: "test".into(), ..guaranteed("ann", MINUTE) }).reservation.id;
    script.reserve(&permit("ann"));
    script.borrower("shop", "ann");
    script.call(ReservationCall::Extend { id, term: Term::Forever });
    script.call(ReservationCall::Find { name: name("a"), holder: "ann".into() });
    script.call(ReservationCall::Free { id: SessionId(99) });
    assert_eq!(
        (script.machine.hash(), script.machine.digest()),
        (6_538_386_103_403_117_836, 4_439_275_366_136_814_587)
    );
}
