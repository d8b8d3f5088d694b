//! How a client checks its queued acquires without an op (L11).
//!
//! ```text
//! client                          primary
//!   renew_waits(keep-alives) ──▶  renews the leases, and reports a version for each session
//!   list_waits(session)      ──▶  only if the session waits, and the client has not checked that version
//!   submit(old acquires)     ──▶  only those that the list lacks
//! ```
//!
//! An idle session's version does not change, so neither side has to look at its waiters.
//!
//! The *waits version* is a number that changes whenever a session's queued acquires or the access rules change.

use serde::{Deserialize, Serialize};

use crate::{KeepAlive, RenewedSessions, RequestNumber};

/// The argument of `renew_waits`.
pub type RenewWaits = Vec<KeepAlive>;

/// The answer to [`RenewWaits`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewedWaits {
    /// The answer for each session.
    pub renewed: RenewedSessions,
    /// The version of each session in [`RenewedSessions::answers`], in the same order. `None` if the
    /// session was not renewed, or the member was too busy to read it.
    pub versions: Vec<Option<WaitsVersion>>,
}

/// Changes whenever a session's [`SessionWaits`] change. Versions are unordered, and only comparable within one
/// connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitsVersion(pub u64);

/// The answer to `list_waits`: the queued acquires of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionWaits {
    /// The version before the member began to read the list.
    pub version: WaitsVersion,
    /// The list only covers request numbers below this one.
    pub below: RequestNumber,
    /// Request numbers of the queued acquires that the access rules allow, in ascending order.
    pub waiting: Vec<RequestNumber>,
}

impl SessionWaits {
    /// Whether the client has to repeat this queued acquire to learn what happened to it.
    pub fn lacks(&self, acquire: RequestNumber) -> bool {
        acquire < self.below && self.waiting.binary_search(&acquire).is_err()
    }
}
