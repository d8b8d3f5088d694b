//! Executes the calls that take, extend and free reservations.

use lock_protocol::phrases::AT_MOST;
use lock_protocol::reservation::{
    OTHER_WEIGHT, RESERVED_BY, ReservationAnswer, ReservationCall, Reserved, Take, TakeOver, Term,
};
use lock_protocol::{ClientIdentity, FencingToken, LockName, Mode, Open, PermitSize, Refusal, Resource, SessionId};

use super::{NO_REQUEST, Part, Role, Stored};
use crate::core::machine::limits::{PARKING_ENTRIES, PERMIT_ENTRIES};
use crate::core::machine::op::Reply;
use crate::core::machine::owners::quota_reached;
use crate::core::machine::semaphores::{Permit, PermitState};
use crate::core::machine::sessions::{Ending, Session};
use crate::core::machine::{Machine, SWEEP_MAX_STEPS};
use crate::mutant::{self, Mutant};

type Answer = Result<ReservationAnswer, Refusal>;

/// Where a new reservation gets its lock or permit.
#[derive(Clone, Copy)]
enum Source {
    FreeLock,
    FreePermit(PermitSize),
    /// The lock of the take's session.
    Grant(SessionId),
    /// The permit of the take's session.
    Permit(FencingToken),
    /// The lock of a reservation that the take replaces.
    Reservation(SessionId),
}

impl Machine {
    /// `owner` is the caller's identity, and `quota` its most lock entries.
    pub(in crate::core::machine) fn on_reservation(
        &mut self,
        call: ReservationCall,
        owner: &str,
        quota: Option<u64>,
    ) -> Answer {
        if matches!(call, ReservationCall::Take(_) | ReservationCall::Extend { .. })
            && let Some(Reply::Busy(reason)) = self.refusal_after_restore()
            && !mutant::is(Mutant::ReservesDuringWait)
        {
            return Err(Refusal::Busy(reason));
        }
        match call {
            ReservationCall::Take(take) => self.on_take(&take, owner, quota),
            ReservationCall::Extend { id, term } => Ok(match self.own_reservation(id, owner)? {
                Some(session) if !session.is_evicted => self.extend(id, term, true),
                _ => ReservationAnswer::Gone,
            }),
            ReservationCall::Free { id } => self.on_free(id, owner),
            ReservationCall::Find { name, holder } => {
                let resources = [Resource::Lock(name.clone()), Resource::Semaphore(name)].into_iter();
                let ids = resources.filter_map(|resource| self.reservation_by(&resource, owner, &holder));
                Ok(ReservationAnswer::Found(ids.filter_map(|id| self.reservation(id)).collect()))
            }
            ReservationCall::Borrow { session, holder } => {
                self.give_part(session, Part { holder, role: Role::Borrower }).map(|_| ReservationAnswer::Recorded)
            }
        }
    }

    fn on_take(&mut self, take: &Take, owner: &str, quota: Option<u64>) -> Answer {
        if let Some(session) = take.session
            && self.give_part(session, Part { holder: take.holder.clone(), role: Role::Taker })? == Role::ObsoleteTaker
        {
            return Ok(ReservationAnswer::Gone);
        }
        let existing = |name| self.reservation(self.reservation_by(&take.resource(name), owner, &take.holder)?);
        if let Some(own) = take.names.iter().filter_map(existing).find(|own| !own.is_forced) {
            if let Some((had, _)) = own.permit.zip(take.permit).filter(|(had, asked)| had.weight() != asked.weight()) {
                return Err(Refusal::Invalid(format!("{OTHER_WEIGHT} {}", had.weight())));
            }
            return Ok(self.answer_take(take, own.id));
        }
        let Some((name, source)) = take.names.iter().find_map(|name| Some((name, self.source(take, name)?))) else {
            return Ok(self.in_use(take));
        };
        if let Some(limit) = self.limit_for(source, owner, quota) {
            return Ok(ReservationAnswer::LimitReached(limit));
        }
        let replaced = if let Source::Reservation(old) = source { self.reservation(old) } else { None };
        let id = self.reserve(take, name, owner, source);
        let mut answer = self.answer_take(take, id);
        if let ReservationAnswer::Reserved(reserved) = &mut answer {
            reserved.replaced = replaced;
        }
        Ok(answer)
    }

    fn answer_take(&mut self, take: &Take, id: SessionId) -> ReservationAnswer {
        let taker = take.session.and_then(|session| self.sessions.get_mut(session)).filter(|it| !it.is_borrower());
        if let Some(part) = taker.and_then(|taker| taker.part.as_mut()) {
            part.role = Role::AnsweredTaker(id);
        }
        self.extend(id, take.term, take.wants_promise)
    }

    fn source(&self, take: &Take, name: &LockName) -> Option<Source> {
        if let Some(size) = take.permit {
            let is_held = |it: &Permit| it.size == size && matches!(it.state, PermitState::Held { .. });
            let granted = take.session.and_then(|session| self.permits_in(session, name).find(|(_, it)| is_held(it)));
            let free = || self.semaphores.slot_at_once(name, size).map(|_| Source::FreePermit(size));
            return granted.map(|(token, _)| Source::Permit(token)).or_else(free);
        }
        let Some(lock) = self.table.get(name) else { return Some(Source::FreeLock) };
        let Some(other) = self.sessions.reservations.of_lock(name) else {
            let grant = lock.holder(take.session?).filter(|grant| grant.mode() == Mode::Exclusive)?;
            return self.forced(grant.session, name).is_none().then_some(Source::Grant(grant.session));
        };
        let is_promised = self.sessions.live(other)?.reservation()?.promised_until_us > self.time.0;
        let may_replace = match take.take_over {
            TakeOver::Never => false,
            TakeOver::AfterPromise => !is_promised || mutant::is(Mutant::BreaksPromise),
            TakeOver::Now => true,
        };
        (may_replace && lock.holder(other).is_some()).then_some(Source::Reservation(other))
    }

    /// Answers a take that has to wait. A take-over becomes the rival of the reservation in its way.
    fn in_use(&mut self, take: &Take) -> ReservationAnswer {
        let locks = take.names.iter().filter(|_| take.permit.is_none());
        let others: Vec<_> = locks.filter_map(|name| self.sessions.reservations.of_lock(name)).collect();
        if let ([other], Some(_), TakeOver::AfterPromise | TakeOver::Now) = (&others[..], take.session, take.take_over)
            && !self.sessions.is_ending(*other)
            && let Some(session) = self.sessions.get_mut(*other)
        {
            session.changed = self.applied;
            session.reservation_mut().into_iter().for_each(|stored| stored.rival = take.session);
        }
        ReservationAnswer::InUse { is_reserved: others.len() == take.names.len() }
    }

    /// The limit that refuses one more reservation (L37).
    fn limit_for(&self, source: Source, owner: &str, quota: Option<u64>) -> Option<String> {
        let entries = match source {
            Source::Reservation(id) if self.sessions.live(id).is_some_and(|old| *old.owner == *owner) => return None,
            Source::FreeLock | Source::Reservation(_) => PARKING_ENTRIES + 1,
            Source::FreePermit(_) => PARKING_ENTRIES + PERMIT_ENTRIES,
            Source::Grant(_) | Source::Permit(_) => PARKING_ENTRIES,
        };
        match quota.filter(|&most| self.lock_entries_of(owner) + entries > most) {
            Some(most) => Some(quota_reached("lock-entries", most, owner)),
            None if matches!(source, Source::Reservation(_)) => None,
            None if self.sessions.reservations.len() as u64 >= self.limits.reservations() => {
                Some(format!("the cluster stores {AT_MOST}{} reservations", self.limits.reservations()))
            }
            None if self.has_room_for(entries) => None,
            None => Some(format!("the cluster stores {AT_MOST}{} lock entries", self.limits.entries)),
        }
    }

    /// Opens the session of a reservation, which has no term yet, and gives it the lock or permit.
    fn reserve(&mut self, take: &Take, name: &LockName, owner: &str, source: Source) -> SessionId {
        let (op, id) = (self.applied, SessionId(self.applied));
        if let Source::Reservation(old) = source {
            self.statistics.forced += 1;
            self.sessions.get_mut(old).into_iter().for_each(|session| session.is_evicted = true);
            self.sessions.end(op, old, Ending::Abandoned, self.time);
        }
        let Take { holder, note, host, pid, .. } = take.clone();
        let client = format!("{RESERVED_BY}{holder}{}{note}", if note.is_empty() { "" } else { ": " });
        let open = Open { nonce: 0, lease_ms: 0, identity: ClientIdentity { client, host, pid } };
        let stored = Stored {
            resource: take.resource(name),
            note,
            since_us: self.time.0,
            margin_us: 0,
            promised_until_us: 0,
            longest_promise_us: 0,
            rival: None,
        };
        let part = Some(Box::new(Part { holder, role: Role::Reservation(stored) }));
        let session = Session::new(op, self.time, open, self.sessions.owners.shared(owner));
        self.sessions.insert(id, Session { is_parking: true, part, ..session });
        self.sessions.add_part(id);
        // A reserved lock goes to its reservation when its holder releases it.
        match source {
            Source::FreeLock => self.grant_free_lock(id, name),
            Source::FreePermit(size) => _ = self.acquire_permit(id, NO_REQUEST, name, size, false),
            Source::Grant(session) => self.release_lock(session, name),
            Source::Permit(token) => self.move_permit(token, id),
            Source::Reservation(old) => _ = self.clean_up(old, SWEEP_MAX_STEPS),
        }
        id
    }

    pub(super) fn grant_free_lock(&mut self, reservation: SessionId, name: &LockName) {
        let (table, mut context) = self.table_and_context();
        table.acquire_free(&mut context, reservation, name, NO_REQUEST, Mode::Exclusive);
    }

    fn extend(&mut self, id: SessionId, term: Term, wants_promise: bool) -> ReservationAnswer {
        self.sessions.lengthen(self.applied, id, term, self.time);
        let promises = wants_promise && self.reserved_token(id).is_some() && !self.sessions.is_ending(id);
        let promise_ms = promises.then(|| self.sessions.promise(self.applied, id, term, self.time)).flatten();
        let reserved =
            |reservation| Box::new(Reserved { reservation, is_new: id.0 == self.applied, promise_ms, replaced: None });
        self.reservation(id).map(reserved).map_or(ReservationAnswer::Gone, ReservationAnswer::Reserved)
    }

    fn on_free(&mut self, mut id: SessionId, owner: &str) -> Answer {
        if mutant::is(Mutant::FreesLaterTake) {
            id = self.sessions.reservations.by_name.iter().map(|it| it.1).filter(|it| *it >= id).min().unwrap_or(id);
        }
        let Some(freed) = self.own_reservation(id, owner)?.and_then(|_| self.reservation(id)) else {
            return Ok(ReservationAnswer::Found(Vec::new()));
        };
        // These takes are repetitions that have not noticed the reservation. They must not make it again (L41).
        let waits = |(taker, session): &(SessionId, &Session)| match freed.permit {
            _ if freed.is_forced || session.is_borrower() => false,
            _ if session.has_role(&Role::AnsweredTaker(id)) => true,
            Some(_) => self.permits_in(*taker, &freed.name).next().is_some(),
            None => session.waiting.contains_key(&freed.name),
        };
        for taker in self.sessions.agents_of(id).filter(waits).map(|(taker, _)| taker).collect::<Vec<_>>() {
            let Some(session) = self.sessions.get_mut(taker) else { continue };
            session.changed = self.applied;
            session.part.iter_mut().for_each(|part| part.role = Role::ObsoleteTaker);
        }
        self.end_now(id, Ending::Closed);
        Ok(ReservationAnswer::Found(vec![freed]))
    }

    /// Gives a client's session its part, unless it has one. Returns its role.
    fn give_part(&mut self, id: SessionId, part: Part) -> Result<Role, Refusal> {
        let is_served = self.is_served(id);
        let session = self.sessions.get_mut(id).filter(|_| is_served).ok_or(Refusal::SessionGone)?;
        session.changed = self.applied;
        let role = session.part.get_or_insert_with(|| Box::new(part)).role.clone();
        self.sessions.add_part(id);
        Ok(role)
    }

    /// The session of a live reservation. Returns an error if it belongs to another identity.
    fn own_reservation(&self, id: SessionId, owner: &str) -> Result<Option<&Session>, Refusal> {
        match self.sessions.live(id).filter(|session| session.reservation().is_some()) {
            Some(session) if *session.owner != *owner => {
                Err(Refusal::Denied(format!("reservation {id} belongs to the identity of another certificate")))
            }
            found => Ok(found),
        }
    }

    /// The holder's newest live reservation of the resource.
    fn reservation_by(&self, resource: &Resource, owner: &str, holder: &str) -> Option<SessionId> {
        let key = |id| (resource.clone(), self.sessions.owners.shared(owner), holder.to_owned(), SessionId(id));
        self.sessions.reservations.by_holder.range(key(0)..=key(u64::MAX)).next_back().map(|(.., id)| *id)
    }

    /// The permits of one semaphore that a session holds or waits for.
    pub(super) fn permits_in(&self, id: SessionId, name: &LockName) -> impl Iterator<Item = (FencingToken, &Permit)> {
        let tokens = self.semaphores.of_session(id).into_iter().flat_map(|owned| owned.by_acquire.values());
        let permits = tokens.filter_map(|token| Some((*token, self.semaphores.permits.get(token)?)));
        permits.filter(move |(_, permit)| permit.name == *name)
    }
}
