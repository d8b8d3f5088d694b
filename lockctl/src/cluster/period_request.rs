//! Decides whether this call of `run --once-per` starts its command.
//!
//! A run holds the exclusive lock of the job's name, so two runs never overlap. Only the holder
//! checks and sets the mark, so two runs never both find a period free.

use std::time::SystemTime;

use lock_client::{Holder, LockClient, LockName, Mark, OnceError, Period};

use crate::cluster::listings;
use crate::cluster::lock_request::{HeldLocks, LockRequest, NotAcquired, acquire_locks, in_session};
use crate::cluster::session::close;
use crate::cluster::waiting::Waiting;
use crate::options::arguments::Common;
use crate::output::failure::Failure;

/// The period in which a job is to run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeriodRequest {
    pub(crate) period: Period,
    /// The mark is set after a successful run, instead of before the start.
    pub(crate) retries: bool,
}

/// Why a run is skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Skip {
    /// This period or a later one is marked.
    Done { mark: Mark, is_active: bool },
    /// The lock is in use. The holder is unknown if it has just left or may not be listed.
    Active(Option<Holder>),
}

impl PeriodRequest {
    /// Acquires the lock of the job and the period, or says why the run is skipped.
    pub(crate) async fn acquire(
        self,
        request: &LockRequest<'_>,
        common: &Common,
        interrupted: impl AsyncFnMut() -> Failure,
    ) -> Result<Result<HeldLocks, Skip>, Failure> {
        let attempt = async |client: &LockClient, waiting: &mut Waiting<'_>| {
            let guards = match (acquire_locks(client, request, waiting).await, request.names) {
                (Err(NotAcquired::InUse(_)), [name]) => return Ok(Err(self.why_in_use(client, name).await)),
                (guards, _) => guards?,
            };
            for guard in &guards {
                let taken = match self.retries {
                    true => guard.check_mark(self.period).await,
                    false => guard.set_mark(self.period, SystemTime::now()).await,
                };
                if let Some(mark) = taken.map_err(|error| NotAcquired::Failed(self.failure(error)))? {
                    return Ok(Err(Skip::Done { mark, is_active: false }));
                }
            }
            Ok(Ok(guards))
        };
        match in_session(request, common, interrupted, attempt).await? {
            (client, Ok(guards), waited) => Ok(Ok(HeldLocks { client, guards, permit: None, waited })),
            (client, Err(skip), _) => {
                close(&client).await;
                Ok(Err(skip))
            }
        }
    }

    /// The answers only improve the message, so errors are ignored.
    async fn why_in_use(self, client: &LockClient, name: &LockName) -> Skip {
        let (lock, mark) = tokio::join!(client.inspect(name.as_str()), listings::mark(client, name));
        let mut holders = lock.map(|lock| lock.holders).unwrap_or_default().into_iter();
        let holder = holders.find(|holder| holder.session != client.session());
        match mark.ok().flatten().filter(|mark| self.period.from_ms() < mark.period.until_ms()) {
            Some(mark) => Skip::Done { is_active: holder.is_some_and(|holder| holder.token == mark.token), mark },
            None => Skip::Active(holder),
        }
    }

    fn failure(self, error: OnceError) -> Failure {
        use lock_client::QueryError::{Closed, NoPrimary};
        let is_in_doubt =
            !self.retries && matches!(error, OnceError::NotHeld | OnceError::Query(NoPrimary { .. } | Closed));
        let doubt = if is_in_doubt { ", but the period may count as done (see 'lockctl marks')" } else { "" };
        let Failure { exit, line } = error.into();
        Failure::new(exit, format!("the command was not started{doubt}: {line}"))
    }

    /// Call this after a successful run, while the lock is held.
    pub(crate) async fn succeeded(self, held: &HeldLocks, started: SystemTime) -> Result<(), Failure> {
        for guard in held.guards.iter().filter(|_| self.retries) {
            guard.set_mark(self.period, started).await.map_err(|error| {
                let Failure { exit, line } = error.into();
                Failure::new(
                    exit,
                    format!("the command succeeded, but its mark may be missing, so it can run again: {line}"),
                )
            })?;
        }
        Ok(())
    }
}
