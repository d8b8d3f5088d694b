//! Lets any number of sessions share one connection for their requests, renewals and notices.
//!
//! ```text
//! client                                     primary
//!   attach(sessions and their nonces)  ──▶
//!   fetch_mail()                       ──▶   answers when it has notices; the client asks again
//!   renew(keep-alives)                 ──▶   answers after the next tick
//!   submit, open, close, ...           ──▶
//! ```

use serde::{Deserialize, Serialize};

use crate::{Notice, Refusal, Renewed, SessionId};

/// Maximum number of sessions in one `attach` or `renew_waits` call.
pub const SESSIONS_IN_CALL_MAX: usize = 4096;
/// How long a member may hold back its response to `fetch_mail`, in ms.
pub const NOTICE_WAIT_MAX_MS: u64 = 600_000;

/// Proves that a session belongs to the client (L30).
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionProof {
    /// Id of the session.
    pub session: SessionId,
    /// Nonce with which the session was opened.
    pub nonce: u128,
}

/// Omits the nonce, which is a secret.
impl std::fmt::Debug for SessionProof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionProof").field("session", &self.session).finish_non_exhaustive()
    }
}

/// Notices for one of a connection's sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionNotices {
    /// The receiving session.
    pub session: SessionId,
    /// At most [`crate::NOTICES_MAX`] notices.
    pub notices: Vec<Notice>,
}

/// The response to a batch of keep-alives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewedSessions {
    /// One answer per keep-alive, which applies only to that session (L31).
    pub answers: Vec<(SessionId, Result<Renewed, Refusal>)>,
    /// The primary's load, which applies to all of its clients.
    pub load: Load,
}

/// What a primary asks of its clients, so that they do not overload the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// How long a member needs to take over all of this primary's connections, in ms. A client that loses its primary
    /// waits a random fraction of this time before dialling, and adds the full time to its timeouts (L32).
    pub spread_ms: u32,
    /// Whether the cluster or the client's identity is close to its limit on lock entries. If so, the client gives back
    /// locks that it has not used for a second.
    pub is_crowded: bool,
}
