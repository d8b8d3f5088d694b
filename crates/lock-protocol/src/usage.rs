//! Each client identity's usage of a shared cluster (L37), and forcibly ending a session (L38).
//!
//! A *team* is the set of clients that share one identity. The code also uses *teams* as the name for the features of
//! level 6: quotas, run outcomes and the history.

use serde::{Deserialize, Serialize};

use crate::{SessionEntry, SessionId};

/// Maximum length of a client identity, in bytes.
pub const IDENTITY_MAX_BYTES: usize = 255;

/// One page of a list, with at most [`crate::PAGE_MAX_ENTRIES`] entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<T> {
    /// The entries, sorted by key.
    pub entries: Vec<T>,
    /// Whether another page follows.
    pub more: bool,
}

/// A value for each resource that a quota can limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amounts<T> {
    /// Sessions, including dead ones that still hold something.
    pub sessions: T,
    /// Lock entries used by held locks, queued requests, permits and values.
    pub lock_entries: T,
    /// Watched prefixes.
    pub watches: T,
    /// Stored marks.
    pub marks: T,
}

/// The limits of one identity. `None` means that only the cluster's limit applies.
pub type Quota = Amounts<Option<u64>>;

/// Usage of the primary's tables and queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Total usage by all clients.
    pub resources: Vec<ResourceUse>,
    /// The identities that are using any resources, sorted by name.
    pub identities: Page<IdentityUse>,
}

/// Usage of one table or queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceUse {
    /// The name used in metrics, such as `lock_entries`.
    pub resource: String,
    /// Entries in use. Stored data can exceed the limit.
    pub used: u64,
    /// Maximum number of entries.
    pub limit: u64,
}

/// One identity's resource usage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityUse {
    /// Name from the client's certificate. Empty without TLS, and for sessions and marks stored by an earlier
    /// version.
    pub identity: String,
    /// Current usage.
    pub used: Amounts<u64>,
    /// Limits set by the primary's access rules.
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
    /// Whether an operator has ended the session, which is now waiting for its lease to expire.
    pub is_evicted: bool,
}

/// Declares that one session cannot continue until another has ended, as with `lockctl run` inside `lockctl run`.
/// It is purely informational, for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nesting {
    /// The inner session.
    pub session: SessionId,
    /// The outer session. It is always the older of the two, so nestings cannot form a cycle.
    pub parent: SessionId,
}

/// The result of `end_session`. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Evicted {
    /// No live session has this id.
    NotFound,
    /// The session has ended. Lock delay and recovery apply to its locks.
    Ended,
    /// The session can no longer be renewed, but keeps its locks and permits until it expires.
    Ending {
        /// Time until it expires, in ms of service time.
        lease_left_ms: u64,
    },
}
