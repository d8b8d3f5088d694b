//! Sessions and their leases.
//!
//! The server measures a lease in service time, which is advanced only by ticks in the replicated log and never runs
//! faster than real time. The client measures it from when it sent the request that renewed it (L2), and treats it as
//! expired one safety margin early (L9). The client's deadline therefore comes before the server's, as long as the
//! client's clock loses less than the margin during one lease.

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

/// The primary's tick interval when `lease` is the shortest lease: a twentieth of the lease, clamped to between 50 ms
/// and 1 s.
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

/// Opens a session. If the nonce belongs to a live session, returns that session without renewing its lease (L3).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Open {
    /// Random number that identifies the requested session.
    pub nonce: u128,
    /// Requested lease in ms. The server clamps it to between [`LEASE_MIN`] and [`LEASE_MAX`].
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

/// Session options, which cannot change once the session is open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOptions {
    /// Lock delay in ms of service time, at most [`LOCK_DELAY_MAX`]: how long the session's exclusive locks are
    /// retained after it expires or is abandoned. This gives the dead client's late writes time to reach a resource
    /// that does not check fencing tokens (Burrows, OSDI 2006, section 2.4). There is no delay after a release or an
    /// orderly close.
    pub lock_delay_ms: u64,
    /// Recovery group of the session.
    pub recovery: Option<RecoveryGroup>,
}

/// An [`Open`] with options. If the client resends it, the options from the first transmission apply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenWith {
    /// The session to open.
    pub open: Open,
    /// Options of the session.
    pub options: SessionOptions,
}

/// How a client ends its session. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionEnd {
    /// The client flushed everything that its locks protect before its lease expired, so the locks are freed
    /// immediately.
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

/// Renews a session's lease. A keep-alive has no request number, so the server executes duplicates too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepAlive {
    /// Session to renew.
    pub session: SessionId,
    /// Sequence number, which increases with each transmission. The client remembers when it sent each one.
    pub stamp: u64,
    /// As in [`crate::Submission`].
    pub floor: RequestNumber,
}

/// A renewed lease. On the server, it expires no sooner than one lease duration after the client sent the keep-alive
/// with this stamp.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewed {
    /// Stamp of the keep-alive that this answers.
    pub stamp: u64,
    /// Notices that the session has not acted on yet, at most [`crate::NOTICES_MAX`]. A revoke should arrive as a
    /// separate notice first, so if it only arrives here, the client reattaches the session (L16).
    pub notices: Vec<Notice>,
    /// Whether there are more notices than fit.
    pub more: bool,
}
