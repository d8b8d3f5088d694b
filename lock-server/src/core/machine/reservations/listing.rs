//! How reservations appear to clients and in metrics.

use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use lock_protocol::reservation::Reservation;
use lock_protocol::{FencingToken, LockName, Page, Resource, SessionId};

use crate::core::machine::Machine;
use crate::core::machine::listings::page;
use crate::core::machine::queries::first_name;
use crate::core::machine::time::ServiceTime;

impl Machine {
    /// The live reservation with this id.
    pub fn reservation(&self, id: SessionId) -> Option<Reservation> {
        let session = self.sessions.live(id)?;
        let stored = session.reservation()?;
        let token = self.reserved_token(id);
        let name = stored.resource.name();
        let permit = self.permits_in(id, name).next().map(|(_, permit)| permit);
        let ms_until = |end_us| ServiceTime(end_us).ms_since(self.time.0);

        // A reservation lacks a token only while a borrower holds its lock.
        let borrower = if token.is_none() { self.holders_of(name).pop() } else { None };
        // The deadline includes a margin that the holder did not ask for.
        let term_end_us = session.deadline_us.saturating_sub(stored.margin_us);
        let lasts_forever = session.deadline_us == u64::MAX;
        let left_ms = if lasts_forever { None } else { Some(ms_until(term_end_us)) };

        Some(Reservation {
            id,
            name: name.clone(),
            permit: permit.map(|permit| permit.size),
            slot: permit.and_then(|permit| permit.state.slot()),
            holder: session.participation.as_ref()?.holder.clone(),
            identity: session.owner.to_string(),
            note: stored.note.clone(),
            token,
            borrower,
            since_ms: self.time.ms_since(stored.since_us),
            left_ms,
            promised_ms: ms_until(stored.guaranteed_until_us),
            is_forced: session.is_evicted,
        })
    }

    /// The live reservation of the lock with this name.
    pub(crate) fn reservation_of_lock(&self, name: &LockName) -> Option<Reservation> {
        self.reservation(self.sessions.reservations.of_lock(name)?)
    }

    /// The token of a reservation's grant. `None` while its lock is borrowed.
    pub(super) fn reserved_token(&self, id: SessionId) -> Option<FencingToken> {
        match &self.sessions.live(id)?.reservation()?.resource {
            Resource::Lock(name) => Some(self.table.get(name)?.holder(id)?.token()),
            Resource::Semaphore(name) => Some(self.permits_in(id, name).next()?.0),
        }
    }

    /// A page of the reservations whose name starts with or equals this prefix.
    pub fn reservations(
        &self,
        prefix: &str,
        is_exact: bool,
        after: Option<(LockName, SessionId)>,
    ) -> Page<Reservation> {
        let all = self.reservations_from(prefix, after).take_while(|(name, _)| !is_exact || name.as_str() == prefix);
        let (entries, more) =
            page(all.filter_map(|(_, id)| self.reservation(*id)), |it| [it.name.as_str(), &it.holder, &it.note]);
        Page { entries, more }
    }

    /// The names and ids of the reservations with this prefix, after the last entry of the previous page.
    fn reservations_from(
        &self,
        prefix: &str,
        after: Option<(LockName, SessionId)>,
    ) -> impl Iterator<Item = &(LockName, SessionId)> {
        let start = match after.filter(|(name, _)| name.as_str() >= prefix) {
            Some(last) => Some(Excluded(last)),
            None => first_name(prefix, Unbounded).map(|first| first.map(|name| (name, SessionId(0)))),
        };
        let all = start.into_iter().flat_map(|start| self.sessions.reservations.by_name.range((start, Unbounded)));
        all.take_while(move |(name, _)| name.as_str().starts_with(prefix))
    }

    pub(crate) fn reservation_count(&self) -> usize {
        self.sessions.reservations.len()
    }

    /// The longest that any reservation has blocked a current waiter, in service time. The cost grows with the number
    /// of waiters, not the number of reservations.
    pub(crate) fn oldest_reservation_wait(&self) -> Duration {
        let starts_us = [self.first_wait_for_reserved_lock_us(), self.first_wait_for_reserved_permit_us()];
        let Some(oldest_us) = starts_us.into_iter().flatten().min() else { return Duration::ZERO };
        Duration::from_millis(self.time.ms_since(oldest_us))
    }

    /// Earliest service time since which a reservation has blocked the first waiter for its lock.
    fn first_wait_for_reserved_lock_us(&self) -> Option<u64> {
        // The revoke index lists the locks with waiters, by holder. Only a session with a part can hold a reserved
        // lock.
        let holders = self.effects.revokes.iter();
        let holders =
            holders.filter(|(id, _)| self.sessions.get(**id).is_some_and(|holder| holder.participation.is_some()));
        let starts_us = holders.flat_map(|(_, names)| names).filter_map(|name| {
            let reservation = self.sessions.reservations.of_lock(name)?;
            let (_, waiter) = self.table.get(name)?.queue()?.head()?;
            self.blocking_since_us(reservation, waiter.since_us)
        });
        starts_us.min()
    }

    /// Earliest service time since which a semaphore's waiter has waited while one of its permits was reserved.
    fn first_wait_for_reserved_permit_us(&self) -> Option<u64> {
        let index = &self.sessions.reservations;
        let has_reserved_permits = index.len() > index.locks.len();
        if !has_reserved_permits {
            return None;
        }

        let starts_us = self.semaphores.waiting.iter().filter_map(|token| {
            let waiter = self.semaphores.permits.get(token)?;
            let with_name = (waiter.name.clone(), SessionId(0))..=(waiter.name.clone(), SessionId(u64::MAX));
            // The oldest reservation has the lowest id. A reservation of a lock with the same name does not count.
            let (_, oldest) = index.by_name.range(with_name).find(|(name, id)| index.of_lock(name) != Some(*id))?;
            self.blocking_since_us(*oldest, waiter.since_us)
        });
        starts_us.min()
    }

    /// Service time since which both a reservation and a wait have existed.
    fn blocking_since_us(&self, reservation: SessionId, waits_since_us: u64) -> Option<u64> {
        let stored = self.sessions.live(reservation)?.reservation()?;
        Some(stored.since_us.max(waits_since_us))
    }
}
