//! A run: random ops for a primary, a backup and the model, and the comparisons after each op.

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{
    ClientIdentity, Command, FencingToken, ForceRelease, GroupName, LockEntry, LockName, LockSet, LockValue, Mode,
    Notice, Open, OpenWith, Outcome, Publish, Query, QueryAnswer, RecoveryGroup, RecoveryReport, RecoveryStep,
    RecoveryToken, Request, RequestNumber, RetainedLocks, SessionEnd, SessionId, SessionOptions, WatchedLock,
};
use rsm::StateMachine;

use super::permits::PermitView;
use super::reference::{Model, ModelDone, ModelEntry};
use super::{LIMITS, Random, random_mode};
use crate::core::machine::{Effect, Machine, Op, Reply, Revoke};

/// The primary, a backup, the model, and the ops so far.
pub(super) struct Run {
    pub(super) random: Random,
    pub(super) primary: Machine,
    /// The last op.
    pub(super) last_op: Op,
    pub(super) backup: Machine,
    pub(super) model: Model,
    pub(super) nonces: u128,
    pub(super) numbers: BTreeMap<u64, u64>,
    pub(super) sent: Vec<Op>,
    pub(super) cancelled: BTreeSet<(u64, u64, LockName)>,
    pub(super) known_revokes: Vec<Revoke>,
    pub(super) before: Vec<LockEntry>,
    /// What a watcher knows from the changes.
    view: BTreeMap<LockName, WatchedLock>,
    /// Whether leases and ticks are long, so that recoveries time out.
    is_slow: bool,
    /// Whether sessions publish values, which makes snapshots use format 7.
    has_values: bool,
    /// Whether sessions use permits and marks, which makes snapshots use format 8.
    has_permits: bool,
    pub(super) permit_view: PermitView,
    /// An injected bug, which changes each op for the machines but not for the model.
    pub(super) bug: Option<fn(&mut Op)>,
}

impl Run {
    pub(super) fn new(seed: u64) -> Self {
        let mut primary = Machine::new(LIMITS);
        primary.set_serving(true);
        primary.watch("");
        primary.watch_permits("");
        Run {
            random: Random(seed),
            primary,
            last_op: Op::Sweep,
            backup: Machine::new(LIMITS),
            model: Model::default(),
            nonces: 0,
            numbers: BTreeMap::new(),
            sent: Vec::new(),
            cancelled: BTreeSet::new(),
            known_revokes: Vec::new(),
            before: Vec::new(),
            view: BTreeMap::new(),
            is_slow: seed % 2 == 1,
            has_values: seed.is_multiple_of(3),
            has_permits: matches!(seed % 5, 1 | 2),
            permit_view: PermitView::new(),
            bug: None,
        }
    }

    fn any_session(&mut self) -> u64 {
        if self.model.sessions.is_empty() || self.random.one_in(40) {
            return self.random.below(self.model.op + 2);
        }
        let at = self.random.below(self.model.sessions.len() as u64) as usize;
        self.model.sessions[at].id
    }

    pub(super) fn any_op(&mut self) -> Op {
        // Sometimes end a session whose lock an operator has just forcibly released.
        if matches!(self.last_op, Op::ForceRelease(_))
            && let Some(forced) = self.model.forced.last().map(|forced| forced.grant.session)
            && self.random.one_in(2)
        {
            return Op::End { session: SessionId(forced), end: SessionEnd::Abandoned };
        }
        if self.has_values && self.random.one_in(15) && !self.model.held.is_empty() {
            return self.any_publish();
        }
        if self.has_permits
            && self.random.one_in(8)
            && let Some(op) = self.any_permit_op()
        {
            return op;
        }
        match self.random.below(100) {
            0..4 => {
                let nonce = if self.random.one_in(3) { self.nonces } else { self.nonces + 1 };
                self.nonces = nonce;
                let lease_ms = [0, 500, 700, 1_500, 30_000][self.random.below(5) as usize];
                let lease_ms = if self.is_slow { 20_000 + lease_ms } else { lease_ms };
                let open = Open { nonce, lease_ms, identity: ClientIdentity::default() };
                if self.random.one_in(4) { Op::Open(open) } else { self.with_options(open) }
            }
            4..14 => {
                let elapsed_us = self.random.below(if self.is_slow { 2_500_000 } else { 150_000 });
                let mut keep_alives = Vec::new();
                for _ in 0..self.random.below(5) {
                    let session = self.any_session();
                    let floor = self.any_floor(session);
                    keep_alives.push((SessionId(session), RequestNumber(floor)));
                }
                Op::Tick { elapsed_us, keep_alives }
            }
            14..18 => Op::Sweep,
            18 => Op::Close { session: SessionId(self.any_session()) },
            19 if self.random.one_in(2) => {
                let end = if self.random.one_in(3) { SessionEnd::Flushed } else { SessionEnd::Abandoned };
                Op::End { session: SessionId(self.any_session()), end }
            }
            19..25 if self.random.one_in(2) && !self.model.retained().is_empty() => self.any_report(),
            19..21 if !self.model.held.is_empty() => {
                let held = &self.model.held[self.random.below(self.model.held.len() as u64) as usize];
                let name = held.name.clone();
                let token = FencingToken(held.token);
                if self.random.one_in(4) {
                    return Op::ForceKept { name, token };
                }
                Op::ForceRelease(ForceRelease { name, token, now: self.random.one_in(3) })
            }
            19..30 if !self.sent.is_empty() => {
                let recent = self.sent.len().saturating_sub(30) as u64;
                let at = recent + self.random.below(self.sent.len() as u64 - recent);
                self.sent[at as usize].clone()
            }
            _ => self.any_request(),
        }
    }

    fn any_publish(&mut self) -> Op {
        let held = &self.model.held[self.random.below(self.model.held.len() as u64) as usize];
        let session = SessionId(held.session);
        let name = held.name.clone();
        let mut token = FencingToken(held.token);
        if self.random.one_in(10) {
            token.0 -= 1;
        }
        let length = [0, 1, 256, 257, 1024][self.random.below(5) as usize];
        let value = LockValue::new("v".repeat(length)).expect("it is short enough");
        Op::Publish(Publish { session, name, token, number: self.random.below(20), value })
    }

    fn with_options(&mut self, open: Open) -> Op {
        let lock_delay_ms = [0, 0, 400, 5_000][self.random.below(4) as usize];
        let name = GroupName::new(["g", "h"][self.random.below(2) as usize]).expect("a name");
        let group = RecoveryGroup { name, required: !self.random.one_in(3) };
        let recovery = (!self.random.one_in(4)).then_some(group);
        Op::OpenWith(OpenWith { open, options: SessionOptions { lock_delay_ms, recovery } })
    }

    /// A report on a recovery in progress, sometimes with a wrong token.
    fn any_report(&mut self) -> Op {
        let retained = self.model.retained();
        let of = &retained[self.random.below(retained.len() as u64) as usize];
        let by = of.recovery.as_ref().and_then(|recovery| recovery.by.as_ref());
        let (mut session, mut token) = by.map_or((SessionId(1), 1), |by| (by.session, by.token.0));
        if self.random.one_in(8) {
            session = SessionId(self.any_session());
        }
        if self.random.one_in(8) {
            token = self.random.below(self.model.op + 1);
        }
        let step = match self.random.below(4) {
            0 | 1 => RecoveryStep::Progress,
            2 => RecoveryStep::Declined,
            _ => RecoveryStep::Recovered,
        };
        Op::Recovery(RecoveryReport { session, dead: of.session, token: RecoveryToken(token), step })
    }

    fn any_floor(&mut self, session: u64) -> u64 {
        let next = self.numbers.get(&session).copied().unwrap_or(1);
        next.saturating_sub(self.random.below(LIMITS.request_window + 2)).max(1)
    }

    fn any_request(&mut self) -> Op {
        let session = self.any_session();
        let floor = self.any_floor(session);
        let next = self.numbers.entry(session).or_insert(1);
        let mut number = *next;
        *next += 1;
        if self.random.one_in(30) {
            number = (number + self.random.below(30)).saturating_sub(15);
        }
        let mut name = LockName::new(format!("{}", self.random.below(5))).expect("a name");
        let mut token = self.random.below(self.model.op + 1);
        let held: Vec<&ModelEntry> = self.model.held.iter().filter(|held| held.session == session).collect();
        if !held.is_empty() && !self.random.one_in(10) {
            let held = held[self.random.below(held.len() as u64) as usize];
            name = held.name.clone();
            token = held.token;
        }
        let token = FencingToken(token);
        let command = match self.random.below(12) {
            _ if self.has_permits && self.random.one_in(2) => self.any_permit_command(session, number),
            0..5 => {
                let name = LockName::new(format!("{}", self.random.below(5))).expect("a name");
                Command::Acquire { name, mode: random_mode(&mut self.random) }
            }
            5..8 => {
                let requeue = if self.random.one_in(2) { Some(random_mode(&mut self.random)) } else { None };
                Command::Release { name, token, requeue }
            }
            8 => Command::Downgrade { name, token },
            9 => Command::Upgrade { name, token },
            10 => {
                let mut lock = || {
                    (LockName::new(format!("{}", self.random.below(5))).expect("a name"), random_mode(&mut self.random))
                };
                let locks = [lock(), lock(), lock()];
                let count = 1 + self.random.below(3) as usize;
                Command::AcquireAll { set: LockSet::new(locks.into_iter().take(count)).expect("few locks") }
            }
            _ => self.any_cancel(session, number),
        };
        let request = Request { number: RequestNumber(number), command };
        let op = Op::Request { session: SessionId(session), floor: RequestNumber(floor), request };
        self.sent.push(op.clone());
        op
    }

    /// A cancel for an acquire that is waiting or was granted, or for a number near the current one.
    fn any_cancel(&mut self, session: u64, number: u64) -> Command {
        let entries: Vec<&ModelEntry> =
            self.model.queue.iter().chain(&self.model.held).filter(|entry| entry.session == session).collect();
        if entries.is_empty() || self.random.one_in(5) {
            let name = LockName::new(format!("{}", self.random.below(5))).expect("a name");
            let acquire = RequestNumber((number + self.random.below(6)).saturating_sub(3));
            return Command::Cancel { name, acquire };
        }
        let entry = entries[self.random.below(entries.len() as u64) as usize];
        Command::Cancel { name: entry.name.clone(), acquire: RequestNumber(entry.acquire) }
    }

    pub(super) fn step(&mut self) {
        let op = self.any_op();
        self.last_op = op.clone();
        let repeated = self.is_executed(&op);
        let mut executed = op.clone();
        if let Some(bug) = self.bug {
            bug(&mut executed);
        }
        let bytes = executed.encode();
        assert_eq!(Op::decode(&bytes), Ok(executed));
        let number = self.model.op + 1;
        let expected = self.model.step(&op);
        let reply = self.primary.apply(number, &bytes);
        assert_eq!(Reply::decode(&reply), Ok(expected.clone()), "op {number}: {op:?}");
        assert_eq!(self.backup.apply(number, &bytes), reply);
        assert_eq!(self.backup.hash(), self.primary.hash());
        let now = self.locks();
        if repeated {
            assert_eq!(
                without_timestamps(&now),
                without_timestamps(&self.before),
                "op {number} was executed twice: {op:?}"
            );
        }
        if let (Op::Request { session, request, .. }, Reply::Outcome(Outcome::Cancelled)) = (&op, &expected)
            && let Command::Cancel { acquire, .. } = &request.command
            && self.model.session(session.0).done.iter().any(|(number, _)| *number == acquire.0)
            && !repeated
        {
            self.cancelled.insert((session.0, acquire.0, request.command.name().clone()));
        }
        self.check_locks(&now, number);
        self.check_changes(number);
        self.check_permits();
        self.check_retained();
        self.check_effects();
        self.before = now;
    }

    /// Whether this request was executed before.
    fn is_executed(&self, op: &Op) -> bool {
        let Op::Request { session, request, .. } = op else { return false };
        let session = self.model.sessions.iter().find(|other| other.id == session.0);
        session.is_some_and(|session| {
            let done = session.done.iter().find(|(number, _)| *number == request.number.0);
            done.is_some_and(|(_, done)| !matches!(done, ModelDone::Cancelled))
        })
    }

    fn locks(&self) -> Vec<LockEntry> {
        match self.primary.on_read(&Query::Locks { prefix: String::new(), after: None, limit: 1000 }) {
            QueryAnswer::Locks { entries, more: false } => entries,
            other => panic!("{other:?}"),
        }
    }

    fn check_locks(&self, now: &[LockEntry], op: u64) {
        let names: BTreeSet<&LockName> =
            self.model.held.iter().chain(&self.model.queue).map(|held| &held.name).collect();
        assert_eq!(now.iter().map(|entry| &entry.name).collect::<BTreeSet<_>>(), names, "a free lock has no entry");
        assert_eq!(self.primary.lock_count(), names.len());
        for entry in now {
            let exclusive = entry.holders.iter().any(|holder| holder.mode == Mode::Exclusive);
            assert!(entry.holders.len() == 1 || !exclusive, "{entry:?}");
            assert!(!entry.holders.is_empty() || !entry.waiters.is_empty(), "{entry:?}");
            let queue: Vec<_> = self.model.queue.iter().filter(|waiter| waiter.name == entry.name).collect();
            assert!(queue.iter().map(|waiter| waiter.session).eq(entry.waiters.iter().map(|w| w.session.0)), "FIFO");
            let people: Vec<u64> = entry.waiters.iter().map(|w| w.session.0).collect();
            let all: BTreeSet<u64> = people.iter().copied().chain(entry.holders.iter().map(|h| h.session.0)).collect();
            assert_eq!(all.len(), people.len() + entry.holders.len(), "a session appears twice: {entry:?}");
            let before = self.before.iter().find(|before| before.name == entry.name);
            let before = before.map_or(&[][..], |before| &before.holders);
            for holder in &entry.holders {
                let old = before.iter().any(|old| old.session == holder.session && old.token == holder.token);
                assert!(old || holder.token.0 == op, "a new grant has the number of its op: {entry:?}");
                assert!(old || self.model.is_live(holder.session.0), "granted to a dead session: {entry:?}");
            }
        }
        for held in self.model.held.iter().filter(|held| held.token == op) {
            let is_cancelled = self.cancelled.contains(&(held.session, held.acquire, held.name.clone()));
            assert!(!is_cancelled, "a cancelled acquire was granted: {held:?}");
        }
    }

    /// Checks that the changes turn the state before an op into the state after it (L26).
    fn check_changes(&mut self, op: u64) {
        for event in self.primary.take_changes() {
            assert_eq!(event.op, op);
            let lock = self.view.entry(event.name.clone()).or_insert_with(|| WatchedLock::free(event.name.clone()));
            lock.apply(&event.change);
            if lock.is_free() {
                self.view.remove(&event.name);
            }
        }
        let view: Vec<WatchedLock> = self.view.values().cloned().collect();
        assert_eq!(view, self.watched(), "after op {op}: {:?}", self.last_op);
        for lock in &view {
            for held in &lock.holders {
                let of_model =
                    self.model.held.iter().find(|of| of.session == held.holder.session.0 && of.name == lock.name);
                assert_eq!(held.value.as_ref(), self.model.value(of_model.expect("it is held")), "{lock:?}");
            }
        }
    }

    /// All locks, without their timestamps.
    fn watched(&self) -> Vec<WatchedLock> {
        let (mut locks, _) = self.primary.watched_page("", None, 1000);
        for lock in &mut locks {
            for held in &mut lock.holders {
                held.holder.since_ms = 0;
            }
            for waiter in &mut lock.waiters {
                waiter.since_ms = 0;
            }
        }
        locks
    }

    fn check_retained(&self) {
        let retained = self.model.retained();
        let query = Query::Kept { after: None, limit: 1000 };
        assert_eq!(self.primary.on_read(&query), QueryAnswer::Kept { entries: retained.clone(), more: false });
        for session in self.model.sessions.iter().filter(|session| !session.dead) {
            let (notices, _) = self.primary.revokes_of(SessionId(session.id), 1000);
            let told = notices.iter().filter_map(|notice| match notice {
                Notice::Recover(dead) => Some((dead.session, dead.token)),
                _ => None,
            });
            let by = |retained: &RetainedLocks| Some((retained.session, retained.recovery.as_ref()?.by.clone()?));
            let own = retained.iter().filter_map(by).filter(|(_, by)| by.session.0 == session.id);
            assert!(told.eq(own.map(|(dead, by)| (dead, by.token))), "each session is told its recoveries");
        }
    }

    fn check_effects(&mut self) {
        for session in self.model.sessions.iter().filter(|session| !session.dead) {
            let (notices, _) = self.primary.revokes_of(SessionId(session.id), 1000);
            let told = notices.iter().filter_map(|notice| match notice {
                Notice::Forced { name, token } => Some((name, token.0)),
                _ => None,
            });
            let forced = self.model.forced.iter().map(|forced| &forced.grant);
            let forced = forced.filter(|grant| grant.session == session.id);
            let mut forced: Vec<_> = forced.map(|grant| (&grant.name, grant.token)).collect();
            forced.sort();
            assert_eq!(told.collect::<Vec<_>>(), forced, "the notices are the unconfirmed forced grants");
        }
        let mut granted = Vec::new();
        let mut told = Vec::new();
        let mut widely_held = BTreeSet::new();
        let mut permit_notices = Vec::new();
        for effect in self.primary.take_effects() {
            match effect {
                Effect::Granted { session, name, acquire, token, others_waiting } => {
                    let held = self.model.held.iter().find(|held| held.session == session.0 && held.name == name);
                    let held = held.expect("granted, so held");
                    // `others_waiting` may be out of date by the end of the op. An op that acquires a lock set first
                    // releases its session's locks, and the set may then wait for them. An op that cleans up after
                    // several dead sessions can remove a waiter after the grant.
                    let waits = self.model.has_conflicting_waiter(&name, held.mode);
                    let is_last_word = match &self.last_op {
                        Op::Request { request, .. } => !matches!(request.command, Command::AcquireAll { .. }),
                        _ => waits,
                    };
                    assert!(others_waiting == waits || !is_last_word);
                    let acquire = acquire.0;
                    let token = token.0;
                    let set = held.set;
                    granted.push(ModelEntry { name, session: session.0, mode: held.mode, acquire, token, set });
                }
                Effect::Revoke { revoke, .. } => told.push(revoke),
                Effect::WidelyHeld { name, .. } => drop(widely_held.insert(name)),
                Effect::Permit { session, notice } => permit_notices.push((session, notice)),
                Effect::Lost => panic!("there are few of them"),
                Effect::Forced { session, name, token } => {
                    let forced = self.model.forced(session.0, &name).expect("it was forced");
                    assert_eq!(forced.grant.token, token.0);
                }
                Effect::Recover { session, dead } => {
                    let recovery = self.primary.revokes_of(session, 1000).0;
                    assert!(recovery.contains(&Notice::Recover(dead)), "each keep-alive reports it");
                }
            }
        }
        assert_eq!(permit_notices, self.model.permit_notices);
        // If one op grants several locks, the order of the grants is not defined.
        let by_name = |entry: &ModelEntry| (entry.name.clone(), entry.session);
        granted.sort_by_key(by_name);
        self.model.granted.sort_by_key(by_name);
        assert_eq!(granted, self.model.granted);
        let asked = self.model.revokes();
        for revoke in asked.iter().filter(|revoke| !self.known_revokes.contains(revoke)) {
            assert!(
                told.contains(revoke) || widely_held.contains(&revoke.name),
                "{revoke:?} is new, and no effect reports it"
            );
        }
        assert_eq!(self.all_revokes(), asked, "the derived revokes are those of the model");
        for of_one in asked.chunk_by(|one, next| one.session == next.session) {
            assert_eq!(self.primary.revokes_after(of_one[0].session, None, 1000), of_one);
            let rest = self.primary.revokes_after(of_one[0].session, Some(&of_one[0].name), 2);
            assert!(of_one[1..].starts_with(&rest) && rest.len() == 2.min(of_one.len() - 1));
        }
        self.known_revokes = asked;
    }

    /// All outstanding revokes, read page by page and sorted as in the model.
    fn all_revokes(&self) -> Vec<Revoke> {
        let mut all = Vec::new();
        let mut after = None;
        loop {
            let page = self.primary.outstanding_revokes(after.as_ref(), 2);
            let is_last = page.len() < 2;
            after = page.last().map(|revoke| (revoke.session, revoke.name.clone()));
            all.extend(page);
            if is_last {
                all.sort_by_key(|revoke| (revoke.session, revoke.name.clone()));
                return all;
            }
        }
    }

    pub(super) fn restart(&mut self) {
        let mut restored = Machine::new(LIMITS);
        restored.restore(&self.primary.snapshot()).expect("own snapshot");
        assert_eq!(restored.digest(), self.primary.digest());
        assert_eq!(self.backup.digest(), self.primary.digest());
        assert_eq!(restored.outstanding_revokes(None, 1000), self.primary.outstanding_revokes(None, 1000));
        restored.set_serving(true);
        restored.watch("");
        restored.watch_permits("");
        self.primary = restored;
    }
}

/// Holders and waiters, without their timestamps.
fn without_timestamps(entries: &[LockEntry]) -> Vec<LockEntry> {
    let mut entries = entries.to_vec();
    for entry in &mut entries {
        for holder in &mut entry.holders {
            holder.since_ms = 0;
        }
        for waiter in &mut entry.waiters {
            waiter.since_ms = 0;
        }
    }
    entries
}
