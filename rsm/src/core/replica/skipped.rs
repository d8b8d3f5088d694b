//! The entries that a restarted member has not read, because its snapshot covers them.
//!
//! # Invariant
//!
//! The newest intact snapshot and the entries after it contain everything that the member has acknowledged, and they
//! are verified before it takes part. Older entries are needed only for lagging members, members repairing their logs,
//! a new primary that fetches this log, and falling back to the previous snapshot. They are verified before they are
//! used.
//!
//! # Why it is safe
//!
//! - *No acknowledgement depends on them.* Until they are read, the log behaves as if it had released them.
//! - *Only this log's own entries are added.* They must form a chain that ends at the base, and two logs that share a
//!   viewstamp are identical up to it. They are dropped if they were released while the shell was reading them.
//! - *They count as used space until they are released*, so the member cannot overfill its store.
//!
//! # Why others lose nothing by it
//!
//! A request that the skipped entries could answer is ignored until they are read, as if it had been lost, and its
//! sender retries. Any earlier answer would say that the entries are gone, which would make a lagging member copy the
//! whole state, and could make a member with a damaged log abandon its store. If the read takes seconds, that member
//! may still do so, but only because a majority is serving without it.

use crate::core::log::Log;
use crate::{Entry, Skipped, Viewstamp};

/// The skipped part of the log, tracked from startup until it is released.
#[derive(Clone, Debug)]
pub(super) struct SkippedPart {
    /// The viewstamp before the part, until its entries are read.
    unread_after: Option<Viewstamp>,
    /// The part's last op. The store can free its space only all at once.
    last_op: u64,
    /// The part's space that no in-memory entry accounts for, in bytes.
    bytes: u64,
}

impl SkippedPart {
    /// The part before this log.
    pub(super) fn before(log: &Log, Skipped { previous, bytes }: Skipped) -> Self {
        SkippedPart { unread_after: Some(previous), last_op: log.base().op, bytes }
    }

    pub(super) fn unread_after(&self) -> Option<Viewstamp> {
        self.unread_after
    }

    pub(super) fn last_op(&self) -> u64 {
        self.last_op
    }

    pub(super) fn bytes(&self) -> usize {
        usize::try_from(self.bytes).unwrap_or(usize::MAX)
    }

    /// Adds what the shell has read to the log, as far back as it forms a chain. The rest counts as damaged, and still
    /// takes up space.
    pub(super) fn add_to(&mut self, log: &mut Log, mut entries: Vec<Entry>) {
        if self.unread_after.take().is_none() {
            return;
        }
        let mut base = log.base();
        let mut first = entries.len();
        while first > 0 && entries[first - 1].viewstamp == base && entries[first - 1].is_sound() {
            first -= 1;
            base = entries[first].previous;
        }

        let bytes_before = log.bytes();
        log.prepend(entries.split_off(first));
        self.bytes = self.bytes.saturating_sub((log.bytes() - bytes_before) as u64);
    }
}
