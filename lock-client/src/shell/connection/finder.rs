//! Runs the [search](crate::core::search) of a client that has no session, and limits its time.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;
use wire::route::{Route, Tried};
use wire::{DialError, Endpoint};

use crate::core::pool::{PoolEffect, PoolEvent};
use crate::core::search::{Pace, Search};
use crate::core::session::{DEFAULT_LEASE, nanoseconds};
use crate::core::storm::welcome_timeout;
use crate::error::{ConnectError, list};
use crate::shell::connection::cluster::Cluster;
use crate::shell::connection::dial::{Connected, SLOW_DIAL_TIMEOUT, Server};
use crate::shell::connection::pool::{Happened, Sockets};

/// If a pause would last beyond the end of the search, the next round begins this long before that end.
const LAST_ROUND: Duration = Duration::from_millis(250);
/// The first dial may extend a shorter search up to this time, so that a short limit need not cover a handshake.
const FIRST_DIAL: Duration = Duration::from_secs(1);

/// One search. `T` is the answer to its call. A drop closes its connections.
pub(crate) struct Finder<T> {
    search: Search,
    sockets: Sockets<T>,
    /// The times of `search` count from here.
    started: Instant,
    /// Longest time of the search.
    limit: Duration,
    /// Age of the search at its first welcome.
    first_welcome: Option<Duration>,
    /// The report on a server that has not answered the call.
    unanswered: &'static str,
    /// Gets the last answer of each server, for a caller that stops waiting before the search ends.
    pub(crate) answers: Option<watch::Sender<String>>,
}

impl<T> Finder<T> {
    pub(crate) fn new(
        route: Route,
        cluster: &Arc<Cluster>,
        (started, limit): (Instant, Duration),
        unanswered: &'static str,
    ) -> Self {
        // No lease is at risk yet, so even a client that wants a short one has time for a slow link.
        let (lease, silence) = (DEFAULT_LEASE, welcome_timeout(DEFAULT_LEASE));
        let pace = Pace {
            lease,
            spread: Duration::ZERO,
            is_large_cluster: false,
            silence,
            has_session: false,
            lot: rand::random(),
        };
        let mut search = Search::new(route, pace);
        search.begin(0, Duration::ZERO);
        search.move_on(0);
        Finder {
            search,
            sockets: Sockets::new(Arc::clone(cluster)),
            started,
            limit,
            first_welcome: None,
            unanswered,
            answers: None,
        }
    }

    /// Visits servers until one answers the call. Pass the verdict to [`Finder::on_refusal`], [`Finder::on_postponed`]
    /// or [`Finder::finish`]. Returns an error when the time of the search is over, or all members are outdated.
    pub(crate) async fn next_answer<Fut>(
        &mut self,
        mut call: impl FnMut(Server) -> Fut,
    ) -> Result<(Endpoint, T), ConnectError>
    where
        Fut: Future<Output = Result<T, String>> + Send + 'static,
    {
        loop {
            let now_ns = self.now_ns();
            let end_ns = self.end_ns();
            if now_ns >= end_ns || self.search.route.finds_only_outdated() {
                return Err(self.failure());
            }

            self.search.on_time(now_ns);
            let last_round_ns = end_ns.saturating_sub(nanoseconds(LAST_ROUND));
            if now_ns < last_round_ns {
                self.search.pool.hurry(last_round_ns);
            }
            let calls = self.search.pool.calls(now_ns);
            self.carry_out_effects();
            for endpoint in calls {
                self.sockets.call(&endpoint, &mut call);
            }

            let next_ns = self.search.pool.next_ns().unwrap_or(u64::MAX).min(self.end_ns());
            let wait = Duration::from_nanos(next_ns.saturating_sub(now_ns));
            match timeout(wait, poll_fn(|context| self.sockets.poll(context, false))).await {
                Ok((endpoint, Happened::Event(event))) => {
                    if event == PoolEvent::Welcomed {
                        self.on_welcome(&endpoint);
                    }
                    self.search.on_event(self.now_ns(), &endpoint, event);
                }
                Ok((endpoint, Happened::Answer(answer))) => {
                    self.search.pool.on_answer(self.now_ns(), &endpoint);
                    return Ok((endpoint, answer));
                }
                Err(_) => {}
            }
        }
    }

    fn on_welcome(&mut self, endpoint: &Endpoint) {
        self.first_welcome.get_or_insert(self.started.elapsed());
        // A connection that wins a race repeats the call. If the cluster is slow to commit, that call needs more time.
        if self.search.pool.is_open(endpoint) {
            self.search.pace.silence = self.search.pace.silence.saturating_mul(2);
        }
    }

    fn carry_out_effects(&mut self) {
        for mut effect in self.search.pool.effects.drain(..) {
            match &mut effect {
                // The client does not know the round trip yet, so it cannot tell a slow link from a dead host.
                PoolEffect::Dial { timeout, .. } => *timeout = SLOW_DIAL_TIMEOUT.max(*timeout),
                PoolEffect::Report(_) => {
                    if let Some(answers) = &self.answers {
                        answers.send_replace(list(self.search.route.tried()));
                    }
                }
                PoolEffect::StopDial(_) | PoolEffect::Close(_) => {}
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
            None if self.search.pool.is_dialling() => FIRST_DIAL,
            None => Duration::ZERO,
        };
        nanoseconds(self.limit.max(self.limit.saturating_add(dial_time).min(FIRST_DIAL)))
    }

    /// The error of a search whose time is over. It also names the servers for which the client is still waiting.
    fn failure(&self) -> ConnectError {
        let Search { route, pool, .. } = &self.search;
        let mut tried = route.tried().to_vec();
        // For a visit that was cut short, the server's previous answer says more.
        if let Some(endpoint) = pool.visited()
            && !tried.iter().any(|earlier| earlier.endpoint == *endpoint)
        {
            let answer = if pool.is_open(endpoint) {
                self.unanswered.to_owned()
            } else {
                DialError::Timeout(self.search.timeouts().timeout).to_string()
            };
            tried.push(Tried::new(endpoint.clone(), answer));
        }
        ConnectError::NoPrimary { waited: self.started.elapsed(), tried }
    }

    pub(crate) fn route(&mut self) -> &mut Route {
        &mut self.search.route
    }

    /// The cluster id of the server that has just answered.
    pub(crate) fn cluster_at(&self, endpoint: &Endpoint) -> u128 {
        self.sockets.get(endpoint).expect("a connection that has answered is open").cluster
    }

    /// See [`Search::on_refusal`].
    pub(crate) fn on_refusal(&mut self, endpoint: &Endpoint, answer: String, hint: Option<&str>) {
        self.search.on_refusal(self.now_ns(), endpoint, answer, hint);
    }

    /// See [`Search::on_postponed`].
    pub(crate) fn on_postponed(&mut self, endpoint: &Endpoint, answer: String) {
        self.search.on_postponed(self.now_ns(), endpoint, answer);
    }

    /// The server that has just answered is the primary. Returns its connection, and closes all others.
    pub(crate) fn finish(mut self, endpoint: &Endpoint) -> (Connected, Route) {
        let connected = self.sockets.take(endpoint).expect("a connection that has answered is open");
        self.search.route.on_success();
        self.search.route.on_dialled(connected.dial_time);
        (connected, self.search.route)
    }
}
