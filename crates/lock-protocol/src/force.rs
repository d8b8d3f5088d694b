//! Forced releases, with which an operator takes a lock from a holder that does not give it back (L23).

use serde::{Deserialize, Serialize};

use crate::{FencingToken, LockName, SessionId};

/// A request to forcibly release a lock's grants with a given token: either one exclusive grant, or all the shared
/// grants made by one op. It is safe to repeat.
///
/// Every keep-alive response notifies the holder of the forced release, and the holder confirms with a
/// [`crate::Command::Release`]. The lock stays blocked until then, but at most slightly longer than the holder's
/// lease. Once its lease has expired, the holder treats its guards as invalid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForceRelease {
    /// The lock.
    pub name: LockName,
    /// Fencing token of the grant.
    pub token: FencingToken,
    /// If true, the lock is not blocked, so the next session may acquire it while the old holder is still using it.
    /// Only a resource that checks fencing tokens can then reject the old holder.
    pub now: bool,
}

/// A grant that an operator has forcibly released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedGrant {
    /// The session that held the grant.
    pub session: SessionId,
    /// Maximum time until the lock is unblocked, in ms of service time. `None` if it is not blocked.
    pub withheld_ms: Option<u64>,
}
