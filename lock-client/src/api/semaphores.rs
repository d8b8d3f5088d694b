//! Semaphores and their permits.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{FencingToken, LockName, NameError, PERMIT_REVISION, PermitSize, PermitSizeError};

use crate::api::client::LockClient;
use crate::api::releasing::Releasing;
use crate::error::{AcquireError, QueryError};
use crate::shell::connection::calls::QUERY_TIMEOUT;
use crate::shell::connection::cluster::ClusterIdentity;
use crate::shell::connection::dial::context;
use crate::shell::connection::line::Service;
use crate::shell::locks::acquire::{timed, timeout_reason};
use crate::shell::permits::held::{Asked, HeldPermit, acquire_permit};
use crate::shell::sync::atomic::Ordering;
use crate::shell::validity::{Loss, Standing};

/// Why a permit was not acquired.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PermitError {
    /// The limit or the weight is not valid.
    #[error(transparent)]
    Size(#[from] PermitSizeError),
    /// A member has a version without semaphores. Or this is the cluster's first use of them, and a
    /// member is not connected.
    #[error("{0}")]
    Unsupported(String),
    /// A cause that can also keep a client from acquiring a lock.
    #[error("{}", describe(.0))]
    Acquire(AcquireError),
}

impl PermitError {
    /// See [`AcquireError::is_unavailable`].
    pub fn is_unavailable(&self) -> bool {
        matches!(self, PermitError::Acquire(error) if error.is_unavailable())
    }
}

fn describe(error: &AcquireError) -> String {
    match error {
        AcquireError::Timeout { waited, reason } => format!("no permit was acquired within {waited:?}: {reason}"),
        other => other.to_string(),
    }
}

impl From<AcquireError> for PermitError {
    fn from(error: AcquireError) -> Self {
        PermitError::Acquire(error)
    }
}

impl From<NameError> for PermitError {
    fn from(error: NameError) -> Self {
        PermitError::Acquire(error.into())
    }
}

impl LockClient {
    /// Returns a handle of a semaphore, which lets at most `limit` users work at the same time.
    /// Semaphores have names of their own: a lock with the same name is unrelated.
    ///
    /// ```no_run
    /// # async fn example(client: lock_client::LockClient) -> Result<(), lock_client::PermitError> {
    /// let permit = client.semaphore("encode", 3)?.acquire().await?;
    /// println!("encoding on GPU {}", permit.slot());
    /// # Ok(()) }
    /// ```
    ///
    /// If programs use different limits for one name, each request's own limit applies.
    ///
    /// # Errors
    /// The name is not a valid lock name, or the limit is 0.
    pub fn semaphore(&self, name: impl AsRef<str>, limit: u32) -> Result<Semaphore, PermitError> {
        Ok(Semaphore { name: LockName::new(name)?, size: PermitSize::new(limit, 1)?, client: self.clone() })
    }
}

/// Handle of one semaphore; see [`LockClient::semaphore`].
///
/// Each acquire asks the server, because permits are not cached. Waiters are served in order. A user
/// that holds a permit and waits for another can cause a deadlock, so ask for a weight instead.
#[derive(Clone, Debug)]
pub struct Semaphore {
    name: LockName,
    size: PermitSize,
    client: LockClient,
}

impl Semaphore {
    /// Name of the semaphore.
    pub fn name(&self) -> &LockName {
        &self.name
    }

    /// Most units that all holders may have together.
    pub fn limit(&self) -> u32 {
        self.size.limit()
    }

    /// Returns a handle whose permits take `weight` units of the limit instead of one.
    ///
    /// # Errors
    /// The weight is 0 or above the limit.
    pub fn with_weight(&self, weight: u32) -> Result<Semaphore, PermitError> {
        Ok(Semaphore { size: PermitSize::new(self.limit(), weight)?, ..self.clone() })
    }

    /// Acquires a permit, and waits without a limit. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// See [`PermitError`].
    pub async fn acquire(&self) -> Result<Permit, PermitError> {
        self.client.shared().confine(AcquireError::SessionLost.into(), self.wait(&Asked::default())).await
    }

    /// Acquires a permit if it fits and no other request waits. Otherwise returns `None`.
    ///
    /// # Errors
    /// See [`PermitError`]. A timeout means that no primary answered. This takes about 5 s, or longer
    /// if the cluster has been answering slowly.
    pub async fn try_acquire(&self) -> Result<Option<Permit>, PermitError> {
        let shared = self.client.shared();
        let tried = async {
            let waited = shared.timeout(QUERY_TIMEOUT);
            let reason = "no primary reported whether one is free";
            let answer = shared.within(waited, self.ask(false, &Asked::default())).await;
            answer.unwrap_or(Err(AcquireError::Timeout { waited, reason }.into()))
        };
        shared.confine(AcquireError::SessionLost.into(), tried).await
    }

    /// Acquires a permit, and waits at most `timeout`.
    ///
    /// # Errors
    /// See [`PermitError`].
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Permit, PermitError> {
        let (shared, asked) = (self.client.shared(), Asked::default());
        let reason = || timeout_reason(shared, asked.is_queued(&self.client.parts().permits));
        let limited = async { timed(shared, timeout, self.wait(&asked), reason).await? };
        shared.confine(AcquireError::SessionLost.into(), limited).await
    }

    async fn wait(&self, asked: &Asked) -> Result<Permit, PermitError> {
        let refused = || PermitError::Unsupported("the server did not queue a request that may wait".into());
        self.ask(true, asked).await?.ok_or_else(refused)
    }

    async fn ask(&self, wait: bool, asked: &Asked) -> Result<Option<Permit>, PermitError> {
        let permits = &self.client.parts().permits;
        if !permits.is_enabled.load(Ordering::Relaxed) {
            Box::pin(self.enable()).await?;
        }
        let held = acquire_permit(permits, &self.name, self.size, wait, asked).await?;
        Ok(held.map(|held| Permit { held, semaphore: self.clone() }))
    }

    /// Makes sure that every member knows permits (L36). A member that does not would close the
    /// connection whenever the client sent it the request, and the session would be lost.
    async fn enable(&self) -> Result<(), PermitError> {
        let shared = self.client.shared();
        let ask = async |service: Service| service.enable_permits(context(), self.name.clone()).await;
        loop {
            let answer = shared.ask(PERMIT_REVISION, ask).await;
            match answer.map_err(QueryError::from) {
                Ok(()) => break,
                Err(QueryError::NoPrimary { .. }) => {}
                Err(QueryError::Refused(reason)) => return Err(PermitError::Unsupported(reason)),
                Err(QueryError::Denied(reason)) => return Err(AcquireError::Denied(reason).into()),
                Err(QueryError::Name(error)) => return Err(error.into()),
                Err(QueryError::Closed) => return Err(shared.ending().unwrap_or(AcquireError::SessionLost).into()),
            }
        }
        self.client.parts().permits.is_enabled.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// A permit of a semaphore, until it is dropped or lost.
///
/// It keeps its session open, like a clone of the client. A permit that has become invalid still
/// counts against the limit until it is dropped, its session ends, or a forced release takes effect.
#[must_use = "the permit is released as soon as it is dropped"]
pub struct Permit {
    /// Dropped before the client, so that the release comes before the end of the session.
    held: HeldPermit,
    semaphore: Semaphore,
}

impl Permit {
    /// Name of the semaphore.
    pub fn name(&self) -> &LockName {
        self.semaphore.name()
    }

    /// Fencing token of the permit. A later permit of this semaphore has a greater one. Several
    /// permits are valid at the same time, so a resource must compare tokens for each slot apart.
    pub fn token(&self) -> FencingToken {
        self.held.token
    }

    /// The lowest number, from 0, that no other permit had when this one was granted. It is below the
    /// limit. A permit has one slot, whatever its weight.
    pub fn slot(&self) -> u32 {
        self.held.slot
    }

    /// Units of the limit that the permit takes.
    pub fn weight(&self) -> u32 {
        self.semaphore.size.weight()
    }

    /// Limit with which the permit was acquired.
    pub fn limit(&self) -> u32 {
        self.semaphore.limit()
    }

    /// Like [`crate::LockGuard::is_valid`].
    pub fn is_valid(&self) -> bool {
        self.held.is_valid()
    }

    /// Like [`crate::LockGuard::valid_for`], with the same promise.
    pub fn valid_for(&self) -> Duration {
        self.held.valid_for()
    }

    /// Like [`crate::LockGuard::loss`].
    pub fn loss(&self) -> Option<Loss> {
        self.held.loss()
    }

    pub(crate) fn cluster(&self) -> Option<ClusterIdentity> {
        self.held.cluster()
    }

    /// Like [`crate::LockGuard::is_inherited`].
    pub fn is_inherited(&self) -> bool {
        self.semaphore.client.is_inherited()
    }

    /// Resolves when the permit is lost, like [`crate::LockGuard::lost`].
    pub async fn lost(&self) {
        self.held.until(Standing::Lost).await;
    }

    /// Like [`crate::LockGuard::set_outage_grace`].
    pub fn set_outage_grace(&mut self, grace: Duration) {
        self.held.set_outage_grace(grace);
    }

    /// Like [`crate::LockGuard::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.held.standing() == Standing::Lost
    }

    /// Like [`crate::LockGuard::confirm`].
    ///
    /// # Errors
    /// The permit is lost.
    pub async fn confirm(&self) -> Result<(), Loss> {
        if self.held.until(Standing::Valid).await { Ok(()) } else { Err(self.loss().unwrap_or(Loss::LeaseEnded)) }
    }

    /// Like [`crate::LockGuard::finish`].
    pub fn finish(self) -> Releasing {
        let Permit { held, semaphore } = self;
        Releasing::new(held.release().map(|(_, release)| (Arc::clone(semaphore.client.shared()), release)))
    }

    /// Releases the permit like a drop, and waits until the server has confirmed that.
    ///
    /// # Errors
    /// The session has ended, or no primary answered in time. In the second case the client keeps
    /// trying.
    pub async fn release(self) -> Result<(), QueryError> {
        let Permit { held, semaphore } = self;
        let shared = semaphore.client.shared();
        let release = held.release().ok_or(QueryError::Closed)?;
        let confirmed = async {
            let waited = shared.timeout(QUERY_TIMEOUT);
            match shared.within(waited, semaphore.client.parts().permits.until_released(&release)).await {
                Some(true) => Ok(()),
                Some(false) => Err(QueryError::Closed),
                None => Err(QueryError::NoPrimary { waited, last: None }),
            }
        };
        shared.confine(QueryError::Closed, confirmed).await
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Permit")
            .field("name", self.name())
            .field("token", &self.token())
            .field("slot", &self.slot())
            .finish_non_exhaustive()
    }
}
