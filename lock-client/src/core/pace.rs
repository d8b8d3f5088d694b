//! The timings for the connection rules (L32). `spec/pacing.txt` contains the traces that all three clients follow.
//!
//! With each renewal, the primary announces a *spread*: the time that another member would need to take over all its
//! connections. Most timings in this file grow with it. A *welcome* is a member's first message on a new connection.

use std::time::Duration;

use lock_protocol::tick_interval;
use wire::route::DIAL_TIMEOUT_MAX;

use crate::core::connection::Origin;
use crate::core::session::{DEFAULT_LEASE, SILENCE_MAX, Session};

/// The spread is at most the shortest lease divided by this number.
const SPREAD_LEASE_DIVISOR: u32 = 5;
/// The age at which a session opens its spare connections, unless a fifth of its lease is shorter.
const FIRST_UPKEEP_MAX: Duration = Duration::from_secs(3);
/// The same after a reconnect, when the members are busy and list a failed primary as in sync for another 10 s.
const UPKEEP_AFTER_RECONNECT: Duration = Duration::from_secs(15);
/// Spare connections are opened after a further random delay of at most this multiple of the announced spread.
const SPARE_DELAY_FACTOR: f64 = 8.0;
/// The interval between status calls on all connections. It is shorter than typical load balancer idle timeouts.
pub(crate) const UPKEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum pause between attempts to open the missing spare connections.
const FILL_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The number of dials per missing member in the first attempt, if the addresses may lead to any member.
const BLIND_DIALS_MAX: usize = 8;
/// While the lease is valid, a search dials a possible load balancer at least this many times per lease.
const MIN_REDIALS_PER_LEASE: u32 = 15;
/// How long to wait for a welcome, unless half the lease is shorter. A firewall may have dropped the connection.
const WELCOME_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The time allowed for an answer that may arrive late. A quiet cluster needs less than this to replace a silent
/// primary.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum extra wait before an answer counts as late, not counting the spread.
const SEARCH_DELAY_MAX: Duration = Duration::from_millis(100);
/// The pause before a search retries. It doubles each time.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(25);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The minimum time without an answer before a client that is waiting or caching sends a probe.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The number of connections for which a primary announces a spread of 1 ms. It must match the server's constant in
/// `lock-server/src/shell/edge/limits/seats.rs`.
const CONNECTIONS_PER_MS: u32 = 6;
/// Like [`CONNECTIONS_PER_MS`], for TLS connections.
const TLS_CONNECTIONS_PER_MS: u32 = 2;

/// The inputs from which a client's timings are derived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// The shortest lease among the sessions.
    pub(crate) lease: Duration,
    /// A random number from 0 to 1, which determines this client's place among the others.
    pub(crate) lot: f64,
    pub(crate) has_tls: bool,
    /// See [`lock_protocol::Load::spread_ms`]. It shrinks slowly, because a new primary has few connections at first.
    announced_spread: Duration,
}

impl Default for Pace {
    /// Without a session, no lease is at risk, so even a client that wants a short lease has time for a slow link.
    fn default() -> Self {
        Pace { lease: DEFAULT_LEASE, lot: 0.0, has_tls: false, announced_spread: Duration::ZERO }
    }
}

impl Pace {
    /// Records the spread that a renewal announced.
    pub(crate) fn on_renewed(&mut self, spread: Duration) {
        self.announced_spread = spread.max(self.announced_spread / 4 * 3);
    }

    pub(crate) fn spread(&self) -> Duration {
        self.announced_spread.min(self.lease / SPREAD_LEASE_DIVISOR)
    }

    /// This client's share of the spread.
    pub(crate) fn own_delay(&self) -> Duration {
        self.spread().mul_f64(self.lot)
    }

    /// The age of the current connection at which the client opens its spare ones. A short job has finished by then.
    pub(crate) fn first_upkeep(&self, origin: Origin) -> Duration {
        let least = match origin {
            Origin::Open => (self.lease / 5).min(FIRST_UPKEEP_MAX),
            Origin::Reconnect => UPKEEP_AFTER_RECONNECT,
        };
        least + self.announced_spread.mul_f64(SPARE_DELAY_FACTOR * self.lot)
    }

    /// All clients of a hung member notice it at the same time, so each waits for a different delay.
    pub(crate) fn search_delay(&self) -> Duration {
        self.jitter(SEARCH_DELAY_MAX)
    }

    /// The pause after this many rejections or rounds. A session must find the primary within its lease.
    pub(crate) fn retry_pause(&self, count: u32) -> Duration {
        self.jitter(doubled(RETRY_PAUSE_MIN, count.saturating_sub(1)).min(RETRY_PAUSE_MAX).min(self.lease / 10))
    }

    /// A value between half the pause and the whole pause plus the spread.
    fn jitter(&self, pause: Duration) -> Duration {
        pause / 2 + (pause / 2 + self.spread()).mul_f64(self.lot)
    }

    /// How long a connection can postpone dials while a lease is at risk. Any less, and clients would dial a new
    /// primary that is merely short of CPU time. Any more, and too little of the lease would be left to replace a lost
    /// connection.
    pub(crate) fn dial_postponement(&self) -> Duration {
        (self.lease / 5).min(SILENCE_MAX) + self.spread()
    }

    /// The interval between dials to a possible load balancer. It can pick a hung member several times in a row, so
    /// many dials must fit into the rest of the lease, even if the spread is long.
    pub(crate) fn redial_interval(&self) -> Duration {
        (self.lease / MIN_REDIALS_PER_LEASE).min(DIAL_TIMEOUT_MAX)
    }

    /// How long a dial that has connected is kept going while the client tries other members.
    pub(crate) fn welcome_timeout(&self) -> Duration {
        (self.lease / 2).min(WELCOME_TIMEOUT_MAX)
    }

    /// How long after a reconnect the members are busy with all the reconnecting clients.
    pub(crate) fn reconnect_storm_duration(&self) -> Duration {
        LATE_ANSWER_TIMEOUT + 2 * self.spread()
    }

    /// The time without an answer before a probe: 1 ms for each of the primary's connections, and at least
    /// [`PROBE_INTERVAL_MIN`]. The primary therefore gets at most about 1,000 probes per second, however many clients
    /// it has.
    pub(crate) fn probe_interval(&self) -> Duration {
        // The protocol does not carry the number of connections. The primary divides it by this rate to get the spread
        // in ms, so multiplying recovers it. For example, 6,000 connections give a spread of 1 s and a result of 6 s.
        let connections_per_ms = if self.has_tls { TLS_CONNECTIONS_PER_MS } else { CONNECTIONS_PER_MS };
        let one_ms_per_connection = self.announced_spread * connections_per_ms;
        one_ms_per_connection.max(PROBE_INTERVAL_MIN)
    }

    /// How long until the answer to a status call is due.
    pub(crate) fn status_slack(&self) -> Duration {
        self.probe_interval().saturating_sub(PROBE_INTERVAL_MIN)
    }
}

/// How long until the answer to a keep-alive is due. The primary holds it back until its next tick.
pub(crate) fn renewal_due(session: &Session, spread: Duration) -> Duration {
    session.timeout(tick_interval(session.lease()) + LATE_ANSWER_TIMEOUT) + spread
}

/// The pause after this many attempts in one view have left a member without a spare connection.
pub(crate) fn fill_pause(failures: u32) -> Duration {
    doubled(UPKEEP_INTERVAL, failures.saturating_sub(1).saturating_mul(2)).min(FILL_PAUSE_MAX)
}

/// The number of dials per missing member after this many such attempts.
pub(crate) fn blind_dials(failures: u32) -> usize {
    BLIND_DIALS_MAX.unbounded_shr(failures).max(1)
}

fn doubled(time: Duration, doublings: u32) -> Duration {
    time.saturating_mul(2_u32.saturating_pow(doublings))
}

#[cfg(test)]
mod tests {
    use lock_protocol::{Opened, RequestNumber, SessionId};
    use wire::Endpoint;

    use super::*;
    use crate::core::addresses::Addresses;
    use crate::core::clock::Clocks;
    use crate::core::lateness::ResponseTimes;
    use crate::core::pool::Pool;

    const MS: u64 = 1_000_000;

    fn at(ms: u64) -> Clocks {
        Clocks { boot_ns: ms * MS, real_ns: ms * MS }
    }

    #[test]
    fn l32_timings_match_the_shared_traces() {
        let traces: Vec<&str> = include_str!("../../../spec/pacing.txt").split("\ntrace ").skip(1).collect();
        assert!(!traces.is_empty());
        for trace in traces {
            replay(trace);
        }
    }

    fn replay(trace: &str) {
        let mut rows = trace.lines().filter(|row| !row.is_empty() && !row.starts_with('#')).map(|row| {
            let mut words = row.split_whitespace();
            let first = words.next().expect("a word");
            (first, words.map(|number| number.parse().expect("a number")).collect::<Vec<u64>>())
        });
        let (name, start) = rows.next().expect("a name");
        let mut session =
            Session::opened(Opened { session: SessionId(1), lease_ms: start[0] }, at(0)).expect("a lease");
        let mut pace = Pace { lease: session.lease(), lot: start[1] as f64 / 100.0, ..Pace::default() };
        let send = |session: &mut Session| {
            session.on_connected();
            session.keep_alive(at(0), RequestNumber(0)).stamp
        };
        let mut lateness = ResponseTimes::default();
        for (kind, numbers) in rows {
            let found = match (kind, &numbers[..]) {
                ("renewed", &[took_ms, announced_ms, _]) => {
                    let stamp = send(&mut session);
                    session.on_renewed(stamp, at(took_ms));
                    pace.on_renewed(Duration::from_millis(announced_ms));
                    pace.spread()
                }
                ("timeout", [_]) => session.silence_timeout() + pace.spread(),
                ("interval", &[is_waiting, is_unanswered, _]) => {
                    send(&mut session);
                    if is_unanswered == 0 {
                        session.on_refused();
                    }
                    Duration::from_nanos(session.next_keep_alive_ns(session.renewal_interval_ns(is_waiting == 1)))
                }
                ("dial", &[servers, silences, _]) => {
                    let endpoints = vec![Endpoint::Tcp("h:1".into()); servers as usize];
                    let mut pool = Pool::new(Addresses::new(endpoints).expect("a server"));
                    pool.pace = pace;
                    pool.dial_timeout(silences as usize)
                }
                ("welcome", [_]) => pace.welcome_timeout(),
                ("patience", [_]) => pace.dial_postponement(),
                ("redial", [_]) => pace.redial_interval(),
                ("upkeep", [0, _]) => pace.first_upkeep(Origin::Open),
                ("upkeep", [1, _]) => pace.first_upkeep(Origin::Reconnect),
                ("refill", &[failures, _]) => fill_pause(failures as u32),
                ("blind", &[failures, count]) => {
                    assert_eq!(blind_dials(failures as u32) as u64, count, "{name}: {kind} {numbers:?}");
                    continue;
                }
                ("late", [_]) => renewal_due(&session, pace.spread()),
                ("answered" | "status", &[took_ms, _]) => {
                    let take = if kind == "status" { ResponseTimes::on_status } else { ResponseTimes::on_answered };
                    take(&mut lateness, took_ms * MS);
                    lateness.suspicion_timeout()
                }
                ("delay", [_]) => pace.search_delay(),
                ("pause", &[count, _]) => pace.retry_pause(count as u32),
                ("quiet", [_]) => pace.reconnect_storm_duration(),
                ("probe" | "slack", &[has_tls, _]) => {
                    pace.has_tls = has_tls == 1;
                    if kind == "probe" { pace.probe_interval() } else { pace.status_slack() }
                }
                _ => panic!("{name}: {kind} {numbers:?}"),
            };
            assert_eq!(Some(&(found.as_millis() as u64)), numbers.last(), "{name}: {kind} {numbers:?}");
        }
    }
}
