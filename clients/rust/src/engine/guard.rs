//! The guards of the Rust client that a [`super::Held`] can stand for.

use std::time::Duration;

use lock_client::cores::fail_promptly;
use lock_client::{LockGuard, Permit, Releasing, Run};

use super::Error;

pub(crate) enum Guard {
    Lock(LockGuard),
    Permit(Box<Permit>),
    Run(Box<Run>),
}

impl Guard {
    /// `None` for a permit.
    pub(crate) fn lock(&self) -> Option<&LockGuard> {
        match self {
            Guard::Lock(guard) => Some(guard),
            Guard::Permit(_) => None,
            Guard::Run(run) => Some(run.guard()),
        }
    }

    pub(crate) fn loss(&self) -> Option<lock_client::Loss> {
        match self {
            Guard::Lock(guard) => guard.loss(),
            Guard::Permit(permit) => permit.loss(),
            Guard::Run(run) => run.guard().loss(),
        }
    }

    pub(crate) fn is_lost(&self) -> bool {
        match self {
            Guard::Lock(guard) => guard.is_lost(),
            Guard::Permit(permit) => permit.is_lost(),
            Guard::Run(run) => run.guard().is_lost(),
        }
    }

    pub(crate) async fn confirm(&self) -> Result<(), lock_client::Loss> {
        match self {
            Guard::Lock(guard) => guard.confirm().await,
            Guard::Permit(permit) => permit.confirm().await,
            Guard::Run(run) => run.guard().confirm().await,
        }
    }

    /// A run has its grace from its request.
    pub(crate) fn set_outage_grace(&mut self, grace: Duration) {
        match self {
            Guard::Lock(guard) => guard.set_outage_grace(grace),
            Guard::Permit(permit) => permit.set_outage_grace(grace),
            Guard::Run(_) => {}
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
        Ok(self.lock().ok_or_else(|| Error::invalid("a permit has no value"))?.publish(value).await?)
    }

    pub(crate) fn check_transfer(&self, within: Duration) -> Result<(), Error> {
        let Guard::Lock(guard) = self else {
            return Err(Error::invalid("only an exclusive lock can be transferred, not a permit or the run of a job"));
        };
        Ok(guard.check_transfer(within)?)
    }

    pub(crate) async fn failed(&self) -> Result<(), Error> {
        match self {
            Guard::Run(run) if run.guard().is_valid() => Ok(fail_promptly(run).await?),
            _ => Ok(()),
        }
    }

    pub(crate) async fn succeeded(&self) -> Result<(), Error> {
        match self {
            Guard::Run(run) => Ok(run.succeeded().await?),
            Guard::Lock(_) | Guard::Permit(_) => Err(Error::invalid("only the run of a job has a period")),
        }
    }

    /// Frees the lock. It stays cached only if `may_cache` is set. Permits and runs are never cached.
    pub(crate) fn finish(self, may_cache: bool) -> Releasing {
        match self {
            Guard::Lock(guard) if may_cache => guard.finish(),
            Guard::Lock(guard) => guard.finish_uncached(),
            Guard::Permit(permit) => permit.finish(),
            Guard::Run(run) => run.finish(),
        }
    }
}

/// See [`LockGuard::transfer`]. Returns the text of the ticket.
pub(crate) async fn transfer(guard: LockGuard, within: Duration) -> Result<String, Error> {
    let name = guard.name().clone();
    guard.transfer(within).await.map(|ticket| ticket.to_string()).map_err(|error| Error::from(error).about(&name))
}
