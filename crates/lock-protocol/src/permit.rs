//! Semaphore permits (L33).
//!
//! Semaphores have their own namespace, separate from locks. A permit belongs to one request, so a session can hold
//! several permits of a semaphore and wait for more. Permits are never cached or revoked.
//!
//! A permit's fencing token is the number of the op that requested it. A semaphore grants permits strictly in that
//! order, so tokens increase from grant to grant, and a token identifies one permit even while it is still waiting.

use serde::{Deserialize, Serialize};

use crate::{FencingToken, LockName, SessionId, WatchPosition};

/// The limit and weight of a permit request. The request is granted once it is first in the queue and its weight,
/// added to that of all holders, does not exceed its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "UncheckedSize")]
pub struct PermitSize {
    limit: u32,
    weight: u32,
}

#[derive(Deserialize)]
struct UncheckedSize {
    limit: u32,
    weight: u32,
}

/// Why a semaphore could never grant a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PermitSizeError {
    /// The limit is 0.
    #[error("the limit must be at least 1, not 0")]
    NoLimit,
    /// The weight is 0 or above the limit.
    #[error("the weight must be between 1 and the limit ({limit}), not {weight}")]
    Weight {
        /// Limit of the request.
        limit: u32,
        /// Weight of the request.
        weight: u32,
    },
}

impl PermitSize {
    /// Creates a request for `weight` out of `limit` units.
    ///
    /// # Errors
    /// Fails if either is 0, or if the weight exceeds the limit.
    pub fn new(limit: u32, weight: u32) -> Result<Self, PermitSizeError> {
        match (limit, weight) {
            (0, _) => Err(PermitSizeError::NoLimit),
            _ if weight == 0 || weight > limit => Err(PermitSizeError::Weight { limit, weight }),
            _ => Ok(PermitSize { limit, weight }),
        }
    }

    /// Maximum number of units that may be held in total when this request is granted.
    pub fn limit(self) -> u32 {
        self.limit
    }

    /// Number of units that the permit takes up.
    pub fn weight(self) -> u32 {
        self.weight
    }

    /// Whether the request fits when `used` units are already held.
    pub fn fits(self, used: u64) -> bool {
        used <= u64::from(self.limit - self.weight)
    }
}

impl TryFrom<UncheckedSize> for PermitSize {
    type Error = PermitSizeError;

    fn try_from(size: UncheckedSize) -> Result<Self, PermitSizeError> {
        PermitSize::new(size.limit, size.weight)
    }
}

/// A permit that is held or being waited for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitEntry {
    /// Name of the semaphore.
    pub name: LockName,
    /// The permit's fencing token, or the one it will have once granted.
    pub token: FencingToken,
    /// The session that requested the permit.
    pub session: SessionId,
    /// The client's self-assigned name.
    pub client: String,
    /// The client's host name.
    pub host: String,
    /// Process id of the client.
    pub pid: u32,
    /// Limit and weight of the request.
    pub size: PermitSize,
    /// The lowest number that no other permit had when this one was granted. `None` while it is waiting.
    pub slot: Option<u32>,
    /// Time since the grant, or since the request if it is still waiting, in ms of service time.
    pub since_ms: u64,
    /// After a forced release, the maximum time for which the permit still counts, in ms of service time.
    pub blocked_ms: Option<u64>,
}

/// A change to one permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitEvent {
    /// Number of the op that made the change. One op can make several changes.
    pub op: u64,
    /// What has changed.
    pub change: PermitChange,
    /// The permit after the change, or before it if the permit has ended.
    pub permit: PermitEntry,
}

/// What has happened to a permit. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PermitChange {
    /// The request joined the end of the queue.
    Waiting,
    /// The permit was granted.
    Granted,
    /// The session released the permit, or closed normally.
    Released,
    /// The session expired or was abandoned, or an operator forcibly released the permit.
    Lost,
    /// The request left the queue without a grant.
    Left,
}

impl PermitChange {
    /// Whether the permit is neither held nor waited for after this change.
    pub fn is_end(self) -> bool {
        !matches!(self, PermitChange::Waiting | PermitChange::Granted)
    }
}

/// Like [`crate::Changes`], for semaphores. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitChanges {
    /// The next changes.
    Next {
        /// The changes, in the order they happened. Empty if there were none before the wait timed out.
        events: Vec<PermitEvent>,
        /// Position after these changes.
        position: WatchPosition,
    },
    /// The server no longer has all the changes since the position, so the client must read the state again.
    Lost,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_could_never_be_granted_is_rejected_and_does_not_decode() {
        assert_eq!(PermitSize::new(0, 1), Err(PermitSizeError::NoLimit));
        assert_eq!(PermitSize::new(3, 0), Err(PermitSizeError::Weight { limit: 3, weight: 0 }));
        assert_eq!(PermitSize::new(3, 4), Err(PermitSizeError::Weight { limit: 3, weight: 4 }));
        assert!(postcard::from_bytes::<PermitSize>(&[3, 4]).is_err());
        let size = postcard::from_bytes::<PermitSize>(&[3, 2]).expect("a valid size");
        assert!(size.fits(1) && !size.fits(2) && !size.fits(u64::MAX));
    }
}
