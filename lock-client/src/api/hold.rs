//! A lock, a permit or a run, for code that treats them alike.

use std::time::Duration;

use crate::{ClusterIdentity, FencingToken, LockGuard, LockName, Loss, Permit, Releasing, Run};

/// A guard of any kind. Each method behaves like the [`LockGuard`] method of the same name.
#[derive(Debug)]
pub enum Hold {
    /// A lock.
    Lock(LockGuard),
    /// A semaphore permit.
    Permit(Box<Permit>),
    /// A job run.
    Run(Box<Run>),
}

/// Evaluates the call on the permit, or on the lock's guard.
macro_rules! with_guard {
    ($hold:expr, |$guard:ident| $call:expr) => {
        match $hold {
            Hold::Lock($guard) => $call,
            Hold::Permit($guard) => $call,
            Hold::Run(run) => {
                let $guard = run.guard();
                $call
            }
        }
    };
}

impl Hold {
    /// The lock's guard, or `None` for a permit.
    #[inline]
    pub fn lock(&self) -> Option<&LockGuard> {
        match self {
            Hold::Lock(guard) => Some(guard),
            Hold::Permit(_) => None,
            Hold::Run(run) => Some(run.guard()),
        }
    }

    /// The slot, if this is a permit.
    pub fn slot(&self) -> Option<u32> {
        if let Hold::Permit(permit) = self { Some(permit.slot()) } else { None }
    }

    /// The name of the lock or semaphore.
    pub fn name(&self) -> &LockName {
        with_guard!(self, |guard| guard.name())
    }

    /// The fencing token.
    pub fn token(&self) -> FencingToken {
        with_guard!(self, |guard| guard.token())
    }

    /// How long it is guaranteed to stay held.
    #[inline]
    pub fn valid_for(&self) -> Duration {
        with_guard!(self, |guard| guard.valid_for())
    }

    /// Why it is invalid.
    #[inline]
    pub fn loss(&self) -> Option<Loss> {
        with_guard!(self, |guard| guard.loss())
    }

    /// The cluster of its session, unless that session was dropped.
    pub fn cluster(&self) -> Option<ClusterIdentity> {
        with_guard!(self, |guard| guard.cluster())
    }

    /// Whether it is permanently invalid.
    #[inline]
    pub fn is_lost(&self) -> bool {
        with_guard!(self, |guard| guard.is_lost())
    }

    /// Resolves when it is lost.
    pub async fn lost(&self) {
        with_guard!(self, |guard| guard.lost().await);
    }

    /// Waits while it is suspended. Returns an error if it is lost.
    pub async fn confirm(&self) -> Result<(), Loss> {
        with_guard!(self, |guard| guard.confirm().await)
    }

    /// Does nothing for a run, which takes its grace period from its request.
    pub fn set_outage_grace(&mut self, grace: Duration) {
        match self {
            Hold::Lock(guard) => guard.set_outage_grace(grace),
            Hold::Permit(permit) => permit.set_outage_grace(grace),
            Hold::Run(_) => {}
        }
    }

    /// Releases it. A lock stays cached only if `may_cache` is set. Permits and runs are never cached.
    #[inline]
    pub fn finish(self, may_cache: bool) -> Releasing {
        match self {
            Hold::Lock(guard) if may_cache => guard.finish(),
            Hold::Lock(guard) => guard.finish_uncached(),
            Hold::Permit(permit) => permit.finish(),
            Hold::Run(run) => run.finish(),
        }
    }
}
