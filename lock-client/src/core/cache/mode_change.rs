//! A user turns its exclusive guard into a shared one, or its shared guard into an exclusive one.
//!
//! A downgrade is always possible. Then other users can share the lock: local ones at once, and
//! users of other sessions when the server reports that one waits.
//!
//! An upgrade succeeds at once or is refused. If upgrades could wait, two users could wait for each
//! other forever, each with a shared lock. After a refusal, the user keeps its shared guard. It may
//! drop the guard and acquire exclusively, but then it must read again what the lock protects.

use lock_protocol::{Command, Mode, Outcome};

use super::{CachedLock, Effect, Grant, GuardKey, State, Step, Upgrade, Upgrader};
use crate::mutant::{self, Mutant};

impl<W> CachedLock<W> {
    /// Turns an exclusive guard into a shared one. A dead guard stays dead.
    pub fn downgrade(&mut self, guard: GuardKey, step: &mut Step<'_, W>) -> GuardKey {
        if guard.mode == Mode::Exclusive && self.is_alive(guard) {
            self.exclusive = false;
            self.settle(step);
        }
        GuardKey { mode: Mode::Shared, ..guard }
    }

    /// Turns a shared guard into an exclusive one if no other user has the lock or waits for it.
    pub fn upgrade(&mut self, guard: GuardKey, waiter: W, step: &mut Step<'_, W>) -> Upgrade {
        let State::Held { grant, yielding: None } = self.state else { return Upgrade::Refused };
        let has_lost_users = self.stale.is_some() || self.is_kept_for_block();
        let is_alone = (self.users == 1 && !has_lost_users) || mutant::is(Mutant::UpgradesBesideReaders);
        if !step.live || !self.is_alive(guard) || !is_alone || !self.waiters.is_empty() {
            return Upgrade::Refused;
        }
        if grant.mode == Mode::Exclusive {
            self.exclusive = true;
            return Upgrade::Done(GuardKey { mode: Mode::Exclusive, ..guard });
        }
        let number = step.outbox.send(Command::Upgrade { name: self.name.clone(), token: grant.token });
        self.state = State::Upgrading { number, grant, revoked: false };
        let id = self.next_id();
        self.upgrader = Some(Upgrader { id, guard, waiter });
        Upgrade::Waits(id)
    }

    /// The answer to an upgrade. `revoked` says that the lease ran out while a guard was in use.
    pub(super) fn on_upgrade(&mut self, before: Grant, revoked: bool, outcome: &Outcome, step: &mut Step<'_, W>) {
        let grant = match *outcome {
            Outcome::Upgraded { token } => Some(Grant { token, mode: Mode::Exclusive, used: true }),
            Outcome::NotUpgraded => Some(before),
            _ => None,
        };
        let held = grant.filter(|grant| grant.token > self.forced);
        match held {
            Some(grant) => self.hold(grant, revoked, step.now_ns),
            None => self.on_unknown_to_server(before),
        }
        if let Some(Upgrader { guard, waiter, .. }) = self.upgrader.take() {
            let guard = match held {
                Some(Grant { token, mode, .. }) if self.is_alive(guard) => GuardKey { token, mode, ..guard },
                _ => guard,
            };
            self.exclusive = self.users > 0 && guard.mode == Mode::Exclusive;
            step.effects.push(Effect::Serve { waiter, guard });
        }
    }

    fn hold(&mut self, grant: Grant, revoked: bool, now_ns: u64) {
        let target = match self.remembered.take() {
            _ if revoked => Some(None),
            Some((token, target)) if token == grant.token => Some(target),
            _ => None,
        };
        let target = target.filter(|target| !target.is_some_and(|target| target.covers(grant.mode)));
        let yielding = target.map(|target| self.yielding(target, now_ns, false));
        self.state = State::Held { grant, yielding };
        self.last_used_ns = now_ns;
    }

    /// Whether the guard is valid while the lease is in force.
    pub(super) fn is_alive(&self, guard: GuardKey) -> bool {
        let counts = guard.term == self.term || (!self.closed && self.grace_of(guard).is_some());
        counts && guard.token > self.forced
    }
}
