//! The model's answers to holders and operators. The rules are in docs/reference/reservations.md.

use lock_protocol::reservation::{ReservationAnswer, ReservationCall, Reserved, Take, TakeOver, Term};
use lock_protocol::{LockName, Refusal, Resource, SessionId};

use super::state::{Holder, Model, NEVER, Record, Role, Session, tick_cap_us};
use crate::core::machine::quota_reached;

const GUARANTEE_MAX_US: u64 = 15 * 60 * 1_000_000;

pub(super) type Answer = Result<ReservationAnswer, Refusal>;

impl Model {
    /// The label and the session in the call must be those of `holder`.
    pub(super) fn call(&mut self, call: &ReservationCall, holder: Holder, quota: Option<u64>) -> Answer {
        match call {
            ReservationCall::Take(take) => self.take(take, holder, quota),
            ReservationCall::Extend { id, term } => self.extend(*id, *term, holder),
            ReservationCall::Free { id } => self.free(*id, holder),
            ReservationCall::Find { name, .. } => Ok(self.find(name, holder)),
            ReservationCall::Borrow { session, .. } => {
                self.assign_role(*session, Role::Borrower)?;
                Ok(ReservationAnswer::Recorded)
            }
        }
    }

    /// Ends a reservation on behalf of an operator (L42). Returns how long its guarantees delay that, in ms.
    pub(super) fn force(&mut self, id: SessionId, skips_wait: bool) -> Option<u64> {
        let now_us = self.now_us;
        let record = self.record_mut(id);
        let wait_us = record.guarantee_left_us(now_us);
        if skips_wait || wait_us == 0 {
            self.end(id);
            return None;
        }
        record.is_forced = true;
        record.until_us = record.until_us.min(now_us + wait_us);
        record.margin_us = 0;
        Some((record.until_us - now_us) / 1000)
    }

    fn take(&mut self, take: &Take, holder: Holder, quota: Option<u64>) -> Answer {
        if let Some(session) = take.session
            && self.assign_role(session, Role::Taker(None))? == Role::Obsolete
        {
            return Ok(ReservationAnswer::Gone);
        }
        let wanted: Vec<_> = take.names.iter().map(|name| take.resource(name)).collect();
        for resource in &wanted {
            if let Some(own) = self.newest_of(holder, resource)
                && !own.is_forced
            {
                return self.repeat_take(take, own.id);
            }
        }
        match wanted.iter().find(|resource| self.is_available(take, resource)) {
            Some(resource) => Ok(self.take_available(take, holder, resource, quota)),
            None => Ok(self.make_caller_wait(take, &wanted)),
        }
    }

    fn repeat_take(&mut self, take: &Take, id: SessionId) -> Answer {
        if let Some(had) = self.describe(id).permit
            && let Some(asked) = take.permit
            && had.weight() != asked.weight()
        {
            return Err(Refusal::Invalid(format!("this holder has reserved the weight {}", had.weight())));
        }
        Ok(ReservationAnswer::Reserved(Box::new(self.finish_take(take, id))))
    }

    fn is_available(&self, take: &Take, resource: &Resource) -> bool {
        if let Some(old) = self.reservation_of_lock(resource) {
            let may_replace = match take.take_over {
                TakeOver::Never => false,
                TakeOver::AfterPromise => old.guarantee_left_us(self.now_us) == 0,
                TakeOver::Now => true,
            };
            return may_replace && self.borrower_of(old).is_none();
        }
        let is_free = match take.permit {
            Some(size) => self.waiters(resource).is_empty() && self.fits(resource, size),
            None => self.grants(resource).is_empty(),
        };
        is_free || self.granted_session(take, resource).is_some()
    }

    /// The take's session, if it holds what the take asks for.
    fn granted_session(&self, take: &Take, resource: &Resource) -> Option<SessionId> {
        let entry = self.entry(take.session?, resource)?;
        if entry.is_held && entry.permit == take.permit { Some(entry.user) } else { None }
    }

    fn take_available(
        &mut self,
        take: &Take,
        holder: Holder,
        resource: &Resource,
        quota: Option<u64>,
    ) -> ReservationAnswer {
        let added = self.added_lock_entries(take, holder, resource);
        if let Some(most) = quota
            && added > 0
            && self.lock_entries_of(holder.identity) + added > most
        {
            return ReservationAnswer::LimitReached(quota_reached("lock-entries", most, holder.identity));
        }

        let replaced = self.reservation_of_lock(resource).map(|old| self.describe(old.id));
        let id = SessionId(self.op);
        self.reservations.push(Record {
            id,
            resource: resource.clone(),
            holder,
            note: take.note.clone(),
            since_us: self.now_us,
            until_us: self.now_us,
            margin_us: 0,
            tick_cap_us: 0,
            guaranteed_until_us: None,
            take_over_session: None,
            is_forced: false,
        });

        // A lock goes to its reservation as soon as it is free, with a new token. A permit keeps its token and slot.
        if let Some(old) = &replaced {
            self.end(old.id);
        } else if let Some(session) = self.granted_session(take, resource) {
            match resource {
                Resource::Lock(_) => self.release(session, resource),
                Resource::Semaphore(_) => self.entry_mut(session, resource).user = id,
            }
        } else {
            match resource {
                Resource::Lock(_) => self.pass_on(resource),
                Resource::Semaphore(_) => self.acquire(id, holder, resource, take.permit),
            }
        }
        ReservationAnswer::Reserved(Box::new(Reserved { is_new: true, replaced, ..self.finish_take(take, id) }))
    }

    /// A reserved lock costs 8 lock entries and a permit 11, minus those that the identity already has for it (L37).
    fn added_lock_entries(&self, take: &Take, holder: Holder, resource: &Resource) -> u64 {
        if self.reservation_of_lock(resource).is_some_and(|old| old.holder.identity == holder.identity) {
            0
        } else if self.granted_session(take, resource).is_some() {
            7
        } else if take.permit.is_some() {
            11
        } else {
            8
        }
    }

    fn finish_take(&mut self, take: &Take, id: SessionId) -> Reserved {
        if let Some(session) = take.session
            && let Some(Role::Taker(answered)) = &mut self.session_mut(session).role
        {
            *answered = Some(id);
        }
        self.renew(id, take.term, take.wants_promise)
    }

    fn make_caller_wait(&mut self, take: &Take, wanted: &[Resource]) -> ReservationAnswer {
        // A take-over specifies a single lock. An earlier take-over remains the rival for as long as it waits.
        let is_rival = take.take_over != TakeOver::Never && take.session.is_some();
        if is_rival
            && let Some(old) = self.reservation_of_lock(&wanted[0])
            && !self.is_ending(old)
        {
            self.record_mut(old.id).take_over_session = take.session;
        }
        let is_reserved = wanted.iter().all(|resource| self.reservation_of_lock(resource).is_some());
        ReservationAnswer::InUse { is_reserved }
    }

    fn extend(&mut self, id: SessionId, term: Term, caller: Holder) -> Answer {
        self.check_identity(id, caller)?;
        if self.record(id).is_none_or(|record| record.is_forced) {
            return Ok(ReservationAnswer::Gone);
        }
        Ok(ReservationAnswer::Reserved(Box::new(self.renew(id, term, true))))
    }

    fn renew(&mut self, id: SessionId, term: Term, wants_promise: bool) -> Reserved {
        let term_us = match term {
            Term::Ms(ms) => ms * 1000,
            Term::Forever => NEVER,
        };
        self.lengthen(id, term_us);
        let promise_ms = if wants_promise { self.guarantee(id, term_us.min(GUARANTEE_MAX_US)) } else { None };
        Reserved { reservation: self.describe(id), is_new: false, promise_ms, replaced: None }
    }

    /// A call never shortens a reservation (L41).
    fn lengthen(&mut self, id: SessionId, term_us: u64) {
        let now_us = self.now_us;
        let record = self.record_mut(id);
        let cap_us = record.tick_cap_us.max(tick_cap_us(term_us));
        let margin_us = margin_us(term_us, cap_us);
        let until_us = (now_us + margin_us).saturating_add(term_us);
        if until_us > record.until_us {
            // The margin of an earlier guarantee must cover the longer ticks, too.
            record.postpone_guarantee(cap_us - record.tick_cap_us);
            record.tick_cap_us = cap_us;
            record.margin_us = margin_us;
            record.until_us = until_us;
        }
    }

    /// Returns the length of the guarantee in ms, or `None` if the reservation cannot give one.
    fn guarantee(&mut self, id: SessionId, guarantee_us: u64) -> Option<u64> {
        let record = self.record(id).expect("a live reservation");
        if self.borrower_of(record).is_some() || self.is_ending(record) {
            return None;
        }
        let until_us = self.now_us + guarantee_us + margin_us(guarantee_us, record.tick_cap_us);
        let record = self.record_mut(id);
        record.guaranteed_until_us = record.guaranteed_until_us.max(Some(until_us));
        Some(guarantee_us / 1000)
    }

    fn free(&mut self, id: SessionId, caller: Holder) -> Answer {
        self.check_identity(id, caller)?;
        let Some(record) = self.record(id).cloned() else { return Ok(ReservationAnswer::Found(Vec::new())) };
        let freed = self.describe(id);
        for session in self.sessions.clone() {
            if self.is_repeated_take(&session, &record) {
                self.session_mut(session.id).role = Some(Role::Obsolete);
            }
        }
        self.end(id);
        Ok(ReservationAnswer::Found(vec![freed]))
    }

    /// Whether the session's take is asking for this reservation, and so must not recreate it after it is freed (L41).
    fn is_repeated_take(&self, session: &Session, record: &Record) -> bool {
        let Some(Role::Taker(answered)) = session.role else { return false };
        // A take queued behind a forced reservation is asking for a new one.
        if session.holder != record.holder || record.is_forced {
            return false;
        }
        answered == Some(record.id) || self.entry(session.id, &record.resource).is_some()
    }

    fn find(&self, name: &LockName, holder: Holder) -> ReservationAnswer {
        let resources = [Resource::Lock(name.clone()), Resource::Semaphore(name.clone())];
        let records = resources.iter().filter_map(|resource| self.newest_of(holder, resource));
        ReservationAnswer::Found(records.map(|record| self.describe(record.id)).collect())
    }

    /// A holder can have forced permits in addition to its newest one.
    fn newest_of(&self, holder: Holder, resource: &Resource) -> Option<&Record> {
        self.reservations.iter().rfind(|record| record.holder == holder && record.resource == *resource)
    }

    /// Gives a session the role, unless it already has one. Returns its resulting role.
    fn assign_role(&mut self, session: SessionId, role: Role) -> Result<Role, Refusal> {
        if self.session(session).is_none() {
            return Err(Refusal::SessionGone);
        }
        Ok(*self.session_mut(session).role.get_or_insert(role))
    }

    fn check_identity(&self, id: SessionId, caller: Holder) -> Result<(), Refusal> {
        if self.record(id).is_some_and(|record| record.holder.identity != caller.identity) {
            return Err(Refusal::Denied(format!("reservation {id} belongs to the identity of another certificate")));
        }
        Ok(())
    }
}

/// A duration or guarantee lasts 0.02% longer to allow for a fast clock. The next tick can also count time from before
/// the call.
fn margin_us(length_us: u64, tick_cap_us: u64) -> u64 {
    length_us / 5000 + tick_cap_us
}
