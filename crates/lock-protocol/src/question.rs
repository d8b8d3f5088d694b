//! How a try-acquire finds out that a lock is in use, without joining its queue (L45).
//!
//! The primary knows who holds a lock, but only the holder knows whether it is using the lock or has merely cached it.
//!
//! ```text
//! trying client              primary                        holder
//!   is_in_use(locks)   ──▶
//!                            answers the pending fetch ──▶  Question
//!                                                      ◀──  fetch_mail(numbers of those in use)
//!   true               ◀──
//! ```
//!
//! A question changes nothing and is never stored. "No" can also mean "unknown", so the client follows it with a normal
//! acquire.
//!
//! The alternatives do not work. A client cannot declare in advance that it will not cache a grant, because it only
//! decides after using it. Nor can it answer the revoke, because a second waiter does not trigger a new one. A parked
//! lock is not reported as in use, because the caller may have its ticket.

use serde::{Deserialize, Serialize};

use crate::{LockName, Mode, SessionId, SessionNotices};

/// Maximum number of questions that can be queued for one connection or awaiting its answer.
pub const QUESTIONS_MAX: usize = 256;

/// Asks whether the application of a session is using a lock in a mode that conflicts with this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// Unique among the questions on this connection.
    pub number: u64,
    /// The holder.
    pub session: SessionId,
    /// The lock.
    pub name: LockName,
    /// The mode that another session wants.
    pub mode: Mode,
}

/// What the primary has queued for a connection's sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mail {
    /// The notices, grouped by session.
    pub notices: Vec<SessionNotices>,
    /// Questions that the client answers in its next fetch.
    pub questions: Vec<Question>,
}
