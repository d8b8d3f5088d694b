//! What one call holds, from its grant to its release.

use std::time::Duration;

use futures::future::{FutureExt, select_all, try_join_all};
use lock_client::{Hold, LockClient, LockName, Loss, OUTAGE_GRACE_MAX, QueryError, Ticket, TransferError, Unused};

use crate::cluster::session::{CLOSE_TIMEOUT, close_within};

/// All locks of a request, its permit, or the run of its job.
#[derive(Debug)]
pub(crate) struct HeldLocks {
    pub(crate) client: LockClient,
    /// In the order of the request.
    pub(super) holds: Vec<Hold>,
    /// Whether the guards have an outage grace.
    pub(super) has_outage_grace: bool,
    /// Whether a ticket has obtained the lock.
    pub(crate) is_claimed: bool,
    /// Time from the request to the last grant.
    pub(crate) waited: Duration,
}

impl HeldLocks {
    /// While the result exists, a try of these locks waits for their release instead of failing at once.
    pub(crate) fn mark_unused(&self) -> Vec<Unused> {
        self.holds.iter().filter_map(Hold::lock).map(Unused::of).collect()
    }

    /// Time for which all of them are certainly held.
    pub(crate) fn valid_for(&self) -> Duration {
        self.holds.iter().map(Hold::valid_for).min().unwrap_or_default()
    }

    /// Resolves when one of them is lost.
    pub(crate) async fn lost(&self) {
        if !self.holds.is_empty() {
            select_all(self.holds.iter().map(|hold| hold.lost().boxed())).await;
        }
    }

    /// Whether one of them is invalid for good.
    pub(crate) fn is_lost(&self) -> bool {
        self.holds.iter().any(Hold::is_lost)
    }

    /// Why one of them is invalid.
    pub(crate) fn loss(&self) -> Option<Loss> {
        self.holds.iter().find_map(Hold::loss)
    }

    /// The last failure of TLS since the lease was renewed, as words for a report.
    pub(crate) fn last_refusal(&self) -> Option<String> {
        self.holds.iter().find_map(Hold::cluster)?.last_refusal()
    }

    /// Waits while they are suspended. Returns false if one of them is lost.
    pub(crate) async fn confirm(&self) -> bool {
        try_join_all(self.holds.iter().map(Hold::confirm)).await.is_ok()
    }

    /// With an outage grace, waits until a primary answers and has confirmed the locks, or until they are lost. Call it
    /// before a transfer or a close, which wait for only one lease.
    pub(crate) async fn outlast_outage(&self) {
        let Some(name) = self.holds.first().map(Hold::name).filter(|_| self.has_outage_grace) else { return };
        let answered = async {
            while matches!(self.client.inspect(name.as_str()).await, Err(QueryError::NoPrimary { .. })) {}
            self.confirm().await
        };
        tokio::select! {
            _ = answered => {}
            () = self.lost() => {}
        }
    }

    /// The names, in the order of the request.
    pub(crate) fn names(&self) -> Vec<LockName> {
        self.holds.iter().map(|hold| hold.name().clone()).collect()
    }

    /// The fencing tokens, in the order of the request.
    pub(crate) fn tokens(&self) -> Vec<u64> {
        self.holds.iter().map(|hold| hold.token().0).collect()
    }

    /// The slot of the permit.
    pub(crate) fn slot(&self) -> Option<u32> {
        self.holds.first()?.slot()
    }

    /// Keeps the locks through any outage in which the session survives. No call waits longer for that.
    pub(crate) fn keep_through_outages(&mut self) {
        self.holds.iter_mut().for_each(|hold| hold.set_outage_grace(OUTAGE_GRACE_MAX));
    }

    /// Lets [`HeldLocks::release`] give up with the lease.
    pub(crate) fn forgo_grace(&mut self) {
        self.has_outage_grace = false;
    }

    /// Parks the only lock.
    pub(crate) async fn transfer(&mut self, within: Duration) -> Result<Ticket, TransferError> {
        match self.holds.pop_if(|hold| matches!(hold, Hold::Lock(_))) {
            Some(Hold::Lock(guard)) => guard.transfer(within).await,
            _ => Err(TransferError::NotHeld),
        }
    }

    /// Releases the locks and closes the session. It keeps trying until the lease and the outage grace are over.
    /// Returns false if the cluster does not confirm it. Then the locks are free when the lease ends.
    pub(crate) async fn release(self) -> bool {
        self.outlast_outage().await;
        let limit = self.valid_for().max(CLOSE_TIMEOUT);
        drop(self.holds);
        close_within(&self.client, limit).await
    }
}
