//! Executes the calls that take, extend and free reservations.
//!
//! A reservation is a session without a client. It belongs to an `owner`, the identity in a certificate, and to a
//! `holder`, a label chosen by the caller. A *take-over* is a take that replaces another holder's reservation.
//!
//! A take never waits. A caller that wants to wait sends an ordinary acquire in its own session, the *taker*, and
//! repeats the take with that session. Once the taker has its grant, the next take turns it into the reservation.
//!
//! Lock entries are the unit in which quotas and the cluster limit memory, and a held lock counts as one.

use lock_protocol::phrases::AT_MOST;
use lock_protocol::reservation::{
    OTHER_WEIGHT, RESERVED_BY, Reservation, ReservationAnswer, ReservationCall, Reserved, Take, TakeOver, Term,
};
use lock_protocol::{ClientIdentity, FencingToken, LockName, Mode, Open, PermitSize, Refusal, Resource, SessionId};

use super::{NO_REQUEST, Participation, Role, StoredReservation};
use crate::core::machine::limits::{PARKING_ENTRIES, PERMIT_ENTRIES};
use crate::core::machine::op::Reply;
use crate::core::machine::owners::quota_reached;
use crate::core::machine::semaphores::{Permit, PermitState};
use crate::core::machine::sessions::{Ending, Session};
use crate::core::machine::{Machine, SWEEP_MAX_STEPS};

type Answer = Result<ReservationAnswer, Refusal>;

/// Where a new reservation gets its lock or permit.
#[derive(Clone, Copy)]
enum Source {
    FreeLock,
    FreePermit(PermitSize),
    /// The lock held by the take's session.
    Grant(SessionId),
    /// The permit held by the take's session.
    Permit(FencingToken),
    /// The lock of a reservation that the take replaces.
    Reservation(SessionId),
}

impl Machine {
    /// Executes a call and returns its answer. `owner` is the caller's identity, and `quota` is its lock entry limit.
    pub(in crate::core::machine) fn on_reservation(
        &mut self,
        call: ReservationCall,
        owner: &str,
        quota: Option<u64>,
    ) -> Answer {
        // During a restored cluster's waiting period, clients of the old cluster may still be relying on their locks
        // (L44).
        let can_grant_or_guarantee = matches!(call, ReservationCall::Take(_) | ReservationCall::Extend { .. });
        if can_grant_or_guarantee && let Some(Reply::Busy(reason)) = self.refusal_after_restore() {
            return Err(Refusal::Busy(reason));
        }

        match call {
            ReservationCall::Take(take) => self.on_take(&take, owner, quota),
            ReservationCall::Extend { id, term } => self.on_extend(id, term, owner),
            ReservationCall::Free { id } => self.on_free(id, owner),
            ReservationCall::Find { name, holder } => {
                let of_lock = self.find_reservation(&Resource::Lock(name.clone()), owner, &holder);
                let of_semaphore = self.find_reservation(&Resource::Semaphore(name), owner, &holder);
                Ok(ReservationAnswer::Found(of_lock.into_iter().chain(of_semaphore).collect()))
            }
            ReservationCall::Borrow { session, holder } => {
                self.assign_role(session, Participation { holder, role: Role::Borrower })?;
                Ok(ReservationAnswer::Recorded)
            }
        }
    }

    /// Reserves the first available name of a take, or extends the reservation that the holder already has.
    fn on_take(&mut self, take: &Take, owner: &str, quota: Option<u64>) -> Answer {
        if let Some(session) = take.session {
            // The session becomes a taker on its first take. Later takes get its current role, which may have changed.
            let role = self.assign_role(session, Participation { holder: take.holder.clone(), role: Role::Taker })?;
            // A taker is obsolete if its holder got the reservation and freed it while the taker waited. This take must
            // not create the reservation again (L41).
            if role == Role::ObsoleteTaker {
                return Ok(ReservationAnswer::Gone);
            }
        }

        // A take has no request number. It is safe to repeat because it looks up its reservation by holder (L41).
        if let Some(existing) = self.existing_reservation(take, owner) {
            if let (Some(reserved), Some(requested)) = (existing.permit, take.permit)
                && reserved.weight() != requested.weight()
            {
                return Err(Refusal::Invalid(format!("{OTHER_WEIGHT} {}", reserved.weight())));
            }
            return Ok(self.answer_take(take, existing.id));
        }

        let Some((name, source)) = self.first_available(take) else {
            return Ok(self.make_caller_wait(take));
        };
        if let Some(limit) = self.exceeded_reservation_limit(source, owner, quota) {
            return Ok(ReservationAnswer::LimitReached(limit));
        }

        // The answer to a take-over describes the old reservation, which is gone after `reserve`.
        let replaced = if let Source::Reservation(old) = source { self.reservation(old) } else { None };
        let id = self.reserve(take, name, owner, source);
        let mut answer = self.answer_take(take, id);
        if let ReservationAnswer::Reserved(reserved) = &mut answer {
            reserved.replaced = replaced;
        }
        Ok(answer)
    }

    /// The holder's reservation of one of the take's names, ignoring any that an operator has ended, since those must
    /// not be extended.
    fn existing_reservation(&self, take: &Take, owner: &str) -> Option<Reservation> {
        take.names
            .iter()
            .filter_map(|name| self.find_reservation(&take.resource(name), owner, &take.holder))
            .find(|reservation| !reservation.is_forced)
    }

    /// Gives reservation `id` the duration of a successful take, and returns the answer.
    fn answer_take(&mut self, take: &Take, id: SessionId) -> ReservationAnswer {
        // The taker repeats its take if this answer is lost. It may not be in any queue by then, so `on_free` needs the
        // role to find it. A borrower keeps its role.
        if let Some(session) = take.session
            && let Some(taker) = self.sessions.get_mut(session)
            && let Some(part) = &mut taker.participation
            && part.role != Role::Borrower
        {
            part.role = Role::AnsweredTaker(id);
        }
        self.extend(id, take.term, take.wants_promise)
    }

    /// The first of the take's names that can be reserved in this op, with the source of its lock or permit.
    fn first_available<'a>(&self, take: &'a Take) -> Option<(&'a LockName, Source)> {
        for name in &take.names {
            let source = match take.permit {
                Some(size) => self.source_of_permit(take, name, size),
                None => self.source_of_lock(take, name),
            };
            if let Some(source) = source {
                return Some((name, source));
            }
        }
        None
    }

    /// The permit that the taker has been granted, or else a free one. `None` if the caller has to wait.
    fn source_of_permit(&self, take: &Take, name: &LockName, size: PermitSize) -> Option<Source> {
        if let Some(taker) = take.session {
            for (token, permit) in self.permits_in(taker, name) {
                if permit.size == size && matches!(permit.state, PermitState::Held { .. }) {
                    return Some(Source::Permit(token));
                }
            }
        }
        let is_free = self.semaphores.immediate_slot(name, size).is_some();
        if is_free { Some(Source::FreePermit(size)) } else { None }
    }

    /// Where the take can get this lock. `None` if the caller has to wait.
    fn source_of_lock(&self, take: &Take, name: &LockName) -> Option<Source> {
        let Some(lock) = self.table.get(name) else { return Some(Source::FreeLock) };

        if let Some(old) = self.sessions.reservations.of_lock(name) {
            // A take-over never interrupts a borrower, which relies on its grant like any other session.
            let is_borrowed = lock.holder(old).is_none();
            if is_borrowed || !self.may_take_over(old, take.take_over) {
                return None;
            }
            return Some(Source::Reservation(old));
        }

        // The lock is in ordinary use, so the take only succeeds if its own session has a valid exclusive grant.
        let taker = take.session?;
        let grant = lock.holder(taker)?;
        if grant.mode() != Mode::Exclusive || self.forced(taker, name).is_some() {
            return None;
        }
        Some(Source::Grant(taker))
    }

    /// Whether this kind of take may replace the reservation `old`, as far as its guarantees are concerned (L42).
    fn may_take_over(&self, old: SessionId, take_over: TakeOver) -> bool {
        let Some(stored) = self.sessions.live(old).and_then(Session::reservation) else { return false };
        let is_guaranteed = stored.guaranteed_until_us > self.time.0;
        match take_over {
            TakeOver::Never => false,
            TakeOver::AfterPromise => !is_guaranteed,
            TakeOver::Now => true,
        }
    }

    /// Answers a take that finds none of its names available, and records a take-over that has to wait.
    fn make_caller_wait(&mut self, take: &Take) -> ReservationAnswer {
        // A semaphore is unrelated to a reserved lock of the same name.
        let locks: &[LockName] = if take.permit.is_some() { &[] } else { &take.names };
        let reservations: Vec<_> = locks.iter().filter_map(|name| self.sessions.reservations.of_lock(name)).collect();

        if take.take_over != TakeOver::Never
            && let [old] = reservations[..]
            && let Some(taker) = take.session
        {
            self.announce_take_over(old, taker);
        }

        ReservationAnswer::InUse { is_reserved: reservations.len() == take.names.len() }
    }

    /// Records that `taker` is waiting to replace the reservation `old`. That reservation then gets no new guarantees
    /// or borrowers, which its holder could use to delay the take-over forever.
    fn announce_take_over(&mut self, old: SessionId, taker: SessionId) {
        // An earlier take-over or an operator has already had the same effect.
        if self.sessions.is_ending(old) {
            return;
        }
        let Some(session) = self.sessions.get_mut(old) else { return };
        session.last_changed_op = self.applied_op;
        if let Some(stored) = session.reservation_mut() {
            stored.take_over_session = Some(taker);
        }
    }

    /// The message for the quota (L37) or cluster limit that prevents one more reservation. `None` if there is room.
    fn exceeded_reservation_limit(&self, source: Source, owner: &str, quota: Option<u64>) -> Option<String> {
        // A take-over within one identity frees as many lock entries as it takes.
        if let Source::Reservation(id) = source
            && let Some(old) = self.sessions.live(id)
            && *old.owner == *owner
        {
            return None;
        }

        // The reservation's session counts as `PARKING_ENTRIES`, and a held lock as 1. A taker's grant is already
        // counted.
        let entries = match source {
            Source::FreeLock | Source::Reservation(_) => PARKING_ENTRIES + 1,
            Source::FreePermit(_) => PARKING_ENTRIES + PERMIT_ENTRIES,
            Source::Grant(_) | Source::Permit(_) => PARKING_ENTRIES,
        };
        if let Some(most) = quota
            && self.lock_entries_of(owner) + entries > most
        {
            return Some(quota_reached("lock-entries", most, owner));
        }

        // A take-over replaces one reservation with another, so the cluster's totals do not change.
        if matches!(source, Source::Reservation(_)) {
            return None;
        }
        if self.sessions.reservations.len() as u64 >= self.limits.reservations() {
            return Some(format!("the cluster stores {AT_MOST}{} reservations", self.limits.reservations()));
        }
        if !self.has_room_for(entries) {
            return Some(format!("the cluster stores {AT_MOST}{} lock entries", self.limits.entries));
        }
        None
    }

    /// Creates a reservation, without a duration yet, and gives it the lock or permit. Returns its id.
    fn reserve(&mut self, take: &Take, name: &LockName, owner: &str, source: Source) -> SessionId {
        // The old reservation ends first, because a lock can only have one. It keeps the lock until the new one exists,
        // so that no waiter can slip in.
        if let Source::Reservation(old) = source {
            debug_assert!(self.may_take_over(old, take.take_over), "L42: a take-over breaks a promise of {old}");
            self.statistics.forced_grants += 1;
            if let Some(session) = self.sessions.get_mut(old) {
                session.is_evicted = true;
            }
            self.sessions.end(self.applied_op, old, Ending::Abandoned, self.time);
        }

        let id = self.open_reservation(take, name, owner);

        // A reserved lock goes to its reservation when its holder releases it, or is cleaned up.
        match source {
            Source::FreeLock => self.grant_free_lock(id, name),
            Source::FreePermit(size) => _ = self.acquire_permit(id, NO_REQUEST, name, size, false),
            Source::Grant(session) => self.release_lock(session, name),
            Source::Permit(token) => self.move_permit(token, id),
            Source::Reservation(old) => _ = self.clean_up(old, SWEEP_MAX_STEPS),
        }
        // With a limit of 0, `acquire_permit` rejects even a session's first permit.
        debug_assert!(
            self.sessions.has_its_resource(id, &take.resource(name), &self.table, &self.semaphores)
                || self.limits.waiters_per_session == 0,
            "L43: the new reservation {id} lacks its lock or permit"
        );
        id
    }

    /// Opens a reservation's session and adds it to the indexes. Returns its id.
    fn open_reservation(&mut self, take: &Take, name: &LockName, owner: &str) -> SessionId {
        debug_assert!(
            self.find_reservation(&take.resource(name), owner, &take.holder).is_none_or(|earlier| earlier.is_forced),
            "L41: a repeated take of '{name}' gets another id"
        );
        debug_assert!(
            take.permit.is_some() || self.sessions.reservations.of_lock(name).is_none(),
            "L43: '{name}' gets a second reservation"
        );

        let op = self.applied_op;
        let id = SessionId(self.applied_op);
        let Take { holder, note, host, pid, .. } = take.clone();
        let client = format!("{RESERVED_BY}{holder}{}{note}", if note.is_empty() { "" } else { ": " });
        let open = Open { nonce: 0, lease_ms: 0, identity: ClientIdentity { client, host, pid } };
        let stored = StoredReservation {
            resource: take.resource(name),
            note,
            since_us: self.time.0,
            margin_us: 0,
            guaranteed_until_us: 0,
            longest_guarantee_us: 0,
            take_over_session: None,
        };
        let part = Some(Box::new(Participation { holder, role: Role::Reservation(stored) }));
        let session = Session::new(op, self.time, open, self.sessions.owners.shared(owner));
        self.sessions.insert(id, Session { is_parking: true, participation: part, ..session });
        self.sessions.index_participant(id);
        id
    }

    /// Grants a lock that has no holders or waiters to a reservation.
    pub(super) fn grant_free_lock(&mut self, reservation: SessionId, name: &LockName) {
        let (table, mut context) = self.table_and_context();
        table.acquire_free(&mut context, reservation, name, NO_REQUEST, Mode::Exclusive);
    }

    /// Extends a reservation and requests a guarantee, unless it has ended or an operator is ending it.
    fn on_extend(&mut self, id: SessionId, term: Term, owner: &str) -> Answer {
        match self.own_reservation(id, owner)? {
            Some(session) if !session.is_evicted => Ok(self.extend(id, term, true)),
            _ => Ok(ReservationAnswer::Gone),
        }
    }

    /// Extends a reservation to last at least `term`, issues a guarantee if one is requested and allowed, and returns
    /// the answer.
    fn extend(&mut self, id: SessionId, term: Term, wants_promise: bool) -> ReservationAnswer {
        debug_assert!(self.waits_after_restore().is_none(), "L44: a term begins during the wait");
        self.sessions.lengthen(self.applied_op, id, term, self.time);

        // A reservation whose lock is borrowed has no grant to guarantee, and one that is ending must not delay its own
        // end.
        let makes_guarantee = wants_promise && self.reserved_token(id).is_some() && !self.sessions.is_ending(id);
        let promise_ms =
            if makes_guarantee { self.sessions.guarantee(self.applied_op, id, term, self.time) } else { None };

        let Some(reservation) = self.reservation(id) else { return ReservationAnswer::Gone };
        // An id is the number of the op that made the reservation.
        let is_new = id.0 == self.applied_op;
        ReservationAnswer::Reserved(Box::new(Reserved { reservation, is_new, promise_ms, replaced: None }))
    }

    /// Frees a reservation for its owner. The answer lists it, or is empty if it had already ended.
    fn on_free(&mut self, id: SessionId, owner: &str) -> Answer {
        // Reject a call from another identity.
        self.own_reservation(id, owner)?;
        let Some(freed) = self.reservation(id) else {
            return Ok(ReservationAnswer::Found(Vec::new()));
        };

        // Takes ignore a reservation that an operator has ended, so those waiting behind it want a new one.
        if !freed.is_forced {
            self.make_takers_obsolete(&freed);
        }
        self.end_now(id, Ending::Closed);
        Ok(ReservationAnswer::Found(vec![freed]))
    }

    /// Marks as obsolete the holder's takers that are still asking for a reservation that is being freed. Their takes
    /// are retries that have not noticed the reservation, and must not recreate it (L41).
    fn make_takers_obsolete(&mut self, freed: &Reservation) {
        let agents = self.sessions.borrowers_and_takers(freed.id);
        let takers = agents.filter(|(id, session)| self.is_taker_of(freed, *id, session));
        let takers: Vec<SessionId> = takers.map(|(id, _)| id).collect();

        for taker in takers {
            let Some(session) = self.sessions.get_mut(taker) else { continue };
            session.last_changed_op = self.applied_op;
            if let Some(part) = &mut session.participation {
                part.role = Role::ObsoleteTaker;
            }
        }
    }

    /// Whether a session of the same holder has obtained this reservation, or has asked for its lock or permit as a
    /// taker.
    fn is_taker_of(&self, reservation: &Reservation, id: SessionId, session: &Session) -> bool {
        if session.is_borrower() {
            return false;
        }
        if session.has_role(&Role::AnsweredTaker(reservation.id)) {
            return true;
        }
        match reservation.permit {
            Some(_) => self.permits_in(id, &reservation.name).next().is_some(),
            None => session.waiting.contains_key(&reservation.name),
        }
    }

    /// Makes a client session a taker or borrower, unless it already has a role. Returns its resulting role.
    fn assign_role(&mut self, id: SessionId, part: Participation) -> Result<Role, Refusal> {
        if !self.is_served(id) {
            return Err(Refusal::SessionGone);
        }
        let session = self.sessions.get_mut(id).ok_or(Refusal::SessionGone)?;
        session.last_changed_op = self.applied_op;
        let role = session.participation.get_or_insert_with(|| Box::new(part)).role.clone();
        self.sessions.index_participant(id);
        Ok(role)
    }

    /// The session of a live reservation. Fails if it belongs to another identity.
    fn own_reservation(&self, id: SessionId, owner: &str) -> Result<Option<&Session>, Refusal> {
        match self.sessions.live(id).filter(|session| session.reservation().is_some()) {
            Some(session) if *session.owner != *owner => {
                Err(Refusal::Denied(format!("reservation {id} belongs to the identity of another certificate")))
            }
            found => Ok(found),
        }
    }

    /// The holder's newest live reservation of the resource.
    fn find_reservation(&self, resource: &Resource, owner: &str, holder: &str) -> Option<Reservation> {
        let key = |id| (resource.clone(), self.sessions.owners.shared(owner), holder.to_owned(), SessionId(id));
        let (.., newest) = self.sessions.reservations.by_holder.range(key(0)..=key(u64::MAX)).next_back()?;
        self.reservation(*newest)
    }

    /// The permits of one semaphore that a session holds or waits for.
    pub(super) fn permits_in(&self, id: SessionId, name: &LockName) -> impl Iterator<Item = (FencingToken, &Permit)> {
        let tokens = self.semaphores.of_session(id).into_iter().flat_map(|owned| owned.by_acquire.values());
        let permits = tokens.filter_map(|token| Some((*token, self.semaphores.permits.get(token)?)));
        permits.filter(move |(_, permit)| permit.name == *name)
    }
}
