//! Notices from the server to a client.
//!
//! Correctness never depends on a notice, so a lost, duplicated or late one only costs time. Each notice identifies the
//! grant or request that it refers to, so a late one cannot affect a later grant.

use serde::{Deserialize, Serialize};

use crate::{DeadSession, FencingToken, LockName, Mode, RequestNumber};

/// Maximum number of notices in one call or keep-alive response.
pub const NOTICES_MAX: usize = 512;

/// A notice. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// Another session wants the lock in a mode that conflicts with this grant. The server repeats the notice for as
    /// long as the conflict lasts.
    Revoke {
        /// The lock.
        name: LockName,
        /// Fencing token of the conflicting grant.
        token: FencingToken,
        /// Mode that the holder may keep. `None` if it has to release the lock. If the grant
        /// already has this mode, the holder does nothing.
        target: Option<Mode>,
    },
    /// A queued acquire was granted. If the notice gets lost, the client learns of the grant when
    /// it repeats the acquire (L11).
    Granted {
        /// The lock.
        name: LockName,
        /// Request number of the acquire, or of the release that carried the requeue.
        acquire: RequestNumber,
        /// Fencing token of the grant.
        token: FencingToken,
        /// As in [`crate::Outcome::Granted`].
        others_waiting: bool,
    },
    /// An operator forcibly released the grant (L23). The client must stop using the lock, because its guards are
    /// invalid. Every keep-alive response repeats the notice until the client confirms it with a
    /// [`crate::Command::Release`] for this name and token.
    Forced {
        /// The lock.
        name: LockName,
        /// Fencing token of the forcibly released grant.
        token: FencingToken,
    },
    /// This session must recover a dead one (L25). Every keep-alive response repeats the notice until a
    /// [`crate::RecoveryReport`] finishes the recovery or it is reassigned to another session. One response carries at
    /// most [`crate::RECOVERIES_MAX`] of these notices.
    Recover(DeadSession),
    /// A queued permit was granted. If the notice gets lost, the client learns of the grant when it
    /// repeats the acquire (L11).
    PermitGranted {
        /// Request number of the acquire.
        acquire: RequestNumber,
        /// Fencing token of the permit.
        token: FencingToken,
        /// Slot of the permit.
        slot: u32,
    },
    /// An operator forcibly released a permit (L23). Every keep-alive response repeats the notice until the client
    /// confirms it with a [`crate::Command::ReleasePermit`].
    PermitForced {
        /// The semaphore.
        name: LockName,
        /// Request number of the acquire.
        acquire: RequestNumber,
    },
}

impl Notice {
    /// Whether the notice reports a forced release of a grant or permit. The client must act on it before using the
    /// same response to extend its lease (L28).
    pub fn is_forced(&self) -> bool {
        matches!(self, Notice::Forced { .. } | Notice::PermitForced { .. })
    }

    /// Name of the lock that the notice is about. `None` for a recovery or a permit.
    pub fn name(&self) -> Option<&LockName> {
        match self {
            Notice::Revoke { name, .. } | Notice::Granted { name, .. } | Notice::Forced { name, .. } => Some(name),
            Notice::Recover(_) | Notice::PermitGranted { .. } | Notice::PermitForced { .. } => None,
        }
    }
}
