//! Lets a pending try notice that another caller of its own client has won the lock (C6).
//!
//! Invariant: a try returns no guard if its client has given a conflicting guard to another caller since the try began.
//!
//! The winner counts its win before it returns the guard, and a loser can be served only after that guard is dropped.
//! So a loser that checks the count after being served sees the win, however the threads are scheduled. Cached
//! acquisitions are not counted, because a try that finds the lock cached does not wait.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use futures::future::{Either, select};
use lock_protocol::Mode;

use crate::error::AcquireError;
use crate::shell::locks::acquire::{LocalLocks, has_local_user};
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::locks::maintenance::Locks;
use crate::shell::sync::until;

/// How often callers have won one lock. The totals wrap around, so they only show that something has changed.
#[derive(Debug, Default)]
pub(super) struct Wins {
    shared: AtomicU32,
    exclusive: AtomicU32,
    runs: AtomicU32,
    /// Runs that have not ended.
    active_runs: AtomicU32,
}

impl Wins {
    fn against(&self, mode: Mode) -> u32 {
        let exclusive = self.exclusive.load(SeqCst);
        match mode {
            Mode::Shared => exclusive,
            Mode::Exclusive => exclusive.wrapping_add(self.shared.load(SeqCst)),
        }
    }
}

/// Makes the pending tries that conflict with this guard fail. Call it before the application gets the guard.
pub(super) fn count(guard: &LockGuard) {
    let wins = &guard.local.wins;
    match guard.mode() {
        Mode::Shared => wins.shared.fetch_add(1, SeqCst),
        Mode::Exclusive => wins.exclusive.fetch_add(1, SeqCst),
    };
    if let Some(context) = guard.local.context() {
        context.stepped.notify_waiters();
    }
}

/// A run of a job that the cluster has confirmed. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct ActiveRun(Arc<LocalLock>);

impl ActiveRun {
    pub(crate) fn begin(guard: &LockGuard) -> Self {
        guard.local.wins.active_runs.fetch_add(1, SeqCst);
        guard.local.wins.runs.fetch_add(1, SeqCst);
        count(guard);
        ActiveRun(Arc::clone(&guard.local))
    }
}

impl Drop for ActiveRun {
    fn drop(&mut self) {
        self.0.wins.active_runs.fetch_sub(1, SeqCst);
    }
}

/// Runs a try, but returns `None` if another caller of this client has one of its locks, or wins one first.
pub(super) async fn unless_won_locally<T>(
    locks: &Locks,
    locals: &LocalLocks,
    attempt: impl Future<Output = Result<Option<T>, AcquireError>>,
) -> Result<Option<T>, AcquireError> {
    let wins = || locals.iter().map(|(local, mode)| local.wins.against(*mode)).fold(0, u32::wrapping_add);
    let earlier_wins = wins();
    if locals.iter().any(|lock| is_held_by_application(locks, lock)) {
        return Ok(None);
    }
    unless(locks, || wins() != earlier_wins, attempt).await
}

/// Whether the lock has a conflicting local user, other than a job that may still turn out to be done.
fn is_held_by_application(locks: &Locks, lock: &(Arc<LocalLock>, Mode)) -> bool {
    let (local, _) = lock;
    let may_be_unused = local.unused_marks.load(SeqCst) > 0 && local.wins.active_runs.load(SeqCst) == 0;
    !may_be_unused && has_local_user(&locks.shared, std::slice::from_ref(lock))
}

/// Like [`unless_won_locally`], but only a run of the job ends the try. Other holders get time to finish, because they
/// would make the period lose its run.
pub(super) async fn unless_run_locally<T>(
    locks: &Locks,
    job: &[(Arc<LocalLock>, Mode); 1],
    attempt: impl Future<Output = Result<Option<T>, AcquireError>>,
) -> Result<Option<T>, AcquireError> {
    let [(local, _)] = job;
    let earlier_runs = local.wins.runs.load(SeqCst);
    // A run that has lost its lock is no longer a user.
    if local.wins.active_runs.load(SeqCst) > 0 && has_local_user(&locks.shared, job) {
        return Ok(None);
    }
    unless(locks, || local.wins.runs.load(SeqCst) != earlier_runs, attempt).await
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
    locks.shared.confine(AcquireError::SessionLost, race).await
}
