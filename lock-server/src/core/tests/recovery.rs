//! Recovery of a dead session by a live session in its group (L25).

use std::assert_matches;

use lock_protocol::{
    ClientIdentity, Command, DeadSession, FencingToken, GroupName, LockName, Notice, Open, OpenWith, Outcome, Query,
    QueryAnswer, RECOVERIES_MAX, RecoveryAnswer, RecoveryGroup, RecoveryReport, RecoveryStep, RecoveryToken,
    RetainedLocks, SessionEnd, SessionId, SessionOptions,
};

use super::{Primary, S, X, ms, name, token};
use crate::core::machine::{Limits, Machine, Op, Reply, RetainedCounts};
use RecoveryStep::{Declined, Progress, Recovered};

const ACCEPTED: Reply = Reply::Recovery(RecoveryAnswer::Accepted);
const REFUSED: Reply = Reply::Recovery(RecoveryAnswer::NotAssigned);

impl Primary {
    pub(super) fn open_with(&mut self, nonce: u128, lease_ms: u64, lock_delay_ms: u64, required: bool) -> SessionId {
        let open = Open { nonce, lease_ms, identity: ClientIdentity::default() };
        let group = RecoveryGroup { name: GroupName::new("volume-7").expect("a name"), required };
        let options = SessionOptions { lock_delay_ms, recovery: Some(group) };
        match self.apply(&Op::OpenWith(OpenWith { open, options })) {
            Reply::Opened(opened) => opened.session,
            other => panic!("not opened: {other:?}"),
        }
    }

    /// A session whose death requires a recovery.
    pub(super) fn open_in_group(&mut self, nonce: u128, lease_ms: u64) -> SessionId {
        self.open_with(nonce, lease_ms, 0, true)
    }

    /// The token with which this session must recover the dead one, if it has been told to.
    pub(super) fn recovery_of(&self, session: SessionId, dead: SessionId) -> Option<RecoveryToken> {
        self.assigned_recoveries(session).iter().find(|told| told.session == dead).map(|told| told.token)
    }

    fn assigned_recoveries(&self, session: SessionId) -> Vec<DeadSession> {
        let (notices, _) = self.machine.revokes_of(session, 999);
        let told = notices.into_iter().filter_map(|notice| match notice {
            Notice::Recover(dead) => Some(dead),
            _ => None,
        });
        told.collect()
    }

    pub(super) fn report(
        &mut self,
        session: SessionId,
        dead: SessionId,
        token: RecoveryToken,
        step: RecoveryStep,
    ) -> Reply {
        self.apply(&Op::Recovery(RecoveryReport { session, dead, token, step }))
    }

    fn retained(&self) -> Vec<RetainedLocks> {
        match self.machine.on_read(&Query::Kept { after: None, limit: 9 }) {
            QueryAnswer::Kept { entries, more: false } => entries,
            other => panic!("{other:?}"),
        }
    }

    fn abandon(&mut self, session: SessionId) {
        assert_eq!(self.apply(&Op::End { session, end: SessionEnd::Abandoned }), Reply::Closed);
    }
}

/// A session that died while holding "a", one that is waiting for "a", and the group's first and second live sessions.
fn dead_holder_and_waiter() -> (Primary, [SessionId; 4], FencingToken) {
    let mut primary = Primary::new();
    let dead = primary.open_in_group(1, 2_000);
    let waiter = primary.open(2, 3_600_000);
    let mates = [3, 4].map(|nonce| primary.open_in_group(nonce, 3_600_000));
    let held = token(&primary.acquire(dead, "a", X));
    assert_eq!(primary.acquire(waiter, "a", X), Outcome::Queued);
    primary.connected.extend(mates);
    primary.expiry_time(dead);
    primary.sweep();
    (primary, [dead, waiter, mates[0], mates[1]], held)
}

#[test]
fn l25_the_locks_of_a_dead_session_pass_on_after_a_live_session_has_recovered_it() {
    let (mut primary, [dead, waiter, first, second], held) = dead_holder_and_waiter();
    assert_eq!((primary.holders("a"), primary.assigned_recoveries(second)), (vec![dead], vec![]));
    assert_eq!(primary.machine.retained_counts(), RetainedCounts { awaiting_recovery: 1, ..RetainedCounts::default() });
    let right = primary.recovery_of(first, dead).expect("the lowest is told");
    let told = primary.received_notices(first);
    assert_matches!(&told[..], [Notice::Recover(told), ..] if told.session == dead && told.token == right);
    let stamp = primary.keep_alive(first);
    primary.run_until(primary.now + ms(200));
    let Some(Ok(renewed)) = primary.answer_to(stamp) else { panic!("no answer") };
    assert_matches!(&renewed.notices[..], [Notice::Recover(told)] if told.session == dead);
    assert_eq!(primary.holders("a"), [dead]);
    assert_eq!(primary.report(first, dead, right, Recovered), ACCEPTED);
    assert_eq!(primary.holders("a"), [waiter], "in the same op");
    let QueryAnswer::Inspect(entry) = primary.machine.on_read(&Query::Inspect { name: name("a") }) else { panic!() };
    assert!(entry.holders[0].token > held);
    assert_eq!(primary.report(first, dead, right, Recovered), REFUSED, "it is done");
    assert_eq!((primary.assigned_recoveries(first), primary.machine.session_count()), (vec![], 3));
}

#[test]
fn l25_only_exclusive_locks_wait_for_recovery_and_their_waiters_cause_no_revoke() {
    let mut primary = Primary::new();
    let [dead, mate] = [1, 2].map(|nonce| primary.open_in_group(nonce, 3_600_000));
    let other = primary.open(3, 3_600_000);
    primary.acquire(dead, "exclusive", X);
    primary.acquire(dead, "shared", S);
    primary.acquire(other, "wanted", X);
    primary.acquire(dead, "wanted", X);
    primary.acquire(mate, "wanted", X);
    primary.abandon(dead);
    assert_eq!(
        primary.acquire(other, "shared", X),
        Outcome::Granted { token: FencingToken(10), others_waiting: false }
    );
    assert_eq!(primary.acquire(other, "exclusive", S), Outcome::Queued);
    let revokes = primary.machine.outstanding_revokes(None, 9);
    assert!(revokes.iter().all(|revoke| revoke.session == other), "{revokes:?}");
    let QueryAnswer::Inspect(entry) = primary.machine.on_read(&Query::Inspect { name: name("wanted") }) else {
        panic!()
    };
    assert_eq!(entry.waiters.len(), 1, "the dead session does not wait");
}

#[test]
fn l25_when_the_recoverer_dies_the_next_session_gets_the_recovery_with_a_new_token() {
    let (mut primary, [dead, waiter, first, second], _) = dead_holder_and_waiter();
    let right = primary.recovery_of(first, dead).expect("it is told");
    assert_eq!(primary.report(first, dead, right, Progress), ACCEPTED);
    primary.abandon(first);
    assert_eq!(primary.report(first, dead, right, Recovered), Reply::SessionGone);
    let later = primary.recovery_of(second, dead).expect("it is told");
    assert!(later > right);
    assert_eq!(primary.report(second, dead, right, Recovered), REFUSED, "with the right of another");
    assert_eq!(primary.holders("a"), [dead]);
    assert_eq!(primary.report(second, dead, later, Recovered), ACCEPTED);
    assert_eq!(primary.holders("a"), [waiter]);
    assert_eq!(primary.machine.session_count(), 2, "the first held nothing: there is nothing to recover");
}

#[test]
fn l25_a_recoverer_loses_the_recovery_after_thirty_seconds_without_a_progress_report() {
    let (mut primary, [dead, _, first, second], _) = dead_holder_and_waiter();
    let right = primary.recovery_of(first, dead).expect("it is told");
    for _ in 0..3 {
        primary.run_until(primary.now + ms(25_000));
        assert_eq!(primary.report(first, dead, right, Progress), ACCEPTED);
    }
    primary.run_until(primary.now + ms(29_000));
    assert_eq!(primary.recovery_of(first, dead), Some(right));
    primary.run_until(primary.now + ms(1_200));
    assert_eq!(primary.report(first, dead, right, Progress), REFUSED);
    let second_right = primary.recovery_of(second, dead).expect("the next is told");
    primary.run_until(primary.now + ms(31_000));
    let again = primary.recovery_of(first, dead).expect("all were tried, a new round begins");
    assert!(again > second_right);
}

#[test]
fn l25_after_all_sessions_have_declined_only_a_new_session_is_asked_for_a_while() {
    let (mut primary, [dead, _, first, second], _) = dead_holder_and_waiter();
    for mate in [first, second] {
        let right = primary.recovery_of(mate, dead).expect("it is told");
        assert_eq!(primary.report(mate, dead, right, Declined), ACCEPTED);
        assert_eq!(primary.report(mate, dead, right, Recovered), REFUSED);
    }
    assert_eq!((primary.assigned_recoveries(first), primary.assigned_recoveries(second)), (vec![], vec![]));
    assert_eq!(
        primary.machine.retained_counts(),
        RetainedCounts { awaiting_recoverer: 1, ..RetainedCounts::default() }
    );
    let third = primary.open_in_group(9, 3_600_000);
    let right = primary.recovery_of(third, dead).expect("it is told at once");
    assert_eq!(primary.report(third, dead, right, Declined), ACCEPTED);
    primary.run_until(primary.now + ms(29_000));
    assert_eq!(primary.assigned_recoveries(first), []);
    primary.run_until(primary.now + ms(1_200));
    assert!(primary.recovery_of(first, dead).is_some(), "the next round");
}

#[test]
fn l25_without_a_live_session_the_recovery_waits_for_the_next_one_that_joins() {
    let mut primary = Primary::new();
    let dead = primary.open_in_group(1, 2_000);
    primary.acquire(dead, "a", X);
    primary.expiry_time(dead);
    primary.sweep();
    let retained = primary.retained();
    let recovery = retained[0].recovery.as_ref().expect("it has to be recovered");
    assert_eq!((retained[0].session, retained[0].locks, recovery.by.as_ref()), (dead, 1, None));
    assert_eq!(recovery.group.as_str(), "volume-7");
    let before = primary.machine.service_time_us();
    primary.run_until(primary.now + ms(120_000));
    assert!(primary.machine.service_time_us() > before + 100_000_000, "service time advances without live sessions");
    let late = primary.open_with(2, 3_600_000, 0, false);
    let right = primary.recovery_of(late, dead).expect("also one that needs none itself");
    assert_eq!(primary.report(late, dead, right, Recovered), ACCEPTED);
    assert_eq!((primary.holders("a"), primary.retained()), (vec![], vec![]));
}

#[test]
fn at_the_session_limit_only_a_client_that_can_recover_dead_sessions_is_admitted() {
    let mut primary = Primary::new();
    primary.machine = Machine::new(Limits { sessions: 3, ..Limits::default() });
    primary.machine.set_serving(true);
    for (nonce, text) in [(1, "a"), (2, "b"), (3, "c")] {
        let doomed = primary.open_in_group(nonce, 3_600_000);
        primary.acquire(doomed, text, X);
    }
    for doomed in 1..=3 {
        primary.abandon(SessionId(2 * doomed - 1));
    }
    primary.sweep();
    let open = |primary: &mut Primary, nonce, recovery| {
        let open = Open { nonce, lease_ms: 3_600_000, identity: ClientIdentity::default() };
        primary.apply(&Op::OpenWith(OpenWith { open, options: SessionOptions { lock_delay_ms: 0, recovery } }))
    };
    let group = |name| Some(RecoveryGroup { name: GroupName::new(name).expect("a name"), required: true });
    assert_matches!(open(&mut primary, 4, None), Reply::Busy(_));
    assert_matches!(open(&mut primary, 5, group("volume-8")), Reply::Busy(_), "this group has no dead session");
    let Reply::Opened(first) = open(&mut primary, 6, group("volume-7")) else { panic!("it is waited for") };
    assert_matches!(open(&mut primary, 7, group("volume-7")), Reply::Busy(_), "there is one who can do it");
    for doomed in [1, 3, 5].map(SessionId) {
        let right = primary.recovery_of(first.session, doomed).expect("it is told");
        assert_eq!(primary.report(first.session, doomed, right, Recovered), ACCEPTED);
    }
    assert_eq!(primary.machine.session_count(), 1);
    assert_matches!(open(&mut primary, 8, None), Reply::Opened(_));
}

#[test]
fn l25_a_recovery_continues_after_a_failover() {
    let (mut primary, [dead, waiter, first, _], _) = dead_holder_and_waiter();
    let right = primary.recovery_of(first, dead).expect("it is told");
    let before = (primary.machine.digest(), primary.retained());
    primary.fail_over();
    assert_eq!((primary.machine.digest(), primary.retained()), before);
    let stamp = primary.keep_alive(first);
    primary.run_until(primary.now + ms(200));
    let Some(Ok(renewed)) = primary.answer_to(stamp) else { panic!("no answer") };
    assert_matches!(&renewed.notices[..], [Notice::Recover(told)] if told.token == right);
    assert_eq!(primary.report(first, dead, right, Progress), ACCEPTED);
    primary.fail_over();
    assert_eq!(primary.report(first, dead, right, Recovered), ACCEPTED);
    assert_eq!(primary.holders("a"), [waiter]);
}

#[test]
fn l10_a_plain_close_is_refused_if_the_session_requires_a_recovery() {
    let mut primary = Primary::new();
    let [session, waiter] = [primary.open_in_group(1, 2_000), primary.open(2, 3_600_000)];
    let held = token(&primary.acquire(session, "a", X));
    primary.acquire(waiter, "a", X);
    assert_matches!(primary.apply(&Op::Close { session }), Reply::Refused(_));
    assert_eq!((primary.holders("a"), primary.machine.is_live(session)), (vec![session], true));
    assert_eq!(primary.apply(&Op::End { session, end: SessionEnd::Flushed }), Reply::Closed);
    assert_eq!((primary.holders("a"), primary.retained()), (vec![waiter], vec![]));
    let [idle, helper] = [primary.open_in_group(3, 2_000), primary.open_with(4, 2_000, 0, false)];
    primary.acquire(helper, "b", X);
    for session in [idle, helper] {
        assert_eq!(primary.apply(&Op::Close { session }), Reply::Closed);
    }
    assert_eq!((primary.holders("b"), held.0), (vec![], 3));
}

#[test]
fn l23_force_frees_a_lock_that_waits_for_a_recovery_only_if_the_operator_skips_the_recovery() {
    let (mut primary, [dead, waiter, first, _], held) = dead_holder_and_waiter();
    let force = lock_protocol::ForceRelease { name: name("a"), token: held, now: true };
    assert_matches!(primary.apply(&Op::ForceRelease(force)), Reply::Refused(_));
    assert_eq!(primary.holders("a"), [dead]);
    let right = primary.recovery_of(first, dead).expect("it is told");
    let free = |token| Op::ForceKept { name: name("a"), token };
    assert_eq!(primary.apply(&free(FencingToken(held.0 + 1))), Reply::Forced(vec![]));
    let Reply::Forced(ended) = primary.apply(&free(held)) else { panic!("freed") };
    assert_eq!((ended[0].session, primary.holders("a")), (dead, vec![waiter]));
    assert_eq!(primary.report(first, dead, right, Progress), REFUSED, "nothing waits for it any longer");
    assert_eq!((primary.retained(), primary.assigned_recoveries(first)), (vec![], vec![]));
    let own = FencingToken(right.0 + 1);
    assert_eq!(primary.apply(&free(own)), Reply::Forced(vec![]), "who lives keeps what it has");
}

#[test]
fn a_retained_lock_is_free_after_both_the_lock_delay_and_the_recovery() {
    for recovers_first in [true, false] {
        let mut primary = Primary::new();
        let dead = primary.open_with(1, 2_000, 20_000, true);
        let mate = primary.open_in_group(2, 3_600_000);
        primary.acquire(dead, "a", X);
        primary.expiry_time(dead);
        let right = primary.recovery_of(mate, dead).expect("it is told");
        primary.run_until(primary.now + ms(if recovers_first { 10_000 } else { 21_000 }));
        primary.sweep();
        assert_eq!(primary.holders("a"), [dead]);
        assert_eq!(primary.report(mate, dead, right, Recovered), ACCEPTED);
        assert_eq!(primary.holders("a").is_empty(), !recovers_first);
        primary.run_until(primary.now + ms(11_000));
        primary.sweep();
        assert_eq!(primary.holders("a"), []);
    }
}

#[test]
fn a_session_with_many_recoveries_gets_a_partial_list_that_says_there_are_more() {
    let mut primary = Primary::new();
    let mate = primary.open_in_group(1, 3_600_000);
    let dead: Vec<SessionId> = (0..=RECOVERIES_MAX as u128)
        .map(|nonce| {
            let dead = primary.open_in_group(2 + nonce, 3_600_000);
            primary.acquire(dead, &format!("lock-{nonce}"), X);
            dead
        })
        .collect();
    for &session in &dead {
        primary.abandon(session);
    }
    let (notices, more) = primary.machine.revokes_of(mate, lock_protocol::NOTICES_MAX);
    assert_eq!((notices.len(), more), (RECOVERIES_MAX, true));
    let right = primary.recovery_of(mate, dead[0]).expect("the first is among them");
    assert_eq!(primary.report(mate, dead[0], right, Recovered), ACCEPTED);
    let (notices, more) = primary.machine.revokes_of(mate, lock_protocol::NOTICES_MAX);
    assert_eq!((notices.len(), more), (RECOVERIES_MAX, false));
    assert!(primary.recovery_of(mate, dead[RECOVERIES_MAX]).is_some());
    assert!(LockName::new("lock-0").is_ok_and(|name| primary.machine.holders_of(&name).is_empty()));
}

#[test]
fn l25_a_session_that_held_only_shared_locks_needs_no_recovery() {
    let mut primary = Primary::new();
    let mate = primary.open_in_group(1, 3_600_000);
    for dies in [true, false] {
        let reader = primary.open_in_group(2, 2_000);
        let [shared, exclusive] = ["a", "b"].map(|text| token(&primary.acquire(reader, text, X)));
        for (text, token) in [("a", shared), ("b", exclusive)] {
            primary.request(reader, Command::Downgrade { name: name(text), token });
        }
        if dies {
            primary.expiry_time(reader);
        } else {
            assert_eq!(primary.apply(&Op::Close { session: reader }), Reply::Closed, "nothing was to be flushed");
        }
        assert_eq!((primary.assigned_recoveries(mate), primary.retained()), (vec![], vec![]));
        primary.sweep();
        assert_eq!((primary.holders("a"), primary.machine.session_count()), (vec![], 1));
    }
}

#[test]
fn l23_a_forced_lock_waits_for_the_recovery_if_its_holder_dies() {
    let mut primary = Primary::new();
    let [dead, mate] = [(1, 2_000), (2, 3_600_000)].map(|(nonce, lease_ms)| primary.open_in_group(nonce, lease_ms));
    let held = token(&primary.acquire(dead, "a", X));
    assert_eq!(primary.force("a", held, false).len(), 1);
    primary.expiry_time(dead);
    primary.sweep();
    assert_eq!(primary.holders("a"), [dead], "what it left half done is there all the same");
    let force = lock_protocol::ForceRelease { name: name("a"), token: held, now: true };
    let Reply::Refused(why) = primary.apply(&Op::ForceRelease(force)) else { panic!("refused") };
    assert!(why.contains("dead and not recovered") && why.contains("--without-recovery"), "{why}");
    let right = primary.recovery_of(mate, dead).expect("it is told");
    assert_eq!(primary.report(mate, dead, right, Recovered), ACCEPTED);
    assert_eq!(primary.holders("a"), []);
}
