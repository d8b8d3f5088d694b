//! How a client paces itself in a *reconnect storm*, when many clients connect at once (L32). `spec/pacing.txt` has the
//! traces that all three clients follow.
//!
//! With each renewal, the primary announces a *spread*: the time that another member would need to take over all its
//! connections. Most times in this file follow from it. A *welcome* is a member's first answer on a new connection.
//!
//! A new connection is most of the work of a failover, above all with TLS. So in a large cluster, each client keeps a
//! *spare connection* to the successor. It carries no session until the client leaves its primary. The clients open
//! their spare connections at an eighth of the rate at which a member could take them, and only while renewals are
//! prompt. Otherwise the handshakes could slow the renewals until the clients leave, which needs further handshakes.

use std::time::Duration;

use crate::core::session::nanoseconds;

/// The spread is at most the shortest lease divided by this number.
const SPREAD_PART: u32 = 5;
/// Announced spread from which a client opens a spare connection.
const SPARE_FROM: Duration = Duration::from_millis(500);
/// A client opens its spare connection after a random delay of at most this multiple of the announced spread.
const SPARE_DELAY_FACTOR: f64 = 8.0;
/// Longest wait for a welcome, unless half of the lease is shorter. The connection may be broken.
const WELCOME_MAX: Duration = Duration::from_secs(10);
/// Shortest time without an answer after which a client that waits or caches sends a probe.
const PROBE_MIN: Duration = Duration::from_millis(250);
/// Connections for which a primary announces a spread of 1 ms. It must equal the server's constant in
/// `lock-server/src/shell/edge/limits/seats.rs`.
const CONNECTIONS_PER_MS: u32 = 6;
/// Like [`CONNECTIONS_PER_MS`], for connections with TLS.
const TLS_CONNECTIONS_PER_MS: u32 = 2;

/// Time for which a dial that has connected continues while the client tries other members.
pub(crate) fn welcome_timeout(lease: Duration) -> Duration {
    (lease / 2).min(WELCOME_MAX)
}

/// Time between two dials of a load balancer.
pub(crate) fn overlap_interval(dial_timeout: Duration) -> Duration {
    dial_timeout / 2
}

/// Derives this client's delays from the load that the primaries have announced.
#[derive(Debug, Default)]
pub(crate) struct StormPacing {
    /// Random number from 0 to 1, which orders this client among the others.
    pub(crate) lot: f64,
    pub(crate) has_tls: bool,
    /// See [`lock_protocol::Load::spread_ms`]. It shrinks slowly, because a new primary has few connections at first.
    announced: Duration,
    /// Boot time since which the client waits to open a spare connection, ns.
    missing_since_ns: Option<u64>,
}

impl StormPacing {
    /// A renewal has announced this spread.
    pub(crate) fn on_renewed(&mut self, spread: Duration) {
        self.announced = spread.max(self.announced / 4 * 3);
    }

    /// The spread for a client with this lease.
    pub(crate) fn spread(&self, lease: Duration) -> Duration {
        self.announced.min(lease / SPREAD_PART)
    }

    /// Time without an answer before a probe: 1 ms for each connection of the primary, and at least [`PROBE_MIN`]. So
    /// the primary gets at most about 1,000 probes per second, however many clients it has.
    pub(crate) fn probe_interval(&self) -> Duration {
        // The protocol does not carry the number of connections. The primary divides it by this rate to get the spread
        // in ms, so the product restores it. For example, 6,000 connections give a spread of 1 s and a result of 6 s.
        let connections_per_ms = if self.has_tls { TLS_CONNECTIONS_PER_MS } else { CONNECTIONS_PER_MS };
        let one_ms_per_connection = self.announced * connections_per_ms;
        one_ms_per_connection.max(PROBE_MIN)
    }

    /// Time after which the answer to a status call is due.
    pub(crate) fn status_slack(&self) -> Duration {
        self.probe_interval().saturating_sub(PROBE_MIN)
    }

    /// Delay of the question for the members. Otherwise all clients of a failover would ask together each minute.
    pub(crate) fn stagger(&self, spread: Duration) -> Duration {
        spread.mul_f64(4.0 * self.lot)
    }

    /// Whether the client needs a spare connection.
    pub(crate) fn needs_spare(&self) -> bool {
        self.announced >= SPARE_FROM
    }

    /// The client leaves a server. The wait begins anew, so that the end of an outage brings no wave of dials.
    pub(crate) fn on_departure(&mut self) {
        self.missing_since_ns = None;
    }

    /// Whether to open a spare connection now. Call it after each renewal. The wait begins anew if the dial fails,
    /// and if it ends while renewals are slow.
    pub(crate) fn opens_spare(&mut self, now_ns: u64, has_spare: bool, is_slow: bool) -> bool {
        if has_spare || !self.needs_spare() {
            self.missing_since_ns = None;
            return false;
        }

        let missing_since_ns = *self.missing_since_ns.get_or_insert(now_ns);
        let delay_ns = nanoseconds(self.announced.mul_f64(SPARE_DELAY_FACTOR * self.lot));
        if now_ns.saturating_sub(missing_since_ns) <= delay_ns {
            return false;
        }

        self.missing_since_ns = None;
        !is_slow
    }
}

#[cfg(test)]
mod tests {
    use lock_protocol::{Opened, RequestNumber, SessionId};
    use wire::Endpoint;
    use wire::route::Route;

    use super::*;
    use crate::core::clerk::Pause;
    use crate::core::clock::Clocks;
    use crate::core::session::Session;
    use crate::core::view_check::{SUSPICION_TIMEOUT_MIN, ViewCheck, question_pause, quiet_time, renewal_due};

    const MS: u64 = 1_000_000;

    fn at(ms: u64) -> Clocks {
        Clocks { boot_ns: ms * MS, real_ns: ms * MS }
    }

    #[test]
    fn l32_the_pace_is_that_of_the_shared_traces() {
        let traces: Vec<&str> = include_str!("../../../spec/pacing.txt").split("\ntrace ").skip(1).collect();
        assert!(!traces.is_empty());
        traces.into_iter().for_each(replay);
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
        let (mut pacing, lease) =
            (StormPacing { lot: start[1] as f64 / 100.0, ..StormPacing::default() }, session.lease());
        let send = |session: &mut Session| {
            session.on_connected();
            session.keep_alive(at(0), RequestNumber(0)).stamp
        };
        let mut check = ViewCheck::default();
        for (kind, numbers) in rows {
            let found = match (kind, &numbers[..]) {
                ("renewed", &[took_ms, announced_ms, _]) => {
                    let stamp = send(&mut session);
                    session.on_renewed(stamp, at(took_ms));
                    pacing.on_renewed(Duration::from_millis(announced_ms));
                    nanoseconds(pacing.spread(lease)) / MS
                }
                ("timeout", [_]) => nanoseconds(session.silence_timeout() + pacing.spread(lease)) / MS,
                ("interval", &[is_waiting, is_unanswered, _]) => {
                    send(&mut session);
                    if is_unanswered == 0 {
                        session.on_refused();
                    }
                    session.next_keep_alive_ns(session.renewal_interval_ns(is_waiting == 1)) / MS
                }
                ("dial", &[servers, silences, _]) => {
                    let mut route = Route::new(vec![Endpoint::Tcp("h:1".into()); servers as usize]).expect("a server");
                    (0..silences).for_each(|_| route.on_silence());
                    nanoseconds(route.dial_timeout(lease) + pacing.spread(lease)) / MS
                }
                ("welcome", [_]) => nanoseconds(welcome_timeout(lease)) / MS,
                ("keeps", [_]) => pacing.needs_spare().into(),
                ("opens", &[at_ms, has_spare, _]) => {
                    pacing.opens_spare(at_ms * MS, has_spare == 1, session.is_slow(SUSPICION_TIMEOUT_MIN)).into()
                }
                ("late", [_]) => nanoseconds(renewal_due(&session, pacing.spread(lease))) / MS,
                ("answered" | "status", &[took_ms, _]) => {
                    let take = if kind == "status" { ViewCheck::on_status } else { ViewCheck::on_answered };
                    take(&mut check, took_ms * MS);
                    check.next_ns(Some(0)).expect("it may ask") / MS
                }
                ("question", &[asked, _]) => {
                    nanoseconds(Pause::new(question_pause(asked as u32), pacing.spread(lease)).at(pacing.lot)) / MS
                }
                ("quiet", [_]) => nanoseconds(quiet_time(pacing.spread(lease))) / MS,
                ("stagger", [_]) => nanoseconds(pacing.stagger(pacing.spread(lease))) / MS,
                ("probe" | "slack", &[has_tls, _]) => {
                    pacing.has_tls = has_tls == 1;
                    nanoseconds(if kind == "probe" { pacing.probe_interval() } else { pacing.status_slack() }) / MS
                }
                ("overlap", &[timeout_ms, _]) => nanoseconds(overlap_interval(Duration::from_millis(timeout_ms))) / MS,
                _ => panic!("{name}: {kind} {numbers:?}"),
            };
            assert_eq!(Some(&found), numbers.last(), "{name}: {kind} {numbers:?}");
        }
    }
}
