//! What a primary decides besides executing ops: when to tick service time, what to tell clients, and how to answer
//! them.
//!
//! Each part is a plain struct that takes events and returns what has to be done, without clocks, threads, sockets or
//! mutexes. Its driver passes in the time as a [`std::time::Duration`] since an arbitrary start. The drivers are the
//! server's threads and tasks, or a simulator.
//!
//! ```text
//!   keep-alives, clock ─▶ Ticker ───▶ tick ops, answers
//!   revokes, the state ─▶ Revoker ──▶ calls to holders
//!   grants             ─▶ Retryer ──▶ calls to waiters
//!   machine's effects  ─▶ news() ───▶ Revoker, Retryer
//!   machine's changes  ─▶ ChangeLog ▶ answers to watchers
//!   tries              ─▶ Questions ▶ questions to holders
//!   requests           ─▶ commands ─▶ the replica
//!   replies, rejections ▶ answers ──▶ clients
//! ```
//!
//! Everything that these parts remember can be lost at any moment, which only costs time.
//!
//! **Sweeps** need no part of their own. While this member is the active primary and
//! [`needs_sweep`](crate::core::machine::Machine::needs_sweep) is true, one
//! [`Op::Sweep`](crate::core::machine::Op::Sweep) is in flight. If it is rejected, it is resubmitted after
//! [`SWEEP_PAUSE`].

pub mod answers;
mod change_log;
pub mod commands;
mod questions;
mod raw_time;
mod retryer;
mod returns;
mod revoker;
mod ticker;
pub(crate) mod wording;

use std::time::Duration;

use lock_protocol::{LockName, Notice, SessionId};

use crate::core::machine::{Effect, Revoke};
pub use change_log::{ChangeLog, LoggedChange, PREFIXES_MAX};
pub use questions::Questions;
pub use raw_time::RawTime;
pub use retryer::{Retryer, RetryerEvent};
pub use revoker::{Action, PageRequest, Revoker, RevokerEvent, read_pages};
pub(crate) use ticker::FEW_NOTICES;
pub use ticker::{Renewal, Renewals, Ticker, limit_notices, notices_of};

/// Pause before a rejected sweep is resubmitted.
pub const SWEEP_PAUSE: Duration = Duration::from_millis(20);
/// Timeout of a call to a client. During the call, the client only receives the notices, and acts on them later. If the
/// round trip takes longer, the notices still arrive and are merely repeated.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A call counts as failed if its completion is not reported within this time.
const CALL_LOST_TIMEOUT: Duration = CALL_TIMEOUT.saturating_add(Duration::from_millis(250));

/// A call to a client. The driver reports its completion by number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The session to call.
    pub session: SessionId,
    /// Greater than the numbers of earlier calls.
    pub number: u64,
    /// The notices; at most [`lock_protocol::NOTICES_MAX`].
    pub notices: Vec<Notice>,
}

/// Effects, sorted for [`Revoker`] and [`Retryer`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SortedEffects {
    /// New revokes, each with whether the holder already knows from its grant that others are waiting.
    pub revokes: Vec<(Revoke, bool)>,
    /// Widely held locks that have to be given up, with the number of holders.
    pub widely_held: Vec<(LockName, usize)>,
    /// Whether effects were lost. This has to be reported as [`RevokerEvent::Lost`].
    pub has_lost_effects: bool,
    /// Queued acquires that were granted.
    pub grants: Vec<(SessionId, Notice)>,
    /// Notices of forced releases and recovery assignments.
    pub notices: Vec<(SessionId, Notice)>,
}

/// Sorts effects by kind, preserving their order.
pub fn sort_effects(effects: Vec<Effect>) -> SortedEffects {
    let mut news = SortedEffects::default();
    for effect in effects {
        match effect {
            Effect::Revoke { revoke, told_by_grant } => news.revokes.push((revoke, told_by_grant)),
            Effect::Granted { session, name, acquire, token, others_waiting } => {
                news.grants.push((session, Notice::Granted { name, acquire, token, others_waiting }));
            }
            Effect::Forced { session, name, token } => news.notices.push((session, Notice::Forced { name, token })),
            Effect::Recover { session, dead } => news.notices.push((session, Notice::Recover(dead))),
            Effect::Permit { session, notice } if notice.is_forced() => news.notices.push((session, notice)),
            Effect::Permit { session, notice } => news.grants.push((session, notice)),
            Effect::WidelyHeld { name, holders } => news.widely_held.push((name, holders)),
            Effect::Lost => news.has_lost_effects = true,
        }
    }
    news
}
