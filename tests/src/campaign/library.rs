//! The interface that a client process's users need from a client library, and its implementation for the Rust client.

use std::pin::pin;
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use lock_client::{
    AcquireError, Hold, LockClient, LockGuard, Mode, Once, OnceError, Period, PermitError, QueryError, Retry,
};

/// A client library. `id` is the number of the call within the process.
pub(super) trait Library {
    /// A guard or a permit.
    type Hold;

    fn session(&self) -> u64;

    async fn acquire(
        &self,
        id: u64,
        name: &str,
        mode: Mode,
        limits: WaitLimits,
    ) -> Result<Granted<Self::Hold>, CallError>;

    /// Runs `count` consecutive exclusive critical sections that do not read the token, so that the lock becomes hot.
    /// An in-process library calls `block` in each one that is served from its cache, and returns how many were.
    async fn heat(&self, id: u64, name: &str, count: u64, block: impl AsyncFn(&LockGuard)) -> Result<u64, CallError>;

    /// `size` is the limit and the weight.
    async fn permit(
        &self,
        id: u64,
        name: &str,
        size: (u32, u32),
        limits: WaitLimits,
    ) -> Result<Granted<Self::Hold>, CallError>;

    async fn valid_for(&self, hold: &Self::Hold) -> Result<Duration, CallError>;

    /// Waits while the guard is suspended. Returns false if it is lost.
    async fn confirm(&self, hold: &Self::Hold) -> Result<bool, CallError>;

    async fn release(&self, hold: Self::Hold) -> Result<(), CallError>;

    /// Runs an empty job, and returns the start of its period in ms since 1970.
    async fn run_once(&self, id: u64, name: &str, period: Duration) -> Result<u64, CallError>;
}

/// How long an acquisition waits.
#[derive(Clone, Copy)]
pub(super) struct WaitLimits {
    /// Maximum wait for the grant. With zero, the call only tries once.
    pub(super) timeout: Option<Duration>,
    /// The grace period for outages, or zero.
    pub(super) grace: Duration,
}

/// A granted lock or permit.
pub(super) struct Granted<H> {
    pub(super) hold: H,
    pub(super) token: u64,
    /// 0 for a lock.
    pub(super) slot: u32,
}

/// Why a call failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum CallError {
    /// A later call may succeed.
    #[error("{0}")]
    Transient(String),
    /// The client needs a new session.
    #[error("the session has ended")]
    SessionEnded,
    /// An answer that the service or the library must never give.
    #[error("{0}")]
    Violation(String),
}

impl From<AcquireError> for CallError {
    fn from(error: AcquireError) -> CallError {
        match error {
            AcquireError::Timeout { .. } => CallError::Transient(error.to_string()),
            AcquireError::SessionLost | AcquireError::Closed => CallError::SessionEnded,
            other => CallError::Violation(format!("an acquire was answered '{other}'")),
        }
    }
}

fn in_use() -> CallError {
    CallError::Transient("it is in use".to_owned())
}

impl From<PermitError> for CallError {
    fn from(error: PermitError) -> CallError {
        match error {
            PermitError::Acquire(error) => error.into(),
            other => CallError::Violation(format!("a request for a permit was answered '{other}'")),
        }
    }
}

impl From<OnceError> for CallError {
    fn from(error: OnceError) -> CallError {
        match error {
            OnceError::Acquire(error) => error.into(),
            OnceError::Query(QueryError::Closed) => CallError::SessionEnded,
            OnceError::NotHeld | OnceError::Query(QueryError::NoPrimary { .. }) => {
                CallError::Transient(error.to_string())
            }
            other => CallError::Violation(format!("a job was answered '{other}'")),
        }
    }
}

impl Library for LockClient {
    type Hold = Hold;

    fn session(&self) -> u64 {
        self.session().0
    }

    async fn acquire(
        &self,
        _: u64,
        name: &str,
        mode: Mode,
        WaitLimits { timeout, grace }: WaitLimits,
    ) -> Result<Granted<Hold>, CallError> {
        let mut guard = match timeout {
            None => self.acquire(name, mode).await?,
            Some(Duration::ZERO) => self.try_acquire(name, mode).await?.ok_or_else(in_use)?,
            Some(timeout) => self.acquire_timeout(name, mode, timeout).await?,
        };
        guard.set_outage_grace(grace);
        Ok(Granted { token: guard.token().0, slot: 0, hold: Hold::Lock(guard) })
    }

    async fn heat(&self, _: u64, name: &str, count: u64, block: impl AsyncFn(&LockGuard)) -> Result<u64, CallError> {
        let mut cached = 0;
        for _ in 0..count {
            let mut acquire = pin!(self.acquire(name, Mode::Exclusive));
            match acquire.as_mut().now_or_never() {
                Some(answer) => {
                    block(&answer?).await;
                    cached += 1;
                }
                // A lock only becomes hot if its users spend most of their time waiting.
                None => drop(acquire.await?),
            }
        }
        Ok(cached)
    }

    async fn permit(
        &self,
        _: u64,
        name: &str,
        (limit, weight): (u32, u32),
        WaitLimits { timeout, grace }: WaitLimits,
    ) -> Result<Granted<Hold>, CallError> {
        let semaphore = self.semaphore(name, limit)?.with_weight(weight)?;
        let mut permit = match timeout {
            None => semaphore.acquire().await?,
            Some(Duration::ZERO) => semaphore.try_acquire().await?.ok_or_else(in_use)?,
            Some(timeout) => semaphore.acquire_timeout(timeout).await?,
        };
        permit.set_outage_grace(grace);
        Ok(Granted { token: permit.token().0, slot: permit.slot(), hold: Hold::Permit(Box::new(permit)) })
    }

    async fn valid_for(&self, hold: &Hold) -> Result<Duration, CallError> {
        Ok(hold.valid_for())
    }

    async fn confirm(&self, hold: &Hold) -> Result<bool, CallError> {
        Ok(hold.confirm().await.is_ok())
    }

    async fn release(&self, hold: Hold) -> Result<(), CallError> {
        drop(hold);
        Ok(())
    }

    async fn run_once(&self, _: u64, name: &str, period: Duration) -> Result<u64, CallError> {
        #[expect(
            clippy::disallowed_methods,
            reason = "real processes run in real time; the bans are for the simulator"
        )]
        let period = Period::containing(SystemTime::now(), period, Duration::ZERO);
        let period = period.map_err(|error| CallError::Violation(error.to_string()))?;
        match self.run_once(name, period, Retry::Never).await? {
            Once::Run(run) => Ok(run.period().from_ms()),
            Once::Done(_) | Once::Active(_) => Err(CallError::Transient("skipped".to_owned())),
        }
    }
}
