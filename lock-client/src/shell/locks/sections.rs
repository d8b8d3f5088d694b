//! The critical sections running under one lock (C11). Only the libraries built on this crate have sections.
//!
//! A section changes the list and then reads the lease term. The core reads the list after the term has ended, so
//! either the core sees the change, or the section sees the end of its term.

use std::sync::Arc;

use lock_protocol::{LockName, Mode};

use crate::core::cache::{CachedLock, GuardKey};
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::validity::GuardState;

/// Identifies one lock in one session, while a critical section is running under it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockId(usize);

/// Keeps a guard's grant even if its lease expires. Drop it before the guard.
#[derive(Debug)]
pub struct RunningSection {
    lock: OccupiedLock,
    key: GuardKey,
    follows_stale_section: bool,
}

impl RunningSection {
    /// Records that a critical section is running under this guard.
    pub fn begin(guard: &LockGuard) -> Self {
        let key = guard.key();
        let mut list = guard.local.acquisitions.lock();
        list.running.push(key);
        let follows_stale_section = list.running[0].term < key.term;
        RunningSection { lock: OccupiedLock(Arc::clone(&guard.local)), key, follows_stale_section }
    }

    /// Whether its lease term or its grace period has ended. If that happened before it began, the grant may be gone.
    pub fn is_lost(&self) -> bool {
        self.lock.has_lost(&self.key, self.lock.0.lease().term())
    }

    /// Whether a critical section from an earlier lease term was running under the lock when this one began.
    pub fn follows_stale_section(&self) -> bool {
        self.follows_stale_section
    }

    /// See [`OccupiedLock::id`].
    pub fn lock_id(&self) -> LockId {
        self.lock.id()
    }
}

impl Drop for RunningSection {
    fn drop(&mut self) {
        if self.lock.0.is_inherited() {
            return;
        }
        let mut list = self.lock.0.acquisitions.lock();
        if let Some(at) = list.running.iter().rposition(|key| *key == self.key) {
            list.running.remove(at);
        }
        drop(list);
        if self.is_lost() {
            self.lock.0.step(CachedLock::settle);
            self.lock.0.lease().changed.notify_waiters();
        }
    }
}

/// A lock under which critical sections are running. It can outlive its session.
#[derive(Clone, Debug)]
pub struct OccupiedLock(Arc<LocalLock>);

impl OccupiedLock {
    pub(crate) fn of(local: Arc<LocalLock>) -> Option<Self> {
        Some(OccupiedLock(local)).filter(OccupiedLock::has_sections)
    }

    /// Name of the lock.
    pub fn name(&self) -> &LockName {
        self.0.name()
    }

    /// An id that differs from that of the same lock name in another session.
    pub fn id(&self) -> LockId {
        LockId(Arc::as_ptr(&self.0).addr())
    }

    fn has_lost(&self, section: &GuardKey, term: u64) -> bool {
        self.0.lease().has_lost(section.term, section.grace, term)
    }

    /// Whether any critical section is still running.
    pub fn has_sections(&self) -> bool {
        !self.0.acquisitions.lock().running.is_empty()
    }

    /// Whether any critical section's guard is lost. That can happen before its lease term has ended.
    pub fn has_invalid_section(&self) -> bool {
        let list = self.0.acquisitions.lock();
        // Without a grace period, no critical section is lost before the oldest.
        let graced = list.running.iter();
        let plain = list.running.iter().find(|key| key.grace.is_none());
        let keys: Vec<_> = graced.filter(|key| !key.grace.is_none()).chain(plain).copied().collect();
        drop(list);
        keys.into_iter().any(|key| self.0.guard_state(key, !self.0.valid_for(key).is_zero()) == GuardState::Lost)
    }

    /// Whether a stale critical section conflicts with this mode. A section does not count after a forced release.
    pub fn excludes(&self, mode: Mode) -> bool {
        let term = self.0.lease().term();
        let conflicts =
            |key: &&GuardKey| self.has_lost(key, term) && (mode == Mode::Exclusive || key.mode == Mode::Exclusive);
        let token = self.0.acquisitions.lock().running.iter().filter(conflicts).map(|key| key.token).max();
        token.is_some_and(|token| !self.0.is_forced(token))
    }

    /// Resolves when [`OccupiedLock::excludes`] is false.
    pub async fn admits(&self, mode: Mode) {
        self.0.lease().until(|| !self.excludes(mode)).await;
    }

    /// Lets the session release a stale critical section's grant, until the result is dropped.
    pub fn pass(self) -> Pass {
        self.0.acquisitions.lock().pass_count += 1;
        self.0.step(CachedLock::settle);
        Pass(self)
    }
}

/// See [`OccupiedLock::pass`].
#[derive(Debug)]
pub struct Pass(OccupiedLock);

impl Pass {
    /// The lock's name, if the session is now releasing it from under a stale critical section. Each grant is reported
    /// only once.
    pub fn take_report(&self) -> Option<&LockName> {
        let Pass(OccupiedLock(local)) = self;
        let (term, _) = local.lease().live_term()?;
        if local.inspect(CachedLock::has_grace_users) {
            return None;
        }
        let mut list = local.acquisitions.lock();
        let lost = list.running.iter().filter(|key| self.0.has_lost(key, term)).map(|key| key.token).max()?;
        (list.highest_passed_token < Some(lost) && !local.is_forced(lost)).then(|| {
            list.highest_passed_token = Some(lost);
            local.name()
        })
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        let Pass(OccupiedLock(local)) = self;
        if !local.is_inherited() {
            local.acquisitions.lock().pass_count -= 1;
        }
    }
}
