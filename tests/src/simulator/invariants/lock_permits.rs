//! Permits stay within their limit and are granted in order.
//!
//! The records here are derived from requests and their answers, not from the lock table's state.

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{
    Command, FencingToken, ForceRelease, ForcedGrant, LockName, Notice, Outcome, PermitSize, Request, RequestNumber,
    SessionId,
};
use lock_server::machine::Effect;

use super::lock_grants::cap_us;
use super::lock_leases::SLACK_US;
use super::lock_truth::CommittedOp;
use super::{Check, Invariants, Violation};
use crate::simulator::world::World;

/// A session and the number of its acquire.
type Acquire = (SessionId, RequestNumber);

/// A permit that is waiting or counts against the limit.
#[derive(Clone, Debug)]
struct Permit {
    acquire: Acquire,
    name: LockName,
    size: PermitSize,
    slot: Option<u32>,
    /// Set if it was released by force. It still counts until this service time, in µs.
    blocked_until_us: Option<u64>,
}

/// What the checks remember about permits.
#[derive(Debug, Default)]
pub(crate) struct PermitModel {
    /// The permits of live sessions, keyed by the op that requested them.
    permits: BTreeMap<FencingToken, Permit>,
    executed: BTreeSet<Acquire>,
    released: BTreeSet<Acquire>,
    /// Permits that were released by force without waiting for the holder.
    voided: BTreeSet<FencingToken>,
}

impl PermitModel {
    /// Whether no live session holds or is waiting for a permit.
    pub(crate) fn is_empty(&self) -> bool {
        self.permits.is_empty()
    }

    pub(super) fn session_ended(&mut self, session: SessionId) {
        self.permits.retain(|_, permit| permit.acquire.0 != session);
    }

    /// The number of a session's permits that are waiting, held, or unconfirmed after a forced release.
    pub(super) fn count_of(&self, session: SessionId) -> usize {
        let own = self.executed.range((session, RequestNumber(0))..=(session, RequestNumber(u64::MAX)));
        own.filter(|acquire| !self.released.contains(acquire)).count()
    }

    pub(super) fn has_holder(&self, session: SessionId) -> bool {
        self.permits.values().any(|permit| permit.acquire.0 == session && permit.slot.is_some())
    }

    pub(super) fn is_granted(&self, acquire: Acquire) -> bool {
        self.permits.values().any(|it| it.acquire == acquire && it.slot.is_some() && it.blocked_until_us.is_none())
    }

    pub(super) fn end_waits(&mut self, is_meant: impl Fn(Acquire) -> bool) {
        let ended = self.permits.extract_if(.., |_, permit| permit.slot.is_none() && is_meant(permit.acquire));
        self.released.extend(ended.map(|(_, permit)| permit.acquire));
    }

    pub(super) fn void_all_of(&mut self, session: SessionId) {
        self.voided.extend(self.permits.iter().filter(|(_, it)| it.acquire.0 == session).map(|(token, _)| *token));
    }

    /// When each blocked permit is unblocked, with its session.
    pub(super) fn unblock_times(&mut self) -> impl Iterator<Item = (SessionId, &mut u64)> {
        self.permits.values_mut().filter_map(|permit| Some((permit.acquire.0, permit.blocked_until_us.as_mut()?)))
    }

    pub(super) fn note_sweep(&mut self, time_us: u64) {
        self.permits.retain(|_, permit| permit.blocked_until_us.is_none_or(|until_us| until_us > time_us));
    }
}

impl Invariants {
    pub(super) fn permit_requested(
        &mut self,
        seen: &CommittedOp<'_>,
        session: SessionId,
        request: &Request,
        outcome: &Outcome,
    ) -> Check {
        let truth = &mut self.locks.permits;
        let acquire = (session, request.number);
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

    /// Checks the grants to waiters. Call this after recording what the op ended.
    pub(super) fn permits_granted(&mut self, seen: &CommittedOp<'_>) -> Check {
        for effect in &seen.effects {
            if let Effect::Permit { session, notice: Notice::PermitGranted { acquire, token, slot } } = *effect {
                self.counters.hit("permits granted to waiters");
                self.permit_granted((session, acquire), token, slot)?;
            }
        }
        Ok(())
    }

    fn permit_granted(&mut self, acquire: Acquire, token: FencingToken, slot: u32) -> Check {
        self.chosen_is_not_evicted(acquire.0, "a permit")?;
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

    pub(super) fn permit_forced(
        &mut self,
        seen: &CommittedOp<'_>,
        force: &ForceRelease,
        ended: &[ForcedGrant],
    ) -> Check {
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
}

impl World {
    /// A permit counts against the limit for as long as a job relies on it, which is while it is valid and for the
    /// validity that it has reported. The jobs therefore never exceed the limit in true time.
    pub(crate) fn check_permits(&self) -> Check {
        let truth = &self.invariants.locks.permits;
        for (client, permit, guaranteed_until) in self.held_permits() {
            let counts = truth.permits.get(&permit.token).is_some_and(|known| known.slot == Some(permit.slot));
            if !counts && !truth.voided.contains(&permit.token) {
                self.set_clocks(client);
                if guaranteed_until > self.now + SLACK_US || !permit.left(false).is_zero() {
                    let detail = format!("client {client} has {:?}, promised until {guaranteed_until}", permit.token);
                    return Err(Violation::new("a permit counts while its user may rely on it", detail));
                }
            }
        }
        Ok(())
    }
}
