//! Waiting for a transfer or a claim (C13). `core/cache/transfer.rs` makes the decisions.
//!
//! A transfer ends a grant and *parks* the lock on the server for at most `within`. A *claim* presents the transfer's
//! *ticket*, which contains a secret, and obtains the parked lock.

use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{Mode, Outcome, TRANSFER_MAX, Ticket, TicketSecret, TicketUse};
use rand::TryRng;
use rand::rngs::SysRng;

use crate::core::cache::acquisitions::CacheMode;
use crate::core::session::SILENCE_MAX;
use crate::core::tickets::{GrantKey, Transfer};
use crate::error::{AcquireError, ClaimError, TransferError};
use crate::shell::locks::acquire::TableEntryGuard;
use crate::shell::locks::guard::{LockGuard, Waiting};
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::locks::maintenance::Locks;
use crate::shell::shared::Shared;
use crate::shell::sync::until;

impl LockGuard {
    /// Consumes the guard, runs the revoke hook, and parks the lock until a client passes the ticket to
    /// [`crate::LockClient::claim`] or `within` elapses.
    ///
    /// The call waits for up to one lease or 5 s, whichever is longer. If you drop the future after the request is
    /// sent, the lock may stay parked for `within`.
    ///
    /// # Errors
    /// After [`TransferError::Unknown`], the lock may be parked. After any other error, the client releases it.
    pub async fn transfer(self, within: Duration) -> Result<Ticket, TransferError> {
        self.park(within).await
    }

    /// Like [`LockGuard::transfer`]. The guard stays valid only if the checks fail.
    pub(crate) async fn park(&self, within: Duration) -> Result<Ticket, TransferError> {
        // A forked child would repeat the output of an in-memory generator.
        let mut secret = TicketSecret([0; 16]);
        SysRng.try_fill_bytes(&mut secret.0).expect("the operating system provides random numbers");
        let origin = self.local.lease().origin.clone();
        origin.run_unless_forked(TransferError::NotHeld, self.transfer_with(secret, within)).await
    }

    /// Performs the initial checks of [`LockGuard::transfer`] without consuming the guard.
    ///
    /// # Errors
    /// Fails with [`TransferError::Invalid`] or [`TransferError::NotHeld`].
    pub fn check_transfer(&self, within: Duration) -> Result<(), TransferError> {
        // The context is missing if the client is gone, or if a forked child has inherited the guard.
        let context = self.local.context().ok_or(TransferError::NotHeld)?;
        if !self.is_valid() {
            return Err(TransferError::NotHeld);
        }

        let problem = if !(Duration::from_millis(1)..=TRANSFER_MAX).contains(&within) {
            "the argument 'within' must be between 1 ms and 1 h"
        } else if self.is_in_set {
            "only a single exclusive lock can be transferred, and this one belongs to a set"
        } else if self.mode() == Mode::Shared {
            "only an exclusive lock can be transferred, and this one is shared"
        } else if context.has_recovery_hook {
            // A client with this hook belongs to a recovery group, which can keep a dead holder's exclusive locks until
            // its work is recovered. A parked lock has no group, and would lose that protection.
            "a member of a recovery group cannot transfer its locks"
        } else {
            return Ok(());
        };
        Err(TransferError::Invalid(problem))
    }

    /// Ends the acquisition, asks the server to park the lock under this secret, and waits for the answer. Returns the
    /// ticket with which a client can claim the lock.
    pub(crate) async fn transfer_with(&self, secret: TicketSecret, within: Duration) -> Result<Ticket, TransferError> {
        self.check_transfer(within)?;
        let context = self.local.context().ok_or(TransferError::NotHeld)?;
        let shared = &*context.shared;
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        let ticket = Ticket::new(shared.calls.cluster_id(), self.name().clone(), secret);

        // Several threads can try to transfer the same guard, and only the first may end its acquisition.
        let is_first = self.take_acquisition();
        if !is_first {
            return Err(TransferError::NotHeld);
        }

        // Dropping `pending` cleans up, even if the caller drops this future.
        let local = &self.local;
        let key = self.key;
        let pending = PendingTransfer { shared, local, grant: (local.name().clone(), key.token) };
        let is_planned = local.step(|cache, step| cache.transfer(key, TicketUse::Transfer { secret, within_ms }, step));
        if is_planned != Some(true) {
            return Err(TransferError::NotHeld);
        }

        let is_over = || shared.is_over() || shared.outbox.lock().tickets.is_answered(&pending.grant);
        shared.within(shared.lease_length().max(SILENCE_MAX), until(&context.stepped, is_over)).await;
        match pending.end() {
            Some(Transfer::Answered(Outcome::Released { .. })) => Ok(ticket),
            Some(Transfer::Answered(Outcome::NotHeld)) => Err(TransferError::NotHeld),
            Some(Transfer::Answered(Outcome::Denied { reason })) => Err(TransferError::Denied(reason)),
            Some(Transfer::Answered(Outcome::LimitReached { limit })) => Err(TransferError::Limit(limit)),
            // The server may have parked the lock, so the caller needs the ticket.
            Some(Transfer::Answered(_) | Transfer::Requested(_)) => Err(TransferError::Unknown(ticket)),
            // The request was never sent, and becomes a plain release.
            Some(Transfer::Planned(_)) | None if shared.is_over() => Err(TransferError::NotHeld),
            Some(Transfer::Planned(_)) | None => Err(TransferError::Unsent),
        }
    }
}

/// A transfer that its caller is waiting for.
struct PendingTransfer<'a> {
    shared: &'a Shared,
    local: &'a Arc<LocalLock>,
    grant: GrantKey,
}

impl PendingTransfer<'_> {
    fn end(&self) -> Option<Transfer> {
        self.shared.outbox.lock().end_transfer(&self.grant)
    }
}

impl Drop for PendingTransfer<'_> {
    fn drop(&mut self) {
        // The step wakes any close that is waiting for the transfer.
        self.local.step(|_, step| step.outbox.end_transfer(&self.grant));
        self.local.after_acquisition();
    }
}

/// Waits indefinitely for the answer to a claim.
pub(crate) async fn claim(locks: &Locks, ticket: &Ticket, cache_mode: CacheMode) -> Result<LockGuard, ClaimError> {
    ticket.check_cluster(locks.shared.calls.cluster_id())?;
    let wanted = TableEntryGuard::new(locks, locks.table.local(ticket.name().as_str()).map_err(AcquireError::from)?);
    let _counted = locks.count_waiters(1)?;
    let (reply, waiting) = Waiting::prepare(wanted.local(), cache_mode);
    // The stage is read while the mutex is held; see `closing.rs`.
    let claimer = wanted.local().step(|cache, step| match locks.shared.ending_error() {
        Some(error) => Err(error),
        None => Ok(cache.claim(ticket.secret(), reply, step)),
    });
    let claimed = waiting(claimer.unwrap_or(Err(AcquireError::Closed))?).await;
    claimed
        .inspect(LockGuard::fail_conflicting_tries)
        .map_err(|error| error.map_or(ClaimError::Spent, ClaimError::Acquire))
}
