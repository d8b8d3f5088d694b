//! Lets clients wait at a member while the primary changes. These waits only save time: afterwards,
//! the member answers as it would without them.

use std::time::Duration;

use rsm::{Identity, Status};

use super::Edge;

/// How long a request waits for the next primary at most. This is shorter than most clients' dial timeout, which is one
/// second or a fifth of the lease. A client that knows many servers gives up sooner.
const NEXT_PRIMARY_WAIT_MAX: Duration = Duration::from_millis(800);
/// The wait is at most the shortest lease divided by this number.
const NEXT_PRIMARY_LEASE_DIVISOR: u32 = 10;
/// The same two limits for an attach, whose client asks the other members in the meantime. They match how long it
/// trusts a new connection (L32).
const ATTACH_WAIT_MAX: Duration = Duration::from_secs(3);
const ATTACH_LEASE_DIVISOR: u32 = 5;
/// Maximum wait for the next view while the primary appears healthy.
const NEXT_VIEW_WAIT_MAX: Duration = Duration::from_millis(100);
/// A backup does not wait for the next view if its view is younger than this.
const NEW_VIEW_AGE: Duration = Duration::from_secs(1);

impl Edge {
    /// Holds an attach until this member can serve it, or can point to a primary that it is still hearing from. A
    /// refusal would only make the client ask again, and when CPU time is short, those calls keep the members from
    /// finishing their election.
    ///
    /// It first waits briefly for the next view, because a client often notices that a primary is gone before this
    /// member does, and would be sent back to it.
    pub(super) async fn wait_for_next_primary(&self) {
        if self.state_summary.borrow().serving.is_some() {
            return;
        }
        let both = async {
            self.wait_for_next_view().await;
            let mut changes = self.handle.status_changes();
            let known = changes.wait_for(|status| {
                let trusts_view = status.serving || self.handle.view_age() < NEW_VIEW_AGE;
                (status.serving && status.is_primary) || (trusts_view && self.has_other_primary(status))
            });
            drop(known.await);
        };
        drop(tokio::time::timeout(self.attach_limit(), both).await);
    }

    /// Whether this member has not heard from its view's primary, and that view is not new. The member may be cut off,
    /// so it must not send clients to that primary, where the clients of a large cluster would wait for a long time.
    pub(super) fn is_primary_silent(&self) -> bool {
        self.state_summary.borrow().serving.is_none()
            && !self.handle.status().serving
            && self.handle.view_age() >= NEW_VIEW_AGE
    }

    async fn wait_for_next_view(&self) {
        let view = self.view();
        if self.handle.view_age() >= NEW_VIEW_AGE && self.has_other_primary(&self.handle.status()) {
            let mut changes = self.handle.status_changes();
            let next = changes.wait_for(|status| status.view.as_ref().is_some_and(|next| next.number > view));
            drop(tokio::time::timeout(NEXT_VIEW_WAIT_MAX.min(self.wait_limit() / 2), next).await);
        }
    }

    /// Waits while the primary has failed and the next one is not active yet. Otherwise every client would keep polling
    /// all members, and would find the next primary late.
    pub(super) async fn wait_for_primary(&self) {
        if self.state_summary.borrow().serving.is_none() {
            let mut changes = self.handle.status_changes();
            // A backup still counts as serving for a moment after its primary's connection has closed.
            let known =
                changes.wait_for(|status| (status.serving && status.is_primary) || self.has_other_primary(status));
            drop(tokio::time::timeout(self.wait_limit(), known).await);
        }
    }

    /// Whether another member is primary, and its process is connected to this one.
    fn has_other_primary(&self, status: &Status) -> bool {
        let primary = status.view.as_ref().and_then(|view| view.slot(view.primary));
        primary.is_some_and(|primary| {
            let store = Identity { member: primary.member, incarnation: primary.incarnation };
            store != status.identity && self.handle.is_connected(store)
        })
    }

    /// Maximum wait for the next primary.
    fn wait_limit(&self) -> Duration {
        let lease = self.state_summary.borrow().shortest_lease;
        lease.map_or(NEXT_PRIMARY_WAIT_MAX, |lease| NEXT_PRIMARY_WAIT_MAX.min(lease / NEXT_PRIMARY_LEASE_DIVISOR))
    }

    fn attach_limit(&self) -> Duration {
        let lease = self.state_summary.borrow().shortest_lease;
        lease.map_or(ATTACH_WAIT_MAX, |lease| ATTACH_WAIT_MAX.min(lease / ATTACH_LEASE_DIVISOR))
    }
}
