//! The history: long holds, long waits, losses, forced releases and runs.
//!
//! Each member keeps its own history and answers a [`HistoryQuery`] by itself, even without a primary. A client queries
//! all members and merges their pages. Times are in ms since 1970, by the member's clock.

mod filter;
mod json;
mod outage;
mod selection;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ClientIdentity, FencingToken, LockName, LockValue, Mode, Resource, SessionId};
pub use filter::{HistoryFilter, Position};
pub use json::RecordJson;
pub use outage::{Impact, OUTAGES_MAX, Outage};
pub use selection::Selection;

/// Maximum number of records in a [`HistoryPage`].
pub const RECORDS_MAX: usize = 1000;

/// Maximum number of gaps in a [`HistoryPage`]. A member merges the oldest gaps to stay within it.
pub const GAPS_MAX: usize = 100;

/// Maximum number of blockers in a [`Record`].
pub const BLOCKERS_MAX: usize = 3;

/// A query for the records that overlap a time range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryQuery {
    /// Prefix that the names must start with.
    pub prefix: String,
    /// Whether `prefix` is the whole name.
    pub exact: bool,
    /// Start of the time range.
    pub since_ms: u64,
    /// End of the time range, which may be in the future.
    pub until_ms: u64,
    /// The sort order.
    pub order: Order,
    /// Maximum number of records to return, capped at [`RECORDS_MAX`].
    pub limit: u32,
}

/// The sort order of records. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// All records, most recently started first.
    Latest,
    /// The longest wait for each lock or semaphore, longest first.
    LongestWaits,
}

/// One member's history for a time range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPage {
    /// The records, in the order of the query.
    pub records: Vec<Record>,
    /// Whether more records match.
    pub more: bool,
    /// The parts of the time range where records may be missing, oldest first.
    pub gaps: Vec<Gap>,
    /// Time of the response.
    pub now_ms: u64,
    /// Holds and waits shorter than this are not recorded if they end normally.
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
    /// Whether the member missed the start, in which case the actual start may be earlier.
    pub is_start_estimated: bool,
    /// When it ended, or the time of the response if it is ongoing.
    pub end_ms: u64,
    /// How it ended.
    pub outcome: Ended,
    /// Exit code of a failed run.
    pub status: Option<i32>,
    /// For a wait, the holders that blocked it, starting with the one that blocked it longest.
    pub blockers: Vec<Blocker>,
}

/// What a session did. New variants are only appended.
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

/// How a hold, wait or run ended. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ended {
    /// It is still in progress.
    Ongoing,
    /// The holder released it, or closed its session.
    Released,
    /// The holder exchanged its shared grant for an exclusive one.
    Upgraded,
    /// The session died, or the grant of a run ended without an outcome.
    Lost,
    /// An operator forcibly ended the grant or the session.
    Forced,
    /// The waiter was granted the lock or permit.
    Granted,
    /// The waiter left the queue, for example after a timeout.
    GaveUp,
    /// The run succeeded.
    Succeeded,
    /// The run failed.
    Failed,
    /// The run ended, but its client reported no outcome.
    Started,
}

/// A holder that blocked a waiter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocker {
    /// Its session.
    pub session: SessionId,
    /// Its client, host and process.
    pub identity: ClientIdentity,
    /// Fencing token of its grant.
    pub token: FencingToken,
}

/// A gap in the history. Records that ended during it may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// Start of the time range.
    pub start_ms: u64,
    /// End of the time range.
    pub end_ms: u64,
    /// Why records may be missing.
    pub cause: GapCause,
}

/// Why records may be missing. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GapCause {
    /// The member keeps no history.
    Off,
    /// The history does not go back this far.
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
            GapCause::Off => "history recording was disabled",
            GapCause::NotKept => "the history does not go back this far",
            GapCause::Down => "no member was recording",
            GapCause::Disk => "a disk was full, or a history file is damaged",
            GapCause::Dropped => "there were too many records, and some were dropped",
            GapCause::Unread => "the query timed out; use a shorter time range or a more specific prefix",
        })
    }
}

impl HistoryQuery {
    /// Whether the query matches this name.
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
