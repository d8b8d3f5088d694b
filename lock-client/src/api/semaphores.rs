//! Semaphores and their permits.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{FencingToken, LockName, NameError, PermitSize, PermitSizeError};
use wire::readable;

use crate::api::client::LockClient;
use crate::api::releasing::Releasing;
use crate::error::{AcquireError, QueryError};
use crate::shell::connection::calls::QUERY_TIMEOUT;
use crate::shell::connection::cluster::ClusterIdentity;
use crate::shell::locks::acquire::{timed, timeout_reason};
use crate::shell::permits::held::{HeldPermit, LatestRequest, acquire_permit};
use crate::shell::validity::{GuardState, Loss};

/// Why a permit was not acquired.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PermitError {
    /// The limit or weight is invalid.
    #[error(transparent)]
    Size(#[from] PermitSizeError),
    /// The server answered in a way that this client does not support.
    #[error("{0}")]
    Unsupported(String),
    /// An error that can also occur when acquiring a lock.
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
        AcquireError::Timeout { waited, reason } => {
            format!("no permit was acquired within {}: {reason}", readable(*waited))
        }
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
    /// Returns a handle to a semaphore, which allows up to `limit` holders at once. Semaphores have
    /// their own namespace, so a lock with the same name is unrelated.
    ///
    /// ```no_run
    /// # async fn example(client: lock_client::LockClient) -> Result<(), lock_client::PermitError> {
    /// let permit = client.semaphore("encode", 3)?.acquire().await?;
    /// println!("encoding on GPU {}", permit.slot());
    /// # Ok(()) }
    /// ```
    ///
    /// If clients use different limits for the same name, each request's own limit applies.
    ///
    /// # Errors
    /// Fails if the name is not a valid lock name, or if the limit is 0.
    pub fn semaphore(&self, name: impl AsRef<str>, limit: u32) -> Result<Semaphore, PermitError> {
        Ok(Semaphore { name: LockName::new(name)?, size: PermitSize::new(limit, 1)?, client: self.clone() })
    }
}

/// A handle to a semaphore; see [`LockClient::semaphore`].
///
/// Permits are not cached, so every acquire call contacts the server. Waiters are served in order.
/// Holding one permit while waiting for another can deadlock, so request a higher weight instead.
#[derive(Clone, Debug)]
pub struct Semaphore {
    name: LockName,
    size: PermitSize,
    client: LockClient,
}

impl Semaphore {
    /// Returns the semaphore's name.
    pub fn name(&self) -> &LockName {
        &self.name
    }

    /// Returns the maximum combined weight of all permits.
    pub fn limit(&self) -> u32 {
        self.size.limit()
    }

    /// Returns a handle whose permits take up `weight` units instead of one.
    ///
    /// # Errors
    /// Fails if the weight is 0 or above the limit.
    pub fn with_weight(&self, weight: u32) -> Result<Semaphore, PermitError> {
        Ok(Semaphore { size: PermitSize::new(self.limit(), weight)?, ..self.clone() })
    }

    /// Acquires a permit, waiting indefinitely. Dropping the future cancels the request.
    ///
    /// # Errors
    /// See [`PermitError`].
    pub async fn acquire(&self) -> Result<Permit, PermitError> {
        self.client
            .shared()
            .run_unless_forked(AcquireError::SessionLost.into(), self.wait(&LatestRequest::default()))
            .await
    }

    /// Acquires a permit if there is room and no other request is waiting, or returns `None`.
    ///
    /// # Errors
    /// See [`PermitError`]. A timeout means that no primary responded. This takes about 5 s, or longer
    /// if the cluster has been responding slowly.
    pub async fn try_acquire(&self) -> Result<Option<Permit>, PermitError> {
        let shared = self.client.shared();
        let tried = async {
            let waited = shared.timeout(QUERY_TIMEOUT);
            let reason = "no primary reported whether one is free";
            let answer = shared.within(waited, self.request_permit(false, &LatestRequest::default())).await;
            answer.unwrap_or(Err(AcquireError::Timeout { waited, reason }.into()))
        };
        shared.run_unless_forked(AcquireError::SessionLost.into(), tried).await
    }

    /// Acquires a permit, waiting at most `timeout`.
    ///
    /// # Errors
    /// See [`PermitError`].
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Permit, PermitError> {
        let shared = self.client.shared();
        let asked = LatestRequest::default();
        let reason = || timeout_reason(shared, asked.is_queued(&self.client.parts().permits));
        let limited = async { timed(shared, timeout, self.wait(&asked), reason).await? };
        shared.run_unless_forked(AcquireError::SessionLost.into(), limited).await
    }

    async fn wait(&self, asked: &LatestRequest) -> Result<Permit, PermitError> {
        let problem = "the cluster neither granted nor queued the request; this is a bug, so please report it";
        let refused = || PermitError::Unsupported(problem.into());
        self.request_permit(true, asked).await?.ok_or_else(refused)
    }

    async fn request_permit(&self, wait: bool, asked: &LatestRequest) -> Result<Option<Permit>, PermitError> {
        let permits = &self.client.parts().permits;
        let held = acquire_permit(permits, &self.name, self.size, wait, asked).await?;
        Ok(held.map(|held| Permit { held, semaphore: self.clone() }))
    }
}

/// A semaphore permit, held until it is dropped or lost.
///
/// Like a clone of the client, it keeps the session open. An invalid permit still counts against the
/// limit until it is dropped, its session ends, or a forced release takes effect.
#[must_use = "the permit is released as soon as it is dropped"]
pub struct Permit {
    /// Dropped before the client, so that the permit is released before the session ends.
    held: HeldPermit,
    semaphore: Semaphore,
}

impl Permit {
    /// Returns the semaphore's name.
    pub fn name(&self) -> &LockName {
        self.semaphore.name()
    }

    /// Returns the permit's fencing token. Later permits of this semaphore have higher tokens. Because
    /// several permits are valid at once, a resource must compare tokens separately for each slot.
    pub fn token(&self) -> FencingToken {
        self.held.token
    }

    /// Returns the permit's slot: the lowest number, counting from 0, that no other permit had when it
    /// was granted. It is always below the limit. A permit has one slot, whatever its weight.
    pub fn slot(&self) -> u32 {
        self.held.slot
    }

    /// Returns how many units the permit takes up.
    pub fn weight(&self) -> u32 {
        self.semaphore.size.weight()
    }

    /// Returns the limit with which the permit was acquired.
    pub fn limit(&self) -> u32 {
        self.semaphore.limit()
    }

    /// Like [`crate::LockGuard::is_valid`].
    pub fn is_valid(&self) -> bool {
        self.held.is_valid()
    }

    /// Like [`crate::LockGuard::valid_for`], with the same guarantee.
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
        self.held.until(GuardState::Lost).await;
    }

    /// Like [`crate::LockGuard::set_outage_grace`].
    pub fn set_outage_grace(&mut self, grace: Duration) {
        self.held.set_outage_grace(grace);
    }

    /// Like [`crate::LockGuard::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.held.guard_state() == GuardState::Lost
    }

    /// Like [`crate::LockGuard::confirm`].
    ///
    /// # Errors
    /// Fails if the permit is lost.
    pub async fn confirm(&self) -> Result<(), Loss> {
        if self.held.until(GuardState::Valid).await { Ok(()) } else { Err(self.loss().unwrap_or(Loss::LeaseEnded)) }
    }

    /// Like [`crate::LockGuard::finish`].
    pub fn finish(self) -> Releasing {
        let Permit { held, semaphore } = self;
        Releasing::new(held.release().map(|(_, release)| (Arc::clone(semaphore.client.shared()), release)))
    }

    /// Like dropping the permit, but waits for the server to confirm the release.
    ///
    /// # Errors
    /// Fails if the session has ended, or if no primary responds in time. In the latter case, the client keeps trying.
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
        shared.run_unless_forked(QueryError::Closed, confirmed).await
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
