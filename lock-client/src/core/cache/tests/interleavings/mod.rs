//! Three clients and a model of the server. Messages are delivered, duplicated, reordered and lost at random.
//!
//! Safety: two clients never have conflicting users, and no user gets a token whose release was sent. Liveness: once
//! messages stop being lost and every user leaves, every waiter has been served, and client and server agree about the
//! lock.

mod server;

use std::collections::BTreeMap;

use lock_protocol::{LockSet, Outcome, Request};
use test_size::Random;

use super::*;
use crate::core::outbox::{BatchId, Outbox};
pub(crate) use server::{Notice, Server};

const CLIENTS: usize = 3;
const SEEDS: u64 = 3000;
const STEPS: usize = 250;

/// Numbers one client's connections.
type Connection = u32;

#[derive(Clone, Debug)]
enum Message {
    Batch(usize, Connection, BatchId, Vec<Request>),
    Answer(usize, BatchId, Vec<(RequestNumber, Outcome)>),
    Notice(usize, Notice),
}

struct Client {
    lock: CachedLock<usize>,
    outbox: Outbox,
    waiting: Vec<(WaiterId, usize)>,
    users: Vec<(Mode, u64, FencingToken)>,
    flushing: Option<FencingToken>,
    live: bool,
    connection: Connection,
    /// The highest token whose release was sent.
    highest_released_token: FencingToken,
    served: usize,
    left: usize,
    /// The mode in which each set wants the lock.
    sets: BTreeMap<SetId, Mode>,
}

struct World {
    random: Random,
    server: Server,
    clients: Vec<Client>,
    messages: Vec<Message>,
    now_ns: u64,
    asked: usize,
    /// The number of acquires that arrived before the release of their client's grant.
    overtaking_acquires: usize,
}

impl Client {
    fn is_valid(&self, user: &(Mode, u64, FencingToken)) -> bool {
        user.1 == self.lock.term() && user.2 > self.lock.forced()
    }

    /// The users that hold the lock, or may not know yet that they lost it.
    fn active_users(&self) -> impl Iterator<Item = Mode> {
        self.users.iter().filter(|user| user.1 == self.lock.term()).map(|user| user.0)
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let name = LockName::new("l").expect("a name");
        let clients = (0..CLIENTS).map(|_| Client {
            lock: CachedLock::new(name.clone(), 0),
            outbox: Outbox::new(),
            waiting: Vec::new(),
            users: Vec::new(),
            flushing: None,
            live: true,
            connection: 0,
            highest_released_token: FencingToken(0),
            served: 0,
            left: 0,
            sets: BTreeMap::new(),
        });
        World {
            random: Random(seed),
            server: Server::default(),
            clients: clients.collect(),
            messages: Vec::new(),
            now_ns: 0,
            asked: 0,
            overtaking_acquires: 0,
        }
    }

    fn step<R>(&mut self, at: usize, act: impl FnOnce(&mut CachedLock<usize>, &mut Step<'_, usize>) -> R) -> R {
        let client = &mut self.clients[at];
        let mut effects = Vec::new();
        let mut step =
            Step { now_ns: self.now_ns, live: client.live, outbox: &mut client.outbox, effects: &mut effects };
        let result = act(&mut client.lock, &mut step);
        for effect in effects {
            match effect {
                Effect::Serve { waiter, guard } => {
                    assert!(guard.token > client.highest_released_token, "L13: a user gets a released token");
                    client.served += 1;
                    client.waiting.retain(|(_, waiting)| *waiting != waiter);
                    client.users.push((guard.mode, guard.term, guard.token));
                }
                Effect::Ready { set } => {
                    assert!(client.lock.is_gathered(set));
                    let locks = LockSet::new([(client.lock.name().clone(), client.sets[&set])]).expect("one lock");
                    let number = client.outbox.send(Command::AcquireAll { set: locks });
                    client.lock.asked(set, number);
                }
                Effect::Spent { .. } => unreachable!("the test has no claims"),
                Effect::Dissolve { waiter } => {
                    client.left += 1;
                    client.waiting.retain(|(_, waiting)| *waiting != waiter);
                }
                Effect::Refuse { .. } | Effect::End { .. } => panic!("the model refuses and ends nothing"),
                Effect::Flush { token, .. } => {
                    assert!(client.live && client.flushing.is_none());
                    client.flushing = Some(token);
                }
            }
        }
        self.check();
        result
    }

    /// Checks that a user with a valid guard has a grant from the server, and that no other user conflicts with it. A
    /// guard that was forcibly released also counts until it is dropped, because its user may not know yet.
    fn check(&self) {
        for (at, client) in self.clients.iter().enumerate() {
            for (mode, _, token) in client.users.iter().filter(|user| client.is_valid(user)) {
                let held = self.server.holders.iter().find(|holder| (holder.0, holder.3) == (at, token.0));
                let forced = self.server.forced.contains(&(at, token.0));
                assert!(forced || held.is_some_and(|held| held.2.covers(*mode)), "a user without a grant");
            }
            let users: Vec<Mode> = client.active_users().collect();
            assert!(users.len() < 2 || users.iter().all(|mode| *mode == Mode::Shared), "local users conflict");
            for (other, client) in self.clients.iter().enumerate().skip(at + 1) {
                let conflict =
                    client.active_users().any(|mode| users.iter().any(|user| !mode.is_compatible_with(*user)));
                assert!(!conflict, "clients {at} and {other} both use the lock");
            }
        }
    }

    fn start_acquire(&mut self, at: usize) {
        let mode = if self.random.index(2) == 0 { Mode::Shared } else { Mode::Exclusive };
        let client = &mut self.clients[at];
        let waiter = self.asked;
        self.asked += 1;
        if client.live
            && let Some(token) = client.lock.start_cached(mode, client.lock.term(), self.now_ns)
        {
            client.users.push((mode, client.lock.term(), token));
            client.served += 1;
            return self.check();
        }
        client.waiting.push((WaiterId(u64::MAX), waiter));
        let set = SetId(waiter as u64);
        client.sets.insert(set, mode);
        let in_set = self.random.index(3) == 0;
        let id = self.step(at, |lock, step| match in_set {
            true => lock.join(set, mode, waiter, step),
            false => lock.wait(mode, waiter, step),
        });
        if let Some(waiting) = self.clients[at].waiting.iter_mut().find(|(_, waiting)| *waiting == waiter) {
            waiting.0 = id;
        }
    }

    fn leave(&mut self, at: usize) {
        let Some((id, waiter)) = self.clients[at].waiting.pop() else { return };
        assert!(self.step(at, |lock, step| lock.leave(id, step)), "waiter {waiter} was neither served nor there");
        self.clients[at].left += 1;
    }

    fn end_user(&mut self, at: usize) {
        let count = self.clients[at].users.len();
        if count > 0 {
            let user = self.random.index(count);
            let (_, term, token) = self.clients[at].users.remove(user);
            if self.random.index(4) == 0 {
                self.step(at, |lock, step| lock.end_uncached(term, token, step));
            } else if !self.clients[at].lock.end_cached(term, token) {
                self.step(at, CachedLock::settle);
            }
        }
    }

    /// One iteration of a loop over the lock, which sends an acquire right behind a release.
    fn release_and_ask_again(&mut self, at: usize) {
        let Some((_, term, token)) = self.clients[at].users.pop() else { return };
        self.step(at, |lock, step| lock.end_uncached(term, token, step));
        self.finish_flush(at);
        self.send(at);
        self.start_acquire(at);
        self.send(at);
        // The newest message is probably that acquire.
        if self.random.index(2) == 0 && !self.messages.is_empty() {
            self.deliver(self.messages.len() - 1, false);
        }
    }

    fn finish_flush(&mut self, at: usize) {
        if let Some(token) = self.clients[at].flushing.take() {
            self.step(at, |lock, step| lock.on_flushed(token, step));
        }
    }

    fn send(&mut self, at: usize) {
        if let Some(batch) = self.clients[at].outbox.take() {
            for request in &batch.requests {
                if let Command::Release { token, .. } = request.command {
                    self.clients[at].highest_released_token = self.clients[at].highest_released_token.max(token);
                }
            }
            let connection = self.clients[at].connection;
            self.messages.push(Message::Batch(at, connection, batch.id, batch.requests));
        }
    }

    fn deliver(&mut self, which: usize, keep: bool) {
        let message = if keep { self.messages[which].clone() } else { self.messages.swap_remove(which) };
        match message {
            Message::Batch(at, connection, id, requests) => {
                let answers =
                    requests.iter().map(|request| (request.number, self.server.execute(at, request))).collect();
                self.check();
                if connection == self.clients[at].connection {
                    self.messages.push(Message::Answer(at, id, answers));
                }
            }
            Message::Answer(at, id, answers) => {
                self.clients[at].outbox.on_answered(id);
                for (number, outcome) in answers {
                    self.overtaking_acquires += usize::from(matches!(outcome, Outcome::AlreadyHeld { .. }));
                    self.step(at, |lock, step| lock.on_outcome(number, outcome, step));
                }
            }
            Message::Notice(at, Notice::Granted { number, token, others_waiting }) => {
                self.step(at, |lock, step| {
                    lock.on_granted(RequestNumber(number), FencingToken(token), others_waiting, step);
                });
            }
            Message::Notice(at, Notice::Forced { token }) => {
                self.step(at, |lock, step| lock.on_forced(FencingToken(token), u64::MAX, step));
            }
            Message::Notice(at, Notice::Revoke { token, target }) => {
                self.step(at, |lock, step| lock.on_revoke(FencingToken(token), target, step));
            }
        }
    }

    /// The connection breaks. Answers are lost, but requests may still arrive late.
    fn reconnect(&mut self, at: usize) {
        self.messages.retain(|message| !matches!(message, Message::Answer(to, ..) if *to == at));
        self.clients[at].connection += 1;
        self.clients[at].outbox.on_disconnected();
        self.ask_again(at);
    }

    fn ask_again(&mut self, at: usize) {
        let client = &mut self.clients[at];
        if let Some((number, mode)) = client.lock.queued() {
            client.outbox.ask_again(number, LockName::new("l").expect("a name"), mode);
        }
    }

    fn suspend_or_resume(&mut self, at: usize) {
        let client = &mut self.clients[at];
        client.live = !client.live;
        if client.live {
            self.step(at, CachedLock::settle);
        } else {
            let term = client.lock.term() + 1;
            client.lock.suspend(term);
        }
    }

    fn random_step(&mut self) {
        self.now_ns += 500_000;
        let at = self.random.index(CLIENTS);
        match self.random.index(100) {
            0..15 => self.start_acquire(at),
            15..20 => self.leave(at),
            20..38 => self.end_user(at),
            38..48 => self.finish_flush(at),
            48..62 => self.send(at),
            62..70 => self.notify(),
            70..72 => self.reconnect(at),
            72..74 => self.ask_again(at),
            74..76 => self.suspend_or_resume(at),
            76 => drop(self.step(at, |lock, step| lock.evict(step))),
            77 if self.random.index(4) == 0 && !self.server.holders.is_empty() => {
                let which = self.random.index(self.server.holders.len());
                self.server.force(which);
            }
            97.. => self.release_and_ask_again(at),
            roll if !self.messages.is_empty() => {
                let which = self.random.index(self.messages.len());
                match (&self.messages[which], roll) {
                    // Only notices are duplicated or lost individually. TCP does not do that to a request.
                    (Message::Notice(..), 78) => drop(self.messages.swap_remove(which)),
                    (Message::Notice(..), 79..82) => self.deliver(which, true),
                    _ => self.deliver(which, false),
                }
            }
            _ => {}
        }
    }

    fn notify(&mut self) {
        let notices = self.server.notices();
        if !notices.is_empty() && self.messages.len() < 40 {
            let (at, notice) = notices[self.random.index(notices.len())].clone();
            self.messages.push(Message::Notice(at, notice));
        }
    }

    /// Runs with no new users and no lost messages, while every user leaves. Every waiter must then be served.
    fn run_until_quiescent(&mut self, seed: u64) {
        for at in 0..CLIENTS {
            if !self.clients[at].live {
                self.suspend_or_resume(at);
            }
        }
        for _ in 0..400 {
            self.now_ns += 500_000;
            for at in 0..CLIENTS {
                self.ask_again(at);
                self.send(at);
                self.finish_flush(at);
                while !self.clients[at].users.is_empty() {
                    self.end_user(at);
                }
            }
            for (at, notice) in self.server.notices() {
                self.messages.push(Message::Notice(at, notice));
            }
            while !self.messages.is_empty() {
                self.deliver(0, false);
            }
            if self.clients.iter().all(|client| client.waiting.is_empty() && client.users.is_empty())
                && self.server.queue.is_empty()
            {
                let done: usize = self.clients.iter().map(|client| client.served + client.left).sum();
                assert_eq!(done, self.asked, "seed {seed}: a user was served twice or forgotten");
                return;
            }
        }
        let states: Vec<_> = self.clients.iter().map(|client| &client.lock).collect();
        panic!("seed {seed}: no rest; holders {:?}, queue {:?}, {states:?}", self.server.holders, self.server.queue);
    }
}

#[test]
fn users_never_conflict_and_every_waiter_is_eventually_served() {
    let mut overtaking = 0;
    for seed in 1..=SEEDS {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.random_step();
        }
        world.run_until_quiescent(seed);
        overtaking += world.overtaking_acquires;
    }
    assert!(overtaking >= 50, "only {overtaking} acquires have overtaken a release");
}
