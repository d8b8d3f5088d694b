//! Building blocks for a client library that runs critical sections for its users, as the `plumeria` crate does.
//!
//! The session keeps a lost lock from other users until its critical section has ended (C11). Applications need none of
//! this, and it can change in any version.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};

use crate::core::cache::CachedLock;
use crate::shell::background::Background;
pub use crate::shell::locks::receipt::Receipt;
pub use crate::shell::locks::sections::{LockId, OccupiedLock, Pass, RunningSection};
use crate::shell::validity;
use crate::{FencingToken, LockClient, LockGuard, OnceError, Run, Ticket, TransferError};

/// Starts the hook thread without tokio's I/O driver, so none of this client's hooks may use it. Call this before you
/// set a hook.
///
/// A close does not wait for that thread. Without I/O, it has no file descriptor that could outlive the close (C9).
pub fn start_hooks_without_io(client: &LockClient) {
    if !client.is_inherited() {
        client.parts().releaser.start(client.shared(), Background::without_io);
    }
}

/// The lock with this name, if critical sections are running under it.
pub fn occupied_lock(client: &LockClient, name: &str) -> Option<OccupiedLock> {
    client.parts().locks.table.find(name).and_then(OccupiedLock::of)
}

/// Whether a user of this client holds the lock.
pub fn has_lock(client: &LockClient, name: &str) -> bool {
    client.parts().locks.table.find(name).is_some_and(|local| local.inspect(CachedLock::has_users))
}

/// Whether a user of this client holds a permit for the semaphore.
pub fn has_permit(client: &LockClient, name: &crate::LockName) -> bool {
    client.parts().permits.is_granted(name)
}

/// All locks under which critical sections are running.
pub fn occupied_locks(client: &LockClient) -> Vec<OccupiedLock> {
    client.parts().locks.table.locals().into_iter().filter_map(OccupiedLock::of).collect()
}

/// Like [`Receipt::claim`], for a library that counts the acquisitions itself. Returns false if the grant is in use.
pub fn end_grant(client: &LockClient, name: &str, token: FencingToken) -> bool {
    client.parts().locks.table.find(name).is_none_or(|local| local.end_grant(token, || true))
}

/// Runs `wait`. Once a lease term has ended, this calls `check` at the start and whenever the lease changes.
pub async fn after_losses<T>(client: &LockClient, check: impl Fn(), wait: impl Future<Output = T>) -> T {
    let lease = &client.shared().lease;
    let goes_on = || {
        (lease.term() > 0).then(&check);
        true
    };
    match select(pin!(validity::until_lost(lease, goes_on)), pin!(wait)).await {
        Either::Left(((), after_fork)) => after_fork.await,
        Either::Right((result, _)) => result,
    }
}

/// Like [`LockGuard::transfer`], for a guard that a critical section has borrowed. Dropping the guard then has no
/// effect.
pub async fn park(guard: &LockGuard, within: Duration) -> Result<Ticket, TransferError> {
    guard.park(within).await
}

/// Whether [`park`] has ended the acquisition.
#[inline]
pub fn is_transferred(guard: &LockGuard) -> bool {
    guard.is_transferred()
}

/// Reports that a run has failed. Unlike [`Run::end`], it does not wait out an outage.
pub async fn fail_promptly(run: &Run) -> Result<(), OnceError> {
    run.fail_promptly().await
}
