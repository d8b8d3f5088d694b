//! Moves the sessions from one connection to the next. The clerk makes before it breaks (L32).
//!
//! If an answer is late, it asks other members who the primary is, see [`view_check`](crate::core::view_check). If the
//! connection is silent, it [searches](crate::core::search) for the primary, but keeps using that connection until the
//! sessions are attached elsewhere. `docs/internals/client-protocol.md` lists the rules under "Connection rules".

use std::time::Duration;

use lock_protocol::{Refusal, SESSIONS_IN_CALL_MAX, SessionId, ViewSummary};
use wire::Endpoint;
use wire::route::Tried;

use super::schedule::Entry;
use super::{Clerk, ClerkEffect, Pause};
use crate::core::clock::Clocks;
use crate::core::connection::Connection;
use crate::core::exchange::Departure;
use crate::core::pool::{PoolEvent, Timeouts};
use crate::core::session::nanoseconds;
use crate::core::session_events::Stage;
use crate::core::shared_session::{LockTable, SharedSession};
use crate::core::view_check::ViewQuestion;
use crate::mutant::{self, Mutant};

impl<L: SharedSession> Clerk<L> {
    /// Does what is due on the connections that carry no session.
    pub(super) fn act_on_other_members(&mut self, now_ns: u64) {
        let silent_ns = self.connection.as_ref().and_then(Connection::silent_ns);
        if self.search.is_running() {
            self.search.on_time(now_ns);
        } else if silent_ns.is_some_and(|silent_ns| now_ns >= silent_ns) {
            self.on_silence(now_ns);
        } else {
            self.check_view(now_ns);
        }

        let calls = self.search.pool.calls(now_ns);
        self.pass_on_pool_effects();
        for endpoint in calls {
            let call = if self.search.is_running() { self.offer(endpoint) } else { ClerkEffect::AskOther(endpoint) };
            self.effects.push(call);
        }
    }

    /// Boot time at which [`Clerk::act_on_other_members`] has something to do, ns.
    pub(super) fn next_failover_ns(&self) -> Option<u64> {
        let visit_ns = self.search.pool.next_ns();
        if self.search.is_running() {
            return visit_ns;
        }
        visit_ns.into_iter().chain(self.connection.as_ref().and_then(Connection::next_doubt_ns)).min()
    }

    fn pass_on_pool_effects(&mut self) {
        // Only attached sessions sweep by the clock, so a search does it at each of its steps.
        if self.connection.is_none() && !self.search.pool.effects.is_empty() {
            self.sweep_full_caches();
        }
        self.effects.extend(self.search.pool.effects.drain(..).map(ClerkEffect::Pool));
    }

    pub(super) fn on_pool_event(&mut self, now_ns: u64, endpoint: &Endpoint, event: PoolEvent) {
        if self.search.is_running() {
            return self.search.on_event(now_ns, endpoint, event);
        }
        let pool = &mut self.search.pool;
        let has_question_failed = pool.on_event(now_ns, endpoint, event).is_some() && pool.visited() == Some(endpoint);
        if has_question_failed && let Some(connection) = &mut self.connection {
            pool.end_visit();
            connection.view_check.on_failure();
        }
    }

    // ----- questions

    /// Plans the next question to another member while an answer of the server is late.
    fn check_view(&mut self, now_ns: u64) {
        let Some(connection) = &mut self.connection else { return };
        if self.search.pool.take_overdue(now_ns).is_some() {
            connection.view_check.on_failure();
        }
        match connection.view_question(now_ns) {
            Some(ViewQuestion::Ask(pause)) => {
                let Some(endpoint) = self.member_to_ask() else { return };
                let pause = Pause::new(pause, self.spread()).at(self.pacing.lot);
                // A question is less urgent than an attach, so its connection is raced later.
                let usual = self.search.timeouts();
                let timeouts = Timeouts { extra: Duration::ZERO, silence: usual.welcome, ..usual };
                self.search.pool.plan_visit(endpoint, now_ns.saturating_add(nanoseconds(pause)), timeouts);
            }
            Some(ViewQuestion::Stop) => self.search.pool.end_errand(),
            None => {}
        }
    }

    /// The member to ask for its view, or `None` if the client knows no other member.
    fn member_to_ask(&self) -> Option<Endpoint> {
        let check = &self.connection.as_ref()?.view_check;
        let mut others = self.search.route.other_servers(&self.endpoint, check.own_address());
        // The successor comes first, because the client can use that connection after a failover.
        if let Some(successor) = self.successor() {
            others.sort_by_key(|other| **other != successor);
        }
        Some(others[check.turn().checked_rem(others.len())?].clone())
    }

    /// The successor, unless the client may be unable to reach its address.
    fn successor(&self) -> Option<Endpoint> {
        let check = &self.connection.as_ref()?.view_check;
        let successor: Endpoint = check.successor()?.parse().ok()?;
        let is_reachable = self.search.pool.is_open(&successor) || check.is_own_address(&self.endpoint);
        is_reachable.then_some(successor)
    }

    /// If the server was replaced, it may hang, so the search for the primary skips it. The dial needs
    /// no pause, because the question had one.
    pub(super) fn on_other_view(&mut self, now_ns: u64, from: &Endpoint, view: Option<ViewSummary>, is_serving: bool) {
        let is_awaited = self.search.pool.on_answer(now_ns, from);
        let (true, Some(Connection { view_check, .. })) = (is_awaited, &mut self.connection) else { return };
        self.search.pool.end_visit();
        let Some(primary) = view_check.on_other_view(view, is_serving) else { return };
        if let Some(own) = view_check.own_address() {
            self.search.route.avoid(own);
        }
        let answer = "it does not answer, and another member has become the primary";
        self.depart(now_ns, Departure { hint: Some(primary), ..Departure::elsewhere(answer) }, Duration::ZERO);
    }

    /// Dials the successor if the client needs a spare connection to it, and its random delay is over. `is_slow` says
    /// whether recent renewals were slow.
    pub(super) fn open_spare_if_due(&mut self, now_ns: u64, is_slow: bool) {
        let address = self.connection.as_ref().and_then(|connection| connection.view_check.successor());
        let missing = address.and_then(|address| address.parse().ok()).filter(|it| !self.search.pool.has(it));
        if self.pacing.opens_spare(now_ns, missing.is_none(), is_slow)
            && let Some(successor) = missing
        {
            self.search.pool.dial(now_ns, &successor, self.search.timeouts());
        }
    }

    // ----- the search

    /// Begins a search while the connection stays open. Its dials need no pause, because the clients notice a
    /// silence at different times, depending on their last renewal.
    fn on_silence(&mut self, now_ns: u64) {
        self.search.begin(now_ns, Duration::ZERO);
        self.search.pool.race(now_ns, &self.endpoint, self.search.timeouts());
        self.search_beyond_server(now_ns, Departure::elsewhere("it does not answer"));
    }

    /// Something has arrived on the connection. If that was silent, the search ends.
    pub(super) fn on_heard(&mut self, now_ns: u64) {
        let Some(connection) = &mut self.connection else { return };
        connection.heard_ns = now_ns;
        if self.search.is_running() {
            self.end_search();
            self.search.route.on_success();
            self.search.pool.close(&self.endpoint);
            self.attach_again();
        }
    }

    /// The search may have attached the sessions to another connection, and notices may have gone there (L11, L16).
    fn attach_again(&mut self) {
        let Some(connection) = &mut self.connection else { return };
        connection.attach_all(self.sessions.ids());
        for Entry { locks, exchange, .. } in self.sessions.all() {
            if let Some(exchange) = exchange {
                exchange.wait_check.on_notices_lost(&locks.outbox().queued);
            }
        }
    }

    /// Leaves the server, and searches for the primary. The dials of a new search wait for a part of `spread`.
    pub(super) fn depart(&mut self, now_ns: u64, departure: Departure, spread: Duration) {
        self.update_pace();
        self.search.begin(now_ns, spread);
        self.search_beyond_server(now_ns, departure);
        self.disconnect();
    }

    fn search_beyond_server(&mut self, now_ns: u64, Departure { answer, hint }: Departure) {
        // If the server has named no primary, its successor is the best guess.
        let hint = hint.or_else(|| self.successor().as_ref().map(Endpoint::to_string));
        self.search.on_failure(now_ns, Tried::new(self.endpoint.clone(), answer), hint.as_deref());
        if let Some(connection) = &mut self.connection {
            connection.view_check.stop();
        }
    }

    fn end_search(&mut self) {
        self.search.end();
        self.offered.clear();
    }

    /// Closes the connection and ends the exchanges of all sessions. The next connection sends their unanswered
    /// requests again.
    fn disconnect(&mut self) {
        if self.connection.take().is_none() {
            return;
        }
        self.pacing.on_departure();
        self.effects.push(ClerkEffect::Disconnect);
        for Entry { locks, exchange, .. } in self.sessions.all() {
            if exchange.take().is_some() {
                locks.outbox().on_disconnected();
            }
        }
    }

    /// The call of the search, which attaches as many sessions as fit into one request.
    fn offer(&mut self, endpoint: Endpoint) -> ClerkEffect {
        let proofs = self.sessions.proofs(self.sessions_to_attach().take(SESSIONS_IN_CALL_MAX));
        self.offered.retain(|(earlier, _)| *earlier != endpoint);
        self.offered.push((endpoint.clone(), proofs.iter().map(|proof| proof.session).collect()));
        ClerkEffect::AttachAt(endpoint, proofs)
    }

    fn sessions_to_attach(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.ids().take(if mutant::is(Mutant::AttachesOne) { 1 } else { usize::MAX })
    }

    /// Takes in the answer to an offer. If the server has accepted it, the sessions move to that connection.
    pub(super) fn on_attached_at(
        &mut self,
        now: Clocks,
        endpoint: Endpoint,
        answer: Result<Vec<bool>, Refusal>,
    ) -> Result<(), Departure> {
        let now_ns = now.boot_ns;
        if !self.search.pool.on_answer(now_ns, &endpoint) {
            // This is the offer of an earlier search. If it has succeeded, it has taken the notices with it.
            if answer.is_ok() && !self.search.is_running() {
                self.search.pool.close(&endpoint);
                self.attach_again();
            }
            return Ok(());
        }
        match answer {
            Ok(live) => {
                self.adopt(now_ns, endpoint);
                return self.on_attached(now, live);
            }
            Err(busy @ Refusal::Busy(_)) => self.search.on_postponed(now_ns, &endpoint, busy.to_string()),
            Err(refusal) => {
                let Departure { answer, hint } = refusal.into();
                self.search.on_refusal(now_ns, &endpoint, answer, hint.as_deref());
            }
        }
        Ok(())
    }

    /// Makes this connection of the pool that of the sessions. Those that were not offered are attached next (L30).
    fn adopt(&mut self, now_ns: u64, endpoint: Endpoint) {
        let offered = self.offered.extract_if(.., |(to, _)| *to == endpoint).flat_map(|(_, ids)| ids).collect();
        self.disconnect();
        self.end_search();
        self.search.pool.take(&endpoint);
        self.pass_on_pool_effects();
        self.effects.push(ClerkEffect::Adopt(endpoint.clone()));

        self.endpoint = endpoint;
        let sessions = self.sessions_to_attach().collect();
        let mut connection = Connection::new(now_ns, sessions, self.known_server(), &self.pacing, self.spread());
        connection.on_attach_sent(offered, now_ns);
        self.connection = Some(connection);
    }

    /// The server's member id and the last view, if that view lists the server's address.
    fn known_server(&self) -> Option<(u64, ViewSummary)> {
        let view = self.view.as_ref()?;
        let listed = view.members.iter().find(|listed| listed.address.parse().ok().as_ref() == Some(&self.endpoint))?;
        Some((listed.id, view.clone()))
    }

    /// A connection to another cluster is open. The sessions and the view of the former cluster mean nothing there.
    pub(super) fn on_cluster_replaced(&mut self, now_ns: u64, endpoint: &Endpoint) {
        for entry in self.sessions.all() {
            entry.locks.end(Stage::Lost);
        }
        self.view = None;
        if self.connection.is_some() {
            self.depart(now_ns, Departure::elsewhere("another cluster has replaced its own"), Duration::ZERO);
        }
        self.search.on_event(now_ns, endpoint, PoolEvent::Welcomed);
    }

    /// While the client has no server, each new lock name that a user wants adds an entry to the cache.
    fn sweep_full_caches(&mut self) {
        for Entry { locks, .. } in self.sessions.all() {
            if locks.table().is_full() {
                locks.table().sweep();
            }
        }
    }
}
