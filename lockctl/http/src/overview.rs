//! The state of the cluster, as the service reports it.

use lock_client::Role;
use serde::Serialize;

/// The response to a status request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Overview {
    /// Whether the cluster is serving requests.
    pub serving: bool,
    /// The first line is the summary, and each following line describes one member.
    pub summary: Vec<String>,
    /// Problems that need an operator's attention, even if the cluster is serving requests.
    pub warnings: Vec<String>,
    /// The latest view number.
    pub view: Option<u64>,
    /// Id of that view's primary.
    pub primary: Option<u64>,
    /// Members of that view, or the endpoints if there is no view.
    pub members: Vec<MemberState>,
    /// Number of sessions. This counter and the following ones are null if the primary does not respond.
    pub sessions: Option<u64>,
    /// Number of locks that are held or waited for.
    pub locks: Option<u64>,
    /// Number of waiters in all queues.
    pub waiters: Option<u64>,
    /// Committed ops per second since the previous overview.
    pub ops_per_second: Option<u64>,
    /// Grants per second since the previous overview.
    pub grants_per_second: Option<u64>,
}

/// A member in the [`Overview`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberState {
    /// Null for an endpoint that does not respond and is not listed in any view.
    pub id: Option<u64>,
    /// The address listed in the view.
    pub address: String,
    /// Role in the latest view.
    pub role: Role,
    /// Whether the member counts towards commits.
    pub in_sync: bool,
    /// Number of committed ops that the member has not executed yet. Null if the member does not respond or has no
    /// state.
    pub lag_ops: Option<u64>,
    /// How the member stores its log. Null if it does not respond.
    pub durability: Option<String>,
}
