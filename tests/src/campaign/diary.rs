//! Messages between the driver and a client process, as JSON lines.
//!
//! Times are in ns on the machine's monotonic clock, which all processes share. A client reads the clock before it
//! makes a call, drops a guard or queries a guard's validity, but after it is granted a lock. The span from `Granted`
//! to the earlier of `Freed` and the last `until` therefore lies within the guard's true validity.

use serde::{Deserialize, Serialize};

use crate::linearizability::locks::{HeldPermit, Start};

/// Name of the semaphore.
pub(super) const SEMAPHORE: &str = "campaign/pool";

/// How a user acquires a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcquireOptions {
    /// Exclusive or shared.
    pub exclusive: bool,
    /// Timeout in ms, or `None` to wait forever.
    pub timeout_ms: Option<u64>,
}

/// Message from a client to the driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientMessage {
    /// A session was opened.
    Opened {
        /// The session's number on the server.
        session: u64,
    },
    /// A user requests a lock.
    Called {
        /// Call number, unique within the process.
        op: u64,
        /// The client's current session.
        session: u64,
        /// Time before the call.
        at: u64,
        /// Number of the lock.
        lock: u64,
        /// Mode and timeout.
        options: AcquireOptions,
    },
    /// The call returned with a guard.
    Granted {
        /// Number of the call.
        op: u64,
        /// Time after the call returned.
        at: u64,
        /// Fencing token.
        token: u64,
        /// The guard is valid at least until this time. 0 if it is invalid.
        until: u64,
    },
    /// The call returned without a guard.
    NotGranted {
        /// Number of the call.
        op: u64,
        /// Time after the call returned.
        at: u64,
        /// The reason that the client library gave.
        why: String,
    },
    /// A user was granted a permit. Later reports about this call are the same as for a guard.
    Permit {
        /// Number of the call.
        op: u64,
        /// The permit, with the end of its initial validity.
        permit: HeldPermit,
    },
    /// A job that runs once per period has started.
    Started {
        /// Name of the job.
        job: String,
        /// Its period.
        start: Start,
    },
    /// A user acquired a lock many times in a row without reading its token.
    Heated {
        /// Number of acquisitions served from the cache, as far as the client knows.
        cached: u64,
    },
    /// Periodic report on a held guard.
    Valid {
        /// Number of the call.
        op: u64,
        /// As in `Granted`.
        until: u64,
    },
    /// The guard was invalid, and its user has tried to confirm it.
    Confirmed {
        /// Whether the guard is valid again.
        has_resumed: bool,
    },
    /// The guard is about to be dropped.
    Freed {
        /// Number of the call.
        op: u64,
        /// Time before the drop.
        at: u64,
    },
    /// The guard was dropped.
    Dropped {
        /// Number of the call.
        op: u64,
        /// Time after the drop.
        at: u64,
    },
    /// A request to one of the stores.
    Ask(StoreRequest),
    /// The client saw something that the service must not do.
    Trouble(String),
    /// The session is closed and the process is about to exit.
    Ended,
}

/// The external resources that the locks protect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Store {
    /// A counter that checks fencing tokens.
    Fenced,
    /// A counter that checks the guard's validity deadline.
    Timed,
    /// A set that checks the guard's validity deadline.
    Set,
}

/// A request to a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRequest {
    /// Number of the call whose guard protects this request.
    pub op: u64,
    /// Number of the lock.
    pub lock: u64,
    /// Fencing token of the guard.
    pub token: u64,
    /// As in [`ClientMessage::Granted`].
    pub until: u64,
    /// Which store.
    pub store: Store,
    /// `None` for a read. For a write, the value that the client read, which the store replaces with its successor.
    pub replace: Option<Value>,
}

/// A counter's value, or a set's elements.
pub type Value = Vec<u64>;

/// Message from the driver to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToClient {
    /// The store's value after the request, or `None` if it rejected the request.
    Store {
        /// Number of the call.
        op: u64,
        /// Value of the store.
        value: Option<Value>,
    },
    /// Finish outstanding work, close the session and exit.
    Finish,
}
