//! Downgrading an exclusive guard to a shared one, and upgrading a shared guard to an exclusive one.
//!
//! A downgrade is always possible. Other users can then share the lock: local ones immediately, and those in other
//! sessions once the server reports that one is waiting.
//!
//! An upgrade either succeeds immediately or is rejected. If upgrades could wait, two users that each hold a shared
//! lock could wait for each other forever. After a rejection, the user keeps its shared guard. It may drop the guard
//! and acquire the lock exclusively, but must then reread whatever the lock protects.

use lock_protocol::{Command, Mode, Outcome};

use super::notices::may_keep;
use super::{CachedLock, Effect, FirstTurn, Grant, GuardKey, State, Step, Upgrade, Upgrader};

impl<W> CachedLock<W> {
    /// Turns an exclusive guard into a shared one. A dead guard stays dead.
    pub fn downgrade(&mut self, guard: GuardKey, step: &mut Step<'_, W>) -> GuardKey {
        if guard.mode == Mode::Exclusive && self.is_alive(guard) {
            self.exclusive = false;
            self.settle(step);
        }
        GuardKey { mode: Mode::Shared, ..guard }
    }

    /// Turns a shared guard into an exclusive one if no other user holds the lock or is waiting for it.
    pub fn upgrade(&mut self, guard: GuardKey, waiter: W, step: &mut Step<'_, W>) -> Upgrade {
        // A yielding lock is about to be given back, usually because another session is waiting for it.
        let State::Held { grant, yielding: None } = self.state else { return Upgrade::Refused };

        // A user that has lost its lease may still rely on the shared grant, either because it was guaranteed more time
        // (L28), or because its critical section has not ended (C11).
        let has_lost_users = self.stale_users.is_some() || self.is_kept_for_section();
        let is_alone = self.users == 1 && !has_lost_users;
        // `step.live` says whether the lease is in force. An upgrade must not overtake local waiters (L14).
        let is_valid = step.live && self.is_alive(guard);
        if !is_valid || !is_alone || !self.waiters.is_empty() {
            return Upgrade::Refused;
        }

        // No other session shares an exclusive grant, so there is no need to ask the server.
        if grant.mode == Mode::Exclusive {
            self.exclusive = true;
            return Upgrade::Done(GuardKey { mode: Mode::Exclusive, ..guard });
        }

        // Only the server knows whether other sessions share the lock. `on_upgrade` passes its answer to `waiter`.
        let number = step.outbox.send(Command::Upgrade { name: self.name.clone(), token: grant.token });
        self.state = State::Upgrading { number, grant, revoked: false };
        let id = self.next_id();
        self.upgrader = Some(Upgrader { id, guard, waiter });
        Upgrade::Waits(id)
    }

    /// Handles the answer to an upgrade. `revoked` means that the lease ran out while a guard was in use.
    pub(super) fn on_upgrade(&mut self, before: Grant, revoked: bool, outcome: &Outcome, step: &mut Step<'_, W>) {
        let grant = match *outcome {
            Outcome::Upgraded { token } => Some(Grant { token, mode: Mode::Exclusive, used: true }),
            Outcome::NotUpgraded => Some(before),
            _ => None,
        };
        // An operator may have ended the grant while the answer was in flight (L23).
        let held = grant.filter(|grant| grant.token > self.highest_forced_token);
        match held {
            Some(grant) => self.return_to_held(grant, revoked, step.now_ns),
            None => self.on_grant_unknown_to_server(before),
        }

        // A user that is still waiting always gets a guard. A dead guard stays as it was.
        let Some(Upgrader { mut guard, waiter, .. }) = self.upgrader.take() else { return };
        if let Some(Grant { token, mode, .. }) = held
            && self.is_alive(guard)
        {
            guard = GuardKey { token, mode, ..guard };
        }
        self.exclusive = self.users > 0 && guard.mode == Mode::Exclusive;
        step.effects.push(Effect::Serve { waiter, guard });
    }

    /// Returns to the Held state after an upgrade, and applies any revoke that arrived in the meantime.
    fn return_to_held(&mut self, grant: Grant, revoked: bool, now_ns: u64) {
        let early_revoke = self.early_revoke.take();
        let yielding = if revoked {
            Some(self.new_yielding(None, now_ns, FirstTurn::NotOwed))
        } else if let Some((token, target)) = early_revoke
            && token == grant.token
            && !may_keep(target, grant.mode)
        {
            Some(self.new_yielding(target, now_ns, FirstTurn::NotOwed))
        } else {
            None
        };
        self.state = State::Held { grant, yielding };
        self.last_used_ns = now_ns;
    }

    /// Whether the guard is valid while the lease is in force.
    pub(super) fn is_alive(&self, guard: GuardKey) -> bool {
        let counts = guard.term == self.term || (!self.closed && self.grace_index(guard).is_some());
        counts && guard.token > self.highest_forced_token
    }
}
