//! Queries about locks and their holders and waiters, for operators and tools.

use serde::{Deserialize, Serialize};

use crate::{FencingToken, ForcedGrant, LockName, Mode, PendingRecovery, SessionId};

/// Maximum number of entries in one response. To get the next page, a client passes the last entry it received.
pub const PAGE_MAX_ENTRIES: usize = 1000;

/// A read of the replicated state. It goes through the log like any other op, so the result is never stale. New
/// variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Locks that have holders or waiters, sorted by name.
    Locks {
        /// Prefix that the names must start with.
        prefix: String,
        /// Last name of the previous page.
        after: Option<LockName>,
        /// Maximum number of entries to return, capped at [`PAGE_MAX_ENTRIES`].
        limit: u32,
    },
    /// Holders and waiters of one lock.
    Inspect {
        /// The lock.
        name: LockName,
    },
    /// A lock's forcibly released grants that are still blocking it.
    Forced {
        /// The lock.
        name: LockName,
    },
    /// Dead sessions with retained locks, sorted by id.
    Kept {
        /// Last session of the previous page.
        after: Option<SessionId>,
        /// Maximum number of entries to return, capped at [`PAGE_MAX_ENTRIES`].
        limit: u32,
    },
}

/// The result of a [`Query`]. Each variant corresponds to the query of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryAnswer {
    /// A page of locks.
    Locks {
        /// The locks, ordered by name.
        entries: Vec<LockEntry>,
        /// Whether another page follows.
        more: bool,
    },
    /// The lock. It has no holders and no waiters if it is free.
    Inspect(LockEntry),
    /// The grants, ordered by session, at most [`PAGE_MAX_ENTRIES`].
    Forced(Vec<ForcedGrant>),
    /// A page of dead sessions.
    Kept {
        /// The sessions and their retained locks, ordered by session.
        entries: Vec<RetainedLocks>,
        /// Whether another page follows.
        more: bool,
    },
}

/// A dead session's retained locks, and what must happen before they are freed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedLocks {
    /// The dead session.
    pub session: SessionId,
    /// The client's self-assigned name.
    pub client: String,
    /// The client's host name.
    pub host: String,
    /// Process id of the client.
    pub pid: u32,
    /// Number of locks that are not free yet.
    pub locks: u64,
    /// Remaining lock delay, in ms of service time.
    pub delay_left_ms: u64,
    /// Recovery that has to finish first. `None` if none is required or it has finished.
    pub recovery: Option<PendingRecovery>,
}

/// A lock with its holders and waiters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockEntry {
    /// Name of the lock.
    pub name: LockName,
    /// Holders, ordered by fencing token, at most [`PAGE_MAX_ENTRIES`].
    pub holders: Vec<Holder>,
    /// Waiters in queue order, at most [`PAGE_MAX_ENTRIES`].
    pub waiters: Vec<Waiter>,
}

/// A session that holds a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The session.
    pub session: SessionId,
    /// The client's self-assigned name.
    pub client: String,
    /// The client's host name.
    pub host: String,
    /// Process id of the client.
    pub pid: u32,
    /// Mode of the grant.
    pub mode: Mode,
    /// Fencing token of the grant.
    pub token: FencingToken,
    /// Time since the grant, in ms of service time. Outages do not count.
    pub since_ms: u64,
}

/// A session that is waiting for a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiter {
    /// The session.
    pub session: SessionId,
    /// The client's self-assigned name.
    pub client: String,
    /// The client's host name.
    pub host: String,
    /// Process id of the client.
    pub pid: u32,
    /// The requested mode.
    pub mode: Mode,
    /// Time since the session joined the queue, in ms of service time.
    pub since_ms: u64,
}

/// Sizes of a member's tables, and counters since its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// Number of sessions, including dead ones that still hold locks.
    pub sessions: u64,
    /// Number of locks that have holders or waiters.
    pub locks: u64,
    /// Number of entries in all lock and semaphore queues.
    pub waiters: u64,
    /// Number of grants since the process started.
    pub grants: u64,
    /// Number of sessions that expired since the process started.
    pub expired: u64,
}
