//! The entries that a restarted member has not read, because its snapshot covers them.
//!
//! # Invariant
//!
//! The newest intact snapshot and the entries after it contain everything that the member has acknowledged, and they
//! are verified before it takes part. Older entries serve members that lag, members that repair their logs, a new
//! primary that fetches this log, and the fallback to the previous snapshot. They are verified before they are used.
//!
//! # Why it is safe
//!
//! - *No acknowledgement rests on them.* Until they are read, the log is like one that has released them.
//! - *Only this log's own entries are added.* They must form a chain that ends at the base, and two logs that share a
//!   viewstamp are the same up to it. They are dropped if they were released while the shell read them.
//! - *They count as used room until they are released*, so the member cannot overfill its store.
//!
//! # Why others lose nothing by it
//!
//! A request that the skipped entries could answer is ignored until they are read, as if it had been lost, and its
//! sender repeats it. Any earlier answer would say that the entries are gone. A lagging member would then copy the
//! whole state, and a member with a damaged log could give up its store. If the read takes seconds, that member can
//! still do so, but only because a majority serves without it.

use crate::core::log::Log;
use crate::{Entry, Skipped, Viewstamp};

/// The skipped part of the log, from the start of the member until that part is released.
#[derive(Clone, Debug)]
pub(super) struct SkippedPart {
    /// The viewstamp before the part, until its entries are read.
    unread_after: Option<Viewstamp>,
    /// The last op of the part. The store can free its room only as a whole.
    last_op: u64,
    /// Room of the part that no entry in memory accounts for, in bytes.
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

    /// Adds what the shell has read to the log, as far back as it forms a chain. The rest counts as damaged, and keeps
    /// its room.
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
