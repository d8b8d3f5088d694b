//! The end of a run: every waiter gets its lock, every lock can be acquired, dead sessions end, and
//! all clients close.

use super::LockEvent;
use super::client::State;
use crate::simulator::invariants::{Check, Violation};
use crate::simulator::world::{Event, World};

/// Timeout for each of these steps, in µs. It is long enough for many users to take turns, each with a flush.
const SETTLE_TIMEOUT_US: u64 = 90_000_000;

impl World {
    /// Ends all faults in clients and their links.
    pub(crate) fn end_client_faults(&mut self) {
        self.locks.lines.calm = true;
        self.locks.rules.lift();
        for client in 0..self.locks.clients.len() {
            self.heal_lines(client);
            let now = self.now;
            let it = &mut self.locks.clients[client];
            it.paused_until = 0;
            it.clock.resume(now);
        }
    }

    fn expect_settled(&mut self, what: &'static str, done: impl Fn(&World) -> bool) -> Check {
        if self.run_until(self.now + SETTLE_TIMEOUT_US, done)? {
            return Ok(());
        }
        let members = self.describe();
        let clients = self.describe_clients();
        let kept = &self.invariants.locks.retained;
        Err(Violation::new(what, format!("{members}{clients}\n  {kept:?}")))
    }

    /// Waits for each of the final steps.
    pub(crate) fn settle_locks(&mut self) -> Check {
        let waiting: Vec<_> = self.waiting_users().collect();
        self.expect_settled("all who waited have their lock", |world| {
            let still: Vec<_> = world.waiting_users().collect();
            !waiting.iter().any(|waiter| still.contains(waiter))
        })?;
        self.expect_settled("all jobs get their permit, and leave none behind", |world| {
            world.are_jobs_idle() && world.invariants.locks.permits.is_empty()
        })?;
        self.locks.probing = true;
        for client in 0..self.locks.clients.len() {
            let wait = self.dice.below(10_000);
            self.schedule(wait, Event::Lock(LockEvent::Start(client)));
        }
        self.poke_users();
        let names = self.locks.names.len().min(self.plan.locks.probed_max);
        self.expect_settled("every lock can be had again", |world| {
            world.locks.clients.iter().all(|client| client.probed_locks >= names)
        })?;
        self.expect_settled("all recoveries end", |world| !world.invariants.locks.retained.awaits_recovery())?;
        self.expect_settled("each session of a connection is renewed", World::companions_are_served)?;
        self.expect_settled("the sessions of the dead end", |world| {
            let sessions = 1 + world.plan.locks.others.companions;
            let open = world.locks.clients.iter().filter_map(|client| client.session()).count();
            let machine = world.invariants.ledger.reference().locks();
            machine
                .is_none_or(|machine| machine.session_count() == open * sessions && open == world.locks.clients.len())
        })?;
        self.clients_are_stopped = true;
        for client in 0..self.locks.clients.len() {
            let run = self.locks.clients[client].run;
            self.schedule(0, Event::Lock(LockEvent::Close(client, run)));
        }
        self.expect_settled("a closed session leaves nothing", |world| {
            let machine = world.invariants.ledger.reference().locks();
            machine.is_none_or(|machine| machine.session_count() == 0 && machine.lock_count() == 0)
                && world.locks.clients.iter().all(|client| client.is_down())
        })?;
        self.expect_settled("every watcher gets the last changes", |world| {
            (0..world.locks.watchers.len()).all(|watcher| world.invariants.watcher_knows_all(watcher))
        })
    }

    /// Wakes each client's first user, so that it acquires every lock.
    fn poke_users(&mut self) {
        for client in 0..self.locks.clients.len() {
            let it = &self.locks.clients[client];
            let run = it.run;
            let Some(user) = it.users.first() else { continue };
            let attempt = user.attempt;
            self.schedule(0, Event::Lock(LockEvent::User { client, run, user: 0, attempt }));
        }
    }

    fn waiting_users(&self) -> impl Iterator<Item = (usize, u64, usize, u64)> {
        self.locks.clients.iter().enumerate().flat_map(|(client, it)| {
            let waits = it.users.iter().enumerate().filter(|(_, user)| user.waits());
            waits.map(move |(user, state)| (client, it.run, user, state.attempt))
        })
    }

    fn describe_clients(&self) -> String {
        let clients = self.locks.clients.iter().enumerate().map(|(client, it)| {
            let users = it.users.iter().map(|user| format!("\n    {:?}", user.state)).collect::<String>();
            let state = match &it.state {
                State::Open(opened) => format!("{:?}", opened.session),
                other => format!("{other:?}"),
            };
            format!("\n  client {client}, probed {}: {state}{users}", it.probed_locks)
        });
        clients.collect()
    }
}
