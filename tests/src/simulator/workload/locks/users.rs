//! Local users, each of which acquires a lock or a lock set, waits for it, uses it, and drops the guards.

use lock_client::LockGuard;
use lock_client::cores::{GuardKey, SimulatedClient};
use lock_protocol::{LockName, LockSet, Mode};

use super::feature_plan::draw_set;
use super::pending::Pending;
use super::vault::VaultRequest;
use super::{ClientRun, LockEvent};
use crate::simulator::invariants::Check;
use crate::simulator::invariants::lock_guards::ObservedGuard;
use crate::simulator::world::{Event, World};

/// Delay after a rejected acquire, in µs.
const REJECTION_DELAY_US: u64 = 10_000;

/// A local user.
#[derive(Debug, Default)]
pub(crate) struct User {
    pub(crate) attempt: u64,
    /// Whether its last acquire was for a lock set.
    wants_set: bool,
    pub(crate) state: UserState,
}

/// What a user is doing.
#[derive(Debug, Default)]
pub(crate) enum UserState {
    #[default]
    Idle,
    Waits(PendingGuards),
    Has(Held),
}

/// A wait for a lock, a lock set or an upgrade, which yields `None` if it is rejected.
pub(crate) type PendingGuards = Pending<Option<Vec<LockGuard>>>;

/// The locks that a user holds.
#[derive(Debug)]
pub(crate) struct Held {
    pub(super) guards: Vec<HeldGuard>,
    /// The counter that the user read under the lock.
    pub(super) value_read: Option<u64>,
    pub(super) stage: Stage,
}

/// A guard.
#[derive(Debug)]
pub(super) struct HeldGuard {
    pub(super) guard: LockGuard,
    observed: ObservedGuard,
    /// The true time until which the guard has reported being valid, in µs, or 0 if the user has not asked.
    guaranteed_until: u64,
}

impl Held {
    pub(super) fn new(guards: Vec<LockGuard>, stage: Stage) -> Self {
        let guards = guards
            .into_iter()
            .map(|guard| HeldGuard { guard, observed: ObservedGuard::default(), guaranteed_until: 0 })
            .collect();
        Held { guards, value_read: None, stage }
    }

    fn is_valid(&self) -> bool {
        self.guards.iter().all(|held| held.guard.is_valid())
    }
}

impl User {
    /// Its guards, and what the invariants have seen of each.
    pub(crate) fn guards_mut(&mut self) -> impl Iterator<Item = (&LockGuard, &mut ObservedGuard)> {
        let held = if let UserState::Has(held) = &mut self.state { held.guards.as_mut_slice() } else { &mut [] };
        held.iter_mut().map(|held| (&held.guard, &mut held.observed))
    }

    /// Its guards.
    pub(crate) fn guards(&self) -> impl Iterator<Item = (&LockName, GuardKey)> {
        let held = if let UserState::Has(held) = &self.state { held.guards.as_slice() } else { &[] };
        held.iter().map(|held| (held.guard.name(), SimulatedClient::key_of(&held.guard)))
    }

    /// Its guards, and the true time until which each has reported being valid, in µs.
    pub(crate) fn guarantees(&self) -> impl Iterator<Item = (&LockName, GuardKey, u64)> {
        let held = if let UserState::Has(held) = &self.state { held.guards.as_slice() } else { &[] };
        held.iter().map(|held| (held.guard.name(), SimulatedClient::key_of(&held.guard), held.guaranteed_until))
    }

    pub(crate) fn waits(&self) -> bool {
        matches!(self.state, UserState::Waits(_))
    }

    pub(crate) fn waits_for_set(&self) -> bool {
        self.wants_set && self.waits()
    }
}

/// How far a user has got with its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Begins,
    Reads,
    Holds,
    Writes,
}

impl World {
    fn user(&mut self, client: usize, run: ClientRun, user: usize, attempt: u64) -> Option<&mut User> {
        let it = &mut self.locks.clients[client];
        let known = it.run == run;
        it.users.get_mut(user).filter(|user| known && user.attempt == attempt)
    }

    pub(super) fn schedule_user(&mut self, client: usize, user: usize, wait: u64) {
        let it = &self.locks.clients[client];
        let run = it.run;
        let attempt = it.users[user].attempt;
        self.schedule(wait, Event::Lock(LockEvent::User { client, run, user, attempt }));
    }

    pub(crate) fn on_user(&mut self, client: usize, run: ClientRun, user: usize, attempt: u64) -> Check {
        if self.user(client, run, user, attempt).is_none() {
            return Ok(());
        }
        self.set_clocks(client);
        self.record_guards(client);
        match &self.locks.clients[client].users[user].state {
            UserState::Idle => self.user_requests_locks(client, user),
            UserState::Waits(_) => Ok(()),
            UserState::Has(held) => match held.stage {
                Stage::Begins => {
                    self.user_enters_section(client, user);
                    Ok(())
                }
                Stage::Holds => self.user_acts(client, user),
                Stage::Reads | Stage::Writes => Ok(()),
            },
        }
    }

    /// The locks that the user wants next, or `None` if it is resting.
    fn draw_locks(&mut self, client: usize, user: usize) -> Option<LockSet> {
        if self.locks.probing {
            let probed = self.locks.clients[client].probed_locks;
            if user != 0 || probed >= self.plan.locks.probed_max {
                return None;
            }
            let name = self.locks.names.get(probed)?;
            return Some(set_of_one(name, Mode::Exclusive));
        }
        if self.feature_dice.chance(self.plan.locks.features.sets) {
            return Some(draw_set(&mut self.feature_dice, &self.locks.names));
        }
        let name = self.dice.pick(&self.locks.names).clone();
        let mode = if self.dice.chance(self.plan.locks.shared) { Mode::Shared } else { Mode::Exclusive };
        Some(set_of_one(&name, mode))
    }

    fn user_requests_locks(&mut self, client: usize, user: usize) -> Check {
        if let Some(claim) = self.draw_claim(client) {
            self.locks.clients[client].users[user].attempt += 1;
            self.user_waits(client, user, claim);
            return self.advance_client(client);
        }
        let Some(set) = self.draw_locks(client, user) else { return Ok(()) };
        let it = &mut self.locks.clients[client];
        let Some(opened) = it.state.opened() else { return Ok(()) };
        let mut pending = match set.iter().next() {
            Some((name, mode)) if set.len() == 1 => {
                let acquire = opened.session.acquire(name, mode);
                Pending::new(async move { acquire.await.ok().map(|guard| vec![guard]) })
            }
            _ => {
                let acquire = opened.session.acquire_all(&set);
                Pending::new(async move { acquire.await.ok() })
            }
        };
        it.users[user].attempt += 1;
        it.users[user].wants_set = set.len() > 1;
        match pending.poll() {
            Some(answer) => {
                if answer.is_some() {
                    self.invariants.counters.hit("locks had from the cache");
                }
                self.on_user_answer(client, user, answer)?;
            }
            None => self.user_waits(client, user, pending),
        }
        self.advance_client(client)
    }

    /// Makes the user wait, possibly with a timeout.
    pub(super) fn user_waits(&mut self, client: usize, user: usize, pending: PendingGuards) {
        let it = &mut self.locks.clients[client];
        it.users[user].state = UserState::Waits(pending);
        let run = it.run;
        let attempt = it.users[user].attempt;
        if !self.locks.probing && self.dice.chance(self.plan.locks.gives_up) {
            let timeout = self.dice.log_uniform(self.plan.locks.timeout_us);
            self.schedule(timeout, Event::Lock(LockEvent::GiveUp { client, run, user, attempt }));
        }
    }

    /// Polls the futures of all waiting users, and returns whether any was answered.
    pub(super) fn poll_users(&mut self, client: usize) -> Result<bool, crate::simulator::invariants::Violation> {
        let mut is_answered = false;
        for user in 0..self.locks.clients[client].users.len() {
            let UserState::Waits(pending) = &mut self.locks.clients[client].users[user].state else { continue };
            if let Some(answer) = pending.poll() {
                is_answered = true;
                self.on_user_answer(client, user, answer)?;
            }
        }
        Ok(is_answered)
    }

    fn on_user_answer(&mut self, client: usize, user: usize, answer: Option<Vec<LockGuard>>) -> Check {
        match answer {
            Some(guards) => self.user_receives_guards(client, user, guards),
            None => {
                self.user_rests(client, user, REJECTION_DELAY_US);
                Ok(())
            }
        }
    }

    /// The user drops whatever it holds or is waiting for, and asks for something else later.
    fn user_rests(&mut self, client: usize, user: usize, pause_us: u64) {
        let it = &mut self.locks.clients[client].users[user];
        it.attempt += 1;
        // Dropping a guard or a future has side effects on the client.
        drop(std::mem::take(&mut it.state));
        let wait = self.dice.between(self.plan.locks.think_us);
        self.schedule_user(client, user, wait + pause_us);
    }

    pub(crate) fn on_give_up(&mut self, client: usize, run: ClientRun, user: usize, attempt: u64) -> Check {
        if !self.user(client, run, user, attempt).is_some_and(|user| user.waits()) {
            return Ok(());
        }
        self.set_clocks(client);
        let wants_set = self.locks.clients[client].users[user].wants_set;
        self.invariants.counters.hit(if wants_set { "sets given up" } else { "acquires given up" });
        self.user_rests(client, user, 0);
        self.advance_client(client)
    }

    pub(super) fn user_receives_guards(&mut self, client: usize, user: usize, mut guards: Vec<LockGuard>) -> Check {
        for guard in &mut guards {
            guard.set_outage_grace(self.plan.locks.grace(self.now));
        }
        if guards.len() > 1 {
            self.invariants.counters.hit("sets held");
        }
        let grants: Vec<_> =
            guards.iter().map(|guard| (guard.name().clone(), SimulatedClient::key_of(guard))).collect();
        self.locks.clients[client].users[user].state = UserState::Has(Held::new(guards, Stage::Begins));
        self.schedule_user(client, user, 0);
        self.plan_lapse(client);
        for (name, grant) in grants {
            if let Some(opened) = self.locks.clients[client].opened_mut() {
                opened.observed.note_served(&name, grant)?;
            }
            self.invariants.counters.hit("guards");
            self.check_guards(&name)?;
            self.user_marks(client, &name, grant.token);
        }
        self.user_reads_validity(client, user);
        self.check_new_guards(client, user)
    }

    /// Every other user asks how long its guards are valid, and relies on the answer. The rest only ask whether they
    /// are valid.
    fn user_reads_validity(&mut self, client: usize, user: usize) {
        if !user.is_multiple_of(2) {
            return;
        }
        let now = self.now;
        let it = &mut self.locks.clients[client];
        let UserState::Has(held) = &mut it.users[user].state else { return };
        for held in &mut held.guards {
            let left_ns = self.mutation.valid_for(&held.guard).as_nanos() as u64;
            if left_ns > 0 {
                held.guaranteed_until = now + it.clock.time_until(now, it.clock.read(now).boot_ns + left_ns);
            } else if held.guaranteed_until > now {
                self.invariants.counters.hit("promises that outlived their guard");
            }
        }
    }

    /// The user reads what a single exclusive lock protects, or merely holds its locks.
    fn user_enters_section(&mut self, client: usize, user: usize) {
        let uses = self.dice.chance(self.plan.locks.uses_vault);
        let hold = self.dice.log_uniform((self.plan.locks.hold_us.0.max(1), self.plan.locks.hold_us.1));
        let it = &mut self.locks.clients[client];
        let Some(session) = it.session() else { return };
        let run = it.run;
        let attempt = it.users[user].attempt;
        let UserState::Has(held) = &mut it.users[user].state else { return };
        match held.guards.as_slice() {
            [HeldGuard { guard, .. }] if uses && guard.mode() == Mode::Exclusive => {
                let name = guard.name().clone();
                let token = guard.token();
                held.stage = Stage::Reads;
                self.send_to_vault(VaultRequest { client, run, user, attempt, name, session, token, write: None });
            }
            _ => {
                held.stage = Stage::Holds;
                self.schedule_user(client, user, hold);
            }
        }
    }

    pub(crate) fn on_vault_answer(&mut self, ask: &VaultRequest, value: Option<u64>) {
        let hold = self.dice.log_uniform((self.plan.locks.hold_us.0.max(1), self.plan.locks.hold_us.1));
        let Some(it) = self.user(ask.client, ask.run, ask.user, ask.attempt) else { return };
        let UserState::Has(held) = &mut it.state else { return };
        held.value_read = if held.stage == Stage::Reads { value } else { None };
        held.stage = Stage::Holds;
        let wait = if held.value_read.is_some() { hold } else { 0 };
        self.schedule_user(ask.client, ask.user, wait);
    }

    /// The user checks its guards, and then writes, changes their mode, or drops them.
    fn user_acts(&mut self, client: usize, user: usize) -> Check {
        self.user_reads_validity(client, user);
        let it = &mut self.locks.clients[client];
        let run = it.run;
        let attempt = it.users[user].attempt;
        let Some(session) = it.session() else { return Ok(()) };
        let UserState::Has(held) = &mut it.users[user].state else { return Ok(()) };
        let is_valid = held.is_valid();
        // Most suspended users wait for their confirmation.
        if !is_valid && !attempt.is_multiple_of(4) && !held.guards.iter().any(|held| held.guard.is_lost()) {
            self.schedule_user(client, user, self.plan.locks.lease_ms * 100);
            return Ok(());
        }
        if let Some(value) = held.value_read.take()
            && is_valid
            && let [HeldGuard { guard, .. }] = held.guards.as_slice()
        {
            let name = guard.name().clone();
            let token = guard.token();
            held.stage = Stage::Writes;
            self.send_to_vault(VaultRequest {
                client,
                run,
                user,
                attempt,
                name,
                session,
                token,
                write: Some(value + 1),
            });
            return Ok(());
        }
        if !is_valid {
            self.invariants.counters.hit("guards found dead by their users");
        }
        if self.user_transfers(client, user) || self.user_changes_mode(client, user)? {
            return self.advance_client(client);
        }
        if self.locks.probing && user == 0 && is_valid {
            let it = &mut self.locks.clients[client];
            let probed = self.locks.names.get(it.probed_locks);
            let is_next = |(name, grant): (&LockName, GuardKey)| Some(name) == probed && grant.mode == Mode::Exclusive;
            it.probed_locks += usize::from(it.users[user].guards().any(is_next));
        }
        self.user_rests(client, user, 0);
        self.advance_client(client)
    }
}

fn set_of_one(name: &LockName, mode: Mode) -> LockSet {
    LockSet::new([(name.clone(), mode)]).expect("one lock")
}
