//! Moves the sessions from one connection to the next, make-before-break (L32).
//!
//! While the current connection is responsive, the [upkeep](crate::core::upkeep) keeps a spare connection to every
//! other member. Otherwise the clerk [searches](crate::core::search) for the primary, but keeps using its connection
//! until the sessions are attached elsewhere. `docs/internals/client-protocol.md` lists the rules under "Connection
//! rules".
//!
//! # Invariants
//!
//! - **Without a current connection, a search is running.**
//! - **The sessions move only during a search.** An answer to its greeting that arrives later may come from a primary
//!   that was replaced while it was hung.
//! - **A connection that the sessions leave has no calls in flight,** so it delivers no answer from an earlier view
//!   when it carries them again.

use lock_protocol::{Refusal, SESSIONS_IN_CALL_MAX, SessionId};
use wire::route::Tried;

use super::schedule::Entry;
use super::{Clerk, ClerkEffect};
use crate::core::clock::{Clocks, after};
use crate::core::connection::{Connection, Health, Origin};
use crate::core::exchange::Departure;
use crate::core::pool::{PoolEvent, SocketId};
use crate::core::search::{OldConnectionState, Search};
use crate::core::session_events::Stage;
use crate::core::shared_session::{LockTable, SharedSession};
use crate::core::upkeep;

impl<L: SharedSession> Clerk<L> {
    /// Does any work that is due on the spare connections.
    pub(super) fn drive_spare_connections(&mut self, now_ns: u64) {
        if let Some(connection) = &self.connection {
            self.react_to_health(now_ns, connection.health(now_ns, &self.pool.pace));
        }

        let mut greetings = Vec::new();
        if let Some(search) = &mut self.search {
            search.lease_end_ns =
                self.sessions.shortest_lease_session().map_or(0, |shortest| shortest.session().deadline_ns());
            greetings = search.act(&mut self.pool, now_ns);
        } else if let Some(connection) = &mut self.connection {
            self.upkeep.act(&mut self.pool, now_ns, &self.peer, connection);
        }
        self.forward_pool_effects();
        for socket in greetings {
            self.send_greeting(socket);
        }
    }

    /// The boot time at which [`Clerk::drive_spare_connections`] next has work to do, in ns.
    pub(super) fn next_failover_ns(&self) -> Option<u64> {
        let Some(connection) = &self.connection else { return self.search.as_ref()?.next_ns };
        let times_ns = match &self.search {
            None => {
                let upkeep_ns = self.upkeep.next_ns(&self.pool, connection);
                [Some(upkeep_ns), connection.late_at_ns(&self.pool.pace), connection.silence_deadline_ns()]
            }
            Some(search) if search.old_connection_state == OldConnectionState::Late => {
                [search.next_ns, None, connection.silence_deadline_ns()]
            }
            Some(search) => [search.next_ns, None, None],
        };
        times_ns.into_iter().flatten().min()
    }

    fn forward_pool_effects(&mut self) {
        // Only attached sessions sweep on a timer, so a search sweeps at each of its steps.
        if self.connection.is_none() && !self.pool.effects.is_empty() {
            self.sweep_full_caches();
        }
        self.effects.extend(self.pool.effects.drain(..).map(ClerkEffect::Pool));
    }

    pub(super) fn on_pool_event(&mut self, now_ns: u64, socket: SocketId, event: PoolEvent) {
        match &mut self.search {
            Some(search) => search.on_event(&mut self.pool, now_ns, socket, event),
            None => upkeep::on_event(&mut self.pool, now_ns, &self.peer, socket, &event),
        }
    }

    // ----- the start and the end of a search

    fn react_to_health(&mut self, now_ns: u64, health: Health) {
        if health == Health::Responsive {
            return self.end_search();
        }
        let mut search = self.take_search(now_ns);
        search.old_connection_state =
            if health == Health::Late { OldConnectionState::Late } else { OldConnectionState::Silent };
        self.search = Some(search);
        if health == Health::Silent {
            self.report_disconnected("the member is not responding");
        }
    }

    /// The running search, or a new one.
    fn take_search(&mut self, now_ns: u64) -> Search {
        self.upkeep.drop_plan();
        if let Some(search) = self.search.take() {
            return search;
        }
        // The trouble began before the client noticed it, perhaps even on an earlier connection.
        let oldest_call_ns = self.connection.as_ref().and_then(Connection::oldest_call_ns);
        let renewal_due_ns = self.sessions.shortest_lease_session().map(|shortest| shortest.session().renewal_due_ns());
        let trouble_ns = oldest_call_ns.into_iter().chain(renewal_due_ns).fold(now_ns, u64::min);
        Search::begin(&mut self.pool, now_ns, trouble_ns, Some(self.peer.clone()))
    }

    /// Called when the current connection is responsive. Dials to other members continue, because they yield spare
    /// connections.
    fn end_search(&mut self) {
        if self.search.take().is_none() {
            return;
        }
        self.pool.cancel_dials(|dial| dial.endpoint == self.peer.endpoint);
        self.pool.close_member(self.peer.member);
        if self.is_disconnected {
            self.is_disconnected = false;
            self.reattach();
        }
    }

    /// The search may have attached the sessions to another connection, and notices may have gone there (L11, L16).
    fn reattach(&mut self) {
        let Some(connection) = &mut self.connection else { return };
        connection.attach_all(self.sessions.ids());
        for Entry { locks, exchange, .. } in self.sessions.all() {
            if let Some(exchange) = exchange {
                exchange.wait_check.on_notices_lost(&locks.outbox().queued);
            }
        }
    }

    fn report_disconnected(&mut self, answer: &str) {
        if !self.is_disconnected {
            self.is_disconnected = true;
            self.effects.push(ClerkEffect::Searching(Tried::new(self.peer.endpoint.clone(), answer.to_owned())));
        }
    }

    /// Leaves the current connection, and searches for the primary.
    pub(super) fn leave_and_search(&mut self, now_ns: u64, departure: Departure) {
        if self.connection.is_none() {
            return;
        }
        self.report_disconnected(departure.reason());
        let is_sudden = self.search.is_none();
        let mut search = self.take_search(now_ns);
        search.old_connection_state = OldConnectionState::Gone;
        let socket = self.leave_connection().expect("there is a connection");
        match departure {
            // The member may become active again, or report its successor.
            Departure::Rejected(rejection) => {
                self.pool.add(socket, self.peer.clone());
                search.on_rejection(&mut self.pool, now_ns, socket, rejection);
            }
            Departure::Failed(_) => self.pool.close(socket),
        }

        // All of the member's clients notice its failure at the same time. A client whose connection was late has
        // already waited.
        if is_sudden {
            search.delay_dials(after(now_ns, self.pool.pace.own_delay()));
        }
        // Members may accept the sessions and then fail immediately.
        if self.fruitless_moves > 1 {
            let until_ns = after(now_ns, self.pool.pace.retry_pause(self.fruitless_moves));
            search.delay_all(&mut self.pool, until_ns);
        }
        self.search = Some(search);
    }

    /// Ends every session's exchange. The next connection resends their unanswered requests. The caller must add the
    /// returned connection to the pool, or close it.
    fn leave_connection(&mut self) -> Option<SocketId> {
        self.connection.take()?;
        let socket = self.pool.new_socket();
        self.effects.push(ClerkEffect::Leave(socket));
        for Entry { locks, exchange, .. } in self.sessions.all() {
            if exchange.take().is_some() {
                locks.outbox().on_disconnected();
            }
        }
        Some(socket)
    }

    // ----- the move

    /// Sends the greeting, which attaches as many sessions as fit into one request.
    fn send_greeting(&mut self, socket: SocketId) {
        let proofs = self.sessions.proofs(self.sessions.ids().take(SESSIONS_IN_CALL_MAX));
        self.offered_sessions.retain(|earlier, _| self.pool.spare(*earlier).is_some());
        self.offered_sessions.insert(socket, proofs.iter().map(|proof| proof.session).collect());
        self.effects.push(ClerkEffect::AttachAt(socket, proofs));
    }

    /// Handles the answer to an offer. If the member accepted it, the sessions move to that connection.
    pub(super) fn on_attached_at(
        &mut self,
        now: Clocks,
        socket: SocketId,
        answer: Result<Vec<bool>, Refusal>,
    ) -> Result<(), Departure> {
        let (Some(offered), Some(_)) = (self.offered_sessions.remove(&socket), self.pool.on_answer(socket)) else {
            return Ok(());
        };
        let Some(search) = &mut self.search else { return Ok(()) };
        match answer {
            Ok(live) => {
                self.adopt(now.boot_ns, socket, offered);
                self.on_attached(now, live)
            }
            Err(refusal) => {
                search.on_rejection(&mut self.pool, now.boot_ns, socket, refusal.into());
                Ok(())
            }
        }
    }

    /// Makes this spare connection the current one. Sessions that were not offered are attached next (L30).
    fn adopt(&mut self, now_ns: u64, socket: SocketId, offered: Vec<SessionId>) {
        let peer = self.pool.take(socket).expect("a connection that has answered is in the pool").peer;
        self.report_disconnected("the member is not responding, and another member has become the primary");
        if let Some(former) = self.leave_connection() {
            self.pool.add(former, self.peer.clone());
        }
        self.pool.close_member(peer.member);
        self.pool.cancel_dials(|_| true);
        self.forward_pool_effects();
        self.effects.push(ClerkEffect::Adopt(socket));

        self.peer = peer;
        self.search = None;
        self.is_disconnected = false;
        self.fruitless_moves += 1;
        self.upkeep.restart();
        let sessions = self.sessions.ids().collect();
        let mut connection = Connection::new(now_ns, sessions, Origin::Reconnect, &self.pool.pace);
        connection.on_attach_sent(offered, now_ns);
        self.connection = Some(connection);
    }

    /// Handles a dial that reached a different cluster, where the previous cluster's sessions and members mean nothing.
    pub(super) fn on_cluster_replaced(&mut self, now_ns: u64, socket: SocketId, welcome: PoolEvent) {
        for entry in self.sessions.all() {
            entry.locks.end(Stage::Lost);
        }
        self.leave_and_search(now_ns, Departure::failed("the member's cluster was replaced"));
        self.pool.close_spares(|_| true);
        self.pool.addresses.members.clear();
        self.search = Some(Search::begin(&mut self.pool, now_ns, now_ns, None));
        self.on_pool_event(now_ns, socket, welcome);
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
