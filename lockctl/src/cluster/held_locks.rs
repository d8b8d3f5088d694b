//! What one `lockctl` invocation holds, from grant to release.

use std::time::Duration;

use futures::future::{FutureExt, select_all, try_join_all};
use lock_client::{Hold, LockClient, LockName, Loss, OUTAGE_GRACE_MAX, QueryError, Ticket, TransferError, Unused};

use crate::cluster::session::{CLOSE_TIMEOUT, close_within};

/// All of a request's locks, its permit, or its job run.
#[derive(Debug)]
pub(crate) struct HeldLocks {
    pub(crate) client: LockClient,
    /// In request order.
    pub(super) holds: Vec<Hold>,
    /// Whether the guards have an outage grace period.
    pub(super) has_outage_grace: bool,
    /// Whether the lock was claimed with a ticket.
    pub(crate) is_claimed: bool,
    /// Time from the request to the last grant.
    pub(crate) waited: Duration,
}

impl HeldLocks {
    /// Until the result is dropped, a try-acquire of these locks waits for their release instead of failing
    /// immediately.
    pub(crate) fn mark_unused(&self) -> Vec<Unused> {
        self.holds.iter().filter_map(Hold::lock).map(Unused::of).collect()
    }

    /// How long all of the locks are certain to remain held.
    pub(crate) fn valid_for(&self) -> Duration {
        self.holds.iter().map(Hold::valid_for).min().unwrap_or_default()
    }

    /// Resolves when any of the locks is lost.
    pub(crate) async fn lost(&self) {
        if !self.holds.is_empty() {
            select_all(self.holds.iter().map(|hold| hold.lost().boxed())).await;
        }
    }

    /// Whether any of the locks is permanently invalid.
    pub(crate) fn is_lost(&self) -> bool {
        self.holds.iter().any(Hold::is_lost)
    }

    /// Why one of the locks is invalid.
    pub(crate) fn loss(&self) -> Option<Loss> {
        self.holds.iter().find_map(Hold::loss)
    }

    /// The last TLS failure since the lease was renewed, worded for use in a message.
    pub(crate) fn last_refusal(&self) -> Option<String> {
        self.holds.iter().find_map(Hold::cluster)?.last_refusal()
    }

    /// Waits while the locks are suspended. Returns false if any of them is lost.
    pub(crate) async fn confirm(&self) -> bool {
        try_join_all(self.holds.iter().map(Hold::confirm)).await.is_ok()
    }

    /// If there is an outage grace period, waits until a primary has responded and confirmed the locks, or until they
    /// are lost. Call this before a transfer or a close, which only wait for one lease.
    pub(crate) async fn wait_out_outage(&self) {
        if !self.has_outage_grace {
            return;
        }
        let Some(name) = self.holds.first().map(Hold::name) else { return };
        let answered = async {
            while matches!(self.client.inspect(name.as_str()).await, Err(QueryError::NoPrimary { .. })) {}
            self.confirm().await
        };
        tokio::select! {
            _ = answered => {}
            () = self.lost() => {}
        }
    }

    /// The lock names, in request order.
    pub(crate) fn names(&self) -> Vec<LockName> {
        self.holds.iter().map(|hold| hold.name().clone()).collect()
    }

    /// The fencing tokens, in request order.
    pub(crate) fn tokens(&self) -> Vec<u64> {
        self.holds.iter().map(|hold| hold.token().0).collect()
    }

    /// The permit's slot.
    pub(crate) fn slot(&self) -> Option<u32> {
        self.holds.first()?.slot()
    }

    /// Keeps the locks through any outage that the session survives. This does not make any call wait longer.
    pub(crate) fn keep_through_outages(&mut self) {
        for hold in &mut self.holds {
            hold.set_outage_grace(OUTAGE_GRACE_MAX);
        }
    }

    /// Makes [`HeldLocks::release`] give up when the lease expires.
    pub(crate) fn disable_grace_period(&mut self) {
        self.has_outage_grace = false;
    }

    /// Parks the lock, of which there must be only one.
    pub(crate) async fn transfer(&mut self, within: Duration) -> Result<Ticket, TransferError> {
        match self.holds.pop_if(|hold| matches!(hold, Hold::Lock(_))) {
            Some(Hold::Lock(guard)) => guard.transfer(within).await,
            _ => Err(TransferError::NotHeld),
        }
    }

    /// Releases the locks and closes the session, retrying until the lease and the outage grace period have run out.
    /// Returns false if the cluster does not confirm it, in which case the locks are freed when the lease expires.
    pub(crate) async fn release(self) -> bool {
        self.wait_out_outage().await;
        let limit = self.valid_for().max(CLOSE_TIMEOUT);
        drop(self.holds);
        close_within(&self.client, limit).await
    }
}
