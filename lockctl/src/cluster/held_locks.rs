//! What one call holds, from its grant to its release.

use std::time::Duration;

use futures::future::{FutureExt, select_all, try_join, try_join_all};
use lock_client::{LockClient, LockGuard, Loss, OUTAGE_GRACE_MAX, Permit, QueryError, Run, Ticket, TransferError};

use crate::cluster::session::{CLOSE_TIMEOUT, close_within};

/// All locks of a request, its permit, or the run of its job.
#[derive(Debug)]
pub(crate) struct HeldLocks {
    pub(crate) client: LockClient,
    /// In the order of the request.
    pub(super) guards: Vec<LockGuard>,
    pub(super) permit: Option<Permit>,
    pub(super) run: Option<Run>,
    /// Whether the guards have an outage grace.
    pub(super) has_outage_grace: bool,
    /// Whether a ticket has obtained the lock.
    pub(crate) is_claimed: bool,
    /// Time from the request to the last grant.
    pub(crate) waited: Duration,
}

impl HeldLocks {
    /// Time for which all of them are certainly held.
    pub(crate) fn valid_for(&self) -> Duration {
        self.guards()
            .map(LockGuard::valid_for)
            .chain(self.permit.iter().map(Permit::valid_for))
            .min()
            .unwrap_or_default()
    }

    /// Resolves when one of them is lost.
    pub(crate) async fn lost(&self) {
        if let Some(permit) = &self.permit {
            permit.lost().await;
        } else if self.guards().next().is_some() {
            select_all(self.guards().map(|guard| guard.lost().boxed())).await;
        }
    }

    /// Whether one of them is invalid for good.
    pub(crate) fn is_lost(&self) -> bool {
        self.guards().any(LockGuard::is_lost) || self.permit.iter().any(Permit::is_lost)
    }

    /// Why one of them is invalid.
    pub(crate) fn loss(&self) -> Option<Loss> {
        self.guards().find_map(LockGuard::loss).or_else(|| self.permit.as_ref()?.loss())
    }

    /// Waits while they are suspended. Returns false if one of them is lost.
    pub(crate) async fn confirm(&self) -> bool {
        let guards = try_join_all(self.guards().map(LockGuard::confirm));
        try_join(guards, try_join_all(self.permit.iter().map(Permit::confirm))).await.is_ok()
    }

    /// With an outage grace, waits until a primary answers and has confirmed the locks, or until they are lost. Call it
    /// before a transfer or a close, which wait for only one lease.
    pub(crate) async fn outlast_outage(&self) {
        let name = self.guards().map(LockGuard::name).chain(self.permit.iter().map(Permit::name)).next();
        let Some(name) = name.filter(|_| self.has_outage_grace) else { return };
        let answered = async {
            while matches!(self.client.inspect(name.as_str()).await, Err(QueryError::NoPrimary { .. })) {}
            self.confirm().await
        };
        tokio::select! {
            _ = answered => {}
            () = self.lost() => {}
        }
    }

    /// The fencing tokens, in the order of the request.
    pub(crate) fn tokens(&self) -> Vec<u64> {
        self.guards().map(LockGuard::token).chain(self.permit.iter().map(Permit::token)).map(|token| token.0).collect()
    }

    fn guards(&self) -> impl Iterator<Item = &LockGuard> {
        self.guards.iter().chain(self.run.iter().map(Run::guard))
    }

    /// The slot of the permit.
    pub(crate) fn slot(&self) -> Option<u32> {
        self.permit.as_ref().map(Permit::slot)
    }

    /// Keeps the locks through any outage in which the session survives. No call waits longer for that.
    pub(crate) fn keep_through_outages(&mut self) {
        self.guards.iter_mut().for_each(|guard| guard.set_outage_grace(OUTAGE_GRACE_MAX));
        self.permit.iter_mut().for_each(|permit| permit.set_outage_grace(OUTAGE_GRACE_MAX));
    }

    /// Lets [`HeldLocks::release`] give up with the lease.
    pub(crate) fn forgo_grace(&mut self) {
        self.has_outage_grace = false;
    }

    /// Parks the only lock.
    pub(crate) async fn transfer(&mut self, within: Duration) -> Result<Ticket, TransferError> {
        self.guards.pop().ok_or(TransferError::NotHeld)?.transfer(within).await
    }

    /// Releases the locks and closes the session. It keeps trying until the lease and the outage grace are over.
    /// Returns false if the cluster does not confirm it. Then the locks are free when the lease ends.
    pub(crate) async fn release(self) -> bool {
        self.outlast_outage().await;
        let limit = self.valid_for().max(CLOSE_TIMEOUT);
        drop((self.guards, self.permit, self.run));
        close_within(&self.client, limit).await
    }
}
