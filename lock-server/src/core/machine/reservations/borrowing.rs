//! Passes a reserved lock between its reservation and its borrowers (L43).
//!
//! A borrower waits in the lock's queue like any other session. Each change of the lock calls
//! [`OpContext::pass_reserved`] before it serves that queue. The lock has an exclusive holder afterwards, so no other
//! waiter gets in.

use lock_protocol::history::Ended;
use lock_protocol::{FencingToken, LockName, Mode, SessionId};

use super::{NO_REQUEST, Stored};
use crate::core::machine::lock::{FullLock, Grant};
use crate::core::machine::queue::Waiter;
use crate::core::machine::sessions::Sessions;
use crate::core::machine::table::OpContext;
use crate::mutant::{self, Mutant};

impl OpContext<'_> {
    /// Gives a reserved lock that no borrower holds to the first waiting borrower, or else to its reservation.
    /// Returns the new grant.
    pub(in crate::core::machine) fn pass_reserved(&mut self, lock: &mut FullLock, name: &LockName) -> Option<Grant> {
        let reservation = self.sessions.reservations.of_lock(name)?;
        let is_at_home = lock.holders.contains_key(&reservation);
        if !is_at_home && !lock.holders.is_empty() {
            return None;
        }
        let (session, acquire) = match self.sessions.next_borrower(reservation, lock, name) {
            Some((place, waiter)) => {
                if is_at_home {
                    self.end_grant(lock, reservation, name);
                }
                lock.queue.leave(place);
                self.note_wait(name, lock, place, &waiter, Ended::Granted);
                self.remove_waiter(waiter.session, name);
                self.record_wait(&waiter);
                (waiter.session, waiter.acquire)
            }
            None if is_at_home || (mutant::is(Mutant::LosesReturn) && reservation.0 != self.op) => return None,
            None => (reservation, NO_REQUEST),
        };
        let grant = Grant::new(session, acquire, self.now_us, FencingToken(self.op), Mode::Exclusive);
        lock.holders.insert(session, grant);
        self.report_grant(name, &grant);
        self.add_holder(session, name.clone(), Mode::Exclusive);
        Some(grant)
    }
}

impl Sessions {
    fn next_borrower(&self, reservation: SessionId, lock: &FullLock, name: &LockName) -> Option<(u64, Waiter)> {
        if self.is_ending(reservation) {
            return None;
        }
        let borrowers = self.agents_of(reservation).filter(|(id, it)| it.is_borrower() && self.is_eligible(*id));
        let places = borrowers.filter_map(|(_, borrower)| borrower.waiting.get(name).copied());
        let waiters = places.filter_map(|place| Some((place, *lock.queue.at(place)?)));
        waiters.filter(|(_, waiter)| waiter.mode == Mode::Exclusive && !waiter.is_set).min_by_key(|(place, _)| *place)
    }

    /// Whether an operator has ended the reservation, or a take-over waits in the queue of its lock. It then gets no
    /// new promise or borrower, which could delay the operator without a limit.
    pub(super) fn is_ending(&self, reservation: SessionId) -> bool {
        let Some(session) = self.live(reservation).filter(|session| !session.is_evicted) else { return true };
        let waits = |stored: &Stored| Some(self.live(stored.rival?)?.waiting.contains_key(stored.resource.name()));
        session.reservation().and_then(waits).unwrap_or(false)
    }
}
