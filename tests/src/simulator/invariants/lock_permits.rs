//! Permits stay within their limit and are granted in order. A period has one start.
//!
//! The notes are derived from requests and their answers, not from the state of the lock table.

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{
    Command, FencingToken, ForceRelease, ForcedGrant, LockName, Marked, Mode, Notice, Outcome, Period, PermitSize,
    Request, RequestNumber, SessionId, SetMark,
};
use lock_server::machine::Effect;

use super::lock_grants::cap_us;
use super::lock_leases::SLACK_US;
use super::lock_truth::Seen;
use super::{Check, Invariants, Violation};
use crate::simulator::world::World;

/// A session and the number of its acquire.
type Acquire = (SessionId, RequestNumber);

/// A permit that waits or counts against the limit.
#[derive(Clone, Debug)]
struct Permit {
    acquire: Acquire,
    name: LockName,
    size: PermitSize,
    slot: Option<u32>,
    /// It was taken by force, and counts until this service time, µs.
    blocked_until_us: Option<u64>,
}

/// What the checks remember of permits and marks.
#[derive(Debug, Default)]
pub(crate) struct PermitTruth {
    /// The permits of living sessions, by the op that asked for them.
    permits: BTreeMap<FencingToken, Permit>,
    executed: BTreeSet<Acquire>,
    released: BTreeSet<Acquire>,
    /// Permits that were taken by force without waiting for the holder.
    voided: BTreeSet<FencingToken>,
    /// The periods for which a job was started.
    starts: BTreeMap<LockName, Vec<Period>>,
}

impl PermitTruth {
    /// Whether no living session holds a permit or waits for one.
    pub(crate) fn is_empty(&self) -> bool {
        self.permits.is_empty()
    }

    pub(super) fn session_ended(&mut self, session: SessionId) {
        self.permits.retain(|_, permit| permit.acquire.0 != session);
    }

    /// The end of each blocked permit, with its session.
    pub(super) fn blocked_ends(&mut self) -> impl Iterator<Item = (SessionId, &mut u64)> {
        self.permits.values_mut().filter_map(|permit| Some((permit.acquire.0, permit.blocked_until_us.as_mut()?)))
    }

    pub(super) fn swept(&mut self, time_us: u64) {
        self.permits.retain(|_, permit| permit.blocked_until_us.is_none_or(|until_us| until_us > time_us));
    }
}

impl Invariants {
    pub(super) fn permit_requested(
        &mut self,
        seen: &Seen<'_>,
        session: SessionId,
        request: &Request,
        outcome: &Outcome,
    ) -> Check {
        let (truth, acquire) = (&mut self.locks.permits, (session, request.number));
        match (&request.command, outcome) {
            (Command::AcquirePermit { name, size, .. }, Outcome::Queued | Outcome::PermitGranted { .. }) => {
                if truth.released.contains(&acquire) {
                    let detail = format!("{request:?} of {session}: {outcome:?}");
                    return Err(Violation::new("a released permit is neither queued nor granted", detail));
                }
                if !truth.executed.insert(acquire) {
                    self.counters.hit("permits asked for again");
                    return Ok(());
                }
                let permit = Permit { acquire, name: name.clone(), size: *size, slot: None, blocked_until_us: None };
                truth.permits.insert(FencingToken(seen.op), permit);
                if let Outcome::PermitGranted { token, slot } = *outcome {
                    return self.permit_granted(acquire, token, slot);
                }
            }
            (Command::ReleasePermit { acquire, .. }, Outcome::Cancelled) => {
                truth.released.insert((session, *acquire));
                truth.permits.retain(|_, permit| permit.acquire != (session, *acquire));
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the grants to waiters. Call it after the ends of this op are noted.
    pub(super) fn permits_granted(&mut self, seen: &Seen<'_>) -> Check {
        for effect in &seen.effects {
            if let Effect::Permit { session, notice: Notice::PermitGranted { acquire, token, slot } } = *effect {
                self.counters.hit("permits granted to waiters");
                self.permit_granted((session, acquire), token, slot)?;
            }
        }
        Ok(())
    }

    fn permit_granted(&mut self, acquire: Acquire, token: FencingToken, slot: u32) -> Check {
        let permits = &mut self.locks.permits.permits;
        let wrong =
            |rule| Err(Violation::new(rule, format!("{token:?} with slot {slot} for {acquire:?}: {permits:?}")));
        let Some(new) = permits.get(&token).filter(|new| new.acquire == acquire && new.slot.is_none()) else {
            return wrong("a permit is granted once, to a living waiter, with the op of its acquire as token");
        };
        let others = || permits.iter().filter(|(of, other)| **of != token && other.name == new.name);
        if others().any(|(of, other)| (*of < token) == other.slot.is_none()) {
            return wrong("permits are granted in the order of the log");
        }
        let used: u32 = others().filter_map(|(_, other)| other.slot.map(|_| other.size.weight())).sum();
        if used + new.size.weight() > new.size.limit() {
            return wrong("a semaphore never exceeds its limit");
        }
        if slot >= new.size.limit() || others().any(|(_, other)| other.slot == Some(slot)) {
            return wrong("permits have different slots below their limit");
        }
        permits.entry(token).and_modify(|new| new.slot = Some(slot));
        Ok(())
    }

    pub(super) fn permit_forced(&mut self, seen: &Seen<'_>, force: &ForceRelease, ended: &[ForcedGrant]) -> Check {
        let truth = &mut self.locks.permits;
        let meant =
            truth.permits.get_mut(&force.token).filter(|permit| permit.name == force.name && permit.slot.is_some());
        if !ended.iter().map(|grant| grant.session).eq(meant.iter().map(|permit| permit.acquire.0)) {
            let detail = format!("{force:?} of {meant:?} is answered {ended:?}");
            return Err(Violation::new("a forced release ends exactly the grants that it names", detail));
        }
        let Some(permit) = meant else { return Ok(()) };
        self.counters.hit("permits taken by force");
        let lease_us = self.locks.leases.lease_us(permit.acquire.0);
        permit.blocked_until_us.get_or_insert(seen.machine.service_time_us() + lease_us + cap_us(lease_us));
        if force.now {
            truth.voided.insert(force.token);
            truth.permits.remove(&force.token);
        }
        Ok(())
    }

    pub(super) fn mark_set(&self, set: &SetMark, marked: &Marked) -> Check {
        let grant = self.locks.held_grants.of(set.session, &set.name);
        let is_held = grant.is_some_and(|grant| {
            (grant.token, grant.mode, grant.withheld_until_us) == (set.token, Mode::Exclusive, None)
        });
        match is_held == (*marked != Marked::NotHeld) {
            true => Ok(()),
            false => Err(Violation::new(
                "exactly the exclusive holder can set a mark",
                format!("{set:?}: {marked:?}, {grant:?}"),
            )),
        }
    }

    /// A host has learned that the period is its own, and starts the job.
    pub(crate) fn job_starts(&mut self, set: &SetMark) -> Check {
        self.counters.hit("jobs started once");
        let starts = self.locks.permits.starts.entry(set.name.clone()).or_default();
        let overlaps =
            |other: &&Period| other.from_ms() < set.period.until_ms() && set.period.from_ms() < other.until_ms();
        if let Some(other) = starts.iter().find(overlaps) {
            return Err(Violation::new("a period has at most one start", format!("{set:?} after {other:?}")));
        }
        starts.push(set.period);
        Ok(())
    }
}

impl World {
    /// A permit on which a job relies counts against the limit. The job relies on it while it is valid,
    /// and for the time that it has reported. So the jobs never exceed the limit in true time.
    pub(crate) fn check_permits(&self) -> Check {
        let truth = &self.invariants.locks.permits;
        for (client, permit, promised_until) in self.held_permits() {
            let counts = truth.permits.get(&permit.token).is_some_and(|known| known.slot == Some(permit.slot));
            if !counts && !truth.voided.contains(&permit.token) {
                self.set_clocks(client);
                if promised_until > self.now + SLACK_US || !permit.left(false).is_zero() {
                    let detail = format!("client {client} has {:?}, promised until {promised_until}", permit.token);
                    return Err(Violation::new("a permit counts while its user may rely on it", detail));
                }
            }
        }
        Ok(())
    }
}
