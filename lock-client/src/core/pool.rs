//! The connections that carry no session, at most one per address, and the dials that open them.
//!
//! An *errand* makes one kind of call, such as an attach, at one address after another. It *visits* each address for a
//! short time. The *attempt* that a visit begins continues afterwards, and its answer counts whenever it comes.
//!
//! # Invariants (L32)
//!
//! - **A late answer never closes a connection**, because a new handshake would only add to the load of a slow member.
//!   A firewall may have dropped the connection, though, so a second one *races* it.
//! - **An address has at most one connection, one dial and one unanswered call.**

use std::time::Duration;

use wire::Endpoint;
use wire::route::{Cause, Tried};

use crate::core::session::nanoseconds;

/// What the shell has to do with the connections that carry no session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PoolEffect {
    /// Dial this address. The new connection replaces the pool's old one, whose call is dropped.
    Dial {
        /// The address.
        endpoint: Endpoint,
        /// Timeout of the TCP connect.
        timeout: Duration,
        /// Longest wait for the welcome.
        limit: Duration,
    },
    /// Abandon the dial of this address.
    StopDial(Endpoint),
    /// Close the connection to this address, and drop its call.
    Close(Endpoint),
    /// Report that the client is searching for the primary, and what this server has done.
    Report(Tried),
}

/// What has happened to a dial or a connection of the pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PoolEvent {
    /// The dial has succeeded.
    Welcomed,
    /// The dial has failed for this reason.
    DialFailed(String, Cause),
    /// The connection has ended for this reason.
    Ended(String),
}

/// The times that an errand follows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// Length of a visit that dials. The welcome starts this time again.
    pub(crate) timeout: Duration,
    /// Additional time for the answer on an open connection.
    pub(crate) extra: Duration,
    /// Longest wait for a welcome.
    pub(crate) welcome: Duration,
    /// Time without an answer after which a second connection races the first.
    pub(crate) silence: Duration,
    /// Whether a member that has spoken during this errand counts as slow rather than silent, and gets as long for
    /// its answer as for a welcome.
    pub(crate) waits_for_slow_member: bool,
}

/// The pool. All times in its fields are boot times, ns.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    peers: Vec<Peer>,
    visit: Option<Visit>,
    pub(crate) effects: Vec<PoolEffect>,
}

/// What the pool has for one address.
#[derive(Debug)]
struct Peer {
    endpoint: Endpoint,
    socket: Option<Socket>,
    dial: Option<Dial>,
    attempt: Option<Attempt>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    /// It waits for a connection, or for the answer to the call of an earlier errand.
    Waiting,
    Called,
}

#[derive(Debug, Default)]
struct Socket {
    /// When the unanswered call was sent.
    call_ns: Option<u64>,
    /// Whether the member has sent a welcome or an answer during this errand.
    has_spoken: bool,
    /// When the member first refused a call of this errand.
    refused_ns: Option<u64>,
}

#[derive(Debug)]
struct Dial {
    began_ns: u64,
    is_race: bool,
}

#[derive(Debug)]
struct Visit {
    endpoint: Endpoint,
    timeouts: Timeouts,
    has_begun: bool,
    /// When it begins, and after that, when it ends.
    next_ns: u64,
}

impl Pool {
    /// Plans the next visit, which replaces the current one.
    pub(crate) fn plan_visit(&mut self, endpoint: Endpoint, from_ns: u64, timeouts: Timeouts) {
        self.visit = Some(Visit { endpoint, timeouts, has_begun: false, next_ns: from_ns });
    }

    /// Begins the planned visit no later than this boot time, ns.
    pub(crate) fn hurry(&mut self, latest_ns: u64) {
        if let Some(visit) = self.visit.as_mut().filter(|visit| !visit.has_begun) {
            visit.next_ns = visit.next_ns.min(latest_ns);
        }
    }

    /// Boot time at which the visit begins or ends, ns.
    pub(crate) fn next_ns(&self) -> Option<u64> {
        self.visit.as_ref().map(|visit| visit.next_ns)
    }

    /// The address of the visit, if that has begun.
    pub(crate) fn visited(&self) -> Option<&Endpoint> {
        self.visit.as_ref().filter(|visit| visit.has_begun).map(|visit| &visit.endpoint)
    }

    /// Ends the visit if its time is over, and returns its address and timeout. The attempt continues.
    pub(crate) fn take_overdue(&mut self, now_ns: u64) -> Option<(Endpoint, Duration)> {
        let visit = self.visit.take_if(|visit| visit.has_begun && now_ns >= visit.next_ns)?;
        Some((visit.endpoint, visit.timeouts.timeout))
    }

    /// Ends the visit, because its attempt has ended.
    pub(crate) fn end_visit(&mut self) {
        self.visit = None;
    }

    /// Begins the visit if it is due, and returns the addresses at which the caller must now make the errand's call.
    pub(crate) fn calls(&mut self, now_ns: u64) -> Vec<Endpoint> {
        if let Some(mut visit) = self.visit.take_if(|visit| !visit.has_begun && now_ns >= visit.next_ns) {
            let length = self.begin_attempt(now_ns, &visit.endpoint, visit.timeouts);
            (visit.has_begun, visit.next_ns) = (true, now_ns.saturating_add(nanoseconds(length)));
            self.visit = Some(visit);
        }
        self.peers.retain(|peer| peer.socket.is_some() || peer.dial.is_some());

        let mut calls = Vec::new();
        for peer in &mut self.peers {
            if peer.attempt == Some(Attempt::Waiting)
                && let Some(socket) = &mut peer.socket
                && socket.call_ns.is_none()
            {
                (socket.call_ns, peer.attempt) = (Some(now_ns), Some(Attempt::Called));
                calls.push(peer.endpoint.clone());
            }
        }
        calls
    }

    /// Begins an attempt unless one is under way, and dials if it needs that. Returns the length of the visit.
    fn begin_attempt(&mut self, now_ns: u64, endpoint: &Endpoint, timeouts: Timeouts) -> Duration {
        // If the whole cluster is paused, a further race would find out nothing that the current one does not.
        let mut races = self.peers.iter().flat_map(|peer| &peer.dial).filter(|dial| dial.is_race);
        let may_race = races.all(|race| now_ns.saturating_sub(race.began_ns) >= nanoseconds(timeouts.silence));

        let peer = self.peer(endpoint);
        peer.attempt.get_or_insert(Attempt::Waiting);
        match &peer.socket {
            None => self.dial(now_ns, endpoint, timeouts),
            Some(socket) if may_race && socket.is_silent(now_ns, timeouts) => self.race(now_ns, endpoint, timeouts),
            Some(_) => return timeouts.timeout + timeouts.extra,
        }
        timeouts.timeout
    }

    /// Dials this address, unless a dial is under way.
    pub(crate) fn dial(&mut self, now_ns: u64, endpoint: &Endpoint, timeouts: Timeouts) {
        self.start_dial(endpoint, Dial { began_ns: now_ns, is_race: false }, timeouts);
    }

    /// Begins an attempt on a second connection to this address, whose first one is silent.
    pub(crate) fn race(&mut self, now_ns: u64, endpoint: &Endpoint, timeouts: Timeouts) {
        self.peer(endpoint).attempt.get_or_insert(Attempt::Waiting);
        self.start_dial(endpoint, Dial { began_ns: now_ns, is_race: true }, timeouts);
    }

    fn start_dial(&mut self, endpoint: &Endpoint, dial: Dial, Timeouts { timeout, welcome, .. }: Timeouts) {
        let peer = self.peer(endpoint);
        if peer.dial.is_none() {
            peer.dial = Some(dial);
            self.effects.push(PoolEffect::Dial { endpoint: endpoint.clone(), timeout, limit: welcome.max(timeout) });
        }
    }

    /// Takes in the event. Returns the reason if it has ended an attempt.
    pub(crate) fn on_event(&mut self, now_ns: u64, endpoint: &Endpoint, event: PoolEvent) -> Option<Tried> {
        let peer = self.peer(endpoint);
        let is_new_connection_needed = !matches!(event, PoolEvent::DialFailed(..));
        if is_new_connection_needed && peer.attempt.is_some() {
            // The call is lost with the old connection, and is repeated on the next one.
            peer.attempt = Some(Attempt::Waiting);
        }
        let reason = match event {
            PoolEvent::Welcomed => {
                (peer.dial, peer.socket) = (None, Some(Socket { has_spoken: true, ..Socket::default() }));
                self.extend_visit(now_ns, endpoint);
                return None;
            }
            PoolEvent::DialFailed(answer, cause) => {
                peer.dial = None;
                Tried { endpoint: endpoint.clone(), answer, cause }
            }
            PoolEvent::Ended(reason) => {
                peer.socket = None;
                Tried::new(endpoint.clone(), reason)
            }
        };
        let can_continue = peer.socket.is_some() || peer.dial.is_some();
        if can_continue { None } else { peer.attempt.take().map(|_| reason) }
    }

    /// Gives a member that has just spoken the full time for its next answer.
    fn extend_visit(&mut self, now_ns: u64, endpoint: &Endpoint) {
        if let Some(visit) = self.visit.as_mut().filter(|visit| visit.has_begun && visit.endpoint == *endpoint) {
            visit.next_ns = now_ns.saturating_add(nanoseconds(visit.timeouts.timeout + visit.timeouts.extra));
        }
    }

    /// The call on this connection was answered. Returns whether it belongs to this errand, whose attempt then ends.
    pub(crate) fn on_answer(&mut self, now_ns: u64, endpoint: &Endpoint) -> bool {
        // The connection has won any race.
        self.stop_dial(endpoint);
        self.extend_visit(now_ns, endpoint);
        let peer = self.peer(endpoint);
        if let Some(socket) = &mut peer.socket {
            (socket.call_ns, socket.has_spoken) = (None, true);
        }
        peer.attempt.take_if(|attempt| *attempt == Attempt::Called).is_some()
    }

    /// The answer was a refusal. Returns for how long this connection has been bringing refusals.
    pub(crate) fn on_refusal(&mut self, now_ns: u64, endpoint: &Endpoint) -> Duration {
        let socket = self.peer(endpoint).socket.as_mut();
        let since_ns = socket.map_or(now_ns, |socket| *socket.refused_ns.get_or_insert(now_ns));
        Duration::from_nanos(now_ns.saturating_sub(since_ns))
    }

    /// Ends the visit and all attempts. Their dials and calls continue, for a later errand.
    pub(crate) fn end_errand(&mut self) {
        self.visit = None;
        for peer in &mut self.peers {
            peer.attempt = None;
            if let Some(socket) = &mut peer.socket {
                (socket.has_spoken, socket.refused_ns) = (false, None);
            }
        }
    }

    /// Abandons all dials.
    pub(crate) fn stop_dials(&mut self) {
        for peer in &mut self.peers {
            if peer.dial.take().is_some() {
                self.effects.push(PoolEffect::StopDial(peer.endpoint.clone()));
            }
        }
    }

    fn stop_dial(&mut self, endpoint: &Endpoint) {
        if self.peer(endpoint).dial.take().is_some() {
            self.effects.push(PoolEffect::StopDial(endpoint.clone()));
        }
    }

    /// Closes the connection to this address, if there is one. An attempt that waits for it dials at its next visit.
    pub(crate) fn close(&mut self, endpoint: &Endpoint) {
        if self.peer(endpoint).socket.take().is_some() {
            self.effects.push(PoolEffect::Close(endpoint.clone()));
        }
    }

    /// Forgets the connection to this address, which now carries the sessions.
    pub(crate) fn take(&mut self, endpoint: &Endpoint) {
        self.peer(endpoint).socket = None;
    }

    /// Whether this address has a connection or a dial.
    pub(crate) fn has(&self, endpoint: &Endpoint) -> bool {
        self.peers.iter().any(|peer| peer.endpoint == *endpoint && (peer.socket.is_some() || peer.dial.is_some()))
    }

    /// Whether this address has a connection.
    pub(crate) fn is_open(&self, endpoint: &Endpoint) -> bool {
        self.peers.iter().any(|peer| peer.endpoint == *endpoint && peer.socket.is_some())
    }

    /// Whether any dial is under way.
    pub(crate) fn is_dialling(&self) -> bool {
        self.peers.iter().any(|peer| peer.dial.is_some())
    }

    /// The address of the oldest connection that is free for a call.
    pub(crate) fn first_free(&self) -> Option<&Endpoint> {
        let is_free = |peer: &&Peer| peer.socket.as_ref().is_some_and(|socket| socket.call_ns.is_none());
        self.peers.iter().find(is_free).map(|peer| &peer.endpoint)
    }

    fn peer(&mut self, endpoint: &Endpoint) -> &mut Peer {
        let index = self.peers.iter().position(|peer| peer.endpoint == *endpoint).unwrap_or_else(|| {
            self.peers.push(Peer { endpoint: endpoint.clone(), socket: None, dial: None, attempt: None });
            self.peers.len() - 1
        });
        &mut self.peers[index]
    }
}

impl Socket {
    fn is_silent(&self, now_ns: u64, timeouts: Timeouts) -> bool {
        let is_slow = self.has_spoken && timeouts.waits_for_slow_member;
        let limit = if is_slow { timeouts.silence.max(timeouts.welcome) } else { timeouts.silence };
        self.call_ns.is_some_and(|call_ns| now_ns.saturating_sub(call_ns) >= nanoseconds(limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const TIMEOUTS: Timeouts = Timeouts {
        timeout: Duration::from_secs(1),
        extra: Duration::ZERO,
        welcome: Duration::from_secs(7),
        silence: Duration::from_secs(3),
        waits_for_slow_member: true,
    };

    fn at(port: u16) -> Endpoint {
        Endpoint::Tcp(format!("h:{port}"))
    }

    /// Visits an address at this second, and returns the number of dials and of calls.
    fn visit(pool: &mut Pool, second: u64, port: u16) -> (usize, usize) {
        pool.plan_visit(at(port), second * SECOND, TIMEOUTS);
        let calls = pool.calls(second * SECOND).len();
        (pool.effects.drain(..).filter(|effect| matches!(effect, PoolEffect::Dial { .. })).count(), calls)
    }

    /// A pool with two connections from an earlier errand, each with a call of second 0.
    fn with_two_calls() -> Pool {
        let mut pool = Pool::default();
        for port in [1, 2] {
            pool.on_event(0, &at(port), PoolEvent::Welcomed);
        }
        pool.end_errand();
        assert_eq!([visit(&mut pool, 0, 1), visit(&mut pool, 0, 2)], [(0, 1); 2]);
        pool
    }

    #[test]
    fn l32_an_attempt_outlasts_its_visit_and_is_never_doubled() {
        let mut pool = Pool::default();
        assert_eq!(visit(&mut pool, 0, 1), (1, 0));
        assert_eq!(pool.take_overdue(SECOND), Some((at(1), TIMEOUTS.timeout)));
        assert_eq!([visit(&mut pool, 1, 1), visit(&mut pool, 2, 2)], [(0, 0), (1, 0)]);
        pool.on_event(2 * SECOND, &at(1), PoolEvent::Welcomed);
        assert_eq!(pool.calls(2 * SECOND), [at(1)]);
        assert_eq!(visit(&mut pool, 8, 1), (0, 0), "a member that has spoken gets as long as for a welcome");
        assert!(pool.on_answer(8 * SECOND, &at(1)));
    }

    #[test]
    fn l32_a_welcome_behind_a_load_balancer_does_not_delay_the_race() {
        let mut pool = Pool::default();
        pool.on_event(0, &at(1), PoolEvent::Welcomed);
        assert_eq!(visit(&mut pool, 0, 1), (0, 1));
        pool.plan_visit(at(1), 3 * SECOND, Timeouts { waits_for_slow_member: false, ..TIMEOUTS });
        pool.calls(3 * SECOND);
        assert!(pool.is_dialling());
    }

    #[test]
    fn l32_silent_connections_are_raced_one_at_a_time() {
        let mut pool = with_two_calls();
        assert_eq!([visit(&mut pool, 2, 1), visit(&mut pool, 3, 1)], [(0, 0), (1, 0)]);
        assert_eq!([visit(&mut pool, 5, 2), visit(&mut pool, 6, 2)], [(0, 0), (1, 0)]);

        assert!(pool.on_answer(6 * SECOND, &at(1)));
        assert_eq!(pool.effects, [PoolEffect::StopDial(at(1))], "the first connection has won");
        pool.on_event(6 * SECOND, &at(2), PoolEvent::Welcomed);
        assert_eq!(pool.calls(6 * SECOND), [at(2)], "the second one has won, and gets the call");
    }

    #[test]
    fn an_attempt_fails_only_when_both_connections_of_a_race_have_failed() {
        let failures = [PoolEvent::DialFailed("refused".into(), Cause::Other), PoolEvent::Ended("reset".into())];
        for (first, last) in [(0, 1), (1, 0)] {
            let mut pool = with_two_calls();
            visit(&mut pool, 3, 1);
            assert_eq!(pool.on_event(3 * SECOND, &at(1), failures[first].clone()), None);
            assert!(pool.on_event(3 * SECOND, &at(1), failures[last].clone()).is_some());
        }
    }

    #[test]
    fn the_answer_to_an_earlier_errand_only_frees_its_connection() {
        let mut pool = with_two_calls();
        pool.end_errand();
        assert_eq!(visit(&mut pool, 1, 1), (0, 0));
        assert!(!pool.on_answer(SECOND, &at(1)));
        assert_eq!(pool.calls(SECOND), [at(1)]);
        assert_eq!(pool.on_event(SECOND, &at(2), PoolEvent::Ended("reset".into())), None);
    }
}
