//! Taking over a lock that its holder has transferred.

use std::time::Duration;

use lock_protocol::Ticket;

use crate::api::client::LockClient;
use crate::core::session::DEFAULT_LEASE;
use crate::error::{AcquireError, ClaimError};
use crate::shell::locks::acquire::{timed, timeout_reason};
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::transfer;

impl LockClient {
    /// Claims a lock parked by [`LockGuard::transfer`], ahead of all waiters and with a new token. A ticket works only
    /// once. The call waits indefinitely for a primary, but never for a holder.
    ///
    /// If you drop the future after the request is sent, the ticket may be spent, in which case the client releases the
    /// lock.
    ///
    /// # Errors
    /// See [`ClaimError`].
    pub async fn claim(&self, ticket: &Ticket) -> Result<LockGuard, ClaimError> {
        let claim = transfer::claim(&self.parts().locks, ticket, self.cache_mode);
        self.shared().run_unless_forked(AcquireError::SessionLost.into(), claim).await
    }

    /// Like [`LockClient::claim`], but waits at most `timeout`.
    ///
    /// # Errors
    /// See [`ClaimError`]. A timeout always counts as [unavailable](AcquireError::is_unavailable).
    pub async fn claim_timeout(&self, ticket: &Ticket, timeout: Duration) -> Result<LockGuard, ClaimError> {
        let shared = self.shared();
        let claim = timed(shared, timeout, self.claim(ticket), || timeout_reason(shared, false));
        shared.run_unless_forked(AcquireError::SessionLost, claim).await?
    }

    /// Tries to claim the lock immediately, and retries as often as a waiting session renews, because the transfer may
    /// still be in flight (C13). There is no timeout. Poll this before an ordinary acquire of the same lock, and drop
    /// whichever is slower.
    ///
    /// A ticket from before a restore is spent, so the call never completes with one.
    ///
    /// # Errors
    /// Fails with any [`ClaimError`] except `Spent`.
    pub async fn keep_claiming(&self, ticket: &Ticket) -> Result<LockGuard, ClaimError> {
        if ticket.may_precede(self.shared().calls.cluster_id()) {
            return std::future::pending().await;
        }
        loop {
            match self.claim(ticket).await {
                Err(ClaimError::Spent) => self.shared().sleep(self.lease().min(DEFAULT_LEASE) / 5).await,
                claimed => return claimed,
            }
        }
    }
}
