//! How a client with one connection at a time finds the primary: which server to try next, after what pause, and how
//! long to wait for it. The lock client only shares the timeouts and the [`Failures`].
//!
//! **Hints.** A server that is not the primary points to the one that it believes is. The client follows at most three
//! hints in a row, since two servers that point to each other would otherwise hide the third.
//!
//! **Pauses.** The first round over all servers has no pauses. Each later round starts with a pause that doubles each
//! time, up to 1 s, so that clients do not overload a recovering service.
//!
//! **Timeouts.** A dead host does not answer a dial, so the client waits at most a fraction of the lease for it, in
//! order to reach the next server in time. After each round of such timeouts, one server gets a longer timeout, which
//! doubles each time. This lets a client succeed on a slow network, and still find the primary within its lease if a
//! minority stays silent after a long outage.
//!
//! Servers that answer but are not the primary do not count as silent. During an election they answer many times in
//! quick succession, so counting them would soon grow the timeouts to the length of the lease, and one dead host could
//! use it all up.

use std::fmt;
use std::time::Duration;

use crate::{DialError, Endpoint};

/// Maximum number of hints to follow in a row before moving on to the next server in the list.
const HINTS_MAX: u32 = 3;
/// Pause after the first round. It doubles with each further round.
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// Maximum pause, which bounds how long a client takes to find a new primary.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Maximum timeout of a first dial. Only silent servers and slow dials increase it.
pub const DIAL_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// Maximum timeout after silent rounds.
const GROWN_TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// A timeout only grows beyond [`DIAL_TIMEOUT_MAX`] while this many dials still fit in the lease. A session would not
/// survive on a slower link.
const MIN_DIALS_PER_LEASE: u32 = 3;
/// Number of dials that fit in one lease. With more servers than this, each dial gets a smaller share of the lease.
const DIALS_PER_LEASE: usize = 5;
/// Maximum number of servers whose last responses are kept for an error message.
const TRIED_MAX: usize = 16;
/// Number of rounds in which every server must be outdated before the search is considered hopeless. One round is not
/// enough, because an address can lead to a different member each time. The pauses of these rounds add up to less than
/// 1 s.
const OUTDATED_ROUNDS: usize = 6;

/// A server's last response during the search for the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tried {
    /// Address of the server.
    pub endpoint: Endpoint,
    /// Its response, or the reason why it could not be queried.
    pub answer: String,
    /// Whether waiting can help, and if not, why.
    pub cause: Cause,
}

impl Tried {
    /// Describes a failure that can be part of an outage.
    pub fn new(endpoint: Endpoint, answer: String) -> Self {
        Tried { endpoint, answer, cause: Cause::Other }
    }
}

/// Why a server did not serve a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// One side rejected the other's certificate, or only one side speaks TLS.
    TlsMismatch,
    /// The server's version is too old for this client.
    Outdated,
    /// The cluster's tokens are lower than those that the client has seen.
    DataLost,
    /// Any other cause, such as a server that is down or is not the primary.
    Other,
}

impl From<&DialError> for Cause {
    fn from(error: &DialError) -> Self {
        match error {
            DialError::Outdated { .. } => Cause::Outdated,
            DialError::Tls(_) => Cause::TlsMismatch,
            error if error.wants_tls() => Cause::TlsMismatch,
            _ => Cause::Other,
        }
    }
}

impl fmt::Display for Tried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.endpoint, self.answer)
    }
}

/// The last failure of each server, for an error message.
#[derive(Debug, Default)]
pub struct Failures {
    latest: Vec<Tried>,
    /// Number of consecutive recent failures with the cause [`Cause::Outdated`].
    outdated_in_a_row: usize,
}

impl Failures {
    /// Records a failure, replacing the previous one for the same server.
    pub fn add(&mut self, tried: Tried) {
        self.outdated_in_a_row = if tried.cause == Cause::Outdated { self.outdated_in_a_row + 1 } else { 0 };
        self.latest.retain(|earlier| earlier.endpoint != tried.endpoint);
        if self.latest.len() >= TRIED_MAX {
            self.latest.remove(0);
        }
        self.latest.push(tried);
    }

    /// The failures, oldest first.
    pub fn latest(&self) -> &[Tried] {
        &self.latest
    }

    /// Whether only outdated members have answered for several rounds over this many servers, so that searching longer
    /// would not help.
    pub fn are_all_outdated(&self, servers: usize) -> bool {
        self.outdated_in_a_row >= OUTDATED_ROUNDS * servers
    }
}

/// Returns the dial timeout for a session with this lease, after `silences` dials to its `servers` have timed out.
/// `least` is the time that a dial needs on this link.
pub fn dial_timeout(lease: Duration, servers: usize, silences: usize, least: Duration) -> Duration {
    // With n servers, every (n + 1)th silent dial gets the long timeout, so each server gets it in turn.
    let is_long = (silences + 1).is_multiple_of(servers + 1);
    let silent_rounds = if is_long { silences / servers.max(1) } else { 0 };
    let dials = u32::try_from(DIALS_PER_LEASE.max(servers + 2)).unwrap_or(u32::MAX);
    let first = (lease / dials).min(DIAL_TIMEOUT_MAX).max(least);
    let longest = (lease / MIN_DIALS_PER_LEASE).clamp(DIAL_TIMEOUT_MAX, GROWN_TIMEOUT_MAX);
    first.saturating_mul(1 << silent_rounds.min(10)).min(longest)
}

/// The search for the primary.
#[derive(Debug)]
pub struct Route {
    endpoints: Vec<Endpoint>,
    next: usize,
    hint: Option<Endpoint>,
    hints_followed: u32,
    /// Number of servers tried since the last success, not counting hinted ones.
    tries_since_success: usize,
    /// Number of dials that have timed out since the last success.
    dial_timeouts: usize,
    failures: Failures,
}

impl Route {
    /// Returns `None` if the list is empty.
    pub fn new(endpoints: Vec<Endpoint>) -> Option<Self> {
        (!endpoints.is_empty()).then_some(Route {
            endpoints,
            next: 0,
            hint: None,
            hints_followed: 0,
            tries_since_success: 0,
            dial_timeouts: 0,
            failures: Failures::default(),
        })
    }

    /// Returns the next server to try and the pause before it, which the caller shortens by a random amount.
    pub fn next_server(&mut self) -> (Endpoint, Duration) {
        // The hint is used up even if the client does not follow it.
        let hint = self.hint.take();
        if let Some(hint) = hint
            && self.hints_followed < HINTS_MAX
        {
            self.hints_followed += 1;
            return (hint, Duration::ZERO);
        }
        self.hints_followed = 0;

        let endpoint = self.endpoints[self.next % self.endpoints.len()].clone();
        let rounds = self.tries_since_success / self.endpoints.len();
        let starts_round = self.tries_since_success.is_multiple_of(self.endpoints.len());
        self.next = (self.next + 1) % self.endpoints.len();
        self.tries_since_success += 1;
        let pause = if starts_round && rounds > 0 {
            // The cap on the exponent only keeps the shift from overflowing.
            PAUSE_MIN.saturating_mul(1 << (rounds - 1).min(10)).min(PAUSE_MAX)
        } else {
            Duration::ZERO
        };
        (endpoint, pause)
    }

    /// Returns the timeout for a dial to the server that [`Route::next_server`] returned last, for
    /// a session with this lease.
    pub fn dial_timeout(&self, lease: Duration) -> Duration {
        dial_timeout(lease, self.endpoints.len(), self.dial_timeouts, Duration::ZERO)
    }

    /// Records that a dial timed out. If the client moves on from the server, it also calls [`Route::on_failure`].
    pub fn on_silence(&mut self) {
        self.dial_timeouts += 1;
    }

    /// Records that a server could not be reached, or answered but is not the primary.
    pub fn on_failure(&mut self, endpoint: &Endpoint, answer: String, hint: Option<&str>) {
        self.on_tried(Tried::new(endpoint.clone(), answer), hint);
    }

    /// Like [`Route::on_failure`], with any cause.
    pub fn on_tried(&mut self, tried: Tried, hint: Option<&str>) {
        // The hint comes from a peer, so it may not be a valid endpoint.
        self.hint = hint.and_then(|hint| hint.parse().ok()).filter(|hint| *hint != tried.endpoint);
        self.failures.add(tried);
    }

    /// Whether only outdated members have answered for several rounds, so that searching longer would not help.
    pub fn finds_only_outdated(&self) -> bool {
        self.failures.are_all_outdated(self.endpoints.len())
    }

    /// Records that a primary served a request.
    pub fn on_success(&mut self) {
        self.tries_since_success = 0;
        self.dial_timeouts = 0;
        self.hints_followed = 0;
        self.failures = Failures::default();
    }

    /// Each server's last response since the last success.
    pub fn tried(&self) -> &[Tried] {
        self.failures.latest()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(ports: &[u16]) -> Route {
        Route::new(ports.iter().map(|port| Endpoint::Tcp(format!("h:{port}"))).collect()).expect("there are some")
    }

    fn names(route: &mut Route, count: usize) -> Vec<String> {
        (0..count).map(|_| route.next_server().0.to_string()).collect()
    }

    #[test]
    fn servers_are_tried_in_turn_without_delay_and_then_with_backoff() {
        let mut route = route(&[1, 2]);
        let pauses: Vec<u128> = (0..8).map(|_| route.next_server().1.as_millis()).collect();
        assert_eq!(pauses, [0, 0, 25, 0, 50, 0, 100, 0]);
        route.on_success();
        assert_eq!(route.next_server().1, Duration::ZERO);
    }

    #[test]
    fn each_dead_host_costs_a_fraction_of_the_lease_that_grows_with_silent_rounds() {
        let mut route = route(&[1, 2]);
        let mut timeouts = |lease_ms: u64, count: usize| -> Vec<u128> {
            let lease = Duration::from_millis(lease_ms);
            let next = |_| {
                route.next_server();
                let timeout = route.dial_timeout(lease).as_millis();
                route.on_silence();
                timeout
            };
            let timeouts = (0..count).map(next).collect();
            route.on_success();
            timeouts
        };
        assert_eq!(timeouts(1_000, 8), [200, 200, 400, 200, 200, 800, 200, 200]);
        assert_eq!(timeouts(15_000, 9), [1_000, 1_000, 2_000, 1_000, 1_000, 4_000, 1_000, 1_000, 5_000]);
        assert_eq!(timeouts(3_600_000, 9)[8], 8_000);
        assert_eq!(timeouts(500, 1), [100]);
        let all_dead: u128 = timeouts(600, 2).iter().sum();
        assert!(all_dead < 600, "every server is asked before the lease ends");
    }

    #[test]
    fn after_a_long_outage_a_silent_minority_costs_at_most_half_of_the_lease() {
        let lease = Duration::from_secs(15);
        for (servers, silences) in [3, 5, 7].into_iter().flat_map(|servers| (0..100).map(move |it| (servers, it))) {
            let mut route = route(&[1, 2, 3, 4, 5, 6, 7][..servers]);
            for _ in 0..silences {
                route.on_silence();
            }
            let spent: Duration = (0..servers / 2).map(|_| (route.dial_timeout(lease), route.on_silence()).0).sum();
            assert!(spent <= lease / 2, "{spent:?} for {servers} servers after {silences} timeouts");
        }
    }

    #[test]
    fn a_slow_link_gets_the_time_that_it_needs_up_to_a_third_of_the_lease() {
        for (least_ms, timeout_ms) in [(2_400, 2_400), (60_000, 5_000), (3, 1_000)] {
            let timeout = dial_timeout(Duration::from_secs(15), 2, 0, Duration::from_millis(least_ms));
            assert_eq!(timeout.as_millis(), timeout_ms);
        }
    }

    #[test]
    fn answers_without_a_primary_do_not_lengthen_the_timeouts_of_dead_hosts() {
        let mut route = route(&[1, 2, 3, 4, 5]);
        let lease = Duration::from_secs(1);
        let mut spent = Duration::ZERO;
        for _ in 0..2 * 5 {
            let (endpoint, _) = route.next_server();
            if ["h:4", "h:5"].contains(&endpoint.to_string().as_str()) {
                spent += route.dial_timeout(lease);
                route.on_silence();
            }
            route.on_failure(&endpoint, "not the primary".into(), None);
        }
        assert!(spent < lease, "two rounds took {spent:?}");
    }

    #[test]
    fn two_servers_that_redirect_to_each_other_do_not_hide_the_third() {
        let mut route = route(&[1, 2, 3]);
        let mut seen = Vec::new();
        for _ in 0..10 {
            let (endpoint, _) = route.next_server();
            let other = if endpoint.to_string() == "h:1" { "h:2" } else { "h:1" };
            seen.push(endpoint.to_string());
            route.on_failure(&endpoint, "not the primary".into(), Some(other));
        }
        assert_eq!(seen[1], "h:2");
        assert!(seen.contains(&"h:3".to_owned()), "{seen:?}");
    }

    #[test]
    fn every_server_in_a_long_list_is_tried_before_the_lease_expires() {
        let mut route = route(&[1, 2, 3, 4, 5, 6]);
        let lease = Duration::from_secs(1);
        let all_dead: Duration = (0..6).map(|_| (route.next_server(), route.dial_timeout(lease)).1).sum();
        assert!(all_dead < lease, "{all_dead:?}");
    }

    #[test]
    fn an_invalid_hint_is_ignored_and_the_last_answer_of_each_server_is_stored() {
        let mut route = route(&[1, 2]);
        let (first, _) = route.next_server();
        route.on_failure(&first, "a".into(), Some("nonsense"));
        route.on_failure(&first, "b".into(), None);
        assert_eq!(names(&mut route, 1), ["h:2"]);
        assert_eq!(route.tried().len(), 1);
        assert_eq!(route.tried()[0].answer, "b");
    }
}
