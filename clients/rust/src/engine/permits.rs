//! Permits of semaphores.

use std::time::{Duration, Instant};

use lock_client::{AcquireError, LockClient, LockName, Permit, PermitError, PermitSize};

use crate::engine::guard::Guard;
use crate::engine::{Client, Error, ErrorKind, Held, Wait};

impl Client {
    /// Acquires a permit, in the same way as [`Client::acquire`] acquires a lock.
    pub fn acquire_permit(
        &self,
        name: LockName,
        size: PermitSize,
        max_hold: Option<Duration>,
        wait: Wait,
    ) -> impl Future<Output = Result<Held, Error>> + use<> {
        let (sessions, started) = (self.sessions(), Instant::now());
        async move {
            let (sessions, name) = (&sessions, &name);
            let attempt = |session: LockClient| async move {
                let permit =
                    acquire(&session, name, size, wait, started).await.map_err(|error| error_of(error, wait))?;
                let permit = permit.ok_or_else(|| Error::new(ErrorKind::Timeout, "no permit is free"))?;
                Held::new(Guard::Permit(Box::new(permit)), false).limited(max_hold, &session, sessions)
            };
            sessions.call_within(wait, started, attempt).await.map_err(|error| error.about(name))
        }
    }
}

async fn acquire(
    session: &LockClient,
    name: &LockName,
    size: PermitSize,
    wait: Wait,
    started: Instant,
) -> Result<Option<Permit>, PermitError> {
    let semaphore = session.semaphore(name.as_str(), size.limit())?.with_weight(size.weight())?;
    match wait {
        Wait::Try => semaphore.try_acquire().await,
        Wait::Unlimited => semaphore.acquire().await.map(Some),
        Wait::AtMost(limit) => semaphore.acquire_timeout(limit.saturating_sub(started.elapsed())).await.map(Some),
    }
}

fn error_of(error: PermitError, wait: Wait) -> Error {
    match (error, wait) {
        (PermitError::Acquire(AcquireError::Timeout { reason, .. }), Wait::AtMost(waited)) => {
            Error::new(ErrorKind::Timeout, PermitError::Acquire(AcquireError::Timeout { waited, reason }))
        }
        (error @ PermitError::Acquire(AcquireError::Timeout { .. }), _) => Error::new(ErrorKind::Unavailable, error),
        (PermitError::Acquire(error), _) => error.into(),
        (error, _) => Error::new(ErrorKind::Other, error),
    }
}
