//! Callers that take, extend, borrow and free reservations, along with their competitors and operators.
//!
//! They replace the library's clients in a run, because a reserved lock does not follow its queue order. Their calls
//! can be lost, duplicated and delayed (`calls.rs`). They never renew a session, so any session that is not closed
//! expires.

use lock_protocol::reservation::{Reservation, ReservationAnswer, ReservationCall, Take, TakeOver, Term};
use lock_protocol::{
    ClientIdentity, Command, FencingToken, ForceRelease, LockName, Mode, Open, OpenWith, Outcome, PermitSize, Request,
    RequestNumber, SessionId, SessionOptions, Submission,
};
use lock_server::machine::{Limits, Op};

use super::LockEvent;
use super::calls::{CallAnswer, CallRequest, Caller};
use super::feature_plan::draw_set;
use crate::simulator::dice::Dice;
use crate::simulator::plan::Plan;
use crate::simulator::world::{Event, World};

/// There are only a few identities and holders, so that reservation requests repeat and borrowers find their
/// reservation.
const OWNERS: [&str; 4] = ["shop", "shop", "shop", ""];
const HOLDERS: [&str; 3] = ["alice", "alice", "bob"];
/// Each semaphore's limit.
const LIMIT: u32 = 3;
/// Range of the usual reservation durations, in ms.
const DURATION_MS: (u64, u64) = (1_000, 2_500);
/// Maximum number of reservations that the callers remember. Many of them will have ended.
const REMEMBERED_MAX: usize = 6;
/// The number of each session's first request.
const ACQUIRE: RequestNumber = RequestNumber(1);

/// Drawn once per run from its own random source. Probabilities are per million.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReservationPlan {
    callers: usize,
    think_us: (u64, u64),
    /// The probability of each kind of action. The remaining actions belong to sessions.
    takes: u64,
    extends: u64,
    frees: u64,
    forces: u64,
    /// The probability that a reservation request has each property.
    permits: u64,
    take_overs: u64,
    long_durations: u64,
    /// Maximum number of lock entries per identity.
    quota: Option<u64>,
}

/// What the callers know.
#[derive(Debug, Default)]
pub(super) struct Reservers {
    agents: Vec<Agent>,
    known: Vec<Reservation>,
}

/// A process with a session.
#[derive(Debug)]
struct Agent {
    role: Role,
    nonce: u64,
    owner: &'static str,
    take: Take,
    acquire: Command,
    session: Option<SessionId>,
    /// Whether the service has answered its first reservation or borrow request.
    is_announced: bool,
    token: Option<FencingToken>,
    calls_left: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Taker,
    Borrower,
    Rival,
}

impl Plan {
    /// Every seventh seed has reservations. The fixed seeds in other tests are either lower or not multiples of seven.
    pub(crate) fn draw_reservations(&mut self, seed: u64) {
        if seed < 520 || !seed.is_multiple_of(7) {
            return;
        }
        let dice = &mut Dice::new(seed.rotate_left(47));
        let locks = &mut self.locks;
        locks.reservations = Some(ReservationPlan {
            callers: dice.between((4, 8)) as usize,
            think_us: (5_000, dice.between((30_000, 120_000))),
            takes: *dice.pick(&[10_000, 50_000, 150_000]),
            extends: *dice.pick(&[5_000, 50_000]),
            frees: *dice.pick(&[10_000, 50_000, 150_000]),
            forces: *dice.pick(&[0, 10_000, 40_000]),
            permits: *dice.pick(&[0, 200_000, 700_000]),
            take_overs: *dice.pick(&[0, 100_000, 300_000]),
            long_durations: *dice.pick(&[0, 0, 100_000]),
            quota: dice.chance(200_000).then(|| dice.between((16, 48))),
        });
        locks.clients = 0;
        locks.faults = Vec::new();
        locks.teams = None;
        locks.has_transfers = false;
        locks.others.strangers = 0;
        locks.others.limits = Limits::default();
        locks.jobs.jobs = 0;
        locks.jobs.marks = 0;
        locks.others.force /= 8;
        // A reservation only expires once the cluster has been active for its duration.
        self.bootstraps_without_faults = true;
        self.fault_phase_us = self.fault_phase_us.max(10_000_000);
        if dice.chance(700_000) {
            self.fault_every_us = (300_000, 3_000_000);
        }
    }
}

impl ReservationPlan {
    fn draw_duration(&self, dice: &mut Dice) -> Term {
        if dice.chance(self.long_durations) {
            *dice.pick(&[Term::Forever, Term::Ms(30_000), Term::Ms(86_400_000)])
        } else {
            Term::Ms(dice.between(DURATION_MS))
        }
    }

    fn draw_take(&self, dice: &mut Dice, names: &[LockName]) -> Take {
        let mut take = Take::new(vec![dice.pick(names).clone()], *dice.pick(&HOLDERS), self.draw_duration(dice));
        take.wants_promise = dice.chance(600_000);
        take.pid = dice.number() as u32;
        if dice.chance(self.permits) {
            take.permit = PermitSize::new(LIMIT, *dice.pick(&[1, 2, 2])).ok();
        } else if dice.chance(self.take_overs) {
            take.take_over = *dice.pick(&[TakeOver::AfterPromise, TakeOver::AfterPromise, TakeOver::Now]);
        } else if dice.chance(200_000) {
            take.names.push(dice.pick(names).clone());
        }
        take
    }

    fn draw_agent(&self, dice: &mut Dice, names: &[LockName], latest: Option<&Reservation>) -> Agent {
        let role = *dice.pick(&[Role::Taker, Role::Taker, Role::Borrower, Role::Borrower, Role::Rival]);
        let mut take = self.draw_take(dice, names);
        // Most agents ask for the latest reservation's name. Borrowers share its holder, and takers must wait for it.
        if let Some(latest) = latest
            && dice.chance(700_000)
        {
            let holder = HOLDERS.into_iter().find(|holder| (*holder == latest.holder) == (role == Role::Borrower));
            take.names[0] = latest.name.clone();
            take.holder = holder.expect("two holders").to_owned();
        }
        let name = take.names[0].clone();
        let acquire = match (role, take.permit, dice.below(8)) {
            (Role::Taker | Role::Rival, Some(size), _) => Command::AcquirePermit { name, size, wait: true },
            (Role::Rival, _, 0) => Command::AcquireAll { set: draw_set(dice, names) },
            (Role::Borrower | Role::Rival, _, 1) => Command::Acquire { name, mode: Mode::Shared },
            _ => Command::Acquire { name, mode: Mode::Exclusive },
        };
        let nonce = dice.number();
        let owner = *dice.pick(&OWNERS);
        let acts_left = dice.between((5, if role == Role::Taker { 40 } else { 12 }));
        Agent {
            role,
            nonce,
            owner,
            take,
            acquire,
            session: None,
            is_announced: false,
            token: None,
            calls_left: acts_left,
        }
    }

    fn call_request(&self, owner: &str, call: ReservationCall) -> CallRequest {
        CallRequest::Op(Op::Reservation { call, owner: owner.to_owned(), quota: self.quota })
    }

    /// A call without a session, or `None` if the action belongs to a session.
    fn draw_call(&self, dice: &mut Dice, names: &[LockName], known: &[Reservation]) -> Option<CallRequest> {
        let anybody = *dice.pick(&OWNERS);
        if dice.chance(self.takes) {
            return Some(self.call_request(anybody, ReservationCall::Take(Box::new(self.draw_take(dice, names)))));
        }
        let known = dice.pick_or_none(known)?;
        let id = known.id;
        let owner = if dice.chance(100_000) { anybody } else { known.identity.as_str() };
        if dice.chance(self.extends) {
            Some(self.call_request(owner, ReservationCall::Extend { id, term: self.draw_duration(dice) }))
        } else if dice.chance(self.frees) {
            Some(self.call_request(owner, ReservationCall::Free { id }))
        } else if dice.chance(self.forces) {
            let name = known.name.clone();
            let now = dice.chance(250_000);
            Some(CallRequest::Op(match (known.token.filter(|_| dice.chance(700_000)), known.permit) {
                (Some(token), None) => Op::ForceRelease(ForceRelease { name, token, now }),
                (Some(token), Some(_)) => Op::ForcePermit(ForceRelease { name, token, now }),
                (None, _) => Op::Evict { session: known.borrower.filter(|_| dice.chance(500_000)).unwrap_or(id), now },
            }))
        } else {
            None
        }
    }
}

impl Agent {
    /// The agent's next call. It learns of a grant by repeating its acquire.
    fn next_call(&mut self, plan: &ReservationPlan, dice: &mut Dice) -> CallRequest {
        self.calls_left -= 1;
        let Some(session) = self.session else { return self.open(dice) };
        let request = |number, command| {
            CallRequest::Submission(Submission { session, floor: ACQUIRE, requests: vec![Request { number, command }] })
        };
        let name = self.acquire.name().clone();
        match (self.role, self.token) {
            _ if self.calls_left == 0 && dice.chance(800_000) => CallRequest::Op(Op::Close { session }),
            (Role::Taker, token) if !self.is_announced || token.is_some() || dice.chance(400_000) => {
                let take = Take { session: Some(session), ..self.take.clone() };
                plan.call_request(self.owner, ReservationCall::Take(Box::new(take)))
            }
            (Role::Borrower, _) if !self.is_announced => {
                plan.call_request(self.owner, ReservationCall::Borrow { session, holder: self.take.holder.clone() })
            }
            (_, Some(_)) if self.acquire.is_for_permit() => {
                request(RequestNumber(2), Command::ReleasePermit { name, acquire: ACQUIRE })
            }
            (_, Some(token)) => match dice.below(16) {
                0..3 => request(RequestNumber(2), Command::Release { name, token, requeue: None }),
                3 => request(RequestNumber(3), Command::Release { name, token, requeue: Some(Mode::Exclusive) }),
                4 => request(RequestNumber(4), Command::Downgrade { name, token }),
                5 => request(RequestNumber(5), Command::Cancel { name, acquire: ACQUIRE }),
                _ => request(ACQUIRE, self.acquire.clone()),
            },
            (_, None) => request(ACQUIRE, self.acquire.clone()),
        }
    }

    fn open(&self, dice: &mut Dice) -> CallRequest {
        let lease_ms = *dice.pick(if self.role == Role::Taker { &[1_000, 3_000] } else { &[500, 1_000] });
        let open = Open { nonce: self.nonce.into(), lease_ms, identity: ClientIdentity::default() };
        let options = SessionOptions { lock_delay_ms: *dice.pick(&[0, 0, 0, 300]), recovery: None };
        CallRequest::Op(Op::OpenAs { open: OpenWith { open, options }, owner: self.owner.to_owned(), quota: None })
    }

    fn handle_answer(&mut self, answer: &CallAnswer) {
        match answer {
            CallAnswer::Opened(opened) => self.session = self.session.or(Some(opened.session)),
            CallAnswer::Reservation(ReservationAnswer::InUse { .. } | ReservationAnswer::Recorded) => {
                self.is_announced = true;
            }
            // Some takers repeat their request, as they would after a lost answer.
            CallAnswer::Reservation(_) if !self.nonce.is_multiple_of(4) => self.calls_left = self.calls_left.min(1),
            CallAnswer::Outcomes(outcomes) => {
                if let [Outcome::Granted { token, .. } | Outcome::PermitGranted { token, .. }] = outcomes[..] {
                    self.token = Some(token);
                }
            }
            _ => {}
        }
    }
}

impl World {
    pub(super) fn begin_reservers(&mut self) {
        let Some(plan) = self.plan.locks.reservations else { return };
        let floor = self.feature_dice.chance(500_000).then_some(1 << 50);
        self.call(Caller::Operator, CallRequest::Op(Op::EnableLevel10 { floor }));
        for caller in 0..plan.callers {
            self.locks.reservers.agents.push(plan.draw_agent(&mut self.feature_dice, &self.locks.names, None));
            self.on_reserver(caller);
        }
    }

    /// Performs a caller's action, and schedules the next one.
    pub(super) fn on_reserver(&mut self, caller: usize) {
        let Some(plan) = self.plan.locks.reservations else { return };
        let wait = self.feature_dice.between(plan.think_us);
        self.schedule(wait, Event::Lock(LockEvent::Reserver(caller)));
        if self.locks.probing {
            return self.free_long_reservation(&plan);
        }
        let dice = &mut self.feature_dice;
        let names = &self.locks.names;
        let Reservers { agents, known } = &mut self.locks.reservers;
        let agent = &mut agents[caller];
        if agent.calls_left == 0 {
            *agent = plan.draw_agent(dice, names, known.last());
        }
        let (nonce, asking) = match plan.draw_call(dice, names, known) {
            Some(asking) => (None, asking),
            None => (Some(agent.nonce), agent.next_call(&plan, dice)),
        };
        if let CallRequest::Op(op @ Op::Reservation { .. }) = &asking {
            self.invariants.locks.reservations.note_sent(op, self.now);
        }
        self.call(Caller::Reserver(nonce), asking);
    }

    /// At the end of a run, the short reservations must expire without any call.
    fn free_long_reservation(&mut self, plan: &ReservationPlan) {
        let Some(machine) = self.invariants.ledger.reference().locks() else { return };
        let mut all = machine.reservations("", false, None).entries.into_iter();
        if let Some(long) = all.find(|it| it.left_ms.is_none_or(|left_ms| left_ms > 2 * DURATION_MS.1)) {
            self.call(Caller::Reserver(None), plan.call_request(&long.identity, ReservationCall::Free { id: long.id }));
        }
    }

    pub(super) fn on_reserver_answer(&mut self, nonce: Option<u64>, answer: CallAnswer) {
        let Reservers { agents, known } = &mut self.locks.reservers;
        for agent in agents.iter_mut().filter(|agent| Some(agent.nonce) == nonce) {
            agent.handle_answer(&answer);
        }
        if let CallAnswer::Reservation(ReservationAnswer::Reserved(reserved)) = answer {
            known.retain(|other| other.id != reserved.reservation.id);
            known.push(reserved.reservation);
            known.drain(..known.len().saturating_sub(REMEMBERED_MAX));
        }
    }
}
