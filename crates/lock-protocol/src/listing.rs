//! Paged listings of permits, marks, sessions and waits.
//!
//! The primary reads a page from its own state, after an op has confirmed that it is still the primary. A page is
//! therefore never stale, and the other members do not need to understand the listing. Each page reflects the state
//! after its own op, and has at most [`crate::PAGE_MAX_ENTRIES`] entries.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{FencingToken, LockName, Mark, Mode, PermitEntry, PermitSize, SessionId, WatchPosition};

/// A request for one page of a list. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listing {
    /// Permits by name and token. The holders of a semaphore come before its waiters.
    Permits {
        /// Prefix that the names must start with.
        prefix: String,
        /// Name and token of the last permit of the previous page.
        after: Option<(LockName, FencingToken)>,
        /// As in [`crate::ReadLocks`].
        watch: bool,
    },
    /// Marks by name.
    Marks {
        /// Prefix that the names must start with.
        prefix: String,
        /// Last name of the previous page.
        after: Option<LockName>,
    },
    /// Sessions by id, including dead ones that still hold something.
    Sessions {
        /// Last session of the previous page.
        after: Option<SessionId>,
    },
    /// Locks that have waiters, by name, and then semaphores that have waiters.
    Waits {
        /// Prefix that the names must start with.
        prefix: String,
        /// `next` of the previous page.
        after: Option<WaitsPosition>,
    },
}

/// One page of a list. Each variant is the response to the [`Listing`] variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listed {
    /// A page of permits.
    Permits {
        /// The page shows the state after this op.
        op: u64,
        /// The permits.
        permits: Vec<PermitEntry>,
        /// Whether another page follows.
        more: bool,
        /// Position in the change stream after `op`, if the client requested it.
        position: Option<WatchPosition>,
    },
    /// A page of marks.
    Marks {
        /// The marks.
        marks: Vec<Mark>,
        /// Whether another page follows.
        more: bool,
    },
    /// A page of sessions.
    Sessions {
        /// The sessions.
        sessions: Vec<SessionEntry>,
        /// Whether another page follows.
        more: bool,
    },
    /// A page of waits. It may be empty even if another page follows.
    Waits {
        /// The queues. The last one can continue on the next page.
        queues: Vec<WaitQueue>,
        /// Where the next page begins. `None` on the last page.
        next: Option<WaitsPosition>,
    },
}

/// A session with its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionEntry {
    /// Id of the session.
    pub session: SessionId,
    /// The client's self-assigned name.
    pub client: String,
    /// The client's host name.
    pub host: String,
    /// Process id of the client.
    pub pid: u32,
    /// Lease duration in ms.
    pub lease_ms: u64,
    /// Time until the session expires unless it is renewed, in ms of service time. `None` if it is dead.
    pub lease_left_ms: Option<u64>,
    /// Number of locks that it holds, including cached ones.
    pub locks: u64,
    /// Number of permits that it holds.
    pub permits: u64,
    /// Number of locks and permits that it is waiting for.
    pub waits: u64,
}

/// A lock or a semaphore.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Resource {
    /// The lock with this name.
    Lock(LockName),
    /// The semaphore with this name.
    Semaphore(LockName),
}

impl Resource {
    /// Name of the lock or semaphore.
    pub fn name(&self) -> &LockName {
        match self {
            Resource::Lock(name) | Resource::Semaphore(name) => name,
        }
    }

    /// "lock" or "semaphore".
    pub fn kind(&self) -> &'static str {
        match self {
            Resource::Lock(_) => "lock",
            Resource::Semaphore(_) => "semaphore",
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} '{}'", self.kind(), self.name())
    }
}

/// A lock or semaphore that has waiters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitQueue {
    /// The lock or semaphore.
    pub resource: Resource,
    /// Its holders. A lock has none if its first waiter is a lock set that is still waiting for another lock.
    pub holders: Vec<Party>,
    /// Its waiters, in queue order.
    pub waiters: Vec<Party>,
}

/// A holder or waiter in a [`WaitQueue`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Party {
    /// The holding or waiting session.
    pub session: SessionId,
    /// The client's self-assigned name.
    pub client: String,
    /// The client's host name.
    pub host: String,
    /// Process id of the client.
    pub pid: u32,
    /// What it holds or wants.
    pub share: Share,
    /// For a holder, its fencing token. For a waiter, a number that increases along the queue and does not change
    /// during the wait.
    pub number: u64,
    /// How long it has been holding or waiting, in ms of service time.
    pub since_ms: u64,
    /// See [`SessionEntry::lease_left_ms`].
    pub lease_left_ms: Option<u64>,
    /// After a forced release, the maximum time for which the grant still blocks others, in ms of service time.
    pub blocked_ms: Option<u64>,
}

/// What a [`Party`] holds or wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Share {
    /// A lock in this mode.
    Lock(Mode),
    /// A permit.
    Permit {
        /// Limit and weight of the request.
        size: PermitSize,
        /// Slot of the permit. `None` while it waits.
        slot: Option<u32>,
    },
}

/// A cursor that marks the end of a page of waits. Clients send it back unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitsPosition {
    /// The last lock or semaphore that the server looked at.
    pub resource: Resource,
    /// Whether the page ended among the waiters.
    pub is_waiter: bool,
    /// Sort key of the last holder or waiter.
    pub key: u64,
}
