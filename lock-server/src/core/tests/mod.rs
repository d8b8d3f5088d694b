//! Scenarios for a primary, which run its cores and the machine together on a clock that the test controls. [`rules`]
//! has short scenarios for many rules. The L numbers refer to the rules in `lock-protocol`:
//!
//! - L1, L4, L5: [`leases`], [`duties`].
//! - L3, L7: `sessions`.
//! - L6, L8, L16: [`duties`].
//! - L11, L12, L20: `requests`.
//! - L15: `locks`.
//! - L19: `sets`.
//! - L23: [`force`].
//! - L24: `restored`.
//! - L25: [`recovery`].
//! - L26, L27: [`watches`].
//! - L33, L35: [`permits`].
//!
//! Names without a link are the machine's scripted tests.

mod duties;
mod force;
mod leases;
mod permits;
mod recovery;
mod restored_reservations;
mod rules;
mod watches;
mod widely_held;

use std::collections::BTreeSet;
use std::time::Duration;

use lock_protocol::{
    ClientIdentity, Command, FencingToken, ForceRelease, ForcedGrant, KeepAlive, LockName, Mode, Notice, Open, Outcome,
    Refusal, Renewed, Request, RequestNumber, SessionId,
};
use rsm::{Rejection, StateMachine};

use crate::core::machine::{Machine, Op, Reply};
use crate::core::primary::{
    Action, Call, RawTime, Retryer, RetryerEvent, Revoker, RevokerEvent, Ticker, notices_of, read_pages, sort_effects,
};

pub(crate) const S: Mode = Mode::Shared;
pub(crate) const X: Mode = Mode::Exclusive;

pub(crate) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(crate) fn name(text: &str) -> LockName {
    LockName::new(text).expect("a lock name")
}

pub(crate) fn token(outcome: &Outcome) -> FencingToken {
    match outcome {
        Outcome::Granted { token, .. } => *token,
        other => panic!("not granted: {other:?}"),
    }
}

/// A primary whose ops commit immediately, with clients that answer every call unless `ignores_calls` is set.
pub(crate) struct Primary {
    pub(crate) machine: Machine,
    pub(crate) ticker: Ticker<u64>,
    pub(crate) revoker: Revoker,
    pub(crate) retryer: Retryer,
    pub(crate) now: Duration,
    pub(crate) stamp: u64,
    /// Answers to keep-alives, by stamp.
    pub(crate) answers: Vec<(u64, Result<Renewed, Refusal>)>,
    /// Number of notices that each visit derived for keep-alives.
    pub(crate) visits: Vec<usize>,
    /// Calls to clients, in order.
    pub(crate) calls: Vec<Call>,
    /// Sessions that a connection has attached.
    pub(crate) connected: BTreeSet<SessionId>,
    /// Whether clients leave calls unanswered.
    pub(crate) ignores_calls: bool,
    /// An injected bug, which changes each op before the machine executes it.
    pub(crate) bug: Option<fn(&mut Op)>,
    op: u64,
    next_number: u64,
}

impl Primary {
    pub(crate) fn new() -> Self {
        let mut machine = Machine::default();
        machine.set_serving(true);
        let mut ticker = Ticker::default();
        ticker.begin(Duration::ZERO, RawTime::from_ns(0));
        Primary {
            machine,
            ticker,
            revoker: Revoker::default(),
            retryer: Retryer::default(),
            now: Duration::ZERO,
            stamp: 0,
            answers: Vec::new(),
            visits: Vec::new(),
            calls: Vec::new(),
            connected: BTreeSet::new(),
            ignores_calls: false,
            bug: None,
            op: 0,
            next_number: 1,
        }
    }

    pub(crate) fn apply(&mut self, op: &Op) -> Reply {
        let mut op = op.clone();
        if let Some(bug) = self.bug {
            bug(&mut op);
        }
        self.op += 1;
        let reply = self.machine.apply(self.op, &op.encode());
        let news = sort_effects(self.machine.take_effects());
        self.revoker.on_event(self.now, RevokerEvent::Revokes(news.revokes));
        let widely_held = news.widely_held.into_iter().map(|(name, _)| name).collect();
        self.revoker.on_event(self.now, RevokerEvent::WidelyHeld(widely_held));
        if news.has_lost_effects {
            self.revoker.on_event(self.now, RevokerEvent::Lost);
        }
        self.revoker.on_event(self.now, RevokerEvent::Notices(news.notices));
        self.retryer.on_event(self.now, RetryerEvent::Granted(news.grants));
        self.deliver_notices();
        Reply::decode(&reply).expect("replies decode")
    }

    pub(crate) fn open(&mut self, nonce: u128, lease_ms: u64) -> SessionId {
        let open = Open { nonce, lease_ms, identity: ClientIdentity::default() };
        match self.apply(&Op::Open(open)) {
            Reply::Opened(opened) => opened.session,
            other => panic!("not opened: {other:?}"),
        }
    }

    /// Executes a request with this number, from a client with this floor.
    pub(crate) fn request_with_number(
        &mut self,
        session: SessionId,
        floor: u64,
        number: u64,
        command: Command,
    ) -> Outcome {
        let request = Request { number: RequestNumber(number), command };
        match self.apply(&Op::Request { session, floor: RequestNumber(floor), request }) {
            Reply::Outcome(outcome) => outcome,
            other => panic!("no outcome: {other:?}"),
        }
    }

    pub(crate) fn request(&mut self, session: SessionId, command: Command) -> Outcome {
        self.next_number += 1;
        self.request_with_number(session, 1, self.next_number - 1, command)
    }

    pub(crate) fn acquire(&mut self, session: SessionId, text: &str, mode: Mode) -> Outcome {
        self.request(session, Command::Acquire { name: name(text), mode })
    }

    pub(crate) fn release(&mut self, session: SessionId, text: &str, token: FencingToken) -> Outcome {
        self.request(session, Command::Release { name: name(text), token, requeue: None })
    }

    /// Forcibly releases a lock.
    pub(crate) fn force(&mut self, text: &str, token: FencingToken, now: bool) -> Vec<ForcedGrant> {
        match self.apply(&Op::ForceRelease(ForceRelease { name: name(text), token, now })) {
            Reply::Forced(ended) => ended,
            other => panic!("not forced: {other:?}"),
        }
    }

    /// Sweeps until nothing is left to sweep.
    pub(crate) fn sweep(&mut self) {
        while self.machine.needs_sweep() {
            self.apply(&Op::Sweep);
        }
    }

    pub(crate) fn holders(&self, text: &str) -> Vec<SessionId> {
        self.machine.holders_of(&name(text))
    }

    /// Delivers a keep-alive, and returns its stamp.
    pub(crate) fn keep_alive(&mut self, session: SessionId) -> u64 {
        self.stamp += 1;
        let keep_alive = KeepAlive { session, stamp: self.stamp, floor: RequestNumber(1) };
        self.ticker.take_in(keep_alive, self.stamp);
        self.stamp
    }

    pub(crate) fn answer_to(&self, stamp: u64) -> Option<&Result<Renewed, Refusal>> {
        self.answers.iter().find(|(answered, _)| *answered == stamp).map(|(_, answer)| answer)
    }

    /// The current clock reading.
    pub(crate) fn clock_reading(&self) -> RawTime {
        RawTime::from_ns(u64::try_from(self.now.as_nanos()).expect("some minutes"))
    }

    pub(crate) fn due(&mut self) -> Option<Duration> {
        let reading = self.clock_reading();
        self.ticker.due(self.now, self.machine.shortest_lease(), || reading)
    }

    /// Closes the tick that is due.
    pub(crate) fn close(&mut self) -> Option<Op> {
        let reading = self.clock_reading();
        self.ticker.close(|| reading)
    }

    /// Executes all ops of a tick.
    pub(crate) fn execute(&mut self, op: Op) {
        let mut next = Some(op);
        while let Some(op) = next {
            let reply = self.apply(&op).encode();
            let (renewals, more) = self.ticker.on_executed(&reply);
            let sessions = renewals.sessions();
            let mut notices = Vec::new();
            while notices.len() < sessions.len() {
                let found = notices_of(&self.machine, &sessions[notices.len()..]);
                self.visits.push(found.iter().map(|(notices, _)| notices.len()).sum());
                notices.extend(found);
            }
            self.answers.extend(renewals.answers(Some(notices)));
            next = more;
        }
    }

    /// Rejects the tick in flight.
    pub(crate) fn reject(&mut self, rejection: Rejection) {
        let refused = self.ticker.on_rejected(rejection);
        self.answers.extend(refused.into_iter().map(|(stamp, refusal)| (stamp, Err(refusal))));
    }

    /// Lets time pass with ticks but no sweeps.
    pub(crate) fn run_until(&mut self, end: Duration) {
        loop {
            let due = self.due();
            let next = [due, self.revoker.due(), self.retryer.due()].into_iter().flatten().min();
            let Some(next) = next.filter(|next| *next <= end) else { break };
            self.now = self.now.max(next);
            if due.is_some_and(|due| due <= self.now)
                && let Some(op) = self.close()
            {
                self.execute(op);
            }
            self.deliver_notices();
        }
        self.now = self.now.max(end);
    }

    /// Lets time pass, and renews these sessions ten times a second.
    pub(crate) fn run_renewing(&mut self, end: Duration, sessions: &[SessionId]) {
        while self.now < end {
            for &session in sessions {
                self.keep_alive(session);
            }
            self.run_until((self.now + ms(100)).min(end));
        }
    }

    /// When the session dies if it sends no more keep-alives, to a resolution of 10 ms.
    pub(crate) fn expiry_time(&mut self, session: SessionId) -> Duration {
        let end = self.now + Duration::from_secs(120);
        while self.machine.is_live(session) && self.now < end {
            self.run_until(self.now + ms(10));
        }
        self.now
    }

    /// Another member becomes primary, with nothing but the state from a snapshot.
    pub(crate) fn fail_over(&mut self) {
        let mut machine = Machine::default();
        machine.restore(&self.machine.snapshot()).expect("own snapshot");
        machine.set_serving(true);
        let refused = self.ticker.end();
        self.answers.extend(refused.into_iter().map(|stamp| (stamp, Err(Refusal::ViewChanging))));
        self.machine = machine;
        self.ticker = Ticker::default();
        self.ticker.begin(self.now, self.clock_reading());
        self.revoker.on_event(self.now, RevokerEvent::Stopped);
        self.retryer.on_event(self.now, RetryerEvent::Stopped);
        self.revoker.on_event(self.now, RevokerEvent::Serving);
        self.deliver_notices();
    }

    /// Carries out the actions of the revoker and the retryer.
    pub(crate) fn deliver_notices(&mut self) {
        while let Some(action) = self.revoker.next_action(self.now) {
            match action {
                Action::WakeClients => {}
                Action::Call(call) => {
                    let session = call.session;
                    let number = call.number;
                    if !self.call(call) {
                        self.revoker.not_connected(session);
                    } else if !self.ignores_calls {
                        self.revoker.on_event(self.now, RevokerEvent::CallEnded(session, number));
                    }
                }
                Action::Derive { after, limit } => {
                    let revokes = self.machine.outstanding_revokes(after.as_ref(), limit);
                    self.revoker.on_derived(self.now, Some(revokes));
                }
                Action::ReadPages(wanted) => {
                    let pages = read_pages(&self.machine, &wanted);
                    self.revoker.on_pages_read(self.now, wanted, Some(pages));
                }
            }
        }
        while let Some(call) = self.retryer.next_call(self.now) {
            let session = call.session;
            let number = call.number;
            if !self.call(call) {
                self.retryer.not_connected(self.now, session);
            } else if !self.ignores_calls {
                let ended = RetryerEvent::CallEnded { session, number, acknowledged: true };
                self.retryer.on_event(self.now, ended);
            }
        }
    }

    fn call(&mut self, call: Call) -> bool {
        let is_connected = self.connected.contains(&call.session);
        if is_connected {
            self.calls.push(call);
        }
        is_connected
    }

    /// The notices that the session received on its connection.
    pub(crate) fn received_notices(&self, session: SessionId) -> Vec<Notice> {
        let calls = self.calls.iter().filter(|call| call.session == session);
        calls.flat_map(|call| call.notices.clone()).collect()
    }
}
