//! What each client identity uses of a shared cluster (L37), and the end of a session by force (L38).
//!
//! A *team* is the clients of one identity. In the code, *teams* also names the features of
//! revision 6: quotas, outcomes of runs and the history.

use serde::{Deserialize, Serialize};

use crate::{SessionEntry, SessionId};

/// First [`wire::REVISION`] with quotas, the outcomes of runs and the history.
pub const TEAM_REVISION: u32 = 6;
/// Longest client identity, bytes.
pub const IDENTITY_MAX_BYTES: usize = 255;

/// One page of a list, with at most [`crate::PAGE_MAX_ENTRIES`] entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<T> {
    /// The entries in the order of their keys.
    pub entries: Vec<T>,
    /// Whether another page follows.
    pub more: bool,
}

/// A value for each resource that a quota can limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amounts<T> {
    /// Sessions, including dead ones that still hold something.
    pub sessions: T,
    /// Lock entries of held locks, places in queues, permits and values.
    pub lock_entries: T,
    /// Watched prefixes.
    pub watches: T,
    /// Stored marks.
    pub marks: T,
}

/// The limits of one identity. `None` means that only the cluster's limit applies.
pub type Quota = Amounts<Option<u64>>;

/// The use of the primary's tables and queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The use by all clients together.
    pub resources: Vec<ResourceUse>,
    /// The identities that use something, by name.
    pub identities: Page<IdentityUse>,
}

/// The use of one table or queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceUse {
    /// Name as in the metrics, such as `lock_entries`.
    pub resource: String,
    /// Entries in use. Stored data can exceed the limit.
    pub used: u64,
    /// Most entries.
    pub limit: u64,
}

/// What one identity uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityUse {
    /// Name from the client's certificate. Empty without TLS, and for sessions and marks that an
    /// earlier version stored.
    pub identity: String,
    /// Current use.
    pub used: Amounts<u64>,
    /// Limits by the primary's access rules.
    pub quota: Quota,
}

/// A session with its owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnedSession {
    /// The session and its lease.
    pub entry: SessionEntry,
    /// See [`IdentityUse::identity`].
    pub identity: String,
    /// See [`Amounts::lock_entries`].
    pub lock_entries: u64,
    /// Whether an operator has ended the session, which now waits for the end of its lease.
    pub is_evicted: bool,
}

/// States that one session cannot go on until another one has ended, as with `lockctl run` inside
/// `lockctl run`. It only informs operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nesting {
    /// The inner session.
    pub session: SessionId,
    /// The outer session. It is the older one, so nestings form no cycle.
    pub parent: SessionId,
}

/// The answer to `end_session`. Variants are only added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Evicted {
    /// No live session has this id.
    NotFound,
    /// The session has ended. Lock delay and recovery apply to its locks.
    Ended,
    /// The session gets no renewal, and keeps its locks and permits until it expires.
    Ending {
        /// Time until it expires, in ms of service time.
        lease_left_ms: u64,
    },
}
