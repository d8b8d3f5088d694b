//! Locks that an operator takes by force from a holder that does not give them back (L23).

use serde::{Deserialize, Serialize};

use crate::{FencingToken, LockName, SessionId};

/// Ends the grants of this lock that have this token: one exclusive grant, or all shared grants
/// that one op made. Repeating the request is safe.
///
/// Each answer to a keep-alive tells the holder of the forced release, and the holder confirms it
/// with a [`crate::Command::Release`]. The lock is blocked until then, but only a little longer
/// than the holder's lease. When its lease has ended, the holder treats its guards as invalid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForceRelease {
    /// The lock.
    pub name: LockName,
    /// Fencing token of the grant.
    pub token: FencingToken,
    /// If true, the lock is not blocked. The next session may get it while the old holder still
    /// uses it. Then only a resource that checks fencing tokens can refuse the old holder.
    pub now: bool,
}

/// A grant that an operator ended by force.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedGrant {
    /// The session that had the grant.
    pub session: SessionId,
    /// Longest remaining time for which the lock is blocked, in ms of service time. `None` if it is
    /// not blocked.
    pub withheld_ms: Option<u64>,
}
