//! Notices from the server to a client.
//!
//! Correctness never depends on a notice, so a lost, repeated or late notice costs only time. Each
//! notice names the grant or request that it concerns, so a late one cannot affect a later grant.

use serde::{Deserialize, Serialize};

use crate::{DeadSession, FencingToken, LockName, Mode, RequestNumber};

/// Most notices in one call or in one answer to a keep-alive.
pub const NOTICES_MAX: usize = 512;

/// A notice. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// Another session wants the lock, and this grant conflicts with it. The server repeats the
    /// notice as long as this is the case.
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
        /// Number of the acquire, or of the release that carried the requeue.
        acquire: RequestNumber,
        /// Fencing token of the grant.
        token: FencingToken,
        /// As in [`crate::Outcome::Granted`].
        others_waiting: bool,
    },
    /// An operator ended the grant by force (L23). The client must stop using the lock, because its
    /// guards are invalid. Every answer to a keep-alive repeats the notice until the client
    /// confirms it with a [`crate::Command::Release`] of this name and token.
    Forced {
        /// The lock.
        name: LockName,
        /// Fencing token of the grant that was ended.
        token: FencingToken,
    },
    /// This session must recover a dead one (L25). Every answer to a keep-alive repeats the notice
    /// until a [`crate::RecoveryReport`] ends the recovery or another session gets it. One answer
    /// has at most [`crate::RECOVERIES_MAX`] of these notices.
    Recover(DeadSession),
    /// A queued permit was granted. If the notice gets lost, the client learns of the grant when it
    /// repeats the acquire (L11).
    PermitGranted {
        /// Number of the acquire.
        acquire: RequestNumber,
        /// Fencing token of the permit.
        token: FencingToken,
        /// Slot of the permit.
        slot: u32,
    },
    /// An operator took a permit by force (L23). Every answer to a keep-alive repeats the notice
    /// until the client confirms it with a [`crate::Command::ReleasePermit`].
    PermitForced {
        /// The semaphore.
        name: LockName,
        /// Number of the acquire.
        acquire: RequestNumber,
    },
}

impl Notice {
    /// Whether the notice ends a grant or permit. The client must act on such a notice before it
    /// extends its lease with the same answer (L28).
    pub fn is_forced(&self) -> bool {
        matches!(self, Notice::Forced { .. } | Notice::PermitForced { .. })
    }

    /// Name of the lock that the notice concerns. `None` for a recovery or a permit.
    pub fn name(&self) -> Option<&LockName> {
        match self {
            Notice::Revoke { name, .. } | Notice::Granted { name, .. } | Notice::Forced { name, .. } => Some(name),
            Notice::Recover(_) | Notice::PermitGranted { .. } | Notice::PermitForced { .. } => None,
        }
    }
}
