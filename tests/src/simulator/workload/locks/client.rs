//! A client process, which opens a session and dials the members.

use std::collections::BTreeSet;
use std::time::Duration;

use lock_client::cores::{Addresses, CacheLimits, OpenStep, Opening, Peer, SimulatedClient};
use lock_client::{CloseError, Endpoint};
use lock_protocol::{ClientIdentity, Open, OpenWith, RecoveryToken, Refusal, SessionId};
use wire::route::Route;

use super::clock::ClientClock;
use super::companions::Companions;
use super::line::{LineId, Packet};
use super::pending::Pending;
use super::plan::LockPlan;
use super::pool::Pool;
use super::users::User;
use super::{ClientRun, LockEvent};
use crate::simulator::dice::Dice;
use crate::simulator::invariants::{Check, ObservedSession};
use crate::simulator::workload::asking::{address_of, index_of};
use crate::simulator::world::{Event, World};

/// Timeout for a dial and its welcome before there is a session, in µs.
const DIAL_TIMEOUT_US: u64 = 1_000_000;
/// Timeout for the answer to an open, in µs.
const OPEN_TIMEOUT_US: u64 = 3_000_000;

/// A client machine and its process.
#[derive(Debug)]
pub(crate) struct LockClient {
    pub(crate) run: ClientRun,
    pub(crate) clock: ClientClock,
    /// The true time until which the process or the machine is paused, in µs.
    pub(crate) paused_until: u64,
    pub(crate) state: State,
    pub(crate) users: Vec<User>,
    /// How many locks the client has reacquired at the end of the run.
    pub(crate) probed_locks: usize,
    pub(super) next_check_at: Option<u64>,
}

/// The state of the process.
#[derive(Debug)]
pub(crate) enum State {
    Down,
    Opening(Box<Opener>),
    Open(Box<Opened>),
}

/// An attempt to open a session.
#[derive(Debug)]
pub(crate) struct Opener {
    opening: Opening,
    route: Route,
    endpoint: Endpoint,
    attempt: u64,
    line: Option<LineId>,
}

/// A session.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) session: SimulatedClient,
    /// The connection that carries the session.
    pub(super) line: Option<LineId>,
    pub(super) pool: Pool,
    pub(super) companions: Companions,
    pub(super) suspended: bool,
    /// Set while the session is being closed.
    pub(super) closing: Option<Pending<Result<(), CloseError>>>,
    /// Dead sessions whose recovery hook is running.
    pub(super) hooks: BTreeSet<(SessionId, RecoveryToken)>,
    pub(crate) observed: ObservedSession,
}

impl State {
    pub(crate) fn opened(&self) -> Option<&Opened> {
        if let State::Open(opened) = self { Some(opened) } else { None }
    }
}

impl LockClient {
    pub(crate) fn new(plan: &LockPlan, dice: &mut Dice) -> Self {
        LockClient {
            run: 0,
            clock: ClientClock::new(dice, plan.clock_rate),
            paused_until: 0,
            state: State::Down,
            users: Vec::new(),
            probed_locks: 0,
            next_check_at: None,
        }
    }

    pub(crate) fn stands_until(&self) -> u64 {
        self.paused_until
    }

    pub(crate) fn is_down(&self) -> bool {
        matches!(self.state, State::Down)
    }

    /// Terminates the process, which forgets everything.
    pub(crate) fn die(&mut self, run: ClientRun) {
        self.run = run;
        self.state = State::Down;
        self.users.clear();
        self.next_check_at = None;
    }

    pub(crate) fn opened(&self) -> Option<&Opened> {
        self.state.opened()
    }

    pub(crate) fn opened_mut(&mut self) -> Option<&mut Opened> {
        if let State::Open(opened) = &mut self.state { Some(opened) } else { None }
    }

    /// The id of its session.
    pub(crate) fn session(&self) -> Option<SessionId> {
        self.opened().map(|opened| opened.session.id())
    }
}

impl World {
    // ----- opening

    pub(crate) fn on_client_start(&mut self, client: usize) {
        if !self.locks.clients[client].is_down() || self.clients_are_stopped {
            return;
        }
        let run = self.locks.next_run();
        let nonce = self.draw_nonce();
        let mut route = Route::new(self.endpoints()).expect("a cluster has members");
        let (first, _) = route.next_server();
        let identity = ClientIdentity { client: format!("client-{client}"), ..ClientIdentity::default() };
        let opening = Opening::new(Open { nonce, lease_ms: self.plan.locks.lease_ms, identity });
        let users = self.plan.locks.users;
        self.trace.note(self.now, [22, client as u64, run], || format!("client {client} starts (run {run})"));
        let it = &mut self.locks.clients[client];
        it.run = run;
        it.users = (0..users).map(|_| User::default()).collect();
        let opener = Opener { opening, route, endpoint: first, attempt: 0, line: None };
        it.state = State::Opening(Box::new(opener));
        let dial = LockEvent::Dial { client, run, attempt: 0 };
        self.schedule(0, Event::Lock(dial));
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        (0..self.members.len()).map(|index| endpoint(&address_of(index))).collect()
    }

    pub(super) fn draw_nonce(&mut self) -> u128 {
        u128::from(self.dice.number()) << 64 | u128::from(self.dice.number())
    }

    fn opening_failed(&mut self, client: usize, answer: &str, hint: Option<&str>) {
        self.dial_next(client, |route, endpoint| {
            route.on_failure(endpoint, answer.to_owned(), hint);
            route.next_server()
        });
    }

    fn dial_next(&mut self, client: usize, choose: impl FnOnce(&mut Route, &Endpoint) -> (Endpoint, Duration)) {
        let State::Opening(opener) = &mut self.locks.clients[client].state else { return };
        let line = opener.line.take();
        let (next, pause) = choose(&mut opener.route, &opener.endpoint);
        opener.endpoint = next;
        opener.attempt += 1;
        let attempt = opener.attempt;
        let run = self.locks.clients[client].run;
        if let Some(line) = line {
            self.close_at_client(line);
        }
        let pause = self.draw_pause(pause);
        self.schedule(pause, Event::Lock(LockEvent::Dial { client, run, attempt }));
    }

    /// Chooses the length of a pause in µs, adding a little time for the failed dial.
    fn draw_pause(&mut self, most: Duration) -> u64 {
        self.dice.between((most.as_micros() as u64 / 2, most.as_micros() as u64)) + 100
    }

    // ----- dialling

    pub(crate) fn on_dial(&mut self, client: usize, run: ClientRun, attempt: u64) {
        let it = &mut self.locks.clients[client];
        if it.run != run {
            return;
        }
        let State::Opening(opener) = &mut it.state else { return };
        if opener.attempt != attempt {
            return;
        }
        let endpoint = &opener.endpoint;
        let member = index_of(&endpoint.to_string()).filter(|index| *index < self.members.len()).unwrap_or(0);
        self.trace.note(self.now, [25, client as u64, attempt], || format!("  client {client} dials {endpoint}"));
        let line = self.locks.lines.create(client, run, member);
        opener.line = Some(line);
        self.send_on(line, true, Packet::Hello);
        self.schedule(DIAL_TIMEOUT_US, Event::Lock(LockEvent::DialTimeout { client, run, attempt }));
    }

    pub(crate) fn on_dial_timeout(&mut self, client: usize, run: ClientRun, attempt: u64) {
        let it = &self.locks.clients[client];
        if it.run == run && matches!(&it.state, State::Opening(opener) if opener.attempt == attempt) {
            self.opening_failed(client, "no answer", None);
        }
    }

    // ----- what comes from members

    pub(crate) fn on_packet_at_client(&mut self, id: LineId, packet: Packet) -> Check {
        let Some(line) = self.locks.lines.get(id) else { return Ok(()) };
        let client = line.client;
        if !line.client_open || line.run != self.locks.clients[client].run {
            return Ok(());
        }
        match &self.locks.clients[client].state {
            State::Opening(opener) if opener.line == Some(id) => self.on_packet_while_opening(client, id, packet),
            State::Open(opened) => {
                let packet = self.mutation.distort_packet(packet, opened.suspended, self.now);
                self.check_dead_guards(client)?;
                return self.on_session_packet(client, id, packet);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_packet_while_opening(&mut self, client: usize, id: LineId, packet: Packet) {
        let now = self.now;
        let nonce = self.draw_nonce();
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(now);
        let run = it.run;
        let State::Opening(opener) = &mut it.state else { return };
        self.trace.note(now, [26, client as u64, opener.attempt], || format!("  client {client} hears {packet:?}"));
        match packet {
            Packet::Welcome => {
                opener.attempt += 1;
                let attempt = opener.attempt;
                let options = self.plan.locks.features.options[client].clone();
                let open = OpenWith { open: opener.opening.transmit(clocks, nonce), options };
                self.send_on(id, true, Packet::Open(open));
                let timeout = LockEvent::DialTimeout { client, run, attempt };
                self.schedule(OPEN_TIMEOUT_US, Event::Lock(timeout));
            }
            Packet::Opened(answer) => match opener.opening.on_answer(answer, clocks) {
                OpenStep::Opened(session, nonce) => self.session_opened(client, session, nonce),
                OpenStep::Again(Refusal::NotPrimary { hint }) => {
                    self.opening_failed(client, "a backup", hint.as_deref())
                }
                OpenStep::Again(refusal) => self.opening_failed(client, &refusal.to_string(), None),
                OpenStep::Anew { .. } => self.dial_next(client, |_, same| (same.clone(), Duration::ZERO)),
                OpenStep::Refused(answer) => self.opening_failed(client, &answer, None),
            },
            Packet::End => self.opening_failed(client, "the connection broke", None),
            _ => {}
        }
    }

    /// The client keeps using the connection on which the session was opened.
    fn session_opened(&mut self, client: usize, session: lock_client::cores::Session, nonce: u128) {
        let now = self.now;
        let run = self.locks.clients[client].run;
        let addresses = Addresses::new(self.endpoints()).expect("a cluster has members");
        let plan = &self.plan.locks;
        let limits = CacheLimits { locks: plan.cache_locks, idle_ns: 60_000_000_000, caching: plan.others.caching };
        let flushes = plan.flushes;
        let group = plan.features.options[client].recovery.clone();
        let it = &mut self.locks.clients[client];
        let State::Opening(opener) = std::mem::replace(&mut it.state, State::Down) else { return };
        let Opener { endpoint, line, .. } = *opener;
        let index = line.and_then(|line| self.locks.lines.get(line)).expect("the session has a connection").member;
        let peer = Peer { endpoint, member: index as u64 + 1, allows_spares: false };
        let id = session.id();
        let clocks = it.clock.read(now);
        let mut session = SimulatedClient::new(clocks, (session, nonce), peer, addresses, limits, flushes, group);
        session.set_cache_mode(plan.others.cache_mode);
        session.set_lot(self.lock_dice.below(1_000) as f64 / 1_000.0);
        it.state = State::Open(Box::new(Opened {
            session,
            line,
            pool: Pool::default(),
            companions: Companions::default(),
            suspended: false,
            closing: None,
            hooks: BTreeSet::new(),
            observed: ObservedSession::new(flushes, limits),
        }));
        self.trace.note(self.now, [23, client as u64, id.0], || format!("client {client} has session {id}"));
        self.invariants.counters.hit("sessions opened");
        for user in 0..self.plan.locks.users {
            let wait = self.dice.between(self.plan.locks.think_us);
            self.schedule(wait, Event::Lock(LockEvent::User { client, run, user, attempt: 0 }));
        }
        self.schedule(0, Event::Lock(LockEvent::Time { client, run }));
    }
}

fn endpoint(address: &str) -> Endpoint {
    address.parse().expect("an address of the simulator is an endpoint")
}
