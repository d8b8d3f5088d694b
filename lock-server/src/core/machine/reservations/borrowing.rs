//! Passes a reserved lock between its reservation and its borrowers (L43).
//!
//! A *borrower* is a client session that may use one holder's reserved locks.
//!
//! A borrower waits in the lock's queue like any other session. Every change to the lock calls
//! [`OpContext::pass_reserved`] before serving that queue. This leaves the lock with an exclusive holder, so no other
//! waiter can slip in.

use lock_protocol::history::Ended;
use lock_protocol::{FencingToken, LockName, Mode, RequestNumber, SessionId};

use super::NO_REQUEST;
use crate::core::machine::lock::{FullLock, Grant};
use crate::core::machine::queue::Waiter;
use crate::core::machine::sessions::{Session, Sessions};
use crate::core::machine::table::OpContext;

impl OpContext<'_> {
    /// Gives a reserved lock that no borrower holds to the first waiting borrower, or else to its reservation.
    /// Returns the new grant, or `None` if the lock is not reserved or keeps its holder.
    pub(in crate::core::machine) fn pass_reserved(&mut self, lock: &mut FullLock, name: &LockName) -> Option<Grant> {
        let reservation = self.sessions.reservations.of_lock(name)?;
        let is_held_by_reservation = lock.holders.contains_key(&reservation);
        let is_borrowed = !is_held_by_reservation && !lock.holders.is_empty();
        if is_borrowed {
            return None;
        }

        if let Some((place, borrower)) = self.sessions.next_borrower(reservation, lock, name) {
            // A reservation has no client that could answer a revoke, so its grant ends immediately.
            if is_held_by_reservation {
                self.end_grant(lock, reservation, name);
            }
            lock.queue.leave(place);
            self.note_wait(name, lock, place, &borrower, Ended::Granted);
            self.remove_waiter(borrower.session, name);
            self.record_wait(&borrower);
            return Some(self.grant_reserved(lock, name, borrower.session, borrower.acquire));
        }

        if is_held_by_reservation {
            return None;
        }
        Some(self.grant_reserved(lock, name, reservation, NO_REQUEST))
    }

    /// Grants a reserved lock that has no holder exclusively, with a new token.
    fn grant_reserved(
        &mut self,
        lock: &mut FullLock,
        name: &LockName,
        session: SessionId,
        acquire: RequestNumber,
    ) -> Grant {
        debug_assert!(lock.holders.is_empty(), "L43: the reserved lock '{name}' gets a second holder");
        let grant = Grant::new(session, acquire, self.now_us, FencingToken(self.op), Mode::Exclusive);
        lock.holders.insert(session, grant);
        self.report_grant(name, &grant);
        self.add_holder(session, name.clone(), Mode::Exclusive);
        grant
    }
}

impl Sessions {
    /// The reservation's borrower that is first in the lock's queue, with its place. Only an exclusive acquire of this
    /// single lock can borrow it.
    fn next_borrower(&self, reservation: SessionId, lock: &FullLock, name: &LockName) -> Option<(u64, Waiter)> {
        if self.is_ending(reservation) {
            return None;
        }

        let borrowers =
            self.borrowers_and_takers(reservation).filter(|(id, agent)| agent.is_borrower() && self.is_eligible(*id));
        let places = borrowers.filter_map(|(_, borrower)| borrower.waiting.get(name).copied());
        let waiters = places.filter_map(|place| Some((place, *lock.queue.at(place)?)));
        let candidates = waiters.filter(|(_, waiter)| waiter.mode == Mode::Exclusive && !waiter.is_set);
        candidates.min_by_key(|(place, _)| *place)
    }

    /// Whether the session may get this lock. If the lock is reserved, it must be the reservation or its borrower.
    pub(in crate::core::machine) fn may_hold(&self, session: SessionId, name: &LockName) -> bool {
        let Some(reservation) = self.reservations.of_lock(name) else { return true };
        if session == reservation {
            return true;
        }
        let Some((_, owner, holder)) = self.key_of(reservation) else { return false };
        let is_agent = self.reservations.borrowers_and_takers.contains(&(owner, holder, session));
        is_agent && self.get(session).is_some_and(Session::is_borrower)
    }

    /// Whether an operator has ended the reservation, or a take-over is waiting in its lock's queue. It then gets no
    /// new guarantees or borrowers, which could delay the operator indefinitely.
    pub(super) fn is_ending(&self, reservation: SessionId) -> bool {
        let Some(session) = self.live(reservation) else { return true };
        if session.is_evicted {
            return true;
        }

        // Nothing clears `rival` when a take-over gives up, so it only counts while its session is waiting for the
        // lock.
        let Some(stored) = session.reservation() else { return false };
        let Some(rival) = stored.take_over_session else { return false };
        self.live(rival).is_some_and(|taker| taker.waiting.contains_key(stored.resource.name()))
    }
}
