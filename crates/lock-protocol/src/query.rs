//! Queries of people and tools: locks, their holders and waiters.

use serde::{Deserialize, Serialize};

use crate::{FencingToken, ForcedGrant, LockName, Mode, PendingRecovery, SessionId};

/// Most entries in one answer. A client asks for the next page with the last entry it received.
pub const PAGE_MAX_ENTRIES: usize = 1000;

/// A read of the replicated state. It is ordered in the log like every op, so the answer is never
/// stale. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Locks that are held or waited for, in the order of their names.
    Locks {
        /// Common beginning of the names.
        prefix: String,
        /// Last name of the previous page.
        after: Option<LockName>,
        /// Most entries in the answer, capped at [`PAGE_MAX_ENTRIES`].
        limit: u32,
    },
    /// Holders and waiters of one lock.
    Inspect {
        /// The lock.
        name: LockName,
    },
    /// Grants of a lock that an operator ended by force and that still block it.
    Forced {
        /// The lock.
        name: LockName,
    },
    /// Dead sessions with retained locks, in the order of their ids.
    Kept {
        /// Last session of the previous page.
        after: Option<SessionId>,
        /// Most entries in the answer, capped at [`PAGE_MAX_ENTRIES`].
        limit: u32,
    },
}

/// The answer to a [`Query`]. Each variant answers the query of the same name.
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

/// The retained locks of a dead session, and what they wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedLocks {
    /// The dead session.
    pub session: SessionId,
    /// Name that the client chose.
    pub client: String,
    /// Name of the client's host.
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
    /// Waiters in the order of the queue, at most [`PAGE_MAX_ENTRIES`].
    pub waiters: Vec<Waiter>,
}

/// A session that holds a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The session.
    pub session: SessionId,
    /// Name that the client chose.
    pub client: String,
    /// Name of the client's host.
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

/// A session that waits for a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiter {
    /// The session.
    pub session: SessionId,
    /// Name that the client chose.
    pub client: String,
    /// Name of the client's host.
    pub host: String,
    /// Process id of the client.
    pub pid: u32,
    /// Wanted mode.
    pub mode: Mode,
    /// Time since the session joined the queue, in ms of service time.
    pub since_ms: u64,
}

/// Sizes of a member's tables, and counters since its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// Number of sessions. It includes dead sessions that still have locks.
    pub sessions: u64,
    /// Number of locks that are held or waited for.
    pub locks: u64,
    /// Number of places in the queues of all locks and semaphores.
    pub waiters: u64,
    /// Number of grants since the process started.
    pub grants: u64,
    /// Number of sessions that expired since the process started.
    pub expired: u64,
}
