//! Generates random ops, executes each on the machine and on the model, and compares the two.

use std::collections::BTreeSet;
use std::fmt::Debug;

use lock_protocol::reservation::{Reservation, ReservationCall, Take, TakeOver, Term};
use lock_protocol::{
    ClientIdentity, Command, Evicted, ForceRelease, ForcedGrant, LockName, Mode, Open, OpenWith, Outcome, PermitSize,
    Query, QueryAnswer, Request, RequestNumber, Resource, SessionId, SessionOptions,
};
use rsm::StateMachine;
use test_size::Random;

use super::case_of;
use super::state::{Entry, Holder, LEASE_US, Model, Session};
use crate::core::machine::{Machine, Op, Reply};

/// Each name is used for both a lock and a semaphore.
const NAMES: [&str; 2] = ["a", "b"];
/// Two holders share an identity, and two share a label.
const HOLDERS: [Holder; 3] = [
    Holder { identity: "shop", label: "ann" },
    Holder { identity: "shop", label: "bob" },
    Holder { identity: "mail", label: "ann" },
];
/// With few sessions, each gets enough ops to wait, to be granted and to repeat its take.
const SESSIONS_MAX: usize = 5;

pub(super) struct Run {
    seed: u64,
    random: Random,
    machine: Machine,
    model: Model,
    /// The latest op, for failure messages.
    last_op: String,
    /// See [`super::CASES`].
    pub(super) reached_cases: BTreeSet<String>,
    /// An injected bug: the machine counts the time of each tick twice.
    pub(super) counts_time_twice: bool,
}

impl Run {
    pub(super) fn new(seed: u64) -> Run {
        let mut run = Run {
            seed,
            random: Random(seed),
            machine: Machine::default(),
            model: Model::default(),
            last_op: String::new(),
            reached_cases: BTreeSet::new(),
            counts_time_twice: false,
        };
        run.machine.set_serving(true);
        // The longest lease caps a tick. This idle session outlasts the run, so service time counts each tick in full.
        run.open_on_machine("idle", 3_600_000);
        run
    }

    /// Executes at most one op.
    pub(super) fn step(&mut self) {
        match self.random.below(100) {
            0..40 => self.step_random_session(),
            40..70 => self.call_without_session(),
            70..73 => self.force(),
            73..94 => self.tick(),
            _ => {
                self.apply(&Op::Sweep);
                self.model.sweep();
            }
        }
        self.compare_states();
    }

    /// Executes ops between the parts of a snapshot, which must still show the state at its beginning.
    pub(super) fn step_during_snapshot(&mut self) {
        const PART_BYTES: usize = 100;
        let whole = self.machine.snapshot();
        let mut part = self.machine.begin_snapshot(PART_BYTES);
        let mut joined = part.bytes;
        while !part.is_last {
            self.step();
            part = self.machine.next_snapshot_part(PART_BYTES);
            joined.extend(part.bytes);
        }
        self.compare("snapshot in parts", joined, whole);
    }

    /// Continues with a new machine restored from this one's snapshot.
    pub(super) fn restart(&mut self) {
        let mut restored = Machine::default();
        restored.restore(&self.machine.snapshot()).expect("own snapshot");
        self.compare("digest after a restart", restored.digest(), self.machine.digest());
        restored.set_serving(true);
        self.machine = restored;
        self.compare_states();
    }

    fn step_random_session(&mut self) {
        let Some(&session) = self.model.sessions.get(self.random.index(SESSIONS_MAX)) else {
            let holder = self.pick(&HOLDERS);
            self.open_on_machine(holder.identity, LEASE_US / 1000);
            self.model.open(holder);
            return;
        };
        let Session { id, holder, .. } = session;
        match self.random.below(16) {
            0..6 => {
                let take = self.any_take(holder, Some(id));
                self.call(take, holder);
            }
            6..9 => self.call(ReservationCall::Borrow { session: id, holder: holder.label.into() }, holder),
            9..15 => self.acquire_or_release(session),
            _ => {
                self.apply(&Op::Close { session: id });
                self.model.end(id);
            }
        }
    }

    fn call_without_session(&mut self) {
        let holder = self.pick(&HOLDERS);
        let id = self.any_reservation_id();
        let call = match self.random.below(20) {
            0..7 => self.any_take(holder, None),
            7..12 => ReservationCall::Extend { id, term: self.any_term() },
            12..16 => ReservationCall::Free { id },
            16..18 => ReservationCall::Find { name: self.any_name(), holder: holder.label.into() },
            // A reservation's id must not be accepted as a session.
            18 => self.any_take(holder, Some(id)),
            _ => ReservationCall::Borrow { session: id, holder: holder.label.into() },
        };
        self.call(call, holder);
    }

    fn call(&mut self, call: ReservationCall, holder: Holder) {
        call.check().expect("only valid calls enter the log");
        // A quota close to the current usage exposes off-by-one errors in the entry count.
        let near_use = (self.model.lock_entries_of(holder.identity) + self.random.below(14)).saturating_sub(1);
        let quota = self.pick(&[None, None, None, Some(near_use)]);
        let op = Op::Reservation { call: call.clone(), owner: holder.identity.into(), quota };
        let Ok(Reply::Reservation(answer)) = Reply::decode(&self.execute(&op, &op.encode())) else { panic!("{op:?}") };
        let expected = self.model.call(&call, holder, quota);
        self.compare("answer", &answer, &expected);
        self.reached_cases.insert(case_of(&call, &answer));
    }

    fn acquire_or_release(&mut self, session: Session) {
        let name = self.any_name();
        let permit = self.any_permit();
        let resource = if permit.is_some() { Resource::Semaphore(name) } else { Resource::Lock(name) };
        match self.model.entry(session.id, &resource).cloned() {
            Some(entry) => self.release(&entry),
            None => self.acquire(session, &resource, permit),
        }
    }

    fn acquire(&mut self, session: Session, resource: &Resource, permit: Option<PermitSize>) {
        let name = resource.name().clone();
        let command = match permit {
            Some(size) => Command::AcquirePermit { name, size, wait: true },
            None => Command::Acquire { name, mode: Mode::Exclusive },
        };
        let reply = self.request(session.id, command);
        self.model.acquire(session.id, session.holder, resource, permit);

        let entry = self.model.entry(session.id, resource).expect("a grant or a wait");
        let expected = if !entry.is_held {
            Outcome::Queued
        } else if let Some(slot) = entry.slot {
            Outcome::PermitGranted { token: entry.token, slot }
        } else {
            Outcome::Granted { token: entry.token, others_waiting: !self.model.waiters(resource).is_empty() }
        };
        self.compare("reply", reply, Reply::Outcome(expected));
    }

    fn release(&mut self, entry: &Entry) {
        let name = entry.resource.name().clone();
        let command = if entry.permit.is_some() {
            Command::ReleasePermit { name, acquire: RequestNumber(entry.token.0) }
        } else if entry.is_held {
            Command::Release { name, token: entry.token, requeue: None }
        } else {
            Command::Cancel { name, acquire: RequestNumber(entry.token.0) }
        };
        self.request(entry.user, command);
        self.model.release(entry.user, &entry.resource);
    }

    /// Ends a reservation by its token or by its id.
    fn force(&mut self) {
        let id = self.any_reservation_id();
        if self.model.record(id).is_none() {
            return;
        }
        let reservation = self.model.describe(id);
        let now = self.random.one_in(3);
        if let Some(token) = reservation.token
            && self.random.one_in(2)
        {
            let force = ForceRelease { name: reservation.name, token, now };
            let op = if reservation.permit.is_some() { Op::ForcePermit(force) } else { Op::ForceRelease(force) };
            let reply = self.apply(&op);
            let withheld_ms = self.model.force(id, now);
            self.compare("reply", reply, Reply::Forced(vec![ForcedGrant { session: id, withheld_ms }]));
        } else {
            let reply = self.apply(&Op::Evict { session: id, now });
            let answer = match self.model.force(id, now) {
                Some(lease_left_ms) => Evicted::Ending { lease_left_ms },
                None => Evicted::Ended,
            };
            self.compare("reply", reply, Reply::Evicted { answer, more: false });
        }
        let case = if self.model.record(id).is_some() { "force: waits for a promise" } else { "force: ended" };
        self.reached_cases.insert(case.into());
    }

    fn tick(&mut self) {
        // 200 µs is the fast-clock margin for a 1 s reservation, so some ticks end exactly at a deadline.
        let elapsed_us = self.pick(&[200, 100_000, 100_000, 300_000, 2_000_000]);
        // Sessions with odd ids represent clients that crash.
        let ids = self.model.sessions.iter().map(|session| session.id);
        let renewed: Vec<_> = ids.filter(|id| id.0 & 1 == 0).collect();
        let keep_alives = renewed.iter().map(|id| (*id, RequestNumber(1))).collect();
        let sessions_before = self.model.sessions.len();
        let reservations_before = self.model.reservations.len();

        let reply = self.apply(&Op::Tick { elapsed_us, keep_alives });
        self.model.tick(elapsed_us, &renewed);
        let expired = (sessions_before - self.model.sessions.len()) as u64;
        self.compare("reply", reply, Reply::Ticked { gone: Vec::new(), expired });
        if expired > 0 {
            self.reached_cases.insert("tick: a session expires".into());
        }
        if self.model.reservations.len() < reservations_before {
            self.reached_cases.insert("tick: a reservation ends".into());
        }
    }
}

/// Random arguments.
impl Run {
    fn any_take(&mut self, holder: Holder, session: Option<SessionId>) -> ReservationCall {
        let mut take = Take::new(vec![self.any_name()], holder.label, self.any_term());
        take.session = session;
        take.permit = self.any_permit();
        take.note = self.pick(&["", "freeze"]).into();
        take.wants_promise = self.random.one_in(2);
        if take.permit.is_none() {
            match self.random.below(8) {
                0..3 => take.take_over = TakeOver::AfterPromise,
                3 => take.take_over = TakeOver::Now,
                4..6 => take.names.push(self.any_name()),
                _ => {}
            }
        }
        ReservationCall::Take(Box::new(take))
    }

    /// Most durations are short enough to expire during the run. The others exceed the longest guarantee.
    fn any_term(&mut self) -> Term {
        if self.random.one_in(10) {
            self.pick(&[Term::Ms(7_200_000), Term::Forever])
        } else {
            Term::Ms(self.pick(&[1000, 1000, 1000, 1500, 4000]))
        }
    }

    /// `None` stands for a lock.
    fn any_permit(&mut self) -> Option<PermitSize> {
        if !self.random.one_in(3) {
            return None;
        }
        let (limit, weight) = self.pick(&[(2, 1), (2, 1), (2, 1), (3, 1), (3, 2)]);
        Some(PermitSize::new(limit, weight).expect("a size"))
    }

    fn any_name(&mut self) -> LockName {
        LockName::new(self.pick(&NAMES)).expect("a name")
    }

    /// Usually the id of a live reservation, and never that of a live session.
    fn any_reservation_id(&mut self) -> SessionId {
        let mut ids: Vec<_> = self.model.reservations.iter().map(|record| record.id).collect();
        // Op 1 opened the idle session.
        let earlier = SessionId(2 + self.random.below(self.model.op));
        ids.push(if self.model.session(earlier).is_none() { earlier } else { SessionId(0) });
        self.pick(&ids)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.index(choices.len())]
    }
}

/// Access to the machine.
impl Run {
    fn open_on_machine(&mut self, identity: &str, lease_ms: u64) {
        let open = Open { nonce: self.model.op.into(), lease_ms, identity: ClientIdentity::default() };
        let open = OpenWith { open, options: SessionOptions::default() };
        self.apply(&Op::OpenAs { open, owner: identity.into(), quota: None });
    }

    /// Each request uses its op number as its request number.
    fn request(&mut self, session: SessionId, command: Command) -> Reply {
        let number = RequestNumber(self.model.op + 1);
        self.apply(&Op::Request { session, floor: number, request: Request { number, command } })
    }

    fn apply(&mut self, op: &Op) -> Reply {
        let mut executed = op.clone();
        if self.counts_time_twice
            && let Op::Tick { elapsed_us, .. } = &mut executed
        {
            *elapsed_us *= 2;
        }
        Reply::decode(&self.execute(op, &executed.encode())).expect("a reply")
    }

    /// Also advances the model's op number, so the machine must execute each op before the model does.
    fn execute(&mut self, op: &dyn Debug, bytes: &[u8]) -> Vec<u8> {
        self.last_op = format!("{op:?}");
        self.model.op += 1;
        self.machine.apply(self.model.op, bytes)
    }

    fn list_reservations(&self) -> Vec<Reservation> {
        let mut all: Vec<Reservation> = Vec::new();
        loop {
            let after = all.last().map(|last| (last.name.clone(), last.id));
            let page = self.machine.reservations("", false, after);
            all.extend(page.entries);
            if !page.more {
                return all;
            }
        }
    }

    fn compare_states(&self) {
        let mut expected: Vec<_> =
            self.model.reservations.iter().map(|record| self.model.describe(record.id)).collect();
        expected.sort_by_key(|reservation| (reservation.name.clone(), reservation.id));
        self.compare("reservations", self.list_reservations(), expected);
        for name in NAMES {
            self.compare_lock(LockName::new(name).expect("a name"));
        }
        self.compare_permits();
        for Holder { identity, .. } in HOLDERS {
            self.compare("lock entries", self.machine.lock_entries_of(identity), self.model.lock_entries_of(identity));
        }
    }

    fn compare_lock(&self, name: LockName) {
        let lock = Resource::Lock(name.clone());
        let QueryAnswer::Inspect(found) = self.machine.on_read(&Query::Inspect { name }) else { panic!("no lock") };
        let grants: Vec<_> = found.holders.iter().map(|grant| (grant.session, grant.token)).collect();
        let expected = self.model.grants(&lock).iter().map(|entry| (entry.user, entry.token)).collect();
        self.compare("grants", grants, expected);
        let waiters: Vec<_> = found.waiters.iter().map(|waiter| waiter.session).collect();
        self.compare("waiters", waiters, self.model.waiters(&lock).iter().map(|entry| entry.user).collect());
    }

    fn compare_permits(&self) {
        let permits = self.machine.semaphores.permits.iter();
        let found: Vec<_> = permits.map(|(token, permit)| (*token, permit.session, permit.state.slot())).collect();
        let expected = self.model.entries.iter().filter(|entry| entry.permit.is_some());
        self.compare("permits", found, expected.map(|entry| (entry.token, entry.user, entry.slot)).collect());
    }

    #[track_caller]
    fn compare<T: Debug + PartialEq>(&self, what: &str, found: T, expected: T) {
        assert_eq!(found, expected, "{what}: seed {}, op {}, {}", self.seed, self.model.op, self.last_op);
    }
}
