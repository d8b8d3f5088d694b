//! The history: long holds, long waits, losses, forced releases and runs.
//!
//! Each member keeps its own history and answers a [`HistoryQuery`] alone, also without a primary.
//! A client asks all members and merges their pages. Times are in ms since 1970, by the member's clock.

mod filter;
mod json;
mod outage;
mod selection;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ClientIdentity, FencingToken, LockName, LockValue, Mode, Resource, SessionId};
pub use filter::{HistoryFilter, Position};
pub use json::RecordJson;
#[doc(hidden)]
pub use outage::{Impact, OUTAGE_REVISION, OUTAGES_MAX, Outage};
pub use selection::Selection;

/// Most records in a [`HistoryPage`].
pub const RECORDS_MAX: usize = 1000;

/// Most gaps in a [`HistoryPage`]. A member joins the oldest gaps to stay within it.
pub const GAPS_MAX: usize = 100;

/// Most blockers in a [`Record`].
pub const BLOCKERS_MAX: usize = 3;

/// Asks for the records that overlap a span of time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryQuery {
    /// Common beginning of the names.
    pub prefix: String,
    /// Whether `prefix` is the whole name.
    pub exact: bool,
    /// Start of the span.
    pub since_ms: u64,
    /// End of the span. It may lie in the future.
    pub until_ms: u64,
    /// Which records come first.
    pub order: Order,
    /// Most records in the answer, capped at [`RECORDS_MAX`].
    pub limit: u32,
}

/// Which records come first. Variants are only added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// All records, the latest start first.
    Latest,
    /// The longest wait for each lock or semaphore, the longest first.
    LongestWaits,
}

/// What one member knows about a span.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPage {
    /// The records, in the order of the query.
    pub records: Vec<Record>,
    /// Whether further records match.
    pub more: bool,
    /// The parts of the span for which records can be missing, oldest first.
    pub gaps: Vec<Gap>,
    /// Time of the answer.
    pub now_ms: u64,
    /// Holds and waits that are shorter than this and end normally have no record.
    pub threshold_ms: u64,
}

/// A hold, a wait or a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The lock or semaphore.
    pub resource: Resource,
    /// What the session did.
    pub kind: Kind,
    /// The session.
    pub session: SessionId,
    /// Its client, host and process.
    pub identity: ClientIdentity,
    /// Fencing token of a hold. For a wait or run, the op at which it began.
    pub number: u64,
    /// Mode of a lock. `None` for a permit.
    pub mode: Option<Mode>,
    /// The last value that the holder published.
    pub value: Option<LockValue>,
    /// When it began.
    pub start_ms: u64,
    /// Whether the member missed the start. Then the true start can be earlier.
    pub is_start_estimated: bool,
    /// When it ended, or the time of the answer if it goes on.
    pub end_ms: u64,
    /// How it ended.
    pub outcome: Ended,
    /// Exit status of a failed run.
    pub status: Option<i32>,
    /// For a wait: holders that were in its way, the one that blocked it longest first.
    pub blockers: Vec<Blocker>,
}

/// What a session did. Variants are only added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// It waited for a lock or permit.
    Wait,
    /// It held a lock or permit.
    Hold,
    /// It ran a job.
    Run,
}

/// How a hold, wait or run ended. Variants are only added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ended {
    /// It goes on.
    Ongoing,
    /// The holder released it, or closed its session.
    Released,
    /// The holder exchanged its shared grant for an exclusive one.
    Upgraded,
    /// The session died, or the grant of a run ended without an outcome.
    Lost,
    /// An operator ended the grant or the session.
    Forced,
    /// The waiter got its grant.
    Granted,
    /// The waiter left the queue, for example after a timeout.
    GaveUp,
    /// The run succeeded.
    Succeeded,
    /// The run failed.
    Failed,
    /// The run has ended, and its client did not say how.
    Started,
}

/// A holder that was in the way of a waiter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocker {
    /// Its session.
    pub session: SessionId,
    /// Its client, host and process.
    pub identity: ClientIdentity,
    /// Fencing token of its grant.
    pub token: FencingToken,
}

/// A span of time. Records that ended in it can be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// Start of the span.
    pub start_ms: u64,
    /// End of the span.
    pub end_ms: u64,
    /// Why records can be missing.
    pub cause: GapCause,
}

/// Why records can be missing. Variants are only added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GapCause {
    /// The member keeps no history.
    Off,
    /// The history begins later.
    NotKept,
    /// The member was stopped, cut off or catching up.
    Down,
    /// A file could not be written or read.
    Disk,
    /// There were too many records.
    Dropped,
    /// The query reached its time limit.
    Unread,
}

impl fmt::Display for GapCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            GapCause::Off => "the history is off",
            GapCause::NotKept => "the history begins later",
            GapCause::Down => "no member was recording",
            GapCause::Disk => "a disk was full, or a file is damaged",
            GapCause::Dropped => "there were too many records, and some were dropped",
            GapCause::Unread => "the query timed out; ask for a shorter span or a longer prefix",
        })
    }
}

impl HistoryQuery {
    /// Whether the query asks for this name.
    pub fn covers(&self, name: &LockName) -> bool {
        if self.exact { name.as_str() == self.prefix } else { name.as_str().starts_with(&self.prefix) }
    }
}

impl Record {
    /// Time from the start to the end.
    pub fn duration_ms(&self) -> u64 {
        self.end_ms.saturating_sub(self.start_ms)
    }
}
