//! The state kept by the lock service checks. They see each op once, when it is first committed, together with the
//! resulting state.
//!
//! That state belongs to a reference machine that executes only committed ops. The checks also keep small records of
//! their own (who is waiting, who was granted what), so they catch a lock table that is wrong in the same way on all
//! members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lock_protocol::{
    Command, FencingToken, LockName, LockSet, Mode, Nesting, OpenWith, Outcome, RequestNumber, Requeued, SessionId,
};
use lock_server::machine::{Effect, Machine, Op, Reply, level};

use super::lock_grants::HeldGrants;
use super::lock_history::LockHistory;
use super::lock_leases::Leases;
use super::lock_permits::PermitModel;
use super::lock_quotas::Quotas;
use super::lock_recovery::HooksEnded;
use super::lock_reservations::ReservationModel;
use super::lock_retained::Retained;
use super::lock_runs::LatestRun;
use super::lock_transfers::Parking;
use super::lock_watches::WatchModel;
use super::{Check, Invariants, Run, Violation, ensure};
use crate::simulator::variants::name_of;

/// A committed op and its effects.
#[derive(Debug)]
pub(crate) struct CommittedOp<'a> {
    pub(crate) view: u64,
    /// The op's number in the lock table, which includes any raises.
    pub(crate) op: u64,
    pub(crate) command: &'a [u8],
    pub(crate) reply: &'a [u8],
    pub(crate) machine: &'a Machine,
    pub(crate) effects: Vec<Effect>,
}

/// A grant made by an op.
#[derive(Clone, Debug)]
pub(super) struct Granted {
    pub(super) session: SessionId,
    pub(super) acquire: RequestNumber,
    pub(super) name: LockName,
    pub(super) token: FencingToken,
    pub(super) mode: Mode,
}

/// A session that is waiting for a lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    pub(super) session: SessionId,
    pub(super) acquire: RequestNumber,
    pub(super) mode: Mode,
    /// Whether it is waiting for a set, which is granted all at once.
    pub(super) is_set: bool,
}

impl Waiting {
    pub(super) fn is_of(&self, grant: &Granted) -> bool {
        (self.session, self.acquire) == (grant.session, grant.acquire)
    }
}

/// Everything that the lock service checks remember.
#[derive(Debug, Default)]
pub(crate) struct LockModel {
    /// The highest rate of any clock, in millionths.
    pub(crate) rate_max: u64,
    /// Live sessions, with their nonces.
    pub(crate) sessions: BTreeMap<SessionId, u128>,
    /// Live sessions that an operator has evicted.
    pub(super) evicted: BTreeSet<SessionId>,
    /// All parking sessions, including those that have ended.
    pub(super) parkings: BTreeMap<SessionId, Parking>,
    /// Sessions that have ended since the last check.
    pub(crate) ended: Vec<SessionId>,
    /// Grants since the last check.
    pub(super) new_grants: Vec<Granted>,
    /// Waiters, in log order.
    pub(super) queues: BTreeMap<LockName, Vec<Waiting>>,
    /// Waiting lock sets.
    pub(super) sets: BTreeMap<(SessionId, RequestNumber), LockSet>,
    pub(super) last_token: BTreeMap<LockName, FencingToken>,
    /// Sum of all raises.
    pub(super) token_offset: u64,
    /// Whether the log has ever contained an op of level 7 or higher.
    pub(crate) has_level_7: bool,
    /// Token granted for each request.
    pub(super) granted: BTreeMap<(SessionId, RequestNumber), FencingToken>,
    pub(super) cancelled: BTreeSet<(SessionId, RequestNumber)>,
    /// Ticks made by primaries: true time and bytes.
    pub(super) ticks: BTreeMap<Run, VecDeque<(u64, Vec<u8>)>>,
    /// Lead of service time over true time at the last tick, in millionths of a µs.
    pub(super) service_time_lead: Option<i128>,
    /// Last session that was granted each lock.
    pub(super) last_holder: BTreeMap<LockName, SessionId>,
    pub(crate) held_grants: HeldGrants,
    pub(crate) history: LockHistory,
    pub(crate) retained: Retained,
    pub(super) hooks_ended: HooksEnded,
    pub(crate) leases: Leases,
    pub(super) watches: WatchModel,
    pub(crate) permits: PermitModel,
    pub(super) quotas: Quotas,
    pub(crate) reservations: ReservationModel,
    pub(super) runs: BTreeMap<LockName, LatestRun>,
}

impl LockModel {
    /// The waiter with this request.
    pub(super) fn waiting(&self, name: &LockName, session: SessionId, acquire: RequestNumber) -> Option<&Waiting> {
        self.queues.get(name)?.iter().find(|it| (it.session, it.acquire) == (session, acquire))
    }

    /// Removes the session from every lock's queue.
    pub(super) fn remove_waits_of(&mut self, session: SessionId) {
        for queue in self.queues.values_mut() {
            queue.retain(|waiter| waiter.session != session);
        }
        self.sets.retain(|(of, _), _| *of != session);
    }

    /// Removes the request from all queues.
    pub(super) fn remove_from_all_queues(&mut self, session: SessionId, acquire: RequestNumber) {
        self.sets.remove(&(session, acquire));
        for queue in self.queues.values_mut() {
            queue.retain(|it| (it.session, it.acquire) != (session, acquire));
        }
    }
}

impl Invariants {
    /// Checks a newly committed op.
    pub(crate) fn check_op(&mut self, seen: &CommittedOp<'_>) -> Check {
        if self.ledger.has_reservations() {
            return self.check_reservation_op(seen);
        }
        let mut op = Op::decode(seen.command);
        let mut is_timed = false;
        if let Ok(added) = Op::decode(seen.command)
            && added.level() >= level::TRANSFERS
        {
            self.counters.hit(name_of(&added));
            self.locks.has_level_7 = true;
            is_timed = matches!(added, Op::BeginRunAt { .. });
            op = Ok(match (added, Reply::decode(seen.reply)) {
                (Op::BeginRunAt { run, owner, quota, .. }, _) => Op::BeginRun { run, owner, quota },
                (Op::Transfer { session, floor, request, digest, within_ms, quota }, Ok(Reply::Outcome(outcome))) => {
                    self.check_entry_quota(seen, session, quota)?;
                    self.check_transfer(seen, session, &request, (digest, within_ms), &outcome)?;
                    Op::Request { session, floor, request }
                }
                (Op::Claim { session, floor, request, digest, quota }, Ok(Reply::Outcome(outcome))) => {
                    self.check_entry_quota(seen, session, quota)?;
                    self.check_claim(seen, session, &request, digest, &outcome)?;
                    Op::Request { session, floor, request }
                }
                (added, _) => {
                    let detail = || format!("{added:?}: {:?}", seen.effects);
                    return ensure(seen.effects.is_empty(), "a raise or a new level changes no lock", detail);
                }
            });
        }
        let (Ok(op), Ok(reply)) = (op, Reply::decode(seen.reply)) else {
            return Err(Violation::new("ops and replies decode", format!("op {}: {:?}", seen.op, seen.command)));
        };
        if !is_timed {
            self.counters.count_op(&op);
        }
        self.quotas_hold(seen, &op, &reply)?;
        let op = without_quota(op);
        self.evicted_are_not_served(seen, &op, &reply)?;
        let mut granted = Vec::new();
        match (&op, &reply) {
            (Op::Open(open) | Op::OpenWith(OpenWith { open, .. }), Reply::Opened(opened)) => {
                if opened.session.0 == seen.op {
                    if let Op::OpenWith(with) = &op {
                        self.locks.retained.options.insert(opened.session, with.options.clone());
                    }
                    self.nonce_is_new(open.nonce)?;
                    self.locks.sessions.insert(opened.session, open.nonce);
                    self.locks.leases.opened(opened.session, opened.lease_ms * 1_000);
                } else {
                    self.counters.hit("opens repeated");
                }
            }
            (Op::Request { session, request, .. }, Reply::Outcome(outcome)) if request.command.is_for_permit() => {
                self.permit_requested(seen, *session, request, outcome)?;
            }
            (Op::ForcePermit(force), Reply::Forced(ended)) => self.permit_forced(seen, force, ended)?,
            (Op::SetMark(set), Reply::Marked(marked)) => self.run_begun(&set.clone().into(), "", false, marked)?,
            (Op::BeginRun { run, owner, .. }, Reply::Begun(begun)) => {
                self.run_begun(run, owner, is_timed, &begun.marked)?
            }
            (Op::EndRun(end), Reply::Recorded(is_recorded)) => self.run_ended(end, *is_recorded)?,
            (Op::DeleteMark { name, token }, Reply::DeletedMark(mark)) => {
                self.mark_deleted(name, *token, mark.is_some())?
            }
            (Op::DeleteMarks { prefix, after }, Reply::DeletedMarks(deleted)) => {
                self.marks_deleted(prefix, after.as_ref(), deleted.count)?
            }
            (Op::Evict { session, now }, Reply::Evicted { answer, .. }) => {
                self.parking_forced(seen, *session)?;
                self.check_eviction(seen, *session, *now || self.locks.parkings.contains_key(session), *answer)?
            }
            (Op::Withdraw { session, request }, Reply::Outcome(outcome)) => {
                self.check_withdrawal(*session, request, outcome)?
            }
            (Op::SetParent(nesting), Reply::Recorded(is_recorded)) => {
                self.check_nesting(seen, *nesting, *is_recorded)?
            }
            (Op::Request { session, request, .. }, Reply::Outcome(outcome)) => {
                self.check_release(seen, *session, request.number, &request.command, outcome)?;
                self.note_set(seen, *session, request.number, &request.command, outcome, &mut granted)?;
                self.note_request(seen, *session, request.number, &request.command, outcome, &mut granted);
            }
            (
                Op::Tick { keep_alives, .. },
                Reply::Ticked { gone, expired } | Reply::TickedForced { gone, expired, .. },
            ) => {
                self.check_tick(seen)?;
                self.leases_at_tick(seen, keep_alives, gone)?;
                self.counters.add("expiries", *expired);
                if *expired >= 3 {
                    self.counters.hit("mass expiries");
                }
            }
            (Op::Sweep, Reply::Swept { more }) => {
                self.note_sweep(seen);
                self.locks.permits.note_sweep(seen.machine.service_time_us());
                if !more {
                    self.dead_sessions_are_swept(seen)?;
                    self.locks.retained.forget_swept(seen.machine.service_time_us());
                }
            }
            (Op::Read(query), Reply::Answer(answer)) => self.query_answered(seen, query, answer)?,
            (Op::ForceRelease(force), Reply::Forced(ended)) => {
                self.force_rejected(&force.name, force.token, false)?;
                self.check_forced_release(seen, force, ended)?;
                ended.iter().try_for_each(|grant| self.parking_forced(seen, grant.session))?;
            }
            (Op::ForceRelease(force), Reply::Refused(_)) => self.force_rejected(&force.name, force.token, true)?,
            (Op::ForceKept { name, token }, Reply::Forced(ended)) => self.retained_lock_forced(name, *token, ended)?,
            (Op::Recovery(report), Reply::Recovery(answer)) => self.recovery_reported(seen, report, *answer)?,
            _ => {}
        }
        self.note_ended_sessions(seen.machine, &op);
        if let Op::Tick { keep_alives, .. } = &op {
            let notified = if let Reply::TickedForced { forced, .. } = &reply { forced.as_slice() } else { &[] };
            self.forces_are_reported(keep_alives, notified)?;
        }
        self.note_effects(seen, &op, &mut granted)?;
        self.check_grants(seen, &granted)?;
        self.permits_granted(seen)?;
        self.jobs_show_their_runs(seen)?;
        if matches!(op, Op::Tick { .. }) {
            self.check_usage_totals(seen)?;
        }
        self.revokes_match_grants(seen)
    }

    fn check_nesting(&self, seen: &CommittedOp<'_>, nesting: Nesting, is_recorded: bool) -> Check {
        let Nesting { session, parent } = nesting;
        let is_valid = parent < session && [session, parent].iter().all(|it| self.locks.sessions.contains_key(it));
        let is_listed = seen.machine.nestings(None).entries.contains(&nesting);
        let detail = || format!("{nesting:?}: recorded {is_recorded}, listed {is_listed}");
        ensure([is_recorded, is_listed] == [is_valid; 2], "the parent of a session is an older live one", detail)
    }

    /// Records what was granted to waiters, and which sessions must recover others.
    fn note_effects(&mut self, seen: &CommittedOp<'_>, op: &Op, granted: &mut Vec<Granted>) -> Check {
        for effect in &seen.effects {
            if let Effect::Recover { session, dead } = effect {
                self.recovery_assigned(seen, op, *session, dead)?;
            }
            if let Effect::Granted { session, name, acquire, token, .. } = effect {
                let session = *session;
                let acquire = *acquire;
                let token = *token;
                let waiting = self.locks.waiting(name, session, acquire);
                let mode = waiting.map_or(Mode::Exclusive, |waiting| waiting.mode);
                let is_first = waiting.is_some_and(|it| it.is_set && !granted.iter().any(|other| it.is_of(other)));
                self.counters.add("sets granted to waiters", u64::from(is_first));
                granted.push(Granted { session, acquire, name: name.clone(), token, mode });
                self.counters.hit("grants to waiters");
            }
        }
        Ok(())
    }

    /// A nonce opens one session. A repeated open finds the same session.
    fn nonce_is_new(&self, nonce: u128) -> Check {
        match self.locks.sessions.iter().find(|(_, known)| **known == nonce) {
            Some((session, _)) => {
                let detail = format!("session {session} was opened with nonce {nonce:x}, and lives");
                Err(Violation::new("a nonce opens one session", detail))
            }
            None => Ok(()),
        }
    }

    fn check_grants(&mut self, seen: &CommittedOp<'_>, granted: &[Granted]) -> Check {
        granted.iter().try_for_each(|grant| self.chosen_is_not_evicted(grant.session, "a lock"))?;
        self.check_fifo_order(granted)?;
        self.sets_are_granted_atomically(granted)?;
        self.locks.new_grants.extend_from_slice(granted);
        for grant in granted {
            self.counters.hit("grants");
            self.grant_has_a_new_token(seen, grant)?;
            self.grant_is_the_first_for_its_request(grant)?;
            self.grant_was_not_cancelled(grant)?;
            self.grant_is_to_a_live_session(grant)?;
            self.check_grant_compatible(grant)?;
            self.grant_waits_for_retained_locks(seen, grant)?;
            self.holders_agree(seen, &grant.name)?;
            let before = self.locks.last_holder.insert(grant.name.clone(), grant.session);
            if before.is_some_and(|before| before != grant.session) {
                self.counters.hit("hand-overs of locks");
            }
        }
        Ok(())
    }

    fn note_request(
        &mut self,
        seen: &CommittedOp<'_>,
        session: SessionId,
        number: RequestNumber,
        command: &Command,
        outcome: &Outcome,
        granted: &mut Vec<Granted>,
    ) {
        let name = command.name().clone();
        let mode = match command {
            Command::Acquire { mode, .. } | Command::Release { requeue: Some(mode), .. } => *mode,
            _ => Mode::Exclusive,
        };
        let place = match (command, outcome) {
            (Command::Acquire { .. }, Outcome::Granted { token, .. })
            | (Command::Upgrade { .. }, Outcome::Upgraded { token })
            | (Command::Release { .. }, Outcome::Released { requeued: Some(Requeued::Granted { token, .. }) }) => {
                Some(Some(*token))
            }
            (Command::Acquire { .. }, Outcome::Queued)
            | (Command::Release { .. }, Outcome::Released { requeued: Some(Requeued::Queued) }) => Some(None),
            _ => None,
        };
        match place {
            Some(Some(token)) if token.0 == seen.op => {
                let upgrades = matches!(command, Command::Upgrade { .. });
                self.counters.add("upgrades granted", u64::from(upgrades));
                granted.push(Granted { session, acquire: number, name, token, mode })
            }
            Some(Some(_)) => self.counters.hit("grants asked for again"),
            Some(None) => {
                if self.locks.waiting(&name, session, number).is_some() {
                    self.counters.hit("queued acquires asked for again");
                } else {
                    let queue = self.locks.queues.entry(name).or_default();
                    queue.push(Waiting { session, acquire: number, mode, is_set: false });
                }
            }
            None => {}
        }
        if let (Command::Cancel { name, acquire }, Outcome::Cancelled) = (command, outcome) {
            if self.locks.granted.contains_key(&(session, *acquire)) {
                self.counters.hit("cancels that met their grant");
            }
            self.locks.cancelled.insert((session, *acquire));
            if self.locks.waiting(name, session, *acquire).is_some() {
                self.locks.remove_from_all_queues(session, *acquire);
            }
        }
        if matches!(command, Command::Acquire { .. }) && self.locks.cancelled.contains(&(session, number)) {
            self.counters.hit("acquires that came after their cancel");
        }
        self.counters.add("upgrades refused", u64::from(*outcome == Outcome::NotUpgraded));
        if *outcome == Outcome::Gone || *outcome == Outcome::BelowFloor {
            self.counters.hit("requests repeated too late");
        }
    }

    /// Removes the sessions that this op ended, along with their grants and waiters, and records which locks they
    /// retain.
    fn note_ended_sessions(&mut self, machine: &Machine, op: &Op) {
        let ended: Vec<SessionId> = self.locks.sessions.keys().copied().filter(|it| !machine.is_live(*it)).collect();
        for session in &ended {
            let is_unclaimed = matches!(op, Op::Tick { .. }) && self.locks.parkings.contains_key(session);
            self.counters.add("parked locks expired", u64::from(is_unclaimed));
            self.locks.sessions.remove(session);
            let times = (machine.service_time_us(), self.locks.leases.lease_us(*session));
            let exclusive = self.locks.held_grants.exclusive_of(*session);
            self.note_retained(op, *session, exclusive, times);
            self.locks.retained.options.remove(session);
            self.drop_recovery_rights(*session);
            self.locks.leases.ended(*session);
            self.locks.held_grants.session_ended(*session);
            self.locks.permits.session_ended(*session);
            self.locks.remove_waits_of(*session);
            self.locks.evicted.remove(session);
        }
        self.locks.ended.extend(ended);
    }
}

/// The equivalent op, assuming that no quota is reached.
fn without_quota(op: Op) -> Op {
    match op {
        Op::OpenAs { open, .. } => Op::OpenWith(open),
        Op::RequestWithin { session, floor, request, .. } => Op::Request { session, floor, request },
        Op::PublishWithin { publish, .. } => Op::Publish(publish),
        other => other,
    }
}
