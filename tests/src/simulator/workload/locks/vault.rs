//! What a lock protects: a counter in a store that checks fencing tokens.
//!
//! A user with an exclusive guard reads the counter and writes the next number. Both requests carry the guard's fencing
//! token, and the store rejects a token that is lower than one it has already seen. The user checks its guard before
//! writing, but it may be paused between the check and the write until its lease has expired. In that case, only the
//! token prevents the write.

use lock_protocol::{FencingToken, LockName, SessionId};

use super::{ClientRun, LockEvent};
use crate::simulator::invariants::{Check, Violation};
use crate::simulator::mutation::Bug;
use crate::simulator::world::{Event, World};

/// The counter of one lock.
#[derive(Debug, Default)]
pub(crate) struct Vault {
    value: u64,
    seen: Option<(FencingToken, SessionId)>,
}

/// A request to the store.
#[derive(Clone, Debug)]
pub(crate) struct VaultRequest {
    pub(crate) client: usize,
    pub(crate) run: ClientRun,
    pub(crate) user: usize,
    pub(crate) attempt: u64,
    pub(crate) name: LockName,
    pub(crate) session: SessionId,
    pub(crate) token: FencingToken,
    /// The new number, or `None` to read.
    pub(crate) write: Option<u64>,
}

/// The steps of a request and its answer.
#[derive(Debug)]
pub(crate) enum VaultEvent {
    /// The request is sent, if its process is still running.
    Depart {
        client: usize,
        request: VaultRequest,
    },
    Arrive {
        request: VaultRequest,
    },
    /// The number, or `None` if the token was rejected.
    Answer {
        client: usize,
        request: VaultRequest,
        value: Option<u64>,
    },
}

impl World {
    /// Called when a user decides to send a request, which is sent a moment later.
    pub(crate) fn send_to_vault(&mut self, ask: VaultRequest) {
        let descheduled = self.faults_enabled && self.dice.chance(30_000);
        let longest = self.plan.locks.lease_ms * 3_000;
        let moment = if descheduled { self.dice.log_uniform((1_000, longest)) } else { self.dice.below(300) };
        let event = VaultEvent::Depart { client: ask.client, request: ask };
        self.schedule(moment, Event::Lock(LockEvent::Vault(event)));
    }

    pub(crate) fn on_vault(&mut self, event: VaultEvent) -> Check {
        match event {
            VaultEvent::Depart { client, request: ask } => {
                if self.locks.clients[client].run == ask.run {
                    let late = if self.dice.chance(30_000) { self.dice.log_uniform((1_000, 2_000_000)) } else { 0 };
                    let delay =
                        self.dice.between(self.plan.locks.delay_us) + if self.faults_enabled { late } else { 0 };
                    self.schedule(delay, Event::Lock(LockEvent::Vault(VaultEvent::Arrive { request: ask })));
                }
            }
            VaultEvent::Arrive { request: ask } => {
                let value = self.handle_vault_request(&ask)?;
                let delay = self.dice.between(self.plan.locks.delay_us);
                let event = VaultEvent::Answer { client: ask.client, request: ask, value };
                self.schedule(delay, Event::Lock(LockEvent::Vault(event)));
            }
            VaultEvent::Answer { request: ask, value, .. } => self.on_vault_answer(&ask, value),
        }
        Ok(())
    }

    fn handle_vault_request(&mut self, ask: &VaultRequest) -> Result<Option<u64>, Violation> {
        let Some(vault) = self.locks.vaults.get_mut(&ask.name) else { return Ok(None) };
        let note = [20, ask.token.0, vault.value];
        self.trace.note(self.now, note, || format!("  the store of {} is asked: {ask:?}", ask.name));
        let is_stale = vault.seen.is_some_and(|(seen, _)| ask.token < seen);
        if is_stale && !self.mutation.is(Bug::UnfencedResource) {
            let what =
                if ask.write.is_some() { "writes stopped by their token" } else { "reads stopped by their token" };
            self.invariants.counters.hit(what);
            self.invariants.rejected_token(ask.session, &ask.name, ask.token)?;
            return Ok(None);
        }
        vault.seen = Some((ask.token, ask.session));
        if let Some(value) = ask.write {
            self.invariants.accepted_write(&ask.name, ask.token, vault.value, value)?;
            vault.value = value;
            self.invariants.counters.hit("writes under a lock");
        }
        Ok(Some(vault.value))
    }
}
