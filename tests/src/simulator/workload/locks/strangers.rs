//! Strangers: clients that break the client rules. They send each request in its own submission, in any order, and
//! repeat it. They cancel requests before sending them, release locks that they do not hold, and never renew a session.
//!
//! They may harm themselves, but not others. All of the service's invariants must still hold.

use lock_protocol::{
    ClientIdentity, Command, FencingToken, LockName, Mode, Open, OpenWith, Outcome, RecoveryAnswer, Refusal, Request,
    RequestNumber, Requeued, SUBMISSION_MAX_REQUESTS, SessionId, Submission,
};
use lock_server::machine::Op;

use super::LockEvent;
use super::calls::{CallAnswer, CallRequest, Caller};
use super::feature_plan::draw_set;
use crate::simulator::dice::Dice;
use crate::simulator::world::{Event, World};

/// Maximum number of requests and grants that a stranger remembers.
const REMEMBERED_MAX: usize = 12;
/// Locks that only strangers use.
const OWN_NAMES: u64 = 12;
/// The first of the single-use request numbers, for requests that are always rejected.
const FIRST_THROWAWAY_NUMBER: u64 = 1 << 40;

/// A stranger.
#[derive(Debug, Default)]
pub(crate) struct Stranger {
    /// Number of sessions that it has requested.
    sessions_requested: u64,
    nonce: u128,
    session: Option<SessionId>,
    last_number: u64,
    floor: u64,
    wasted: u64,
    sent: Vec<Request>,
    /// A request to send after its cancel.
    late_request: Option<Request>,
    held: Vec<(LockName, FencingToken)>,
}

impl Stranger {
    /// Number of sessions that it has requested.
    pub(super) fn sessions_requested(&self) -> u64 {
        self.sessions_requested
    }

    fn next_number(&mut self) -> RequestNumber {
        self.last_number += 1;
        RequestNumber(self.last_number)
    }

    fn remember(&mut self, request: Request) {
        self.sent.push(request);
        self.sent.drain(..self.sent.len().saturating_sub(REMEMBERED_MAX));
    }

    fn remember_grant(&mut self, name: &LockName, token: FencingToken) {
        self.held.push((name.clone(), token));
        self.held.drain(..self.held.len().saturating_sub(REMEMBERED_MAX));
    }

    /// Draws a new request, or repeats an old one.
    fn draw(&mut self, dice: &mut Dice, names: &[LockName]) -> Request {
        if let Some(late) = self.late_request.take_if(|_| dice.chance(700_000)) {
            return late;
        }
        let name = draw_name(dice, names);
        let mode = if dice.chance(500_000) { Mode::Shared } else { Mode::Exclusive };
        let command = match dice.below(100) {
            0..45 => Command::Acquire { name, mode },
            45..60 => match dice.pick_or_none(&self.sent).cloned() {
                Some(request) => Command::Cancel { name: request.command.name().clone(), acquire: request.number },
                None => Command::Acquire { name, mode },
            },
            60..65 => return self.cancel_ahead(name, mode),
            65..90 => self.draw_release(dice, name, mode),
            _ => match dice.pick_or_none(&self.sent).cloned() {
                Some(request) => return request,
                None => Command::Acquire { name, mode },
            },
        };
        Request { number: self.next_number(), command }
    }

    /// Turns some single-lock requests into lock set requests.
    fn widen_to_lock_set(&self, mut request: Request, dice: &mut Dice, chance: u64, names: &[LockName]) -> Request {
        let is_new = request.number.0 == self.last_number && self.sent.iter().all(|it| it.number != request.number);
        if is_new && matches!(request.command, Command::Acquire { .. }) && dice.chance(chance) {
            request.command = Command::AcquireAll { set: draw_set(dice, names) };
        }
        request
    }

    /// Cancels a request that has not been sent yet.
    fn cancel_ahead(&mut self, name: LockName, mode: Mode) -> Request {
        let command = match self.held.last() {
            Some((held, token)) if mode == Mode::Shared => {
                Command::Release { name: held.clone(), token: *token, requeue: Some(mode) }
            }
            _ => Command::Acquire { name, mode },
        };
        let name = command.name().clone();
        let acquire = self.next_number();
        self.late_request = Some(Request { number: acquire, command });
        Request { number: self.next_number(), command: Command::Cancel { name, acquire } }
    }

    /// A release, downgrade or upgrade of a grant that the stranger holds, once held, or never held.
    fn draw_release(&mut self, dice: &mut Dice, name: LockName, mode: Mode) -> Command {
        let (name, token) = dice.pick_or_none(&self.held).cloned().unwrap_or((name, FencingToken(1)));
        let token = if dice.chance(150_000) { FencingToken(token.0.saturating_sub(1)) } else { token };
        match dice.below(5) {
            0 => Command::Downgrade { name, token },
            4 => Command::Upgrade { name, token },
            1 => Command::Release { name, token, requeue: Some(mode) },
            _ => Command::Release { name, token, requeue: None },
        }
    }
}

fn draw_name(dice: &mut Dice, names: &[LockName]) -> LockName {
    let own = match dice.below(100) {
        0..50 => return dice.pick(names).clone(),
        50..98 => format!("stranger/{}", dice.below(OWN_NAMES)),
        _ => "x".repeat(LockName::MAX_BYTES),
    };
    LockName::new(own).expect("a text that is short enough, without control characters")
}

impl World {
    /// Performs a stranger's action, and schedules the next one.
    pub(crate) fn on_stranger(&mut self, stranger: usize) {
        if !self.faults_enabled {
            return;
        }
        let wait = self.lock_dice.log_uniform(self.plan.locks.others.stranger_think_us);
        self.schedule(wait, Event::Lock(LockEvent::Stranger(stranger)));
        let it = &mut self.locks.strangers[stranger];
        let Some(session) = it.session else { return self.stranger_opens(stranger) };
        if self.should_interfere() {
            return self.stranger_interferes(stranger, session);
        }
        let it = &mut self.locks.strangers[stranger];
        let caller = Caller::Stranger(stranger, it.sessions_requested);
        let dice = &mut self.lock_dice;
        let request = match dice.below(100) {
            0 => return self.call(caller, CallRequest::Op(Op::Close { session })),
            1 => {
                it.wasted += 1;
                let command = Command::Acquire { name: draw_name(dice, &self.locks.names), mode: Mode::Shared };
                Request { number: RequestNumber(FIRST_THROWAWAY_NUMBER + it.wasted), command }
            }
            _ => {
                let request = it.draw(dice, &self.locks.names);
                it.widen_to_lock_set(request, &mut self.feature_dice, self.plan.locks.features.sets, &self.locks.names)
            }
        };
        if dice.chance(200_000) {
            it.floor = it.last_number.saturating_sub(dice.below(6)).max(it.floor);
        }
        if request.number.0 < FIRST_THROWAWAY_NUMBER {
            it.remember(request.clone());
        }
        let times = if dice.chance(3_000) { SUBMISSION_MAX_REQUESTS + 1 } else { 1 };
        let floor = RequestNumber(it.floor);
        let submission = Submission { session, floor, requests: vec![request; times] };
        self.call(caller, CallRequest::Submission(submission));
    }

    /// Reuses the last nonce if it did not open a session.
    fn stranger_opens(&mut self, stranger: usize) {
        let dice = &mut self.lock_dice;
        let it = &mut self.locks.strangers[stranger];
        if it.sessions_requested == 0 || dice.chance(300_000) {
            let life = it.sessions_requested + 1;
            let nonce = u128::from(dice.number()) << 64 | u128::from(dice.number());
            *it =
                Stranger { sessions_requested: life, nonce, last_number: 1, wasted: it.wasted, ..Stranger::default() };
        }
        let lease_ms = *dice.pick(&[0, 500, 1_000, 3_000, 4_000]);
        let times = *dice.pick(&[1, 1, 1, 200, 100_000]);
        let identity = ClientIdentity { client: "é".repeat(times), host: String::new(), pid: 1 };
        let caller = Caller::Stranger(stranger, it.sessions_requested);
        let nonce = it.nonce;
        let open = Open { nonce, lease_ms, identity };
        let op = if self.should_interfere() {
            let options = self.feature_dice.pick(&self.plan.locks.features.options).clone();
            Op::OpenWith(OpenWith { open, options })
        } else {
            Op::Open(open)
        };
        self.call(caller, CallRequest::Op(op));
    }

    pub(super) fn on_stranger_answer(
        &mut self,
        stranger: usize,
        life: u64,
        asking: CallRequest,
        answer: Result<CallAnswer, Refusal>,
    ) {
        let it = &mut self.locks.strangers[stranger];
        if it.sessions_requested != life {
            return;
        }
        match (asking, answer) {
            (_, Ok(CallAnswer::Opened(opened))) => it.session = Some(opened.session),
            (_, Ok(CallAnswer::Closed)) => it.session = None,
            (_, Ok(CallAnswer::Recovery(RecoveryAnswer::Accepted))) => {
                self.invariants.counters.hit("strangers whose turn it was to recover");
            }
            (CallRequest::Submission(submission), Ok(CallAnswer::Outcomes(outcomes))) => {
                for (request, outcome) in submission.requests.iter().zip(outcomes) {
                    match outcome {
                        Outcome::Granted { token, .. }
                        | Outcome::Upgraded { token }
                        | Outcome::AlreadyHeld { token, .. }
                        | Outcome::Released { requeued: Some(Requeued::Granted { token, .. }) } => {
                            for name in request.command.names() {
                                it.remember_grant(name, token);
                            }
                        }
                        Outcome::SessionGone => it.session = None,
                        Outcome::LimitReached { .. } => self.invariants.counters.hit("limits reached"),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
}
