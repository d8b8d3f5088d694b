//! How a holder passes its lock to another process (L40).
//!
//! A transfer is a release with a secret, and a claim is an acquire with the same secret. Both therefore have request
//! numbers, and a client repeats and cancels them like any other request.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{ClientIdentity, FencingToken, LockName, SessionId, TicketSecret};

/// Maximum time for which a transfer can park a lock.
pub const TRANSFER_MAX: Duration = Duration::from_secs(3600);

/// Turns a request into a transfer or a claim. New variants are only appended.
///
/// If the outcome is `Denied` or `LimitReached`, the request had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TicketUse {
    /// Makes the `Release` of an exclusive grant park the lock instead of freeing it. The outcome is `Released`, or
    /// `NotHeld` if the grant has ended or was forcibly released.
    Transfer {
        /// A new random secret.
        secret: TicketSecret,
        /// Time allowed for the claim, in ms, from 1 to [`TRANSFER_MAX`].
        within_ms: u64,
    },
    /// Makes an exclusive `Acquire` take the parked lock ahead of the queue, and cancels the session's own wait for it.
    /// The outcome is `Granted`, or `NotHeld` if the lock is not parked with this secret, or `AlreadyHeld` if the
    /// session must first confirm a forced release of this lock.
    Claim {
        /// The secret of the transfer.
        secret: TicketSecret,
    },
}

/// A lock that is waiting to be claimed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ParkedLock {
    /// Name of the lock.
    pub name: LockName,
    /// The parking session, which other responses list as the holder.
    pub session: SessionId,
    /// Fencing token of the parked grant, for a forced release.
    pub token: FencingToken,
    /// The client that transferred the lock.
    pub sender: ClientIdentity,
    /// Time since the transfer, in ms of service time.
    pub since_ms: u64,
    /// Time left to claim the lock, in ms of service time.
    pub left_ms: u64,
}

impl ParkedLock {
    /// Creates a parked lock whose grant has this token. The parking session's id is the same number.
    pub fn new(name: LockName, token: FencingToken, sender: ClientIdentity, since_ms: u64, left_ms: u64) -> Self {
        ParkedLock { name, session: SessionId(token.0), token, sender, since_ms, left_ms }
    }
}
