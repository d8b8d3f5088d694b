//! Sessions and their leases.
//!
//! The server counts a lease in service time, which only ticks in the replicated log advance and
//! which never runs faster than real time. The client counts a lease from the time at which it sent
//! the request that renewed it (L2), and treats it as over a margin early (L9). So the client's
//! deadline lies before the server's, if the client's clock loses less than the margin during one
//! lease.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Notice, RecoveryGroup, RequestNumber, SessionId};

/// Minimum lease duration.
pub const LEASE_MIN: Duration = Duration::from_millis(500);
/// Maximum lease duration.
pub const LEASE_MAX: Duration = Duration::from_secs(3600);
/// Maximum lock delay.
pub const LOCK_DELAY_MAX: Duration = Duration::from_secs(3600);

/// Returns the safety margin: how long before a lease expires the client treats it as expired.
/// This is a tenth of the lease, but at least 50 ms.
pub fn lease_margin(lease: Duration) -> Duration {
    (lease / 10).max(Duration::from_millis(50))
}

/// Time between two ticks of the primary while `lease` is the shortest lease. A twentieth of the
/// lease, at least 50 ms and at most 1 s.
pub fn tick_interval(lease: Duration) -> Duration {
    (lease / 20).clamp(Duration::from_millis(50), Duration::from_secs(1))
}

/// A human-readable description of a client. The server does not verify it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientIdentity {
    /// The client's self-assigned name ("indexer-7"), at most 255 bytes.
    pub client: String,
    /// The client's host name, at most 255 bytes.
    pub host: String,
    /// Process id of the client.
    pub pid: u32,
}

/// Opens a session. An open with the nonce of a live session returns that session and does not
/// renew its lease (L3).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Open {
    /// Random number that identifies the session that the client wants.
    pub nonce: u128,
    /// Wanted lease in ms. The server raises it to [`LEASE_MIN`] or cuts it to [`LEASE_MAX`].
    pub lease_ms: u64,
    /// Identity of the client.
    pub identity: ClientIdentity,
}

/// Omits the nonce, which is a secret.
impl std::fmt::Debug for Open {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Open")
            .field("lease_ms", &self.lease_ms)
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

/// Options of a session. They cannot change after the session is open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOptions {
    /// Lock delay in ms of service time, at most [`LOCK_DELAY_MAX`]: how long the session's
    /// exclusive locks are retained after it expires or is abandoned. During the delay, late writes
    /// of the dead client can still arrive at a resource that does not check fencing tokens
    /// (Burrows, OSDI 2006, section 2.4). A release or an orderly close has no delay.
    pub lock_delay_ms: u64,
    /// Recovery group of the session.
    pub recovery: Option<RecoveryGroup>,
}

/// An [`Open`] with options. If the client repeats it, the options of the first transmission count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenWith {
    /// The session to open.
    pub open: Open,
    /// Options of the session.
    pub options: SessionOptions,
}

/// How a client ends its session. Variants are only added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionEnd {
    /// The client flushed everything that its locks protect before its lease ended. The locks
    /// become free at once.
    Flushed,
    /// The session ends as if it had expired. Lock delay and recovery apply.
    Abandoned,
}

/// An open session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    /// Id of the session.
    pub session: SessionId,
    /// Lease in ms.
    pub lease_ms: u64,
}

/// Renews a session's lease. A keep-alive has no request number, so the server also executes a
/// repeated one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepAlive {
    /// Session to renew.
    pub session: SessionId,
    /// Number of the transmission, greater each time. The client remembers when it sent each one.
    pub stamp: u64,
    /// As in [`crate::Submission`].
    pub floor: RequestNumber,
}

/// A renewed lease. On the server, it ends at least one lease duration after the client sent the
/// keep-alive with this stamp.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewed {
    /// Stamp of the keep-alive that this answers.
    pub stamp: u64,
    /// Notices that the session has not acted on, at most [`crate::NOTICES_MAX`]. A revoke should
    /// arrive as a notice first. If it arrives only here, the client attaches the session again (L16).
    pub notices: Vec<Notice>,
    /// Whether there are more notices than fit.
    pub more: bool,
}
