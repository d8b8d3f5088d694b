//! Locks and permits that a named holder keeps for a duration (L41 to L44).
//!
//! A reservation is a parking session (`parking.rs`) without a ticket, whose deadline is the end of its duration (its
//! *term*). Its lease only determines how often the primary ticks, and therefore how late the reservation can expire.
//!
//! The *holder* of a reservation is a label chosen by the caller. A *guarantee* is a period that an operator must wait
//! out before ending the reservation. A holder's *agents* are the client sessions that act for it: its borrowers and
//! takers (see [`Role`]). A *tick cap* is the maximum service time that one tick adds for a lease (`time.rs`).
//!
//! # Invariants
//!
//! - A live reservation of a permit holds that permit. A live reservation of a lock holds that lock exclusively, or one
//!   of its borrowers does, so a lock has at most one live reservation. A reservation never waits in a queue.
//! - An identity has at most one live reservation per holder and resource, not counting forced ones.
//! - Only an operator can move a deadline earlier, and only as far as the end of the guarantees.

mod borrowing;
mod calls;
mod listing;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lock_protocol::reservation::{PROMISE_MAX, Term};
use lock_protocol::{Evicted, ForcedGrant, LEASE_MAX, LockName, RequestNumber, Resource, SessionId};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::limits::PARKING_ENTRIES;
use super::op::Reply;
use super::owners::Owner;
use super::semaphores::Semaphores;
use super::sessions::{Ending, Session, Sessions};
use super::table::Table;
use super::time::{ServiceTime, micros, tick_cap_us};

/// Placeholder for the acquire's request number in a reservation's grant. Clients start at 1.
pub(super) const NO_REQUEST: RequestNumber = RequestNumber(0);
/// A duration is extended by this fraction, 200 ppm, because a member's clock can run fast by 100 ppm.
const DRIFT_DIVISOR: u32 = 5000;

/// The part that a session plays for a holder. Its encoding is part of the snapshot format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Participation {
    holder: String,
    role: Role,
}

/// Append-only, because it is part of snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Role {
    /// The session is the reservation itself.
    Reservation(StoredReservation),
    /// Its exclusive acquires borrow the holder's reserved locks.
    Borrower,
    /// It is waiting for a grant that will become a reservation.
    Taker,
    /// A taker whose holder has obtained and freed the reservation through another call.
    ObsoleteTaker,
    /// A taker that has obtained this reservation. It repeats its take if the answer is lost.
    AnsweredTaker(SessionId),
}

/// The state that a reservation needs in addition to its session. Times are service time in µs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredReservation {
    resource: Resource,
    note: String,
    /// Time of the first take.
    since_us: u64,
    /// How far the deadline exceeds the duration that the holder requested.
    margin_us: u64,
    /// End of the guarantees. 0 before the first one.
    guaranteed_until_us: u64,
    /// Length of the longest guarantee. A restore waits this long, because the holder may have obtained another one
    /// after the backup.
    longest_guarantee_us: u64,
    /// The session of the latest take-over that had to wait.
    take_over_session: Option<SessionId>,
}

/// Indexes of the live sessions that have a [`Participation`]. They are not part of snapshots.
#[derive(Clone, Debug, Default)]
pub(super) struct Reservations {
    by_name: BTreeSet<(LockName, SessionId)>,
    by_holder: BTreeSet<(Resource, Owner, String, SessionId)>,
    locks: BTreeMap<LockName, SessionId>,
    /// Borrowers and takers, by identity and holder.
    borrowers_and_takers: BTreeSet<(Owner, String, SessionId)>,
}

impl Reservations {
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// The live reservation of a lock.
    pub(super) fn of_lock(&self, name: &LockName) -> Option<SessionId> {
        self.locks.get(name).copied()
    }
}

impl Session {
    pub(super) fn reservation(&self) -> Option<&StoredReservation> {
        if let Role::Reservation(stored) = &self.participation.as_ref()?.role { Some(stored) } else { None }
    }

    fn reservation_mut(&mut self) -> Option<&mut StoredReservation> {
        if let Role::Reservation(stored) = &mut self.participation.as_mut()?.role { Some(stored) } else { None }
    }

    fn has_role(&self, role: &Role) -> bool {
        self.participation.as_ref().is_some_and(|part| part.role == *role)
    }

    pub(super) fn is_borrower(&self) -> bool {
        self.has_role(&Role::Borrower)
    }

    /// Whether this is a parking session that is waiting for a claim.
    pub(super) fn has_ticket(&self) -> bool {
        self.is_parking && self.participation.is_none()
    }

    pub(super) fn longest_guarantee(&self) -> Duration {
        Duration::from_micros(self.reservation().map_or(0, |stored| stored.longest_guarantee_us))
    }

    /// Postpones the end of the guarantees, if the session is a reservation that has issued one.
    pub(super) fn postpone_guarantee(&mut self, by_us: u64) {
        if let Some(stored) = self.reservation_mut()
            && stored.guaranteed_until_us > 0
        {
            stored.guaranteed_until_us = stored.guaranteed_until_us.saturating_add(by_us);
        }
    }
}

impl Sessions {
    /// Adds a live session to the indexes, and counts a reservation's entries.
    pub(super) fn index_participant(&mut self, id: SessionId) {
        let Some((resource, owner, holder)) = self.key_of(id) else { return };
        let index = &mut self.reservations;
        let Some(resource) = resource else {
            index.borrowers_and_takers.insert((owner, holder, id));
            return;
        };
        if let Resource::Lock(name) = &resource {
            index.locks.insert(name.clone(), id);
        }
        index.by_name.insert((resource.name().clone(), id));
        index.by_holder.insert((resource, owner, holder, id));
        self.charge(id, PARKING_ENTRIES);
    }

    /// Undoes [`Sessions::index_participant`].
    pub(super) fn unindex_participant(&mut self, id: SessionId) {
        let Some((resource, owner, holder)) = self.key_of(id) else { return };
        let index = &mut self.reservations;
        let Some(resource) = resource else {
            index.borrowers_and_takers.remove(&(owner, holder, id));
            return;
        };
        if let Resource::Lock(name) = &resource {
            index.locks.remove(name);
        }
        index.by_name.remove(&(resource.name().clone(), id));
        index.by_holder.remove(&(resource, owner, holder, id));
        self.refund(id, PARKING_ENTRIES);
    }

    /// Whether a state from a snapshot satisfies the first invariant at the top of this file.
    pub(super) fn are_reservations_consistent(&self, table: &Table, semaphores: &Semaphores) -> bool {
        let mut reserved_locks = BTreeSet::new();
        for (id, session) in self.iter().filter(|(_, session)| !session.dead) {
            let Some(stored) = session.reservation() else { continue };

            // A reservation has no client, and never waits in a queue.
            if !session.is_parking || !session.waiting.is_empty() {
                return false;
            }
            if let Resource::Lock(name) = &stored.resource {
                let is_first_reservation = reserved_locks.insert(name);
                if !is_first_reservation {
                    return false;
                }
            }
            if !self.has_its_resource(id, &stored.resource, table, semaphores) {
                return false;
            }
        }
        true
    }

    /// Whether the reservation `id` holds its permit or lock, or a borrower holds that lock.
    fn has_its_resource(&self, id: SessionId, resource: &Resource, table: &Table, semaphores: &Semaphores) -> bool {
        match resource {
            Resource::Semaphore(_) => semaphores.of_session(id).is_some_and(|owned| owned.counts.held == 1),
            Resource::Lock(name) => {
                let Some(grant) = table.get(name).and_then(|lock| lock.holders().next()) else { return false };
                grant.session == id || self.get(grant.session).is_some_and(Session::is_borrower)
            }
        }
    }

    /// A live session's resource (if it is a reservation), identity and holder.
    fn key_of(&self, id: SessionId) -> Option<(Option<Resource>, Owner, String)> {
        let session = self.live(id)?;
        let holder = session.participation.as_ref()?.holder.clone();
        Some((session.reservation().map(|stored| stored.resource.clone()), session.owner.clone(), holder))
    }

    /// The borrowers and takers with the same identity and holder as a reservation.
    fn borrowers_and_takers(&self, reservation: SessionId) -> impl Iterator<Item = (SessionId, &Session)> {
        let range = self.key_of(reservation).map(|(_, owner, holder)| {
            (owner.clone(), holder.clone(), SessionId(0))..=(owner, holder, SessionId(u64::MAX))
        });
        let agents = range.into_iter().flat_map(|range| self.reservations.borrowers_and_takers.range(range));
        agents.filter_map(|&(_, _, id)| Some((id, self.live(id)?)))
    }

    /// Extends a reservation to last at least this long from now (L41).
    fn lengthen(&mut self, op: u64, id: SessionId, term: Term, now: ServiceTime) {
        let Some(session) = self.get_mut(id) else { return };
        debug_assert!(!session.is_evicted, "L42: reservation {id} is extended after an operator has ended it");
        let term = term.duration();

        // The margin keeps the reservation from expiring early in real time. It covers a fast clock, and the time from
        // before this op that the next tick adds.
        let lease = session.lease.max(term.min(LEASE_MAX));
        let margin_us = micros(term / DRIFT_DIVISOR).saturating_add(tick_cap_us(lease));
        let deadline_us = now.expiry_after_renewal(term).saturating_add(margin_us);
        if deadline_us <= session.deadline_us {
            return;
        }

        // With a longer lease, the next tick can add more time from before an earlier guarantee.
        session.postpone_guarantee(tick_cap_us(lease) - tick_cap_us(session.lease));
        if let Some(stored) = session.reservation_mut() {
            stored.margin_us = margin_us;
        }
        self.reschedule(op, id, lease, deadline_us);
    }

    /// Records a guarantee that lies within the reservation's duration (L42). Returns its length in ms.
    fn guarantee(&mut self, op: u64, id: SessionId, term: Term, now: ServiceTime) -> Option<u64> {
        let session = self.get_mut(id)?;
        let guarantee = term.duration().min(PROMISE_MAX);
        // Like the duration, a guarantee gets a margin for a fast clock and for the next tick.
        let until_us = now.delay_end(guarantee + guarantee / DRIFT_DIVISOR, session.lease);
        debug_assert!(until_us <= session.deadline_us, "L42: a promise outlasts the term of {id}");

        session.last_changed_op = op;
        let stored = session.reservation_mut()?;
        stored.guaranteed_until_us = stored.guaranteed_until_us.max(until_us);
        stored.longest_guarantee_us = stored.longest_guarantee_us.max(micros(guarantee));
        Some(micros(guarantee) / 1000)
    }
}

impl Machine {
    /// Ends a reservation on behalf of an operator, when its guarantees run out or, with `now`, immediately (L42).
    /// Returns `None` if the session is not a live reservation.
    pub(super) fn evict_reservation(&mut self, id: SessionId, now: bool) -> Option<Evicted> {
        let session = self.sessions.get_mut(id).filter(|session| !session.dead)?;
        let until_us = session.reservation()?.guaranteed_until_us.min(session.deadline_us);
        let lease = session.lease;
        if !session.is_evicted {
            session.is_evicted = true;
            self.statistics.forced_grants += 1;
        }

        if now || until_us <= self.time.0 {
            self.end_now(id, Ending::Abandoned);
            return Some(Evicted::Ended);
        }

        // The reservation expires with its guarantees. Listings subtract the margin, but must show this whole wait.
        session.reservation_mut()?.margin_us = 0;
        self.sessions.reschedule(self.applied_op, id, lease, until_us);
        Some(Evicted::Ending { lease_left_ms: ServiceTime(until_us).ms_since(self.time.0) })
    }

    /// Like [`Machine::evict_reservation`], with the reply of a forced release.
    pub(super) fn force_reservation(&mut self, session: SessionId, now: bool) -> Option<Reply> {
        let withheld_ms = match self.evict_reservation(session, now)? {
            Evicted::Ending { lease_left_ms } => Some(lease_left_ms),
            Evicted::Ended | Evicted::NotFound => None,
        };
        Some(Reply::Forced(vec![ForcedGrant { session, withheld_ms }]))
    }
}
