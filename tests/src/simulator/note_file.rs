//! The `flushed` file next to a member's store. It is written from time to time, but never flushed.

use rsm::storage::FlushNote;

use super::member::Core;

#[derive(Debug, Default)]
pub(crate) struct NoteFile {
    /// What a starting process reads.
    pub(crate) content: Option<FlushNote>,
    /// The contents after the last power loss.
    durable: Option<FlushNote>,
    /// Earliest time of the next write, in µs.
    due_at: u64,
}

impl NoteFile {
    pub(crate) fn follow(&mut self, now: u64, replica: &Core) {
        if now >= self.due_at {
            self.content = FlushNote::of(replica).or(self.content);
            self.due_at = now + FlushNote::INTERVAL;
        }
    }

    pub(crate) fn lose_power(&mut self, survives: bool) {
        self.content = if survives { self.content } else { self.durable };
        self.durable = self.content;
    }
}
