//! How a try learns that a lock is in use, without joining its queue (L45).
//!
//! The primary knows who holds a lock, but only the holder knows whether it uses the lock or has merely cached it.
//!
//! ```text
//! trying client              primary                        holder
//!   is_in_use(locks)   ──▶
//!                            answers the pending fetch ──▶  Question
//!                                                      ◀──  fetch_mail(numbers of those in use)
//!   true               ◀──
//! ```
//!
//! A question changes nothing, and nothing about it is stored. "No" also stands for "unknown", so after it the client
//! acquires the lock as usual.
//!
//! A client cannot instead declare in advance that it will not cache a grant, because it decides after the use.
//! Answering the revoke would not work either, because a second waiter triggers no new one. A parked lock is not
//! reported as in use, because the try may have its ticket.

use serde::{Deserialize, Serialize};

use crate::{LockName, Mode, SessionId, SessionNotices};

/// Most questions that wait for one connection or for its answer.
pub const QUESTIONS_MAX: usize = 256;

/// Asks whether the application of a session is using a lock in a mode that conflicts with this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// Differs from that of every other question on this connection.
    pub number: u64,
    /// The holder.
    pub session: SessionId,
    /// The lock.
    pub name: LockName,
    /// The mode that another session wants.
    pub mode: Mode,
}

/// What the primary has for the sessions of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mail {
    /// The notices of each session.
    pub notices: Vec<SessionNotices>,
    /// The client answers them with its next fetch.
    pub questions: Vec<Question>,
}
