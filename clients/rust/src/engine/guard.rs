//! The guards of the Rust client that a [`crate::engine::Held`] can stand for.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use lock_client::{LockGuard, Permit, Run};

use crate::engine::Error;

pub(crate) enum Guard {
    Lock(LockGuard),
    Permit(Box<Permit>),
    Run(Box<Run>),
}

impl Guard {
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            Guard::Lock(guard) => guard.is_valid(),
            Guard::Permit(permit) => permit.is_valid(),
            Guard::Run(run) => run.guard().is_valid(),
        }
    }

    pub(crate) fn valid_for(&self) -> Duration {
        match self {
            Guard::Lock(guard) => guard.valid_for(),
            Guard::Permit(permit) => permit.valid_for(),
            Guard::Run(run) => run.guard().valid_for(),
        }
    }

    pub(crate) async fn lost(&self) {
        match self {
            Guard::Lock(guard) => guard.lost().await,
            Guard::Permit(permit) => permit.lost().await,
            Guard::Run(run) => run.guard().lost().await,
        }
    }

    pub(crate) async fn publish(&self, value: String) -> Result<(), Error> {
        match self {
            Guard::Lock(guard) => Ok(guard.publish(value).await?),
            Guard::Permit(_) => Err(Error::invalid("a permit has no value")),
            Guard::Run(run) => Ok(run.guard().publish(value).await?),
        }
    }

    pub(crate) async fn succeeded(&self) -> Result<(), Error> {
        match self {
            Guard::Run(run) => Ok(run.succeeded().await?),
            Guard::Lock(_) | Guard::Permit(_) => Err(Error::invalid("only the run of a job has a period")),
        }
    }
}

/// A guard that moves to the heap only when a future needs it. Most uses of a cached lock have no future.
pub(crate) enum Owned {
    Alone(Guard),
    Lent(Arc<Guard>),
}

impl Owned {
    pub(crate) fn into_shared(self) -> Arc<Guard> {
        match self {
            Owned::Alone(guard) => Arc::new(guard),
            Owned::Lent(guard) => guard,
        }
    }

    /// Frees the lock without keeping it cached. Permits and runs are never cached.
    pub(crate) fn release_uncached(self) {
        if let Some(Guard::Lock(guard)) = Arc::into_inner(self.into_shared()) {
            guard.release();
        }
    }
}

impl Deref for Owned {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        match self {
            Owned::Alone(guard) => guard,
            Owned::Lent(guard) => guard,
        }
    }
}
