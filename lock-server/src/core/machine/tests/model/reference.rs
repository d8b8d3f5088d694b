//! The model of the lock table.

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{
    Command, FencingToken, LockName, LockValue, Mark, Mode, Notice, Open, Opened, Outcome, RecoveryGroup, Request,
    RequestNumber, Requeued, SessionEnd, SessionId, SessionOptions,
};

use super::LIMITS;
use super::deaths::ModelRetention;
use super::permits::{self, ModelPermit};
use super::values::value_entries;
use crate::core::machine::{Op, Reply, Revoke};

/// Cost of a place in a queue, in entries. A grant costs one.
pub(super) const PLACE_ENTRIES: usize = 4;

#[derive(Clone)]
pub(super) struct ModelSession {
    pub(super) id: u64,
    pub(super) nonce: u128,
    pub(super) lease_us: u64,
    pub(super) deadline_us: u64,
    pub(super) dead: bool,
    pub(super) floor: u64,
    /// Numbers of past requests, and what is remembered of each.
    pub(super) done: Vec<(u64, ModelDone)>,
    pub(super) delay_us: u64,
    pub(super) group: Option<RecoveryGroup>,
    pub(super) retained: Option<ModelRetention>,
}

#[derive(Clone)]
pub(super) enum ModelDone {
    AskTheLock { release: bool },
    Outcome(Outcome),
    Cancelled,
}

/// A grant, or a place in a queue, which has token 0.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ModelEntry {
    pub(super) name: LockName,
    pub(super) session: u64,
    pub(super) mode: Mode,
    pub(super) acquire: u64,
    pub(super) token: u64,
    /// The op that acquires the lock set to which the entry belongs.
    pub(super) set: Option<u64>,
}

/// A forcibly released grant that has not been confirmed.
#[derive(Clone, Debug)]
pub(super) struct ModelForced {
    pub(super) grant: ModelEntry,
    pub(super) until_us: u64,
    pub(super) blocked: bool,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) op: u64,
    pub(super) now_us: u64,
    pub(super) sessions: Vec<ModelSession>,
    pub(super) held: Vec<ModelEntry>,
    pub(super) queue: Vec<ModelEntry>,
    pub(super) forced: Vec<ModelForced>,
    /// Grants made by the current op.
    pub(super) granted: Vec<ModelEntry>,
    /// Values and their numbers, by session, lock and token. Includes those of grants that have ended.
    pub(super) values: BTreeMap<(u64, LockName, u64), (u64, LockValue)>,
    pub(super) permits: Vec<ModelPermit>,
    /// Notices about permits that the current op has caused.
    pub(super) permit_notices: Vec<(SessionId, Notice)>,
    /// Marks, each with its attempt number.
    pub(super) marks: BTreeMap<LockName, (Mark, u64)>,
}

impl Model {
    pub(super) fn is_live(&self, id: u64) -> bool {
        self.sessions.iter().any(|session| session.id == id && !session.dead)
    }

    pub(super) fn session(&mut self, id: u64) -> &mut ModelSession {
        self.sessions.iter_mut().find(|session| session.id == id).expect("known")
    }

    pub(super) fn has_conflicting_waiter(&self, name: &LockName, mode: Mode) -> bool {
        self.queue.iter().any(|other| other.name == *name && !other.mode.is_compatible_with(mode))
    }

    pub(super) fn step(&mut self, op: &Op) -> Reply {
        self.op += 1;
        self.granted.clear();
        self.permit_notices.clear();
        let reply = self.dispatch(op);
        self.assign();
        reply
    }

    fn dispatch(&mut self, op: &Op) -> Reply {
        match op {
            Op::Open(open) => self.open(open, &SessionOptions::default()),
            Op::OpenWith(with) => self.open(&with.open, &with.options),
            Op::Request { session, floor, request } => Reply::Outcome(self.request(session.0, floor.0, request)),
            Op::Tick { elapsed_us, keep_alives } => self.tick(*elapsed_us, keep_alives),
            Op::Sweep => {
                self.sweep();
                Reply::Swept { more: false }
            }
            Op::Close { session } => {
                let is_its = |held: &ModelEntry| held.session == session.0 && held.mode == Mode::Exclusive;
                let holds = self.held.iter().any(is_its);
                let group = self.sessions.iter().find(|other| other.id == session.0 && !other.dead);
                let group = group.and_then(|session| session.group.as_ref());
                if holds && group.is_some_and(|group| group.required) {
                    let why = "a session whose death requires a recovery ends by saying that its locks were flushed";
                    return Reply::Refused(why.into());
                }
                self.end(session.0, SessionEnd::Flushed)
            }
            Op::End { session, end } => self.end(session.0, *end),
            Op::Recovery(report) => self.report(report),
            Op::ForceKept { name, token } => self.force_retained(name, *token),
            Op::ForceRelease(force) => self.force(force),
            Op::Publish(publish) => Reply::Published(self.publish(publish)),
            Op::ForcePermit(force) => self.force_permit(force),
            Op::SetMark(set) => Reply::Marked(self.set_mark(set)),
            Op::DeleteMark { name, token } => Reply::DeletedMark(self.delete_mark(name, *token)),
            other => unreachable!("the model makes no {other:?}"),
        }
    }

    fn end(&mut self, id: u64, end: SessionEnd) -> Reply {
        if self.is_live(id) {
            let forced = self.end_session(id, Some(end));
            for grant in &forced {
                self.drop_held(grant.session, &grant.name);
            }
            self.clean(id);
        }
        Reply::Closed
    }

    fn open(&mut self, open: &Open, options: &SessionOptions) -> Reply {
        let lease_ms = open.lease_ms.clamp(500, 3_600_000);
        let known = self.sessions.iter().find(|session| session.nonce == open.nonce && !session.dead);
        if let Some(known) = known {
            return Reply::Opened(Opened { session: SessionId(known.id), lease_ms: known.lease_us / 1000 });
        }
        let count = self.sessions.len() as u64;
        let is_awaited = options.recovery.as_ref().is_some_and(|group| self.needs_recoverer(&group.name));
        if count >= LIMITS.sessions && (count >= 2 * LIMITS.sessions || !is_awaited) {
            return Reply::Busy(format!("at most {} sessions", LIMITS.sessions));
        }
        let lease_us = lease_ms * 1000;
        let deadline_us = self.now_us + lease_us + cap_us(lease_us);
        let id = self.op;
        let nonce = open.nonce;
        let delay_us = options.lock_delay_ms * 1000;
        let group = options.recovery.clone();
        let dead = false;
        let floor = 1;
        let done = vec![];
        let retained = None;
        self.sessions.push(ModelSession {
            id,
            nonce,
            lease_us,
            deadline_us,
            dead,
            floor,
            done,
            delay_us,
            group,
            retained,
        });
        Reply::Opened(Opened { session: SessionId(id), lease_ms })
    }

    fn tick(&mut self, elapsed_us: u64, keep_alives: &[(SessionId, RequestNumber)]) -> Reply {
        let shortest = self.sessions.iter().map(|session| session.lease_us).min().unwrap_or(3_600_000_000);
        self.now_us += elapsed_us.min(cap_us(shortest));
        let due = |session: &&ModelSession| !session.dead && session.deadline_us <= self.now_us;
        let due: Vec<u64> = self.sessions.iter().filter(due).map(|session| session.id).collect();
        let expired = due.len() as u64;
        let forced: Vec<ModelEntry> = due.into_iter().flat_map(|id| self.end_session(id, None)).collect();
        for grant in &forced {
            self.drop_held(grant.session, &grant.name);
        }
        let mut gone = Vec::new();
        let mut forced = BTreeSet::new();
        for (id, floor) in keep_alives {
            if self.is_live(id.0) {
                let now_us = self.now_us;
                let session = self.session(id.0);
                session.deadline_us = session.deadline_us.max(now_us + session.lease_us);
                session.floor = session.floor.max(floor.0);
                forced.extend(self.forced.iter().filter(|forced| forced.grant.session == id.0).map(|_| *id));
                let is_forced = |permit: &ModelPermit| permit.session == id.0 && permit.forced_until_us.is_some();
                forced.extend(self.permits.iter().any(is_forced).then_some(*id));
            } else {
                gone.push(*id);
            }
        }
        if forced.is_empty() {
            Reply::Ticked { gone, expired }
        } else {
            Reply::TickedForced { gone, expired, forced: forced.into_iter().collect() }
        }
    }

    fn sweep(&mut self) {
        let due = |forced: &&ModelForced| forced.blocked && forced.until_us <= self.now_us;
        let mut due: Vec<ModelForced> = self.forced.iter().filter(due).cloned().collect();
        due.sort_by_key(|forced| (forced.until_us, forced.grant.session, forced.grant.name.clone()));
        for forced in &due {
            self.unblock(forced.grant.session, &forced.grant.name);
        }
        self.free_due_permits();
        self.end_due_delays();
        let dead: Vec<u64> = self.sessions.iter().filter(|session| session.dead).map(|session| session.id).collect();
        for id in dead {
            self.clean(id);
        }
    }

    pub(super) fn clean(&mut self, id: u64) {
        let names = |entries: &[ModelEntry]| -> BTreeSet<LockName> {
            entries.iter().filter(|entry| entry.session == id).map(|entry| entry.name.clone()).collect()
        };
        self.drop_permits(id);
        for name in names(&self.queue) {
            self.drop_waiting(id, &name);
        }
        let keeps = self.session(id).retained.is_some();
        for name in names(&self.held) {
            let is_it = |held: &&ModelEntry| held.session == id && held.name == name;
            let mode = self.held.iter().find(is_it).expect("it is held").mode;
            if !keeps || mode == Mode::Shared {
                self.drop_held(id, &name);
            }
        }
        if !self.held.iter().any(|held| held.session == id) {
            return self.sessions.retain(|session| session.id != id);
        }
        self.session(id).retained.as_mut().expect("it retains locks").is_swept = true;
    }

    fn request(&mut self, id: u64, floor: u64, request: &Request) -> Outcome {
        if !self.is_live(id) {
            return Outcome::SessionGone;
        }
        let number = request.number.0;
        let session = self.session(id);
        session.floor = session.floor.max(floor);
        if number < session.floor {
            let place = match request.command {
                Command::Acquire { .. } | Command::AcquireAll { .. } => self.outcome_from_lock(id, false, request),
                Command::AcquirePermit { .. } => self.permit_outcome(id, number),
                _ => Outcome::Gone,
            };
            return if place == Outcome::Gone { Outcome::BelowFloor } else { place };
        }
        if number - session.floor >= LIMITS.request_window {
            return limit_reached("request numbers above the session's floor", LIMITS.request_window);
        }
        let done = session.done.iter().find(|(done, _)| *done == number).map(|(_, done)| done.clone());
        let mut command = request.command.clone();
        match (done, &mut command) {
            (Some(ModelDone::Outcome(outcome)), _) => return outcome,
            (Some(ModelDone::AskTheLock { .. }), command) if command.is_for_permit() => {
                return self.permit_outcome(id, number);
            }
            (Some(ModelDone::Cancelled), Command::AcquirePermit { .. }) => return Outcome::Gone,
            (Some(ModelDone::AskTheLock { release }), command) => {
                let asks = matches!(command, Command::Acquire { .. });
                return self.outcome_from_lock(id, release && !asks, request);
            }
            (Some(ModelDone::Cancelled), Command::Acquire { .. } | Command::AcquireAll { .. }) => return Outcome::Gone,
            (Some(ModelDone::Cancelled), Command::Upgrade { .. }) => return Outcome::NotUpgraded,
            (Some(ModelDone::Cancelled), Command::Release { requeue, .. }) => *requeue = None,
            _ => {}
        }
        let outcome = self.execute(id, number, &command);
        let done = match &outcome {
            Outcome::Granted { .. } | Outcome::PermitGranted { .. } | Outcome::Queued => {
                ModelDone::AskTheLock { release: false }
            }
            Outcome::Released { requeued: Some(_) } => ModelDone::AskTheLock { release: true },
            other => ModelDone::Outcome(other.clone()),
        };
        let session = self.session(id);
        session.done.retain(|(done, _)| *done != number);
        session.done.push((number, done));
        outcome
    }

    fn outcome_from_lock(&self, id: u64, release: bool, request: &Request) -> Outcome {
        let places: Vec<_> =
            request.command.names().map(|name| self.acquire_status(id, name, request.number.0)).collect();
        let all_queued = places.iter().all(|place| *place == Some(Requeued::Queued));
        let granted: Vec<_> = places
            .iter()
            .filter_map(|place| match place {
                Some(Requeued::Granted { token, others_waiting }) => Some((*token, *others_waiting)),
                _ => None,
            })
            .collect();
        let place = match granted.first() {
            _ if all_queued => Some(Requeued::Queued),
            Some((token, _)) if granted.len() == places.len() => {
                let others_waiting = granted.iter().any(|(_, others_waiting)| *others_waiting);
                Some(Requeued::Granted { token: *token, others_waiting })
            }
            _ => None,
        };
        if release { Outcome::Released { requeued: place } } else { place.map_or(Outcome::Gone, Outcome::from) }
    }

    fn acquire_status(&self, id: u64, name: &LockName, number: u64) -> Option<Requeued> {
        let is_it = |entry: &&ModelEntry| entry.session == id && entry.name == *name && entry.acquire == number;
        let is_valid = |held: &&ModelEntry| self.forced(id, &held.name).is_none();
        if let Some(held) = self.held.iter().find(is_it).filter(is_valid) {
            let token = FencingToken(held.token);
            let others_waiting = self.has_conflicting_waiter(&held.name, held.mode);
            return Some(Requeued::Granted { token, others_waiting });
        }
        self.queue.iter().any(|entry| is_it(&entry)).then_some(Requeued::Queued)
    }

    fn execute(&mut self, id: u64, number: u64, command: &Command) -> Outcome {
        let name = command.name().clone();
        let held = self.held.iter().find(|held| held.session == id && held.name == name).cloned();
        let waits = self.queue.iter().find(|waiter| waiter.session == id && waiter.name == name).cloned();
        match command {
            Command::Acquire { mode, .. } => {
                let forced = self.forced(id, &name).map(|forced| forced.grant);
                if let Some(held) = forced.or(held) {
                    return Outcome::AlreadyHeld { token: FencingToken(held.token), mode: held.mode };
                }
                if waits.is_some() {
                    return limit_reached("acquires of a session in one lock's queue", 1);
                }
                self.acquire(id, number, &name, *mode)
            }
            Command::Cancel { acquire, .. } => {
                if self.forced(id, &name).is_some_and(|forced| forced.grant.acquire == acquire.0) {
                    self.confirm(id, &name);
                }
                if waits.is_some_and(|waiter| waiter.acquire == acquire.0) {
                    self.drop_waiting(id, &name);
                }
                if held.is_some_and(|held| held.acquire == acquire.0) {
                    self.drop_held(id, &name);
                }
                self.cancel_in_advance(id, *acquire)
            }
            Command::AcquirePermit { size, wait, .. } => self.acquire_permit(id, number, &name, *size, *wait),
            Command::ReleasePermit { acquire, .. } => {
                self.release_permit(id, &name, acquire.0);
                self.cancel_in_advance(id, *acquire)
            }
            Command::Release { token, requeue, .. } => {
                if let Some(forced) = self.forced(id, &name).filter(|forced| forced.grant.token == token.0) {
                    self.confirm(id, &name);
                    if !forced.blocked {
                        let again = requeue.map(|mode| self.acquire(id, number, &name, mode));
                        return Outcome::Released { requeued: again.and_then(requeued) };
                    }
                }
                if held.is_none_or(|held| held.token != token.0) {
                    return Outcome::NotHeld;
                }
                let has_room = self.wait_count(id) < LIMITS.waiters_per_session && self.has_room_for(PLACE_ENTRIES);
                self.drop_held(id, &name);
                let again = if has_room { requeue.map(|mode| self.join(id, number, &name, mode)) } else { None };
                Outcome::Released { requeued: again.and_then(requeued) }
            }
            Command::AcquireAll { set } => self.acquire_all(id, number, set),
            Command::Upgrade { .. } if self.forced(id, &name).is_some() => Outcome::NotHeld,
            Command::Upgrade { token, .. } => self.upgrade(held.as_ref(), token.0, number),
            Command::Downgrade { token, .. } => {
                match held {
                    _ if self.forced(id, &name).is_some() => return Outcome::NotHeld,
                    Some(held) if held.token == token.0 && held.mode == Mode::Shared => return Outcome::Downgraded,
                    Some(held) if held.token == token.0 => {}
                    _ => return Outcome::NotHeld,
                }
                for held in self.held.iter_mut().filter(|held| held.session == id && held.name == name) {
                    held.mode = Mode::Shared;
                }
                self.pass_on(&name);
                Outcome::Downgraded
            }
        }
    }

    fn cancel_in_advance(&mut self, id: u64, acquire: RequestNumber) -> Outcome {
        let session = self.session(id);
        let in_window = acquire.0 >= session.floor && acquire.0 < session.floor + LIMITS.request_window;
        if in_window && session.done.iter().all(|(done, _)| *done != acquire.0) {
            session.done.push((acquire.0, ModelDone::Cancelled));
        }
        Outcome::Cancelled
    }

    fn upgrade(&mut self, held: Option<&ModelEntry>, token: u64, number: u64) -> Outcome {
        let Some(held) = held.filter(|held| held.token == token) else { return Outcome::NotHeld };
        if held.mode == Mode::Exclusive {
            return Outcome::Upgraded { token: FencingToken(token) };
        }
        let is_other = |other: &ModelEntry| other.name == held.name && other.session != held.session;
        if self.held.iter().chain(&self.queue).any(is_other) {
            return Outcome::NotUpgraded;
        }
        self.held.retain(|other| other.session != held.session || other.name != held.name);
        self.held.push(ModelEntry {
            mode: Mode::Exclusive,
            acquire: number,
            token: self.op,
            set: None,
            ..held.clone()
        });
        Outcome::Upgraded { token: FencingToken(self.op) }
    }

    /// Whether this many more entries fit within the limit across all sessions.
    pub(super) fn has_room_for(&self, entries: usize) -> bool {
        let outcomes = self
            .sessions
            .iter()
            .filter(|session| !session.dead)
            .flat_map(|session| session.done.iter().filter(|(number, _)| *number >= session.floor));
        let values: usize = self.held.iter().filter_map(|held| self.value(held)).map(value_entries).sum();
        let others = values + permits::PERMIT_ENTRIES * (self.permits.len() + self.marks.len());
        (self.held.len() + PLACE_ENTRIES * self.queue.len() + outcomes.count() + others + entries) as u64
            <= LIMITS.entries
    }

    fn wait_count(&self, id: u64) -> u64 {
        self.queue.iter().filter(|waiter| waiter.session == id).count() as u64
    }

    fn acquire(&mut self, id: u64, number: u64, name: &LockName, mode: Mode) -> Outcome {
        let waiting = self.wait_count(id);
        let holding = self.held.iter().filter(|held| held.session == id).count() as u64;
        if holding + waiting >= LIMITS.locks_per_session {
            return limit_reached("locks of a session", LIMITS.locks_per_session);
        }
        let in_the_way = self.queue.iter().any(|other| other.name == *name)
            || self.held.iter().any(|held| held.name == *name && !held.mode.is_compatible_with(mode));
        if !self.has_room_for(if in_the_way { PLACE_ENTRIES } else { 1 }) {
            return no_entries_left();
        }
        if in_the_way && waiting >= LIMITS.waiters_per_session {
            return limit_reached("queues in which a session waits", LIMITS.waiters_per_session);
        }
        self.join(id, number, name, mode)
    }

    fn join(&mut self, id: u64, number: u64, name: &LockName, mode: Mode) -> Outcome {
        self.queue.push(ModelEntry { name: name.clone(), session: id, mode, acquire: number, token: 0, set: None });
        self.pass_on(name);
        let own = self.granted.iter().position(|granted| granted.session == id && granted.name == *name);
        match own {
            Some(own) => {
                self.granted.remove(own);
                let others_waiting = self.has_conflicting_waiter(name, mode);
                Outcome::Granted { token: FencingToken(self.op), others_waiting }
            }
            None => Outcome::Queued,
        }
    }

    pub(super) fn revokes(&self) -> Vec<Revoke> {
        let mut revokes = Vec::new();
        for held in self.held.iter().filter(|held| self.is_live(held.session)) {
            let waiters = || self.queue.iter().filter(|waiter| waiter.name == held.name);
            let target = match () {
                () if waiters().any(|waiter| waiter.mode == Mode::Exclusive) => None,
                () if waiters().count() > 0 && held.mode == Mode::Exclusive => Some(Mode::Shared),
                () => continue,
            };
            let session = SessionId(held.session);
            let token = FencingToken(held.token);
            revokes.push(Revoke { session, name: held.name.clone(), token, target });
        }
        revokes.sort_by_key(|revoke| (revoke.session, revoke.name.clone()));
        revokes
    }
}

/// The result of a requeue. `None` if there was no room for it.
fn requeued(outcome: Outcome) -> Option<Requeued> {
    match outcome {
        Outcome::Queued => Some(Requeued::Queued),
        Outcome::Granted { token, others_waiting } => Some(Requeued::Granted { token, others_waiting }),
        Outcome::LimitReached { .. } => None,
        other => panic!("{other:?}"),
    }
}

pub(super) fn cap_us(lease_us: u64) -> u64 {
    2 * (lease_us / 20).clamp(50_000, 1_000_000)
}

pub(super) fn no_entries_left() -> Outcome {
    limit_reached("what all sessions hold, wait for and are answered", LIMITS.entries)
}

pub(super) fn limit_reached(what: &str, limit: u64) -> Outcome {
    Outcome::LimitReached { limit: format!("{what}: at most {limit}") }
}
