//! Runs the [search](crate::core::search) for a client that has no session, with a time limit.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;
use wire::DialError;
use wire::route::{Failures, Tried};

use crate::core::addresses::{Addresses, Peer};
use crate::core::pool::{Pool, PoolEffect, PoolEvent, SocketId};
use crate::core::search::{Rejection, Search};
use crate::core::session::nanoseconds;
use crate::error::{ConnectError, list};
use crate::shell::connection::cluster::{Cluster, EarlyOpen};
use crate::shell::connection::dial::{Connected, SLOW_DIAL_TIMEOUT};
use crate::shell::connection::line::Service;
use crate::shell::connection::pool::{SocketEvent, Sockets};

/// If a pause would last beyond the search's deadline, the next round begins this long before the deadline.
const LAST_ROUND_MARGIN: Duration = Duration::from_millis(250);
/// The first dial may extend a shorter search up to this time, so that a short limit need not cover a handshake.
const FIRST_DIAL_ALLOWANCE: Duration = Duration::from_secs(1);

/// A single search. `T` is the answer to its greeting. Dropping it closes its connections.
pub(crate) struct Finder<T> {
    search: Search,
    pool: Pool,
    sockets: Sockets<T>,
    failures: Failures,
    /// The times in `search` are measured from here.
    started: Instant,
    /// The search's time limit.
    limit: Duration,
    /// How long the search had been running when its first welcome arrived.
    first_welcome: Option<Duration>,
    /// What to report for a server that has not answered the greeting.
    no_answer_message: &'static str,
    /// Receives each server's latest answer, for a caller that stops waiting before the search ends.
    pub(crate) answers: Option<watch::Sender<String>>,
}

impl<T: 'static> Finder<T> {
    /// `left` is the primary that the client has lost, if any.
    pub(crate) fn new(
        cluster: &Arc<Cluster>,
        left: Option<Peer>,
        (started, limit): (Instant, Duration),
        unanswered: &'static str,
    ) -> Result<Self, ConnectError> {
        let mut pool = Pool::new(cluster.addresses().ok_or(ConnectError::NoEndpoint)?);
        pool.pace.lot = rand::random();
        Ok(Finder {
            search: Search::begin(&mut pool, 0, 0, left),
            pool,
            sockets: Sockets::new(Arc::clone(cluster)),
            failures: Failures::default(),
            started,
            limit,
            first_welcome: None,
            no_answer_message: unanswered,
            answers: None,
        })
    }

    /// Lets each dial send an open request without waiting for the welcome. The greeting then uses its answer.
    pub(super) fn open_early(&mut self, open: EarlyOpen) {
        self.sockets.early_open = Some(open);
    }

    /// Searches until a server answers the greeting. Pass the verdict to [`Finder::on_rejection`] or
    /// [`Finder::finish`]. Returns an error if the search times out, or if all members are outdated.
    pub(crate) async fn next_answer<Fut>(
        &mut self,
        mut greeting: impl FnMut(Service) -> Fut,
    ) -> Result<(SocketId, T), ConnectError>
    where
        Fut: Future<Output = Result<T, String>> + Send + 'static,
    {
        loop {
            self.carry_out_effects();
            let now_ns = self.now_ns();
            let end_ns = self.end_ns();
            if now_ns >= end_ns || self.failures.are_all_outdated(self.pool.addresses.all().len()) {
                return Err(self.timeout_error());
            }

            let greetings = self.search.act(&mut self.pool, now_ns);
            self.carry_out_effects();
            for socket in greetings {
                self.sockets.greet(socket, &mut greeting);
            }

            let last_round_ns = end_ns.saturating_sub(nanoseconds(LAST_ROUND_MARGIN));
            if now_ns < last_round_ns {
                self.search.cap_pauses(&mut self.pool, last_round_ns);
            }
            let next_ns = self.search.next_ns.unwrap_or(u64::MAX).min(self.end_ns());
            let wait = Duration::from_nanos(next_ns.saturating_sub(now_ns));
            match timeout(wait, poll_fn(|context| self.sockets.poll(context, false))).await {
                Ok((socket, SocketEvent::Event(event))) => self.on_event(socket, event),
                Ok((socket, SocketEvent::Answer(answer))) => {
                    self.pool.on_answer(socket);
                    return Ok((socket, answer));
                }
                Err(_) => {}
            }
        }
    }

    fn on_event(&mut self, socket: SocketId, event: PoolEvent) {
        if matches!(event, PoolEvent::Welcomed { .. }) {
            self.first_welcome.get_or_insert(self.started.elapsed());
        }
        let now_ns = self.now_ns();
        self.search.on_event(&mut self.pool, now_ns, socket, event);
    }

    fn carry_out_effects(&mut self) {
        for mut effect in self.pool.effects.drain(..) {
            match &mut effect {
                // The client does not know the round trip yet, so it cannot tell a slow link from a dead host.
                PoolEffect::Dial { timeout, .. } => *timeout = SLOW_DIAL_TIMEOUT.max(*timeout),
                PoolEffect::Report(tried) => {
                    self.failures.add(tried.clone());
                    if let Some(answers) = &self.answers {
                        answers.send_replace(list(self.failures.latest()));
                    }
                }
                PoolEffect::AskStatus(_) | PoolEffect::OfferDescriptor(_) | PoolEffect::Close(_) => {}
            }
            self.sockets.carry_out(effect);
        }
    }

    fn now_ns(&self) -> u64 {
        nanoseconds(self.started.elapsed())
    }

    fn end_ns(&self) -> u64 {
        let dial_time = match self.first_welcome {
            Some(age) => age,
            None if !self.pool.dials.is_empty() => FIRST_DIAL_ALLOWANCE,
            None => Duration::ZERO,
        };
        nanoseconds(self.limit.max(self.limit.saturating_add(dial_time).min(FIRST_DIAL_ALLOWANCE)))
    }

    /// The error for a search that has timed out. It also lists the servers that the client is still waiting for.
    fn timeout_error(&self) -> ConnectError {
        let no_welcome = DialError::Timeout(self.search.dial_timeout(&self.pool)).to_string();
        let dials = self.pool.dials.iter().map(|dial| (&dial.endpoint, no_welcome.as_str()));
        let calls = self.pool.spares.iter().map(|spare| (&spare.peer.endpoint, self.no_answer_message));
        let mut tried = self.failures.latest().to_vec();
        for (endpoint, answer) in calls.chain(dials) {
            // A server's previous answer is more informative.
            if !tried.iter().any(|earlier| earlier.endpoint == *endpoint) {
                tried.push(Tried::new(endpoint.clone(), answer.to_owned()));
            }
        }
        ConnectError::NoPrimary { waited: self.started.elapsed(), tried }
    }

    /// The connection that has just answered.
    pub(crate) fn connected(&self, socket: SocketId) -> &Connected {
        self.sockets.get(socket).expect("a connection that has answered is open")
    }

    pub(crate) fn on_rejection(&mut self, socket: SocketId, rejection: Rejection) {
        let now_ns = self.now_ns();
        self.search.on_rejection(&mut self.pool, now_ns, socket, rejection);
    }

    /// Finishes the search, because the server that has just answered is the primary. Returns its connection, and
    /// closes all others.
    pub(crate) fn finish(mut self, socket: SocketId) -> (Connected, Addresses) {
        (self.sockets.take(socket).expect("a connection that has answered is open"), self.pool.addresses)
    }
}
