//! A reservation lasts for its durations and guarantees, and its lock goes only to the reservation itself and its
//! borrowers (L41 to L43).
//!
//! Durations and guarantees are measured in true time, by the fastest clock, starting when the call is first sent. The
//! only time that an op can know is when the last tick was closed, so that counts as the time at which a reservation
//! ends.
//!
//! In a run with reservations, these checks replace those of `lock_truth.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lock_protocol::reservation::{Reservation, ReservationAnswer, ReservationCall, Reserved, Take, TakeOver, Term};
use lock_protocol::{Listed, Listing, LockEntry, LockName, Mode, PermitEntry, Query, QueryAnswer, SessionId};
use lock_server::machine::{Effect, Op, Reply, level};

use super::lock_leases::SLACK_US;
use super::{Check, CommittedOp, Invariants, Violation, ensure};
use crate::simulator::dice::MILLION;
use crate::simulator::variants::name_of;

const TERM: &str = "a reservation lasts for its term";
const FREE: &str = "a release ends only the reservation that it names";
const REPEAT: &str = "a repeated take finds its reservation, and none that has ended";
const GUARANTEE: &str = "an operator waits for the promises of a reservation";
const BORROW: &str = "a reserved lock is held by its reservation or by one of its borrowers";

/// What these checks remember.
#[derive(Debug, Default)]
pub(crate) struct ReservationModel {
    /// The true time at which each command was first sent, in µs.
    first_sent_at: BTreeMap<Vec<u8>, u64>,
    live: BTreeMap<SessionId, LiveReservation>,
    /// The identity and holder of each borrower and each waiting reservation request, even after its session has ended.
    borrowers: BTreeMap<SessionId, (String, String)>,
    takers: BTreeMap<SessionId, (String, String)>,
    /// Takers that want to replace a reservation.
    rivals: BTreeSet<SessionId>,
    /// The reservation that each taker received most recently.
    answered: BTreeMap<SessionId, SessionId>,
    /// Takers that were waiting for a reservation, or had received it, when their holder freed it.
    obsolete: BTreeSet<SessionId>,
    evicted: BTreeSet<SessionId>,
    /// Locks and permits after the previous op.
    locks: BTreeMap<LockName, LockEntry>,
    permits: Vec<PermitEntry>,
}

/// A reservation that has not ended. Times are true time in µs.
#[derive(Debug)]
struct LiveReservation {
    /// Its entry after the previous op.
    listed: Reservation,
    expires_at: u64,
    guaranteed_until: u64,
    end: End,
}

/// When a reservation may end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    AfterExpiry,
    AfterGuarantees,
    /// The current op must end it.
    Now,
}

impl ReservationModel {
    pub(crate) fn note_sent(&mut self, op: &Op, now: u64) {
        self.first_sent_at.entry(op.encode()).or_insert(now);
    }

    /// Records that an operator ends the reservations selected by `is_meant`, and returns how many there are.
    fn force(&mut self, now: bool, is_meant: impl Fn(&Reservation) -> bool) -> u64 {
        let mut count = 0;
        for live in self.live.values_mut().filter(|live| is_meant(&live.listed)) {
            live.end = if now { End::Now } else { End::AfterGuarantees };
            count += 1;
        }
        count
    }

    fn free(&mut self, id: SessionId, owner: &str) {
        let Some(live) = self.live.get_mut(&id).filter(|live| live.listed.identity == owner) else { return };
        let was_forced = std::mem::replace(&mut live.end, End::Now) != End::AfterExpiry;
        let freed = &live.listed;
        let waiters: Vec<_> = match freed.permit {
            _ if was_forced => return,
            Some(_) => self.permits.iter().filter(|it| it.name == freed.name).map(|it| it.session).collect(),
            None => self.locks.get(&freed.name).iter().flat_map(|lock| &lock.waiters).map(|it| it.session).collect(),
        };
        self.obsolete.extend(self.answered.iter().filter(|(_, got)| **got == id).map(|(taker, _)| *taker));
        self.obsolete.extend(waiters.into_iter().filter(|waiter| belongs_to(self.takers.get(waiter), freed)));
    }
}

/// Whether the reservation has this identity and holder.
fn belongs_to(agent: Option<&(String, String)>, reservation: &Reservation) -> bool {
    agent.is_some_and(|(owner, holder)| *owner == reservation.identity && *holder == reservation.holder)
}

impl Invariants {
    /// Checks a newly committed op in a run with reservations.
    pub(super) fn check_reservation_op(&mut self, seen: &CommittedOp<'_>) -> Check {
        let mut rule = TERM;
        match (Op::decode(seen.command), Reply::decode(seen.reply)) {
            (Ok(op), Ok(_)) if op.level() < level::TRANSFERS => self.note_ordinary_op(seen, &op)?,
            (Ok(op), Ok(_)) => {
                self.counters.hit(name_of(&op));
                if let Op::Reservation { call, owner, .. } = op {
                    rule = if matches!(call, ReservationCall::Free { .. }) { FREE } else { TERM };
                    self.reservation_called(seen, call, owner)?;
                }
            }
            _ => return Err(Violation::new("ops and replies decode", format!("op {}", seen.op))),
        }
        self.reservations_end_in_time(seen, rule)?;
        self.check_holder_changes(seen)?;
        self.reserved_locks_are_held(seen)?;
        self.reserved_permits_are_held(seen)?;
        let is_refunded = seen.machine.has_sessions() || seen.machine.usage(None).all(|it| it.1.lock_entries == 0);
        ensure(is_refunded, "an owner is charged for exactly what it has", || format!("op {}", seen.op))
    }

    fn note_ordinary_op(&mut self, seen: &CommittedOp<'_>, op: &Op) -> Check {
        let truth = &mut self.locks.reservations;
        let forced = match op {
            Op::Tick { .. } => return self.check_tick(seen),
            Op::Evict { session, now } => {
                truth.evicted.insert(*session);
                truth.force(*now, |it| it.id == *session)
            }
            Op::ForceRelease(force) | Op::ForcePermit(force) => {
                let meant = (&force.name, Some(force.token), matches!(op, Op::ForcePermit(_)));
                truth.force(force.now, |it| (&it.name, it.token, it.permit.is_some()) == meant)
            }
            _ => 0,
        };
        self.counters.add("reservations ended by force", forced);
        Ok(())
    }

    fn reservation_called(&mut self, seen: &CommittedOp<'_>, call: ReservationCall, owner: String) -> Check {
        let Ok(Reply::Reservation(answer)) = Reply::decode(seen.reply) else {
            return Err(Violation::new("ops and replies decode", format!("op {}", seen.op)));
        };
        let truth = &mut self.locks.reservations;
        let answer = answer.ok();
        match (call, answer) {
            (ReservationCall::Take(take), Some(answer)) => return self.check_take(seen, &take, owner, &answer),
            (ReservationCall::Extend { id, term }, answer) => {
                let own = truth.live.get(&id).filter(|it| it.listed.identity == owner && it.end == End::AfterExpiry);
                let reserved = answer.as_ref().and_then(reserved_of);
                let detail = || format!("op {}: {own:?} is extended with the answer {answer:?}", seen.op);
                ensure(reserved.map(|it| it.reservation.id) == own.map(|_| id), TERM, detail)?;
                self.counters.add("reservations extended", u64::from(reserved.is_some()));
                if let Some(reserved) = reserved {
                    self.note_duration(seen, reserved, term);
                }
            }
            (ReservationCall::Free { id }, _) => {
                self.counters.add("reservations freed after their end", u64::from(!truth.live.contains_key(&id)));
                truth.free(id, &owner);
            }
            (ReservationCall::Borrow { session, holder }, Some(_)) => {
                truth.borrowers.insert(session, (owner, holder));
            }
            _ => {}
        }
        Ok(())
    }

    fn check_take(&mut self, seen: &CommittedOp<'_>, take: &Take, owner: String, answer: &ReservationAnswer) -> Check {
        let truth = &mut self.locks.reservations;
        let caller = (owner, take.holder.clone());
        let detail = || format!("op {}: {take:?} of '{}' is answered {answer:?}", seen.op, caller.0);
        truth.takers.extend(take.session.map(|session| (session, caller.clone())));
        if take.take_over != TakeOver::Never {
            truth.rivals.extend(take.session);
        }
        let is_obsolete = take.session.is_some_and(|session| truth.obsolete.contains(&session));
        ensure(is_obsolete == (*answer == ReservationAnswer::Gone), REPEAT, detail)?;
        self.counters.add("reservations freed during a waiting take", u64::from(is_obsolete));
        let fits = |it: &Reservation| {
            belongs_to(Some(&caller), it)
                && take.names.contains(&it.name)
                && it.permit.is_some() == take.permit.is_some()
        };
        let own = truth.live.values().filter(|it| it.end == End::AfterExpiry && fits(&it.listed));
        let own: Vec<_> = own.map(|it| it.listed.id).collect();
        let Some(reserved) = reserved_of(answer) else { return ensure(own.is_empty() || is_obsolete, REPEAT, detail) };
        let got = &reserved.reservation;
        let is_new = reserved.is_new;
        let has_right_id = if is_new { own.is_empty() && got.id.0 == seen.op } else { own.contains(&got.id) };
        ensure(has_right_id && fits(got), REPEAT, detail)?;
        truth.answered.extend(take.session.map(|session| (session, got.id)));
        if is_new && take.take_over != TakeOver::Never {
            let is_replaced = |it: &Reservation| it.name == got.name && it.permit.is_none();
            self.counters.add("reservations taken over", truth.force(take.take_over == TakeOver::Now, is_replaced));
        }
        let holders = truth.locks.values().flat_map(|lock| &lock.holders).map(|it| it.session);
        let has_waited = holders.chain(truth.permits.iter().map(|it| it.session)).any(|it| Some(it) == take.session);
        self.counters.hit(match (is_new, got.permit, has_waited) {
            (false, ..) => "reservations taken again",
            (true, None, false) => "reservations of locks",
            (true, None, true) => "reservations of locks after a wait",
            (true, Some(_), false) => "reservations of permits",
            (true, Some(_), true) => "reservations of permits after a wait",
        });
        self.note_duration(seen, reserved, take.term);
        Ok(())
    }

    fn note_duration(&mut self, seen: &CommittedOp<'_>, reserved: &Reserved, term: Term) {
        let truth = &mut self.locks.reservations;
        let rate = self.locks.rate_max.max(MILLION);
        let sent = truth.first_sent_at[seen.command];
        let until = |time: Duration| {
            let time_us = time.as_micros() * u128::from(MILLION) / u128::from(rate);
            u64::try_from(time_us).map_or(u64::MAX, |time_us| sent + time_us)
        };
        let new = LiveReservation {
            listed: reserved.reservation.clone(),
            expires_at: 0,
            guaranteed_until: 0,
            end: End::AfterExpiry,
        };
        let live = truth.live.entry(reserved.reservation.id).or_insert(new);
        live.expires_at = live.expires_at.max(until(term.duration()));
        live.guaranteed_until =
            live.guaranteed_until.max(reserved.promise_ms.map(Duration::from_millis).map_or(0, until));
    }

    /// `rule` is violated if the op ends a reservation before its duration is over.
    fn reservations_end_in_time(&mut self, seen: &CommittedOp<'_>, rule: &'static str) -> Check {
        let time = self.locks.leases.last_tick.map_or(u64::MAX, |(closed_at, _)| closed_at + SLACK_US);
        for (id, mut live) in std::mem::take(&mut self.locks.reservations.live) {
            let detail = || format!("op {}, after a tick at {time} µs: {live:?}", seen.op);
            if let Some(listed) = seen.machine.reservation(id) {
                ensure(live.end != End::Now, "a release ends its reservation", detail)?;
                if let Some(borrower) = live.listed.borrower
                    && listed.token.is_some()
                {
                    self.counters.hit(if seen.machine.is_live(borrower) {
                        "reserved locks returned by a release"
                    } else {
                        "reserved locks returned by the end of a session"
                    });
                }
                live.listed = listed;
                self.locks.reservations.live.insert(id, live);
                continue;
            }
            match live.end {
                End::AfterExpiry => ensure(time >= live.expires_at, rule, detail)?,
                End::AfterGuarantees => ensure(time >= live.guaranteed_until, GUARANTEE, detail)?,
                End::Now => {}
            }
            self.counters.add("reservations expired", u64::from(live.end == End::AfterExpiry));
            if let Some(borrower) = live.listed.borrower.filter(|borrower| seen.machine.is_live(*borrower)) {
                let holds = seen.machine.holders_of(&live.listed.name) == [borrower];
                ensure(holds, "a borrower keeps its grant after the end of the reservation", detail)?;
                self.counters.hit("reservations ended while borrowed");
            }
        }
        Ok(())
    }

    /// Checks the grants of all sessions.
    fn check_holder_changes(&mut self, seen: &CommittedOp<'_>) -> Check {
        let all = Query::Locks { prefix: String::new(), after: None, limit: u32::MAX };
        let QueryAnswer::Locks { entries, .. } = seen.machine.on_read(&all) else { unreachable!("a page of locks") };
        let before = std::mem::take(&mut self.locks.reservations.locks);
        for lock in entries {
            let old = before.get(&lock.name);
            let detail = || format!("op {} turns {old:?} into {lock:?}", seen.op);
            for holder in &lock.holders {
                ensure(holder.mode == Mode::Shared || lock.holders.len() == 1, "an exclusive holder is alone", detail)?;
                let mut held = old.iter().flat_map(|old| &old.holders);
                if held.any(|it| (it.session, it.token) == (holder.session, holder.token)) {
                    continue;
                }
                ensure(holder.token.0 == seen.op, "the fencing tokens of a lock increase strictly", detail)?;
                ensure(seen.machine.is_live(holder.session), "an expired session is not granted a lock", detail)?;
                let has_waited = old.iter().flat_map(|old| &old.waiters).any(|it| it.session == holder.session);
                let reports = |it: &Effect| matches!(it, Effect::Granted { session, .. } if *session == holder.session);
                ensure(!has_waited || seen.effects.iter().any(reports), "a waiter is notified of its grant", detail)?;
            }
            self.locks.reservations.locks.insert(lock.name.clone(), lock);
        }
        Ok(())
    }

    fn reserved_locks_are_held(&self, seen: &CommittedOp<'_>) -> Check {
        let truth = &self.locks.reservations;
        for LiveReservation { listed, end, .. } in truth.live.values().filter(|live| live.listed.permit.is_none()) {
            let lock = truth.locks.get(&listed.name);
            let detail = || format!("op {}: {listed:?} has {lock:?}", seen.op);
            let Some(([holder], waiters)) = lock.map(|lock| (&lock.holders[..], &lock.waiters)) else {
                return Err(Violation::new(BORROW, detail()));
            };
            let borrows = |session| belongs_to(truth.borrowers.get(&session), listed);
            let is_at_home = holder.session == listed.id;
            ensure(holder.mode == Mode::Exclusive && (is_at_home || borrows(holder.session)), BORROW, detail)?;
            let is_ending = *end != End::AfterExpiry || waiters.iter().any(|it| truth.rivals.contains(&it.session));
            let is_served = |session| seen.machine.is_live(session) && !truth.evicted.contains(&session);
            let waits =
                waiters.iter().any(|it| it.mode == Mode::Exclusive && borrows(it.session) && is_served(it.session));
            ensure(!(is_at_home && waits) || is_ending, "a borrower does not wait for its own reservation", detail)?;
        }
        Ok(())
    }

    fn reserved_permits_are_held(&mut self, seen: &CommittedOp<'_>) -> Check {
        let all = Listing::Permits { prefix: String::new(), after: None, watch: false };
        let Listed::Permits { permits, .. } = seen.machine.list(&all) else { unreachable!("a page of permits") };
        let detail = || format!("op {}: {permits:?}", seen.op);
        let held = || permits.iter().filter(|permit| permit.slot.is_some());
        for permit in held() {
            let others = || held().filter(|it| it.name == permit.name && it.token != permit.token);
            let fits = permit.size.fits(others().map(|it| u64::from(it.size.weight())).sum());
            ensure(fits && others().all(|it| it.slot != permit.slot), "permits stay within their limit", detail)?;
        }
        let mut reserved = self.locks.reservations.live.values().filter(|live| live.listed.permit.is_some());
        let are_held = reserved.all(|live| held().any(|permit| permit.session == live.listed.id));
        ensure(are_held, "a reservation holds its permit", detail)?;
        self.locks.reservations.permits = permits;
        Ok(())
    }
}

fn reserved_of(answer: &ReservationAnswer) -> Option<&Reserved> {
    if let ReservationAnswer::Reserved(reserved) = answer { Some(reserved) } else { None }
}
