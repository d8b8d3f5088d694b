//! Lets a pending try-acquire notice that another caller in the same client has won the lock (C6).
//!
//! Invariant: a try-acquire returns no guard if its client has given a conflicting guard to another caller since it
//! began.
//!
//! The winner counts its win before it returns the guard, and a loser can be served only after that guard is dropped. A
//! loser that checks the count after being served therefore sees the win, however the threads are scheduled. Cached
//! acquisitions are not counted, because a try-acquire that finds the lock cached does not wait.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use futures::future::{Either, select};
use lock_protocol::Mode;

use crate::error::AcquireError;
use crate::shell::locks::acquire::{LocalLocks, has_local_user};
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::locks::maintenance::Locks;
use crate::shell::sync::until;

/// A job run that the cluster has confirmed. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct ActiveRun(Arc<LocalLock>);

impl ActiveRun {
    pub(crate) fn begin(guard: &LockGuard) -> Self {
        guard.local.wins.begin_run();
        guard.fail_conflicting_tries();
        ActiveRun(Arc::clone(&guard.local))
    }
}

impl Drop for ActiveRun {
    fn drop(&mut self) {
        self.0.wins.end_run();
    }
}

/// Runs a try-acquire, but returns `None` if another caller in this client holds one of its locks, or wins one first.
pub(super) async fn unless_won_locally<T>(
    locks: &Locks,
    locals: &LocalLocks,
    attempt: impl Future<Output = Result<Option<T>, AcquireError>>,
) -> Result<Option<T>, AcquireError> {
    let wins = || locals.iter().map(|(local, mode)| local.wins.conflicting_with(*mode)).fold(0, u32::wrapping_add);
    let earlier_wins = wins();
    if locals.iter().any(|lock| is_held_by_application(locks, lock)) {
        return Ok(None);
    }
    unless(locks, || wins() != earlier_wins, attempt).await
}

/// Whether the lock has a conflicting local user, other than a job that may still turn out to be done.
fn is_held_by_application(locks: &Locks, lock: &(Arc<LocalLock>, Mode)) -> bool {
    let (local, _) = lock;
    let may_be_unused = local.unused_guards.load(SeqCst) > 0 && !local.wins.has_active_run();
    !may_be_unused && has_local_user(&locks.shared, std::slice::from_ref(lock))
}

/// Like [`unless_won_locally`], but only a run of the job ends the attempt. Other holders are given time to finish,
/// because otherwise the period would miss its run.
pub(super) async fn unless_run_locally<T>(
    locks: &Locks,
    job: &[(Arc<LocalLock>, Mode); 1],
    attempt: impl Future<Output = Result<Option<T>, AcquireError>>,
) -> Result<Option<T>, AcquireError> {
    let [(local, _)] = job;
    let earlier_runs = local.wins.runs();
    // A run that has lost its lock is no longer a user.
    if local.wins.has_active_run() && has_local_user(&locks.shared, job) {
        return Ok(None);
    }
    unless(locks, || local.wins.runs() != earlier_runs, attempt).await
}

async fn unless<T>(
    locks: &Locks,
    has_lost: impl Fn() -> bool,
    attempt: impl Future<Output = Result<Option<T>, AcquireError>>,
) -> Result<Option<T>, AcquireError> {
    let race = async {
        match select(pin!(attempt), pin!(until(&locks.context.stepped, &has_lost))).await {
            Either::Left((outcome, _)) if !has_lost() => outcome,
            _ => Ok(None),
        }
    };
    locks.shared.run_unless_forked(AcquireError::SessionLost, race).await
}
