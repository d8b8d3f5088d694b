//! A session lives exactly as long as its lease in service time. The client's lease expires before the service could
//! end the session.
//!
//! The second rule is checked whenever a client receives an answer. The lease that the client then assumes must expire,
//! in true time, before service time can reach the deadline. That moment is known, because since the last tick service
//! time has advanced no faster than the fastest clock.

use std::collections::BTreeMap;
use std::time::Duration;

use lock_protocol::{LEASE_MAX, RequestNumber, SessionId};
use lock_server::machine::level;

use super::lock_grants::cap_us;
use super::lock_truth::{CommittedOp, LockModel};
use super::{Check, Invariants, Violation};
use crate::simulator::dice::MILLION;
use crate::simulator::world::World;

/// Clock readings are rounded down to whole µs.
pub(super) const SLACK_US: u64 = 20;

/// A lease, in µs.
#[derive(Clone, Copy, Debug)]
struct Lease {
    length_us: u64,
    /// Deadline in service time.
    deadline_us: u64,
}

/// The leases of all live sessions, and service time.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    by_session: BTreeMap<SessionId, Lease>,
    time_us: u64,
    /// True time at which the last tick was closed, and service time after it, if known.
    pub(super) last_tick: Option<(u64, u64)>,
}

impl Leases {
    pub(super) fn opened(&mut self, session: SessionId, length_us: u64) {
        let deadline_us = self.time_us + length_us + cap_us(length_us);
        self.by_session.insert(session, Lease { length_us, deadline_us });
    }

    pub(super) fn ended(&mut self, session: SessionId) {
        self.by_session.remove(&session);
    }

    pub(super) fn lease_us(&self, session: SessionId) -> u64 {
        self.by_session.get(&session).map_or(0, |lease| lease.length_us)
    }
}

impl Invariants {
    /// Checks that service time advanced by no more than a tick may add, that exactly the expired sessions ended, and
    /// that all other sessions that asked were renewed.
    pub(super) fn leases_at_tick(
        &mut self,
        seen: &CommittedOp<'_>,
        keep_alives: &[(SessionId, RequestNumber)],
        gone: &[SessionId],
    ) -> Check {
        let has_own_caps = seen.machine.needed_revision() >= level::TEAMS;
        let shortest = if has_own_caps { LEASE_MAX } else { seen.machine.shortest_lease().unwrap_or(LEASE_MAX) };
        let shortest_us = shortest.as_micros() as u64;
        let time_us = seen.machine.service_time_us();
        let leases = &mut self.locks.leases;
        let before_us = std::mem::replace(&mut leases.time_us, time_us);
        if time_us > before_us + cap_us(shortest_us) {
            let detail = format!("op {} adds {} µs, with leases of {shortest_us} µs", seen.op, time_us - before_us);
            return Err(Violation::new("a tick adds at most two tick intervals", detail));
        }
        if has_own_caps {
            self.postpone(time_us - before_us);
        }
        let leases = &mut self.locks.leases;
        for (session, lease) in &leases.by_session {
            let nonce = self.locks.sessions.get(session).copied().unwrap_or_default();
            let lives = seen.machine.is_opened_by(*session, nonce)
                || (self.locks.parkings.contains_key(session) && seen.machine.is_live(*session));
            if lives != (lease.deadline_us > time_us) {
                let detail = format!("session {session} lives: {lives}, at {time_us} µs with {lease:?}");
                return Err(Violation::new("a session lives exactly as long as its lease", detail));
            }
        }
        for (session, _) in keep_alives.iter().filter(|(session, _)| !gone.contains(session)) {
            if let Some(lease) = leases.by_session.get_mut(session) {
                lease.deadline_us = lease.deadline_us.max(time_us + lease.length_us);
            }
        }
        Ok(())
    }

    /// Accounts for the time that a tick added. No session loses more than its own cap.
    fn postpone(&mut self, added_us: u64) {
        let LockModel { leases, held_grants, permits, retained, .. } = &mut self.locks;
        let excess_us = |lease_us| added_us.saturating_sub(cap_us(lease_us));
        for lease in leases.by_session.values_mut().filter(|lease| excess_us(lease.length_us) > 0) {
            lease.deadline_us += excess_us(lease.length_us);
            self.counters.hit("leases postponed by a long tick");
        }
        let grants = held_grants.held.values_mut().flatten();
        let blocked = grants.filter_map(|(session, grant)| Some((*session, grant.withheld_until_us.as_mut()?)));
        for (session, until_us) in blocked.chain(permits.unblock_times()) {
            *until_us += excess_us(leases.lease_us(session));
        }
        retained.postpone(added_us);
    }
}

impl World {
    /// Checks a lease that a client has received. The client must not rely on it beyond the earliest moment at which
    /// the service could end it.
    pub(crate) fn check_lease_of(&self, client: usize) -> Check {
        let it = &self.locks.clients[client];
        let Some(opened) = it.opened() else { return Ok(()) };
        self.check_lease(client, opened.session.id(), opened.session.lease_left(it.clock.read(self.now)))
    }

    /// The same check for any of the client's sessions, whose lease has `left` remaining.
    pub(crate) fn check_lease(&self, client: usize, session: SessionId, left: Duration) -> Check {
        let it = &self.locks.clients[client];
        let clocks = it.clock.read(self.now);
        let left_ns = left.as_nanos() as u64;
        let leases = &self.invariants.locks.leases;
        let (Some(lease), Some((closed_at, time_us))) = (leases.by_session.get(&session), leases.last_tick) else {
            return Ok(());
        };
        if left_ns == 0 {
            return Ok(());
        }
        let counts_until = self.now + it.clock.time_until(self.now, clocks.boot_ns + left_ns);
        let rate_max = self.invariants.locks.rate_max.max(MILLION);
        let ends_at = closed_at + lease.deadline_us.saturating_sub(time_us) * MILLION / rate_max;
        if counts_until > ends_at + SLACK_US {
            let detail =
                format!("client {client} counts on it until {counts_until}, the service until {ends_at} or later");
            return Err(Violation::new("the client's lease ends before the service's", detail));
        }
        Ok(())
    }
}
