//! The search for the primary. It is an errand of the [`Pool`], whose call succeeds only at the primary.
//!
//! The [`Route`] chooses the next address, and the search moves on when that address refuses, fails or is late.
//!
//! In a large cluster, the next address of the list would cost a handshake, and thousands of clients would make it at
//! once (L32). So the search first returns to a member that has an open connection. That member may be cut off from the
//! others, but its connection is closed when it has been refusing for as long as a dial may take.

use std::time::Duration;

use wire::route::{Route, Tried};
use wire::{DialError, Endpoint};

use crate::core::clerk::Pause;
use crate::core::exchange::BUSY_PAUSE;
use crate::core::pool::{Pool, PoolEffect, PoolEvent, Timeouts};
use crate::core::session::nanoseconds;
use crate::core::storm::welcome_timeout;

/// Most visits to an open connection in place of the next address, while no member names a primary.
const SPARE_TURNS: u32 = 3;

/// What the times of a search follow from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) lease: Duration,
    /// See [`storm`](crate::core::storm).
    pub(crate) spread: Duration,
    /// Whether the cluster is so large that all clients have a spare connection.
    pub(crate) is_large_cluster: bool,
    /// Time without an answer after which a connection is silent.
    pub(crate) silence: Duration,
    /// Whether the client has a lease to save.
    pub(crate) has_session: bool,
    /// Random number from 0 to 1, which orders this client among the others.
    pub(crate) lot: f64,
}

/// The addresses and connections of a client, and its search among them if one is running.
#[derive(Debug)]
pub(crate) struct Search {
    pub(crate) route: Route,
    pub(crate) pool: Pool,
    pub(crate) pace: Pace,
    progress: Option<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// End of the client's part of the spread, boot time in ns. It delays dials, but not calls on open connections.
    dials_from_ns: u64,
    spare_turns: u32,
    /// Whether a member has named the address of the current visit as the primary.
    follows_hint: bool,
}

impl Search {
    pub(crate) fn new(route: Route, pace: Pace) -> Self {
        Search { route, pool: Pool::default(), pace, progress: None }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.progress.is_some()
    }

    /// The times of the next visit.
    pub(crate) fn timeouts(&self) -> Timeouts {
        let Pace { lease, spread, is_large_cluster, silence, .. } = self.pace;
        // All clients with a spare connection come at once.
        let extra = if is_large_cluster { spread } else { Duration::ZERO };
        let timeout = self.route.dial_timeout(lease) + spread;
        Timeouts { timeout, extra, welcome: welcome_timeout(lease), silence, waits_for_slow_member: true }
    }

    /// Begins a search, unless one is running. Its dials wait for the client's part of `spread`.
    /// Call [`Search::move_on`] or [`Search::on_failure`] next.
    pub(crate) fn begin(&mut self, now_ns: u64, spread: Duration) {
        if self.progress.is_none() {
            self.pool.end_errand();
            let dials_from_ns = now_ns.saturating_add(nanoseconds(spread.mul_f64(self.pace.lot)));
            self.progress = Some(Progress { dials_from_ns, ..Progress::default() });
        }
    }

    /// Ends the search and its dials. The open connections stay in the pool.
    pub(crate) fn end(&mut self) {
        self.progress = None;
        self.pool.end_errand();
        self.pool.stop_dials();
    }

    /// Moves on if the current address is late. Its attempt continues.
    pub(crate) fn on_time(&mut self, now_ns: u64) {
        let Some(progress) = &mut self.progress else { return };
        let Some((endpoint, timeout)) = self.pool.take_overdue(now_ns) else { return };
        // The member that has named this primary can say whether it is slow or replaced.
        let asks_back = std::mem::take(&mut progress.follows_hint);

        self.route.on_silence();
        self.note(Tried::new(endpoint, DialError::Timeout(timeout).to_string()), None);
        if asks_back {
            self.prefer_open_connection();
        }
        self.move_on(now_ns);
    }

    /// Takes in an event of the pool while the search is running.
    pub(crate) fn on_event(&mut self, now_ns: u64, endpoint: &Endpoint, event: PoolEvent) {
        if let Some(tried) = self.pool.on_event(now_ns, endpoint, event) {
            self.on_attempt_ended(now_ns, tried, None);
        }
    }

    /// The member at this address has refused the call. `hint` is the primary that it has named.
    pub(crate) fn on_refusal(&mut self, now_ns: u64, endpoint: &Endpoint, answer: String, hint: Option<&str>) {
        // The next dial of any other address may reach another host, which can be the only way to the primary.
        if self.has_refused_for_long(now_ns, endpoint) || !self.route.is_one_member(endpoint, hint) {
            self.pool.close(endpoint);
        }
        self.on_attempt_ended(now_ns, Tried::new(endpoint.clone(), answer), hint);
    }

    /// The member at this address is probably the primary, but the call must be repeated there after a pause.
    pub(crate) fn on_postponed(&mut self, now_ns: u64, endpoint: &Endpoint, answer: String) {
        if self.has_refused_for_long(now_ns, endpoint) {
            return self.on_refusal(now_ns, endpoint, answer, None);
        }
        self.note(Tried::new(endpoint.clone(), answer), None);
        self.pool.plan_visit(endpoint.clone(), now_ns.saturating_add(nanoseconds(BUSY_PAUSE)), self.timeouts());
    }

    fn has_refused_for_long(&mut self, now_ns: u64, endpoint: &Endpoint) -> bool {
        self.pool.on_refusal(now_ns, endpoint) >= welcome_timeout(self.pace.lease)
    }

    fn on_attempt_ended(&mut self, now_ns: u64, tried: Tried, hint: Option<&str>) {
        // The failure of an earlier attempt does not cut the current visit short.
        if hint.is_some() || self.pool.visited() == Some(&tried.endpoint) {
            self.on_failure(now_ns, tried, hint);
        } else {
            self.note(tried, None);
        }
    }

    /// The client is done with this server for now, and goes to the hint or to the next address.
    pub(crate) fn on_failure(&mut self, now_ns: u64, tried: Tried, hint: Option<&str>) {
        self.note(tried, hint);
        let Some(progress) = &mut self.progress else { return };
        progress.follows_hint = hint.is_some();
        // The successor usually needs only more time.
        if hint.is_none() && progress.spare_turns < SPARE_TURNS {
            progress.spare_turns += 1;
            self.prefer_open_connection();
        }
        self.move_on(now_ns);
    }

    fn note(&mut self, tried: Tried, hint: Option<&str>) {
        self.route.on_tried(tried.clone(), hint);
        self.pool.effects.push(PoolEffect::Report(tried));
    }

    fn prefer_open_connection(&mut self) {
        if self.pace.is_large_cluster
            && let Some(open) = self.pool.first_free()
        {
            self.route.ask_again(open.clone());
        }
    }

    /// Plans the visit of the route's next address.
    pub(crate) fn move_on(&mut self, now_ns: u64) {
        let Some(progress) = &self.progress else { return };
        let (endpoint, pause) = self.route.next_server();
        // The lease in the cluster runs again from the end of an outage, which may be the start of this pause.
        let pause = Pause::new(pause.min(self.pace.lease / 10), Duration::ZERO).at(self.pace.lot);
        let mut from_ns = now_ns.saturating_add(nanoseconds(pause));
        if !self.pool.has(&endpoint) {
            from_ns = from_ns.max(progress.dials_from_ns);
        }
        // Behind a load balancer, a member that hangs after its welcome would block the way to all others.
        let waits_for_slow_member = !self.pace.has_session || self.route.is_one_member(&endpoint, None);
        self.pool.plan_visit(endpoint, from_ns, Timeouts { waits_for_slow_member, ..self.timeouts() });
    }
}
