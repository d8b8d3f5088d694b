//! The lock changes that are reported to watchers (L26).
//!
//! Changes are not part of the replicated state. They are only collected while this member is the active primary, and
//! only for watched locks. For any other lock, a change costs just a lookup in the watched prefixes.

use lock_protocol::{
    ClientIdentity, FencingToken, Holder, LockChange, LockEvent, LockName, Mode, PermitEvent, SessionId, Waiter,
};

use super::Machine;
use super::lock::Grant;
use super::sessions::Ending;
use super::table::OpContext;
use crate::core::prefixes::Prefixes;

/// The watched prefixes, and the changes since they were last taken.
#[derive(Clone, Debug)]
pub(super) struct Watched<E> {
    prefixes: Prefixes<()>,
    pub(super) events: Vec<E>,
}

impl<E> Default for Watched<E> {
    fn default() -> Self {
        Watched { prefixes: Prefixes::default(), events: Vec::new() }
    }
}

impl<E> Watched<E> {
    pub(super) fn covers(&self, name: &LockName) -> bool {
        self.prefixes.len() > 0 && self.prefixes.covers(name.as_str())
    }
}

impl Machine {
    /// Collects changes to locks with this prefix, starting with the next op. Only for the active primary.
    pub fn watch(&mut self, prefix: &str) {
        self.effects.watched.prefixes.insert(prefix, ());
    }

    /// Undoes [`Machine::watch`].
    pub fn unwatch(&mut self, prefix: &str) {
        self.effects.watched.prefixes.remove(prefix);
    }

    /// Returns the changes to watched locks since the last call, in order.
    pub fn take_changes(&mut self) -> Vec<LockEvent> {
        std::mem::take(&mut self.effects.watched.events)
    }

    /// Like [`Machine::watch`], for semaphores.
    pub fn watch_permits(&mut self, prefix: &str) {
        self.effects.watched_permits.prefixes.insert(prefix, ());
    }

    /// Undoes [`Machine::watch_permits`].
    pub fn unwatch_permits(&mut self, prefix: &str) {
        self.effects.watched_permits.prefixes.remove(prefix);
    }

    /// Like [`Machine::take_changes`], for semaphores.
    pub fn take_permit_changes(&mut self) -> Vec<PermitEvent> {
        std::mem::take(&mut self.effects.watched_permits.events)
    }
}

impl OpContext<'_> {
    pub(super) fn report_change(&mut self, name: &LockName, change: impl FnOnce(&Self) -> LockChange) {
        if self.effects.watched.covers(name) {
            let event = LockEvent { op: self.op, name: name.clone(), change: change(self) };
            self.effects.watched.events.push(event);
        }
    }

    fn identity(&self, session: SessionId) -> ClientIdentity {
        self.sessions.get(session).map(|session| session.identity.clone()).unwrap_or_default()
    }

    pub(super) fn report_grant(&mut self, name: &LockName, grant: &Grant) {
        self.report_change(name, |context| {
            let session = grant.session;
            let mode = grant.mode();
            let token = grant.token();
            let ClientIdentity { client, host, pid } = context.identity(session);
            LockChange::Granted(Holder { session, client, host, pid, mode, token, since_ms: 0 })
        });
    }

    pub(super) fn report_downgrade(&mut self, name: &LockName, session: SessionId, token: FencingToken) {
        self.report_change(name, |_| LockChange::Downgraded { session, token });
    }

    /// Reports the end of a grant. The grant counts as lost if its session died without closing, or if an operator
    /// forcibly released the lock and the session has not confirmed it yet.
    pub(super) fn report_end(&mut self, name: &LockName, session: SessionId, token: FencingToken) {
        self.report_change(name, |context| {
            let is_lost = match context.sessions.get(session) {
                Some(entry) if entry.dead => entry.ending != Some(Ending::Closed),
                Some(entry) => entry.forced.get(name).is_some_and(|forced| forced.token == token),
                None => false,
            };
            if is_lost { LockChange::Lost { session, token } } else { LockChange::Released { session, token } }
        });
    }

    pub(super) fn report_waiting(&mut self, name: &LockName, session: SessionId, mode: Mode) {
        self.report_change(name, |context| {
            let ClientIdentity { client, host, pid } = context.identity(session);
            LockChange::Waiting(Waiter { session, client, host, pid, mode, since_ms: 0 })
        });
    }

    pub(super) fn report_wait_ended(&mut self, name: &LockName, session: SessionId) {
        self.report_change(name, |_| LockChange::Left { session });
    }
}
