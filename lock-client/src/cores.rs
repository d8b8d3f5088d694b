//! The parts of the client that a library, a simulator or a load generator needs. **Not the API of programs**: it may
//! change with any version.
//!
//! [`Opening`] opens a session. [`SimulatedClient`] then runs the client on one
//! thread, with a clock that its owner sets.

pub use crate::api::hold::Hold;
pub use crate::core::addresses::{Addresses, Peer};
pub use crate::core::cache::reuse::Caching;
pub use crate::core::cache::{CachedLock, GuardKey, YIELD_STARTS_MAX};
pub use crate::core::clerk::{ClerkEffect, ClerkEvent};
pub use crate::core::clock::Clocks;
pub use crate::core::early_calls::{period_of_call, wait_before_run};
pub use crate::core::grace::Grace;
pub use crate::core::opening::{OpenStep, Opening};
pub use crate::core::outbox::BatchId;
pub use crate::core::pool::{PoolEffect, PoolEvent, SocketId};
pub use crate::core::recovery::RecoveryEffect;
pub use crate::core::session::Session;
pub use crate::core::session_events::{CacheLimits, SessionEvent, Stage};
pub use crate::core::watch::{WatchQuestion, Watching};
pub use crate::refusal_class::RefusalClass;
pub use crate::shell::clerk::ClerkThread;
pub use crate::shell::drop_wait::set_drop_wait;
pub use crate::shell::locks::blocks::{BlockedLock, LockId, Pass, RunningBlock};
pub use crate::shell::locks::receipt::Receipt;
pub use crate::shell::locks::unused::Unused;
pub use crate::shell::permits::held::HeldPermit;
pub use crate::shell::simulated::{ClientEffect, Companion, HookCall, SimulatedClient};
pub use lock_protocol::{Condition, phrases};

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};

use crate::core::session::DEFAULT_LEASE;
use crate::shell::background::Background;
use crate::shell::locks::tries;
use crate::shell::validity;
use crate::{ClaimError, FencingToken, LockClient, LockGuard, Mode, OnceError, Run, Ticket, TransferError};

/// Lets the client's clerk run on this thread. The client still has a connection of its own.
#[must_use]
pub fn on_thread(mut builder: crate::Builder, thread: &ClerkThread) -> crate::Builder {
    builder.thread = Some(thread.clone());
    builder
}

/// Starts the hooks' thread without tokio's I/O, so no hook of this client may use it. Call this before you set a hook.
///
/// A close does not wait for that thread. Without I/O, it has no file descriptor that could outlive the close (C9).
pub fn start_hooks_without_io(client: &LockClient) {
    if !client.is_inherited() {
        client.parts().releaser.start(client.shared(), Background::without_io);
    }
}

/// Marks this lock of the client. Returns `None` if no such lock can exist.
pub fn unused(client: &LockClient, name: &str) -> Option<Unused> {
    client.wanted(name).ok().map(|wanted| Unused::new(wanted.local()))
}

/// Asks once, before an acquire, whether another session uses one of these locks. False also means "unknown".
pub async fn is_used_elsewhere(client: &LockClient, locks: &[(&str, Mode)]) -> bool {
    // The acquire reports the error.
    let Ok((_wanted, locals)) = client.locals(locks) else { return false };
    tries::ask_before_acquire(&client.parts().locks, &locals).await
}

/// Resolves when an acquire of these locks waits, and the primary says that another session uses one of them.
pub async fn until_used_elsewhere(client: &LockClient, locks: &[(&str, Mode)]) {
    match client.locals(locks) {
        Ok((_wanted, locals)) => tries::until_used_elsewhere(&client.parts().locks, &locals).await,
        // The acquire reports the error.
        Err(_) => std::future::pending().await,
    }
}

/// The lock with this name, if blocks run under it.
pub fn blocked_lock(client: &LockClient, name: &str) -> Option<BlockedLock> {
    client.parts().locks.table.find(name).and_then(BlockedLock::of)
}

/// Whether a user of this client has the lock.
pub fn has_lock(client: &LockClient, name: &str) -> bool {
    client.parts().locks.table.find(name).is_some_and(|local| local.look(CachedLock::has_users))
}

/// Whether a user of this client has a permit of the semaphore.
pub fn has_permit(client: &LockClient, name: &crate::LockName) -> bool {
    client.parts().permits.is_granted(name)
}

/// All locks under which blocks run.
pub fn blocked_locks(client: &LockClient) -> Vec<BlockedLock> {
    client.parts().locks.table.locals().into_iter().filter_map(BlockedLock::of).collect()
}

/// Like [`Receipt::claim`], for a library that counts the uses itself. Returns false if the grant is in use.
pub fn end_grant(client: &LockClient, name: &str, token: FencingToken) -> bool {
    client.parts().locks.table.find(name).is_none_or(|local| local.end_grant(token, || true))
}

/// Runs `wait`. Once a lease term has ended, it calls `check` at the start and at each change of the lease.
pub async fn after_losses<T>(client: &LockClient, check: impl Fn(), wait: impl Future<Output = T>) -> T {
    let lease = &client.shared().lease;
    let goes_on = || {
        (lease.term() > 0).then(&check);
        true
    };
    match select(pin!(validity::lost(lease, goes_on)), pin!(wait)).await {
        Either::Left(((), after_fork)) => after_fork.await,
        Either::Right((result, _)) => result,
    }
}

/// Like [`LockGuard::transfer`], for a guard that a block has borrowed. Its drop then has no effect.
pub async fn park(guard: &LockGuard, within: Duration) -> Result<Ticket, TransferError> {
    guard.park(within).await
}

/// Whether [`park`] has ended the use.
#[inline]
pub fn is_transferred(guard: &LockGuard) -> bool {
    guard.is_transferred()
}

/// Reports that a run has failed. Unlike [`Run::end`], it does not wait through an outage.
pub async fn fail_promptly(run: &Run) -> Result<(), OnceError> {
    run.fail_promptly().await
}

/// Claims the lock at once, and again as often as a waiting session renews, because the transfer can still be on its
/// way (C13). It has no timeout. Poll it before an ordinary acquire of the same lock, and drop the slower one.
///
/// A ticket from before a restore is spent, so the call never ends for it.
pub async fn keep_claiming(client: &LockClient, ticket: &Ticket) -> Result<LockGuard, ClaimError> {
    if ticket.may_precede(client.shared().calls.cluster_id()) {
        return std::future::pending().await;
    }
    loop {
        match client.claim(ticket).await {
            Err(ClaimError::Spent) => client.shared().sleep(client.lease().min(DEFAULT_LEASE) / 5).await,
            claimed => return claimed,
        }
    }
}
