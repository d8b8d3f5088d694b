//! The clerk: decides which server the client talks to, and what it sends there.
//!
//! The shell dials, sends and sleeps. It reports what happens with [`Clerk::on_event`], and it
//! carries out the effects of [`Clerk::act`].
//!
//! Two connections lead to one server: the client sends requests on the first, and the server sends
//! notices on the second (the callback connection). The clerk sends requests when both are open.
//!
//! If the server refuses or closes the callback connection, the clerk does two things at once. It
//! sends a keep-alive, because the answer gives the reason: a server that is not the primary names
//! the primary, and the primary reports that an expired session is gone. It also dials the callback
//! connection again, because the server may have become the primary at this moment.

mod messages;

use std::collections::BTreeMap;
use std::time::Duration;

use lock_protocol::{
    Outcome, RecoveryAnswer, RecoveryReport, Refusal, Renewed, Request, SessionId, Submission, ViewSummary,
};
use wire::Endpoint;
use wire::route::{DIAL_TIMEOUT_MAX, Route};

use crate::core::clock::Clocks;
use crate::core::exchange::{Departure, Exchange};
use crate::core::outbox::BatchId;
use crate::core::session::nanoseconds;
use crate::core::session_events::{self, Locks, Stage};
use crate::core::view_check::ViewQuestion;
pub use messages::{ClerkEffect, ClerkEvent, Failure};

/// Pause before a refused callback connection is dialled again: longer than a server takes to
/// refuse a request.
const REDIAL_PAUSE: Duration = Duration::from_millis(10);
/// Pause before a callback connection that broke is dialled again. If the server has died, the
/// connection for requests ends meanwhile.
const BROKEN_PAUSE: Duration = Duration::from_millis(100);
/// Pause before a server that did not end the session is asked again.
const CLOSE_PAUSE: Duration = Duration::from_millis(50);
/// Timeout for asking another member for its view, as a multiple of the pause between two such
/// requests. The time for a dial is added.
const ANSWER_PAUSES: u32 = 4;
/// Round trips of a dial with TLS and of one request.
const DIAL_ROUND_TRIPS: u32 = 4;
/// If a repaired callback connection breaks within this time, the client leaves the server.
const REPAIR_HOLDS: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum Callback {
    Dialling,
    Open,
    /// The connection was refused or it broke, and the client dials it again.
    Repairing {
        reason: String,
        /// Stamp of the keep-alive whose answer gives the reason.
        stamp: u64,
        /// Boot time at which the client leaves the server, ns.
        until_ns: u64,
    },
}

/// The clerk of one session.
#[derive(Debug)]
pub(crate) struct Clerk {
    route: Route,
    endpoint: Endpoint,
    /// The last view that a server has reported.
    view: Option<ViewSummary>,
    /// Last measured round trip to a server.
    round_trip: Duration,
    callback: Callback,
    /// Boot time of the last repair of the callback connection to this server, ns.
    repaired_ns: Option<u64>,
    /// Exists while requests may be sent.
    exchange: Option<Exchange>,
    in_flight: BTreeMap<BatchId, Vec<Request>>,
    /// Boot time from which the server may be asked to end the session, ns. `None` while such a
    /// request is unanswered.
    close_ns: Option<u64>,
    effects: Vec<ClerkEffect>,
}

impl Clerk {
    /// The clerk of a session that `endpoint` opened, on a connection for requests that is still
    /// open.
    pub(crate) fn new(locks: &impl Locks, endpoint: Endpoint, route: Route) -> Self {
        let mut clerk = Clerk {
            route,
            endpoint,
            view: None,
            round_trip: Duration::ZERO,
            callback: Callback::Dialling,
            repaired_ns: None,
            exchange: None,
            in_flight: BTreeMap::new(),
            close_ns: None,
            effects: Vec::new(),
        };
        let timeout = clerk.dial_timeout(locks);
        clerk.dial_callback(Duration::ZERO, timeout);
        clerk
    }

    /// Takes in what happened. Call [`Clerk::act`] afterwards.
    pub(crate) fn on_event(&mut self, locks: &impl Locks, now: Clocks, event: ClerkEvent) {
        if locks.stage().is_over() {
            return;
        }
        let taken = match event {
            ClerkEvent::Connected => {
                let timeout = self.dial_timeout(locks);
                self.dial_callback(Duration::ZERO, timeout);
                Ok(())
            }
            ClerkEvent::Disconnected(failure) => {
                self.note_silence(&failure);
                Err(Departure::elsewhere(failure.answer))
            }
            ClerkEvent::CallbackConnected => {
                self.on_callback_connected(locks, now);
                Ok(())
            }
            ClerkEvent::CallbackDisconnected(failure) => self.on_callback_disconnected(locks, now, failure),
            ClerkEvent::CallbackHeard => {
                self.exchange.iter_mut().for_each(Exchange::on_callback_heard);
                Ok(())
            }
            ClerkEvent::Submitted { batch, answer } => self.on_submitted(locks, now, batch, answer),
            ClerkEvent::KeptAlive(answer) => self.on_kept_alive(locks, now, answer),
            ClerkEvent::Reported { report, answer } => self.on_reported(locks, now, &report, answer),
            ClerkEvent::Closed(answer) => self.on_closed(locks, now, answer),
            ClerkEvent::Members(answer) => {
                if let Some((_, view)) = &answer {
                    self.route.on_members(view.members.iter().map(|listed| listed.address.as_str()));
                    self.view = Some(view.clone());
                }
                if let Some(exchange) = &mut self.exchange {
                    if let Some(round_trip) = exchange.members_time(now.boot_ns).filter(|_| answer.is_some()) {
                        self.round_trip = round_trip;
                        // A dial takes at least two round trips.
                        self.route.on_dialled(2 * round_trip);
                    }
                    exchange.on_members(&self.endpoint, answer);
                }
                Ok(())
            }
            ClerkEvent::OtherView(view) => self.on_other_member(|exchange| exchange.on_other_view(view)),
            ClerkEvent::Standby(event) => self.on_other_member(|exchange| exchange.on_standby(event)),
        };
        if let Err(departure) = taken {
            self.depart(locks, departure);
        }
    }

    /// Decides what is due. Call it after each event, when there may be something in the outbox,
    /// and at [`Clerk::next_ns`].
    pub(crate) fn act(&mut self, locks: &impl Locks, now: Clocks) -> Vec<ClerkEffect> {
        if !locks.stage().is_over() {
            session_events::on_time(locks, now);
            locks.settle_more();
            if let Err(departure) = self.send(locks, now) {
                self.depart(locks, departure);
            }
        }
        std::mem::take(&mut self.effects)
    }

    /// Boot time at which [`Clerk::act`] has something to do if nothing happens before, ns. It may
    /// have passed.
    pub(crate) fn next_ns(&self, locks: &impl Locks, now_ns: u64) -> Option<u64> {
        if locks.stage().is_over() {
            return None;
        }
        let repair = match self.callback {
            Callback::Repairing { until_ns, .. } => Some(until_ns),
            Callback::Dialling | Callback::Open => None,
        };
        let report = self.exchange.as_ref().and_then(|_| locks.recoveries().next_ns());
        let close = self.close_ns.filter(|_| self.exchange.is_some() && locks.stage() == Stage::Leaving);
        let session = locks.session();
        let deadline = session.is_live().then(|| session.deadline_ns());
        let exchange = self.exchange.as_ref().map(|exchange| exchange.next_ns(now_ns, &session));
        [repair, report, close, deadline, exchange, locks.promise_end_ns()].into_iter().flatten().min()
    }

    fn dial_timeout(&self, locks: &impl Locks) -> Duration {
        let lease = locks.session().lease();
        self.route.dial_timeout(lease)
    }

    fn dial_callback(&mut self, pause: Duration, timeout: Duration) {
        self.effects.push(ClerkEffect::DialCallback { endpoint: self.endpoint.clone(), pause, timeout });
    }

    fn note_silence(&mut self, failure: &Failure) {
        if failure.is_timeout {
            self.route.on_silence();
        }
    }

    /// Takes in news from another member. If the server was replaced, it may hang, so the search for the
    /// primary skips it.
    fn on_other_member(&mut self, news: impl FnOnce(&mut Exchange) -> Result<(), Departure>) -> Result<(), Departure> {
        let Some(exchange) = &mut self.exchange else { return Ok(()) };
        news(exchange).inspect_err(|_| exchange.own_address().into_iter().for_each(|own| self.route.avoid(own)))
    }

    /// The server's member id and the last view, if that view lists the server's address.
    fn known_server(&self) -> Option<(u64, ViewSummary)> {
        let view = self.view.as_ref()?;
        let listed = view.members.iter().find(|listed| listed.address.parse().ok().as_ref() == Some(&self.endpoint))?;
        Some((listed.id, view.clone()))
    }

    fn on_callback_connected(&mut self, locks: &impl Locks, now: Clocks) {
        if matches!(self.callback, Callback::Repairing { .. }) {
            self.repaired_ns = Some(now.boot_ns);
        }
        self.callback = Callback::Open;
        if self.exchange.is_none() {
            self.exchange =
                Some(Exchange::new(now.boot_ns, self.known_server(), &mut locks.session(), &mut locks.outbox()));
            self.close_ns = Some(now.boot_ns);
            locks.recoveries().on_connected();
            locks.ask_queued_again();
        }
    }

    fn on_callback_disconnected(&mut self, locks: &impl Locks, now: Clocks, failure: Failure) -> Result<(), Departure> {
        if matches!(self.callback, Callback::Repairing { .. }) {
            // The answer to the keep-alive, or its timeout, decides whether the client leaves the
            // server.
            return Ok(());
        }
        self.note_silence(&failure);
        let holds_ns = nanoseconds(REPAIR_HOLDS);
        if self.repaired_ns.is_some_and(|repaired_ns| now.boot_ns < repaired_ns.saturating_add(holds_ns)) {
            return Err(Departure::elsewhere(failure.answer));
        }
        let floor = locks.outbox().floor();
        let keep_alive = locks.session().keep_alive(now, floor);
        let timeout = self.dial_timeout(locks);
        let pause = if matches!(self.callback, Callback::Open) { BROKEN_PAUSE } else { REDIAL_PAUSE };
        self.callback = Callback::Repairing {
            reason: failure.answer,
            stamp: keep_alive.stamp,
            until_ns: now.boot_ns.saturating_add(nanoseconds(timeout + self.round_trip * DIAL_ROUND_TRIPS)),
        };
        self.effects.push(ClerkEffect::KeepAlive(keep_alive));
        self.exchange.iter_mut().for_each(Exchange::on_extra_keep_alive);
        self.dial_callback(pause, timeout);
        Ok(())
    }

    fn on_submitted(
        &mut self,
        locks: &impl Locks,
        now: Clocks,
        batch: BatchId,
        answer: Result<Vec<Outcome>, Refusal>,
    ) -> Result<(), Departure> {
        let (Some(exchange), Some(requests)) = (&mut self.exchange, self.in_flight.remove(&batch)) else {
            return Ok(());
        };
        let asked = (batch, requests.len());
        let outcomes = exchange.on_submitted(asked, answer, now.boot_ns, &mut locks.outbox(), &mut self.route)?;
        session_events::on_outcomes(locks, requests, outcomes);
        Ok(())
    }

    fn on_kept_alive(
        &mut self,
        locks: &impl Locks,
        now: Clocks,
        answer: Result<Renewed, Refusal>,
    ) -> Result<(), Departure> {
        let renewed = match (answer, &self.callback, &mut self.exchange) {
            (Ok(renewed), ..) => renewed,
            (Err(refusal), Callback::Repairing { reason, .. }, _) => {
                return Err(Departure::callback_refused(refusal, reason.clone()));
            }
            (Err(refusal), _, Some(exchange)) => return exchange.on_keep_alive_refused(refusal, now.boot_ns),
            (Err(_), _, None) => return Ok(()),
        };
        let answered = renewed.stamp;
        let is_news = session_events::on_renewed(locks, now, renewed);
        if let Some(exchange) = &mut self.exchange {
            exchange.on_kept_alive(&mut self.route);
            if is_news {
                exchange.on_revoke_news(now.boot_ns);
            }
        }
        match &self.callback {
            Callback::Repairing { reason, stamp, .. } if answered >= *stamp => Err(Departure::elsewhere(reason)),
            _ => Ok(()),
        }
    }

    fn on_reported(
        &mut self,
        locks: &impl Locks,
        now: Clocks,
        report: &RecoveryReport,
        answer: Result<RecoveryAnswer, Refusal>,
    ) -> Result<(), Departure> {
        locks.recoveries().on_answer(report, answer.as_ref().ok().copied());
        match (answer, &mut self.exchange) {
            (Err(refusal), Some(exchange)) => exchange.on_refusal(refusal, now.boot_ns),
            _ => Ok(()),
        }
    }

    fn on_closed(&mut self, locks: &impl Locks, now: Clocks, answer: Result<(), Refusal>) -> Result<(), Departure> {
        let refusal = match answer {
            Ok(()) | Err(Refusal::SessionGone) => {
                locks.end(Stage::Closed);
                return Ok(());
            }
            Err(refusal) => refusal,
        };
        locks.on_close_refused(refusal.clone());
        if let Refusal::Invalid(_) | Refusal::Denied(_) = refusal {
            // Every server would refuse this request.
            locks.end(Stage::Closed);
            return Ok(());
        }
        self.close_ns = Some(now.boot_ns.saturating_add(nanoseconds(CLOSE_PAUSE)));
        self.exchange.as_mut().map_or(Ok(()), |exchange| exchange.on_close_refused(refusal, now.boot_ns))
    }

    fn send(&mut self, locks: &impl Locks, now: Clocks) -> Result<(), Departure> {
        if let Callback::Repairing { reason, until_ns, .. } = &self.callback
            && now.boot_ns >= *until_ns
        {
            return Err(Departure::elsewhere(reason));
        }
        let Some(exchange) = &mut self.exchange else { return Ok(()) };
        let is_full = locks.is_full();
        let due = exchange.due(now, &mut locks.session(), is_full)?;
        if due.ask_again {
            locks.ask_queued_again();
        }
        if due.sweep || locks.is_sweeping() {
            locks.sweep();
        }
        let session = locks.session().id();
        while let Some(batch) = exchange.submission(now.boot_ns, &mut locks.outbox()) {
            let submission = Submission { session, floor: batch.floor, requests: batch.requests.clone() };
            self.effects.push(ClerkEffect::Submit { batch: batch.id, submission });
            self.in_flight.insert(batch.id, batch.requests);
        }
        let floor = locks.outbox().floor();
        let keep_alive = exchange.keep_alive(now, &mut locks.session(), floor);
        self.effects.extend(keep_alive.map(ClerkEffect::KeepAlive));
        match due.view {
            Some(ViewQuestion::Ask { asked, pause }) => {
                let other = self.route.other_server(&self.endpoint, exchange.own_address(), asked);
                let timeout = pause * ANSWER_PAUSES + self.round_trip * DIAL_ROUND_TRIPS;
                let ask = |endpoint| ClerkEffect::AskOther { endpoint, pause, timeout };
                self.effects.extend(other.map(ask));
            }
            Some(ViewQuestion::Stop) => self.effects.push(ClerkEffect::LeaveOther),
            None => {}
        }
        if locks.stage() == Stage::Leaving && self.close_ns.take_if(|close_ns| now.boot_ns >= *close_ns).is_some() {
            exchange.on_close_sent(now.boot_ns);
            self.effects.push(ClerkEffect::Close(locks.close_message()));
        }
        self.effects
            .extend(exchange.standby_dial().map(|(endpoint, pause)| ClerkEffect::DialStandby { endpoint, pause }));
        if due.members {
            self.effects.push(ClerkEffect::AskMembers);
        }
        if due.callback {
            self.callback = Callback::Dialling;
            let timeout = self.dial_timeout(locks).max(DIAL_TIMEOUT_MAX);
            self.dial_callback(Duration::ZERO, timeout);
        }
        self.report(locks, now, session);
        Ok(())
    }

    fn report(&mut self, locks: &impl Locks, now: Clocks, session: SessionId) {
        let mut recoveries = locks.recoveries();
        while let Some(report) = recoveries.report(now.boot_ns, session) {
            self.effects.push(ClerkEffect::Report(report));
        }
    }

    fn depart(&mut self, locks: &impl Locks, departure: Departure) {
        let Departure::Elsewhere { answer, hint } = departure else { return locks.end(Stage::Lost) };
        let successor = self.exchange.as_ref().and_then(|exchange| exchange.successor_of(&self.endpoint));
        self.route.on_failure(&self.endpoint, answer.clone(), hint.as_deref().or(successor));
        let (endpoint, pause) = self.route.next_server();
        let left = std::mem::replace(&mut self.endpoint, endpoint.clone());
        (self.exchange, self.repaired_ns, self.callback) = (None, None, Callback::Dialling);
        self.in_flight.clear();
        locks.outbox().on_disconnected();
        // While the client has no server, each new lock name that a user wants adds an entry to the
        // cache.
        if locks.is_full() {
            locks.sweep();
        }
        let timeout = self.dial_timeout(locks);
        self.effects.push(ClerkEffect::Disconnect { endpoint: left, answer });
        self.effects.push(ClerkEffect::Dial { endpoint, pause, timeout });
    }
}
