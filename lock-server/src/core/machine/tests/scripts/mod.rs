//! Scripted tests of individual scenarios.

mod formats;
mod history;
mod levels;
mod lock_delay;
mod locks;
mod parking;
mod permits;
mod queries;
mod requests;
mod reservations;
mod restored;
mod runs;
mod schedule_change;
mod sessions;
mod sets;
mod statistics;
mod teams;
mod tokens;
mod widely_held;

use lock_protocol::{
    ClientIdentity, Command, FencingToken, LockName, Mode, Open, Outcome, Query, QueryAnswer, Request, RequestNumber,
    SessionId,
};
use rsm::StateMachine;

use super::super::{Effect, Limits, Machine, Op, Reply};

const S: Mode = Mode::Shared;
const X: Mode = Mode::Exclusive;

/// A machine, and clients that number their requests correctly.
struct Script {
    machine: Machine,
    op: u64,
    next_number: u64,
}

fn name(text: &str) -> LockName {
    LockName::new(text).expect("a lock name")
}

fn token(outcome: &Outcome) -> FencingToken {
    match outcome {
        Outcome::Granted { token, .. } => *token,
        other => panic!("not granted: {other:?}"),
    }
}

impl Script {
    fn new() -> Self {
        Script::with_limits(Limits::default())
    }

    fn with_limits(limits: Limits) -> Self {
        let mut machine = Machine::new(limits);
        machine.set_serving(true);
        Script { machine, op: 0, next_number: 1 }
    }

    fn apply(&mut self, op: &Op) -> Reply {
        self.op += 1;
        Reply::decode(&self.machine.apply(self.op, &op.encode())).expect("replies decode")
    }

    fn try_open(&mut self, nonce: u128, lease_ms: u64) -> Reply {
        self.apply(&Op::Open(Open { nonce, lease_ms, identity: ClientIdentity::default() }))
    }

    fn open(&mut self, nonce: u128, lease_ms: u64) -> SessionId {
        match self.try_open(nonce, lease_ms) {
            Reply::Opened(opened) => opened.session,
            other => panic!("not opened: {other:?}"),
        }
    }

    fn request_with_number(&mut self, session: SessionId, number: u64, command: Command) -> Outcome {
        let request = Request { number: RequestNumber(number), command };
        match self.apply(&Op::Request { session, floor: RequestNumber(1), request }) {
            Reply::Outcome(outcome) => outcome,
            other => panic!("no outcome: {other:?}"),
        }
    }

    fn next(&mut self, session: SessionId, command: Command) -> Outcome {
        self.next_number += 1;
        self.request_with_number(session, self.next_number - 1, command)
    }

    fn acquire(&mut self, session: SessionId, text: &str, mode: Mode) -> Outcome {
        self.next(session, Command::Acquire { name: name(text), mode })
    }

    fn release(&mut self, session: SessionId, text: &str, token: FencingToken, requeue: Option<Mode>) -> Outcome {
        self.next(session, Command::Release { name: name(text), token, requeue })
    }

    fn cancel(&mut self, session: SessionId, text: &str, acquire: u64) -> Outcome {
        self.next(session, Command::Cancel { name: name(text), acquire: RequestNumber(acquire) })
    }

    fn tick(&mut self, elapsed_ms: u64, sessions: &[SessionId]) -> Vec<SessionId> {
        let keep_alives = sessions.iter().map(|&session| (session, RequestNumber(1))).collect();
        match self.apply(&Op::Tick { elapsed_us: elapsed_ms * 1000, keep_alives }) {
            Reply::Ticked { gone, .. } => gone,
            other => panic!("not ticked: {other:?}"),
        }
    }

    /// Lets time pass, and renews these sessions.
    fn advance_ms(&mut self, ms: u64, sessions: &[SessionId]) {
        for _ in 0..ms / 50 {
            assert_eq!(self.tick(50, sessions), []);
        }
    }

    fn holders(&mut self, text: &str) -> Vec<SessionId> {
        match self.apply(&Op::Read(Query::Inspect { name: name(text) })) {
            Reply::Answer(QueryAnswer::Inspect(entry)) => entry.holders.iter().map(|holder| holder.session).collect(),
            other => panic!("no answer: {other:?}"),
        }
    }

    fn waiters(&mut self, text: &str) -> Vec<SessionId> {
        match self.apply(&Op::Read(Query::Inspect { name: name(text) })) {
            Reply::Answer(QueryAnswer::Inspect(entry)) => entry.waiters.iter().map(|waiter| waiter.session).collect(),
            other => panic!("no answer: {other:?}"),
        }
    }

    fn restart_from_snapshot(&mut self) {
        let mut restored = Machine::default();
        restored.restore(&self.machine.snapshot()).expect("own snapshot");
        assert_eq!(restored.digest(), self.machine.digest());
        assert_eq!(restored.hash(), self.machine.hash());
        restored.set_serving(true);
        self.machine = restored;
    }
}

fn granted(effects: &[Effect]) -> Vec<(SessionId, bool)> {
    let grants = effects.iter().filter_map(|effect| match effect {
        Effect::Granted { session, others_waiting, .. } => Some((*session, *others_waiting)),
        _ => None,
    });
    grants.collect()
}

#[test]
fn an_op_whose_number_was_already_executed_has_no_effect() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let before = (script.machine.digest(), script.machine.hash());
    let again = script.machine.apply(1, &Op::Close { session }.encode());
    assert_eq!(Reply::decode(&again), Ok(Reply::Replayed));
    assert_eq!((script.machine.digest(), script.machine.hash()), before);
}

#[test]
fn bytes_that_are_not_an_op_change_only_the_hash() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    script.acquire(session, "a", X);
    let hash = script.machine.hash();
    let reply = script.machine.apply(script.op + 1, b"\x01\x63no op");
    assert_eq!(Reply::decode(&reply), Ok(Reply::Malformed));
    assert_ne!(script.machine.hash(), hash);
    script.op += 1;
    assert_eq!((script.machine.lock_count(), script.holders("a")), (1, vec![session]));
}
