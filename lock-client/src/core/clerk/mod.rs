//! The clerk, which decides which server a connection's sessions talk to, and what they send there.
//!
//! The shell dials, sends and sleeps. It reports what happens through [`Clerk::on_event`], and carries out the effects
//! of [`Clerk::act`].
//!
//! # Invariants
//!
//! - **A session sends nothing on a connection until the server has opened or attached it there (L30),** so the server
//!   knows who owns each request. The server resends any notices that it could not deliver before the attach.
//! - **An answer affects only the session that it is for (L31).** Sessions share the connection, the search for the
//!   primary and the keep-alive messages, but not a lease.
//! - **A failed primary's clients do not all dial at once (L32).** They use their spare connections, or else each waits
//!   for a random fraction of the spread.
//! - **A late answer never closes a connection (L32).** The clerk leaves its server only after an error, a redirect, a
//!   successful attach elsewhere, or eight unanswered keep-alives.
//!
//! This file serves the sessions on their current connection. [`failover`] finds the next one.
//!
//! # Terms
//!
//! - A session *attaches* by proving its nonce on a connection. Its [`Exchange`] is its state on that connection.
//! - The *spread* is the announced interval over which a failed primary's clients spread out their dials.
//! - The *current* connection carries the sessions. All others are *spare connections*.
//! - A [`Departure`] is a reason to leave a server. Returned as an error, it makes the clerk search for the primary.

mod failover;
mod messages;
mod schedule;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{
    Mail, Question, Refusal, RenewedSessions, RenewedWaits, RequestNumber, SessionId, SessionNotices, Submission,
    ViewSummary,
};

use crate::core::addresses::{Addresses, Peer};
use crate::core::clock::Clocks;
use crate::core::connection::{CallKey, Connection, Origin, Priority};
use crate::core::exchange::{BUSY_PAUSE, Departure, Exchange};
use crate::core::outbox::BatchId;
use crate::core::pace::renewal_due;
use crate::core::pool::{Pool, SocketId};
use crate::core::search::Search;
use crate::core::session::{DEFAULT_LEASE, nanoseconds};
use crate::core::session_events::{self, Stage};
use crate::core::shared_session::{LockTable, SharedSession};
use crate::core::upkeep::Upkeep;
pub use messages::{ClerkEffect, ClerkEvent};
use schedule::{Entry, Schedule};

/// The clerk for one connection.
#[derive(Debug)]
pub(crate) struct Clerk<L> {
    pub(crate) pool: Pool,
    upkeep: Upkeep,
    /// Present unless the current connection is responsive.
    search: Option<Search>,
    /// The sessions of each unanswered [`ClerkEffect::AttachAt`].
    offered_sessions: BTreeMap<SocketId, Vec<SessionId>>,
    sessions: Schedule<L>,
    connection: Option<Connection>,
    /// The other end of the current or last connection.
    peer: Peer,
    /// Whether this search has sent [`ClerkEffect::Searching`].
    is_disconnected: bool,
    /// The number of moves to another connection since a primary last executed a request or renewed a lease.
    fruitless_moves: u32,
    /// Empty between calls. Kept to reuse its allocation.
    due: Vec<SessionId>,
    effects: Vec<ClerkEffect>,
}

impl<L: SharedSession> Clerk<L> {
    /// Creates a clerk with no sessions, whose connection to `peer` is open.
    pub(crate) fn new(now: Clocks, peer: Peer, addresses: Addresses) -> Self {
        let pool = Pool::new(addresses);
        Clerk {
            connection: Some(Connection::new(now.boot_ns, [].into(), Origin::Open, &pool.pace)),
            pool,
            upkeep: Upkeep::default(),
            search: None,
            offered_sessions: BTreeMap::new(),
            sessions: Schedule::new(now),
            peer,
            is_disconnected: false,
            fruitless_moves: 0,
            due: Vec::new(),
            effects: Vec::new(),
        }
    }

    /// Like [`Clerk::add`], for the session that opened the clerk's connection. The server already knows its owner, so
    /// its requests need not wait for the attach.
    pub(crate) fn add_first(&mut self, now_ns: u64, locks: Arc<L>, nonce: u128) {
        let session = locks.session().id();
        self.add(locks, nonce);
        if let (Some(entry), Some(connection)) = (self.sessions.wake(session), &self.connection) {
            entry.exchange = Some(Exchange::new(&*entry.locks, now_ns, connection));
        }
    }

    /// Serves a session that was opened with this nonce, until it ends.
    pub(crate) fn add(&mut self, locks: Arc<L>, nonce: u128) {
        let session = self.sessions.add(locks, nonce);
        self.update_pace();
        if let Some(connection) = &mut self.connection {
            connection.attach(session);
            connection.is_shared |= self.sessions.len() > 1;
        }
    }

    /// Whether the clerk has sessions.
    pub(crate) fn has_sessions(&self) -> bool {
        self.sessions.len() > 0
    }

    /// The shortest lease among the sessions.
    pub(crate) fn lease(&self) -> Duration {
        self.sessions.shortest_lease().unwrap_or(DEFAULT_LEASE)
    }

    /// Signals that the session may have something in its outbox, or has ended. Call [`Clerk::act`] afterwards.
    pub(crate) fn on_work(&mut self, session: SessionId) {
        self.sessions.wake(session);
    }

    /// Returns a session's next submission for the caller to send, if the connection is free. This changes no lock or
    /// lease, so a user's thread can call it. It may move [`Clerk::next_ns`] to an earlier time.
    pub(crate) fn submit_now(&mut self, now_ns: u64, session: SessionId) -> Option<(BatchId, Submission)> {
        let connection = self.connection.as_mut().filter(|connection| connection.is_free())?;
        let entry = self.sessions.get(session).filter(|entry| entry.locks.stage() == Stage::Open)?;
        let mut outbox = entry.locks.outbox();
        // The caller sends only plain submissions, so transfers and claims wait for the clerk.
        if outbox.has_unsent_ticket() {
            return None;
        }
        let (batch, submission) = entry.exchange.as_mut()?.next_submission(&mut outbox, now_ns)?;
        connection.on_sent(session, CallKey::Submission(batch), now_ns);
        Some((batch, submission))
    }

    /// Handles an event. Call [`Clerk::act`] afterwards.
    pub(crate) fn on_event(&mut self, now: Clocks, event: ClerkEvent) {
        if event.is_from_server()
            && let Some(connection) = &mut self.connection
        {
            connection.last_received_ns = now.boot_ns;
        }
        if let Err(departure) = self.dispatch(now, event) {
            self.leave_and_search(now.boot_ns, departure);
        }
    }

    /// Passes the event to its handler. Returns an error if the client must leave the server. `answer?` converts a
    /// rejection, such as "not primary", into that error.
    fn dispatch(&mut self, now: Clocks, event: ClerkEvent) -> Result<(), Departure> {
        let now_ns = now.boot_ns;
        match event {
            ClerkEvent::Pool(socket, event) => self.on_pool_event(now_ns, socket, event),
            ClerkEvent::Replaced(socket, welcome) => self.on_cluster_replaced(now_ns, socket, welcome),
            ClerkEvent::AttachedAt { socket, answer } => self.on_attached_at(now, socket, answer)?,
            ClerkEvent::Written(releases) => self.on_written(releases),
            ClerkEvent::Disconnected(reason) => return Err(Departure::Failed(reason)),
            // A busy server is no reason to leave. The client attaches again after a pause.
            ClerkEvent::Attached(Err(Refusal::Busy(_))) => {
                if let Some(connection) = &mut self.connection {
                    connection.on_attach_postponed(now_ns.saturating_add(nanoseconds(BUSY_PAUSE)));
                }
            }
            ClerkEvent::Attached(answer) => self.on_attached(now, answer?)?,
            ClerkEvent::Mail(answer) => self.on_mail(answer?),
            // A session's *waits* are its queued acquires, and their *version* changes whenever they do.
            ClerkEvent::Renewed(answer) => self.on_renewed(now, answer)?,
            // The server's list of waits shows whether the client has missed a grant notice (L11).
            ClerkEvent::Waits(session, answer) => {
                if let Some((exchange, locks)) = self.end_call(now_ns, session, CallKey::Waits) {
                    exchange.on_listed(locks, now_ns, answer)?;
                }
            }
            ClerkEvent::Submitted { session, batch, answer } => {
                if answer.is_ok() {
                    self.fruitless_moves = 0;
                }
                if let Some((exchange, locks)) = self.end_call(now_ns, session, CallKey::Submission(batch)) {
                    exchange.on_submitted(locks, now_ns, batch, answer)?;
                }
            }
            // The answer to a session's report about its recovery of the dead session `report.dead`.
            ClerkEvent::Reported { report, answer } => {
                if let Some((exchange, locks)) = self.end_call(now_ns, report.session, CallKey::Report(report.dead)) {
                    locks.recoveries().on_answer(&report, answer.as_ref().ok().copied());
                    if let Err(refusal) = answer {
                        exchange.on_refusal(locks, now_ns, refusal)?;
                    }
                }
            }
            ClerkEvent::Closed(session, answer) => {
                if let Some((exchange, locks)) = self.end_call(now_ns, session, CallKey::Close) {
                    exchange.on_closed(locks, now_ns, answer)?;
                }
            }
            ClerkEvent::Members(view) => self.on_members(now_ns, view.as_ref()),
        }
        Ok(())
    }

    /// Decides what is due, and passes each session it visits to `visited`. Call this after each event, and at
    /// [`Clerk::next_ns`].
    pub(crate) fn act(&mut self, now: Clocks, mut visited: impl FnMut(&L)) -> Vec<ClerkEffect> {
        let mut due = std::mem::take(&mut self.due);
        self.sessions.take_due(now, &mut due);
        // The connection limits the number of unanswered calls. Sessions that have been waiting for room go first.
        while let Some((session, priority)) = self.connection.as_mut().and_then(Connection::dequeue_blocked) {
            self.service_session(now, session, Some(priority), &mut visited);
        }
        for session in due.drain(..) {
            self.service_session(now, session, None, &mut visited);
        }
        self.due = due;
        self.update_pace();
        self.drive_spare_connections(now.boot_ns);
        self.act_on_connection(now.boot_ns);
        std::mem::take(&mut self.effects)
    }

    /// The boot time at which [`Clerk::act`] next has work to do if nothing happens first, in ns. It may be in the
    /// past.
    pub(crate) fn next_ns(&self) -> Option<u64> {
        let connection_ns = self.connection.as_ref().and_then(Connection::next_ns);
        [self.sessions.next_ns(), connection_ns, self.next_failover_ns()].into_iter().flatten().min()
    }

    /// Does whatever is due for one session, and schedules its next visit. A session that has ended is removed instead.
    /// `turn` is set if the session has been waiting for room on the connection and is next in line.
    fn service_session(
        &mut self,
        now: Clocks,
        session: SessionId,
        turn: Option<Priority>,
        visited: &mut impl FnMut(&L),
    ) {
        let Some(Entry { locks, exchange, .. }) = self.sessions.get(session) else { return };
        let locks = &**locks;
        let is_over = locks.stage().is_over();

        // A session that caches a lock or waits for one depends on notices. It has no request that would reveal a hung
        // server, so the connection sends probes on its behalf.
        let needs_probes = !is_over && (locks.table().has_cached() || !locks.outbox().queued.is_empty());
        if let Some(connection) = &mut self.connection {
            connection.set_alert(session, needs_probes);
        }
        if is_over {
            visited(locks);
            return self.sessions.remove(session);
        }

        // Leases and guarantees expire even while the client has no server.
        session_events::on_time(locks, now);
        // A pass over all of the session's locks runs in parts, and this is the next part.
        locks.table().settle_more();

        let mut result = Ok(());
        let mut exchange_ns = None;
        if let (Some(exchange), Some(connection)) = (exchange, &mut self.connection) {
            result = exchange.on_time(locks, now, connection);
            if result.is_ok() {
                exchange.send(locks, now.boot_ns, (connection, turn), &mut self.effects);
                exchange_ns = Some(exchange.next_ns(locks, now.boot_ns, connection));
            }
        }
        visited(locks);

        let next_ns = Self::next_service_ns(locks, now, exchange_ns);
        self.sessions.set_wake_time(session, next_ns);
        if let Err(departure) = result {
            self.leave_and_search(now.boot_ns, departure);
        }
    }

    /// The earliest boot time at which a session's exchange, lease, guarantees or hot locks need attention, in ns.
    fn next_service_ns(locks: &L, now: Clocks, exchange_ns: Option<u64>) -> Option<u64> {
        let lease_end_ns = {
            let lease = locks.session();
            if lease.is_live() { Some(lease.end_ns(now)) } else { None }
        };
        [exchange_ns, lease_end_ns, locks.guarantee_end_ns(), locks.table().cooling_ns()].into_iter().flatten().min()
    }

    /// Sends any calls that are due and shared by all sessions: an attach, the keep-alives scheduled by the visits, and
    /// the status call.
    fn act_on_connection(&mut self, now_ns: u64) {
        let Some(connection) = &mut self.connection else { return };
        connection.expire_attach_pause(now_ns);
        if connection.is_attach_due() {
            let proofs = self.sessions.proofs(connection.take_unattached());
            connection.on_attach_sent(proofs.iter().map(|proof| proof.session).collect(), now_ns);
            self.effects.push(ClerkEffect::Attach(proofs));
        }
        while let Some(keep_alives) = connection.next_renewal(now_ns) {
            self.effects.push(ClerkEffect::Renew(keep_alives));
        }
        if connection.should_request_members(now_ns, &self.pool.pace) {
            self.effects.push(ClerkEffect::AskMembers);
        }
    }

    /// Propagates the timings derived from the sessions and the latest renewals.
    fn update_pace(&mut self) {
        self.pool.pace.lease = self.lease();
        let Pool { pace, spares, addresses, .. } = &self.pool;
        let Some(connection) = &mut self.connection else { return };
        // The primary's ticks follow the shortest lease, so that session's timings are right for the others too.
        if let Some(shortest) = self.sessions.shortest_lease_session() {
            let session = shortest.session();
            connection.silence_timeout = session.silence_timeout() + pace.spread();
            connection.renewal_due_delay = renewal_due(&session, pace.spread());
        }
        // A probe is useful only if the client can turn to another member when the probe gets no answer.
        let has_others = !spares.is_empty() || addresses.has_other_than(&self.peer);
        connection.probe_interval = has_others.then(|| pace.probe_interval());
    }

    /// Tells each session that its release was written to the socket. A user may be waiting for that (C2).
    fn on_written(&mut self, releases: Vec<(SessionId, RequestNumber)>) {
        for (session, release) in releases {
            if let Some(entry) = self.sessions.get(session) {
                entry.locks.on_written(release);
            }
        }
    }

    /// Handles the answer to an attach. `live` says for each of its sessions whether it may still exist. Those that do
    /// may send requests from now on (L30), and the others are lost.
    fn on_attached(&mut self, now: Clocks, live: Vec<bool>) -> Result<(), Departure> {
        let Some(connection) = &mut self.connection else { return Ok(()) };
        let (sessions, begins_to_serve) = connection.on_attached();
        if sessions.len() != live.len() {
            return Err(Departure::failed(
                "the member responded for the wrong number of sessions; please report this bug",
            ));
        }
        for (session, is_live) in sessions.into_iter().zip(live) {
            let Some(Entry { locks, exchange, .. }) = self.sessions.wake(session) else { continue };
            if !is_live {
                locks.end(Stage::Lost);
                continue;
            }
            // A session that attaches again on the same connection (L16) keeps its unanswered calls.
            if exchange.is_none() {
                *exchange = Some(Exchange::new(&**locks, now.boot_ns, connection));
            }
        }

        if begins_to_serve {
            self.effects.push(ClerkEffect::Serve);
        }
        Ok(())
    }

    /// The server sends mail only in reply to a fetch, so the next fetch follows immediately.
    fn on_mail(&mut self, Mail { notices, questions }: Mail) {
        // A notice can report that a guard is invalid, so handle the notices first.
        self.on_notices(notices);
        let in_use = self.answer_questions(&questions);
        self.effects.push(ClerkEffect::FetchMail(in_use));
    }

    /// The numbers of the questions whose locks are in use (L45).
    pub(crate) fn answer_questions(&mut self, questions: &[Question]) -> Vec<u64> {
        let mut in_use = Vec::new();
        for Question { number, session, name, mode } in questions {
            if self.sessions.get(*session).is_some_and(|entry| entry.locks.table().is_in_use_against(name, *mode)) {
                in_use.push(*number);
            }
        }
        in_use
    }

    fn on_notices(&mut self, all: Vec<SessionNotices>) {
        for SessionNotices { session, notices } in all {
            let Some(Entry { locks, exchange, .. }) = self.sessions.wake(session) else { continue };
            if let Some(exchange) = exchange {
                exchange.on_notified();
                if notices.is_empty() {
                    exchange.wait_check.on_notices_lost(&locks.outbox().queued);
                }
            }
            session_events::on_notices(&**locks, notices);
        }
    }

    /// Handles the answer to a keep-alive message, which contains one result per session (L31) and the primary's load.
    /// Returns the first reason to leave the server, but still processes the remaining results.
    fn on_renewed(&mut self, now: Clocks, answer: Result<RenewedWaits, Refusal>) -> Result<(), Departure> {
        if let Some(connection) = &mut self.connection {
            connection.on_renewed(now.boot_ns);
        }
        let RenewedWaits { renewed: RenewedSessions { answers, load }, versions } = match answer {
            Ok(renewed) => renewed,
            // A busy server is no reason to leave. The next keep-alives follow at their usual time.
            Err(Refusal::Busy(_)) => return Ok(()),
            Err(refusal) => return Err(refusal.into()),
        };

        let mut result = Ok(());
        for (index, (session, answer)) in answers.into_iter().enumerate() {
            let Some(Entry { locks, exchange: Some(exchange), .. }) = self.sessions.wake(session) else { continue };
            match answer {
                Ok(renewed) => {
                    self.fruitless_moves = 0;
                    exchange.on_renewed(&**locks, now, renewed);
                    // A new version of the session's waits makes the client check for a lost grant notice (L11).
                    if let Some(&Some(version)) = versions.get(index) {
                        exchange.wait_check.on_version(version, &locks.outbox().queued);
                    }
                    // When lock entries are close to a limit, the client releases the cached locks that it rarely uses.
                    if load.is_crowded {
                        locks.table().on_near_lock_limit();
                    }
                }
                Err(refusal) => {
                    let handled = Self::on_renewal_refused(exchange, locks, now, refusal);
                    result = result.and(handled);
                }
            }
        }

        self.pool.pace.on_renewed(Duration::from_millis(load.spread_ms.into()));
        result
    }

    /// Handles the server's rejection of one session's keep-alive. Returns an error if the client must leave the
    /// server.
    fn on_renewal_refused(exchange: &mut Exchange, locks: &L, now: Clocks, refusal: Refusal) -> Result<(), Departure> {
        // A busy server is not silent, so this keep-alive does not count as unanswered.
        if matches!(refusal, Refusal::Busy(_)) {
            locks.session().on_refused();
        }
        exchange.on_refusal(locks, now.boot_ns, refusal)
    }

    /// Frees the slot taken by an answered call, and marks its session as due. Returns that session, unless it was
    /// removed or is not attached.
    fn end_call(&mut self, now_ns: u64, session: SessionId, call: CallKey) -> Option<(&mut Exchange, &L)> {
        if let Some(connection) = &mut self.connection {
            connection.on_answered(session, call, now_ns);
        }
        let Entry { locks, exchange, .. } = self.sessions.wake(session)?;
        Some((exchange.as_mut()?, &**locks))
    }

    fn on_members(&mut self, now_ns: u64, view: Option<&ViewSummary>) {
        let Some(connection) = &mut self.connection else { return };
        connection.on_members(now_ns);
        if let Some(view) = view {
            self.pool.addresses.on_view(view);
        }
    }
}
