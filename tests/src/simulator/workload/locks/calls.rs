//! Calls made without a persistent connection, by operators, strangers, watchers and holders that publish values.
//!
//! A call goes to one member. Both the call and its answer may be lost, duplicated or delayed, so calls can overtake
//! each other.

use std::collections::BTreeMap;

use lock_client::cores::WatchQuestion;
use lock_protocol::reservation::ReservationAnswer;
use lock_protocol::{
    Changes, ForcedGrant, LocksPage, Marked, Opened, Outcome, Published, QueryAnswer, RecoveryAnswer, Refusal,
    Submission,
};
use lock_server::machine::{Op, Reply};
use lock_server::primary::answers;
use rsm::Rejection;

use super::LockEvent;
use super::handlers::{CommandOrigin, Submitter};
use crate::simulator::invariants::Check;
use crate::simulator::world::{Event, World};

/// A call's number.
pub(crate) type CallId = u64;

/// Probabilities per million. While faults are active, a call or its answer can be lost or delayed. Any call can arrive
/// twice.
const LOSS_CHANCE: u64 = 30_000;
const DELAY_CHANCE: u64 = 100_000;
const DUPLICATE_CHANCE: u64 = 30_000;
/// Delay of a late call, µs.
const LATE_US: (u64, u64) = (1_000, 2_000_000);
/// Probability that the caller knows the primary, per million.
const KNOWS_PRIMARY_CHANCE: u64 = 800_000;

/// The caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    Operator,
    /// A stranger, and the number of sessions that it asked for.
    Stranger(usize, u64),
    /// A watcher, and the number of its question.
    Watcher(usize, u64),
    /// A holder that publishes a value or sets a mark.
    Publisher,
    /// A reservation caller, with its session's nonce if the call belongs to a session.
    Reserver(Option<u64>),
}

/// A request.
#[derive(Clone, Debug)]
pub(crate) enum CallRequest {
    Op(Op),
    Submission(Submission),
    Watch(WatchQuestion),
}

/// An answer.
#[derive(Clone, Debug)]
pub(crate) enum CallAnswer {
    Opened(Opened),
    Closed,
    Outcomes(Vec<Outcome>),
    Answer(QueryAnswer),
    Forced(Vec<ForcedGrant>),
    Recovery(RecoveryAnswer),
    Published(Published),
    Marked(Marked),
    Page(LocksPage),
    Changes(Changes),
    Reservation(ReservationAnswer),
    /// Only the invariants read the reply.
    Executed,
}

/// The kind of answer that an op produces.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Open,
    Close,
    Read,
    Force,
    Recovery,
    Publish,
    Mark,
    Run,
    Reservation,
    Other,
}

/// The unanswered calls.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    last_id: CallId,
    callers: BTreeMap<CallId, (Caller, CallRequest)>,
}

impl Kind {
    fn of(op: &Op) -> Kind {
        match op {
            Op::Open(_) | Op::OpenWith(_) | Op::OpenAs { .. } => Kind::Open,
            Op::Close { .. } | Op::End { .. } => Kind::Close,
            Op::ForceRelease(_) | Op::ForceKept { .. } | Op::ForcePermit(_) => Kind::Force,
            Op::Recovery(_) => Kind::Recovery,
            Op::Publish(_) => Kind::Publish,
            Op::SetMark(_) => Kind::Mark,
            Op::BeginRun { .. } => Kind::Run,
            Op::Reservation { .. } => Kind::Reservation,
            Op::Read(_) => Kind::Read,
            _ => Kind::Other,
        }
    }

    /// Translates the replica's answer, as the service does.
    pub(super) fn answer(self, answer: Result<Vec<u8>, Rejection>) -> Result<CallAnswer, Refusal> {
        let bytes = answer.map_err(answers::refusal_of)?;
        match self {
            Kind::Open => answers::opened(&bytes).map(CallAnswer::Opened),
            Kind::Close => answers::closed(&bytes).map(|()| CallAnswer::Closed),
            Kind::Other => Ok(CallAnswer::Executed),
            Kind::Run => match Reply::decode(&bytes) {
                Ok(Reply::Begun(begun)) => Ok(CallAnswer::Marked(begun.marked)),
                other => panic!("a run is answered {other:?}"),
            },
            Kind::Reservation => answers::reservation(&bytes).map(CallAnswer::Reservation),
            Kind::Read => answers::answer(&bytes).map(CallAnswer::Answer),
            Kind::Force => answers::forced(&bytes).map(CallAnswer::Forced),
            Kind::Recovery => answers::recovery(&bytes).map(CallAnswer::Recovery),
            Kind::Publish => answers::published(&bytes).map(CallAnswer::Published),
            Kind::Mark => answers::marked(&bytes).map(CallAnswer::Marked),
        }
    }
}

impl World {
    pub(super) fn call(&mut self, caller: Caller, asking: CallRequest) {
        self.locks.calls.last_id += 1;
        let call = self.locks.calls.last_id;
        self.locks.calls.callers.insert(call, (caller, asking.clone()));
        let knows = self.lock_dice.chance(KNOWS_PRIMARY_CHANCE);
        let member = match self.active_primary() {
            Some(member) if knows => member,
            _ => self.lock_dice.index(self.members.len()),
        };
        let times = 1 + u64::from(self.lock_dice.chance(DUPLICATE_CHANCE));
        for _ in 0..times {
            if let Some(delay) = self.call_delay() {
                self.schedule(delay, Event::Lock(LockEvent::Call { member, call, request: asking.clone() }));
            }
        }
    }

    /// A call's delay, or `None` if it is lost.
    fn call_delay(&mut self) -> Option<u64> {
        let delay = self.lock_dice.between(self.plan.locks.delay_us);
        if !self.faults_enabled {
            return Some(delay);
        }
        let late = if self.lock_dice.chance(DELAY_CHANCE) { self.lock_dice.log_uniform(LATE_US) } else { 0 };
        (!self.lock_dice.chance(LOSS_CHANCE)).then_some(delay + late)
    }

    pub(crate) fn on_call(&mut self, member: usize, call: CallId, asking: CallRequest) {
        if self.members[member].process.is_none() {
            return;
        }
        match asking {
            CallRequest::Submission(submission) => {
                let tickets = self.stranger_ticket_uses(&submission);
                self.on_submission(Submitter::Call(call), member, submission, &tickets);
            }
            CallRequest::Watch(question) => self.on_watch_question(member, call, question),
            CallRequest::Op(op @ (Op::RaiseTokens { .. } | Op::EnableLevel7 | Op::EnableLevel10 { .. })) => {
                self.submit_command(member, op.encode(), true, CommandOrigin::Call(call, Kind::Other));
            }
            CallRequest::Op(Op::BeginRun { run, owner, quota }) if self.invariants.locks.has_level_7 => {
                let op = Op::BeginRunAt { run, owner, quota, time_ms: self.now / 1_000 };
                self.submit_command(member, op.encode(), false, CommandOrigin::Call(call, Kind::Run));
            }
            CallRequest::Op(op) => match answers::command(&self.under_rules(op.clone())) {
                Ok(command) => self.submit_command(member, command, false, CommandOrigin::Call(call, Kind::of(&op))),
                Err(refusal) => self.answer_call(call, Err(refusal)),
            },
        }
    }

    pub(super) fn answer_call(&mut self, call: CallId, answer: Result<CallAnswer, Refusal>) {
        if let Some(delay) = self.call_delay() {
            self.schedule(delay, Event::Lock(LockEvent::CallAnswered { call, answer }));
        }
    }

    pub(crate) fn on_call_answered(&mut self, call: CallId, answer: Result<CallAnswer, Refusal>) -> Check {
        let Some((caller, asking)) = self.locks.calls.callers.remove(&call) else { return Ok(()) };
        // An answer to a watcher does not prove that the cluster executes new commands.
        if answer.is_ok() && !matches!(caller, Caller::Watcher(..)) {
            self.answers_ok += 1;
        }
        self.trace.note(self.now, [31, call, 0], || format!("  {caller:?} asked {asking:?}: {answer:?}"));
        match (caller, answer) {
            (Caller::Operator, Ok(CallAnswer::Answer(answer))) => self.operator_reads(answer),
            (Caller::Operator, Ok(CallAnswer::Forced(held_grants))) => {
                self.invariants.counters.add("operators that learned of the end of a grant", held_grants.len() as u64);
            }
            (Caller::Watcher(watcher, question), answer) => return self.on_watcher_answer(watcher, question, answer),
            (Caller::Publisher, Ok(CallAnswer::Published(Published::Done))) => {
                self.invariants.counters.hit("values published");
            }
            (Caller::Publisher, Ok(CallAnswer::Marked(marked))) => match (marked, asking) {
                (Marked::Yours, CallRequest::Op(Op::BeginRun { run, .. })) => self.end_run(run.mark),
                (Marked::Taken(_), _) => self.invariants.counters.hit("jobs skipped"),
                _ => {}
            },
            (Caller::Reserver(nonce), Ok(answer)) => self.on_reserver_answer(nonce, answer),
            (Caller::Operator | Caller::Publisher | Caller::Reserver(_), _) => {}
            (Caller::Stranger(stranger, life), answer) => self.on_stranger_answer(stranger, life, asking, answer),
        }
        Ok(())
    }
}
