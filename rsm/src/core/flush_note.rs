//! Evidence, kept outside the store, of how far its log was flushed.
//!
//! Without its flush proof, a damaged log tail looks like a write that was interrupted by a crash. **A member whose
//! note shows that this incarnation had flushed more counts as damaged** (S10).
//!
//! A crash alone never causes that. The note records an entry only after it is flushed, and a member drops an entry
//! only in a later view than the entry's, which it enters durably first (S2). By then the note is not needed, because
//! that view's control record proves the earlier flushes. Older notes therefore stay true, and a note needs no flush.
//!
//! A commit does not count as such evidence, because two backups can commit an entry before the primary has flushed it.

use serde::{Deserialize, Serialize};

use crate::{Incarnation, Micros, Replica, StateMachine, StoredState, Viewstamp};

/// An entry that an incarnation has flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushNote {
    incarnation: Incarnation,
    /// The durable end of the log at the time of the note.
    pub entry: Viewstamp,
}

impl FlushNote {
    /// Minimum interval between writes of the note, in µs.
    pub const INTERVAL: Micros = 100_000;

    /// The current note, or `None` if no entry is durable.
    pub fn of(replica: &Replica<impl StateMachine>) -> Option<FlushNote> {
        let incarnation = replica.identity().incarnation;
        let entry = replica.stored();
        (entry.op > 0).then_some(FlushNote { incarnation, entry })
    }

    /// The first and last flushed op that are missing from the end of this store's log.
    pub(crate) fn lost_ops(self, stored: &StoredState) -> Option<(u64, u64)> {
        let view = stored.control.config.as_ref().map_or(0, |config| config.last.number);
        let snapshot = stored.snapshot.as_ref().map(|image| image.viewstamp);
        let last = stored.entries.last().map(|entry| entry.viewstamp).max(snapshot).unwrap_or_default();
        let applies = self.incarnation == stored.identity.incarnation && view <= self.entry.view;
        // If a truncation was lost too, the log can extend beyond the noted op.
        let ops = (last.op.saturating_add(1).min(self.entry.op), last.op.max(self.entry.op));
        (applies && last < self.entry).then_some(ops)
    }
}
