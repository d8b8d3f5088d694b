//! The core of a member's history: it timestamps records, decides which ones to keep, and detects outages.
//!
//! # Invariants
//!
//! - A member only records a hold, wait or run if it executed the op that ended it at about the same time as the
//!   primary, so nothing is recorded during replay or catch-up.
//! - A period for which a member may be missing records is never reported as complete.

mod budget;
mod clock;
mod outages;
mod sampler;

use std::collections::BTreeSet;
use std::sync::Arc;

use lock_protocol::history::{HistoryQuery, Record};
use serde::{Deserialize, Serialize};

pub(crate) use budget::Budget;
pub(crate) use clock::Segment;
pub(crate) use outages::{Clocks, LastActive, OutageDetector, Progress};
pub(crate) use sampler::{Batch, ObservedRole, SAMPLE_INTERVAL_MS, Sampler};

/// Maximum number of prefixes in [`DroppedRecords`]. Beyond that, all names count as affected.
const PREFIXES_MAX: usize = 8;

/// An op, and the service time after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    pub(crate) op: u64,
    pub(crate) service_us: u64,
}

/// A hold, wait or run. The machine leaves the times of the record at 0, and the sampler sets them.
#[derive(Clone, Debug)]
pub(crate) struct HistoryEntry {
    pub(crate) record: Record,
    /// Identity in the session's certificate. Empty if the session has none.
    pub(crate) owner: Arc<str>,
    pub(crate) start: Moment,
    /// Whether this is a hold that delayed no waiter, such as that of a cached lock. These are dropped first.
    pub(crate) is_minor: bool,
}

/// Records that were dropped for lack of room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DroppedRecords {
    pub(crate) count: u64,
    /// Every dropped record's name starts with one of these.
    prefixes: BTreeSet<String>,
}

impl DroppedRecords {
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn add(&mut self, name: &str) {
        self.count += 1;
        self.add_prefix(group_of(name));
    }

    pub(crate) fn merge(&mut self, other: &DroppedRecords) {
        self.count += other.count;
        for prefix in &other.prefixes {
            self.add_prefix(prefix);
        }
    }

    fn add_prefix(&mut self, prefix: &str) {
        let prefix = if self.prefixes.len() < PREFIXES_MAX || self.prefixes.contains(prefix) { prefix } else { "" };
        if !self.prefixes.contains(prefix) {
            self.prefixes.insert(prefix.to_owned());
        }
    }

    /// Whether the query could match one of the dropped records.
    pub(crate) fn affects(&self, query: &HistoryQuery) -> bool {
        let overlaps =
            |prefix: &String| query.prefix.starts_with(prefix) || !query.exact && prefix.starts_with(&query.prefix);
        self.prefixes.iter().any(overlaps)
    }
}

/// A name up to and including its first slash. All names without a slash form one group.
fn group_of(name: &str) -> &str {
    name.find('/').map_or("", |slash| &name[..=slash])
}
