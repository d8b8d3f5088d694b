//! One connection for any number of sessions, with their requests, renewals and notices.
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

/// Most sessions in one call of `attach` or `renew_waits`.
pub const SESSIONS_IN_CALL_MAX: usize = 4096;
/// Longest time for which a member holds back the answer to `fetch_mail`, ms.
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

/// Notices for one of the sessions of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionNotices {
    /// The receiving session.
    pub session: SessionId,
    /// At most [`crate::NOTICES_MAX`] notices.
    pub notices: Vec<Notice>,
}

/// The answer to the keep-alives of one call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewedSessions {
    /// One answer for each keep-alive. It concerns only its own session (L31).
    pub answers: Vec<(SessionId, Result<Renewed, Refusal>)>,
    /// State of the primary that concerns all its clients.
    pub load: Load,
}

/// What a primary asks of its clients, so that they do not overload the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Time that a member needs to take over all connections of this primary, ms. A client that loses
    /// its primary waits for a random part of this time before it dials, and adds the whole time to
    /// its timeouts (L32).
    pub spread_ms: u32,
    /// The cluster or the client's identity is near its limit of lock entries. The client gives back the
    /// locks that it has not used for a second.
    pub is_crowded: bool,
}
