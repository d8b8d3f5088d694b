//! What clients and the metrics see of reservations.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use lock_protocol::reservation::Reservation;
use lock_protocol::{FencingToken, LockName, Page, Resource, SessionId};

use crate::core::machine::Machine;
use crate::core::machine::listings::page;
use crate::core::machine::queries::first_name;
use crate::core::machine::time::ServiceTime;

impl Machine {
    /// The live reservation with this id.
    #[doc(hidden)]
    pub fn reservation(&self, id: SessionId) -> Option<Reservation> {
        let session = self.sessions.live(id)?;
        let (stored, token) = (session.reservation()?, self.reserved_token(id));
        let name = stored.resource.name();
        let permit = self.permits_in(id, name).next().map(|(_, permit)| permit);
        let ms_until = |end_us| ServiceTime(end_us).ms_since(self.time.0);
        Some(Reservation {
            id,
            name: name.clone(),
            permit: permit.map(|permit| permit.size),
            slot: permit.and_then(|permit| permit.state.slot()),
            holder: session.part.as_ref()?.holder.clone(),
            identity: session.owner.to_string(),
            note: stored.note.clone(),
            token,
            borrower: token.map_or_else(|| self.holders_of(name).pop(), |_| None),
            since_ms: self.time.ms_since(stored.since_us),
            left_ms: (session.deadline_us < u64::MAX)
                .then(|| ms_until(session.deadline_us.saturating_sub(stored.margin_us))),
            promised_ms: ms_until(stored.promised_until_us),
            is_forced: session.is_evicted,
        })
    }

    /// The token of a reservation's grant. `None` while its lock is borrowed.
    pub(super) fn reserved_token(&self, id: SessionId) -> Option<FencingToken> {
        match &self.sessions.live(id)?.reservation()?.resource {
            Resource::Lock(name) => Some(self.table.get(name)?.holder(id)?.token()),
            Resource::Semaphore(name) => Some(self.permits_in(id, name).next()?.0),
        }
    }

    /// A page of the reservations whose name has this prefix, or is equal to it.
    #[doc(hidden)]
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

    /// Longest service time for which one reservation has kept a present waiter waiting. The work grows with the
    /// number of waiters, and not with that of the reservations.
    pub(crate) fn oldest_reservation_wait(&self) -> Duration {
        let index = &self.sessions.reservations;
        let since_us = |id| Some(self.sessions.live(id)?.reservation()?.since_us);
        let wanted =
            self.effects.asked.iter().filter(|(id, _)| self.sessions.get(**id).is_some_and(|it| it.part.is_some()));
        let of_locks = wanted.flat_map(|(_, names)| names).filter_map(|name| {
            Some(since_us(index.of_lock(name)?)?.max(self.table.get(name)?.queue()?.head()?.1.since_us))
        });
        let of_permits =
            self.semaphores.waiting.iter().take_while(|_| index.len() > index.locks.len()).filter_map(|token| {
                let waiter = self.semaphores.permits.get(token)?;
                let [first, last] = [0, u64::MAX].map(|id| Included((waiter.name.clone(), SessionId(id))));
                let (_, oldest) =
                    index.by_name.range((first, last)).find(|(name, id)| index.of_lock(name) != Some(*id))?;
                Some(since_us(*oldest)?.max(waiter.since_us))
            });
        Duration::from_millis(of_locks.chain(of_permits).min().map_or(0, |since_us| self.time.ms_since(since_us)))
    }
}
