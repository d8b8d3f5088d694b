//! The in-memory log: the entries after some viewstamp, in order.
//!
//! An entry is appended only if its `previous` is the log's last viewstamp, so two logs that share a viewstamp are
//! identical up to it (see [`Entry`]). The *base* is the viewstamp before the first entry. Everything up to the base is
//! committed and covered by a snapshot.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use crate::core::limits::WINDOW_ENTRIES;
use crate::{Entry, Viewstamp};

/// The entries after the base.
#[derive(Clone, Default)]
pub(crate) struct Log {
    base: Viewstamp,
    entries: VecDeque<StoredEntry>,
    /// Total size of all entries that were added before the first one in `entries`, in bytes.
    start_bytes: u64,
    /// Total size of all entries that were ever added, in bytes.
    end_bytes: u64,
    /// Entries up to this op are not needed. They are freed in small steps.
    released_op: u64,
}

/// An entry, and the cumulative size in bytes of all entries added up to and including it.
#[derive(Clone)]
struct StoredEntry {
    entry: Arc<Entry>,
    end_bytes: u64,
}

impl Log {
    /// An empty log after this viewstamp.
    pub(crate) fn starting_after(base: Viewstamp) -> Self {
        Log { base, ..Log::default() }
    }

    /// The viewstamp before the first entry.
    pub(crate) fn base(&self) -> Viewstamp {
        self.base
    }

    /// The last viewstamp, or the base if there are no entries.
    pub(crate) fn last(&self) -> Viewstamp {
        self.entries.back().map_or(self.base, |held| held.entry.viewstamp)
    }

    /// Approximate space that the log takes up on the medium, in bytes. It includes truncated entries, because their
    /// space is freed only when the entries before them are released.
    pub(crate) fn bytes(&self) -> usize {
        usize::try_from(self.end_bytes - self.start_bytes).unwrap_or(usize::MAX)
    }

    /// Counts bytes of the medium that cannot be used until the entries after them are released.
    pub(crate) fn add_dead(&mut self, bytes: u64) {
        self.end_bytes += bytes;
    }

    /// The number of entries up to an op.
    fn count_to(&self, op: u64) -> usize {
        let is_counted = |held: &StoredEntry| held.entry.viewstamp.op <= op;
        // Nearly all searches end at one of the last entries.
        match self.entries.iter().rev().take(WINDOW_ENTRIES + 1).position(is_counted) {
            Some(later) => self.entries.len() - later,
            None => self.entries.partition_point(is_counted),
        }
    }

    /// The size of the entries after one op up to another, in bytes.
    pub(crate) fn bytes_between(&self, after: u64, upto: u64) -> u64 {
        let end = |count: usize| count.checked_sub(1).map_or(self.start_bytes, |last| self.entries[last].end_bytes);
        end(self.count_to(upto)).saturating_sub(end(self.count_to(after)))
    }

    /// Whether the log holds this viewstamp. The base counts.
    pub(crate) fn contains(&self, viewstamp: Viewstamp) -> bool {
        let last = self.count_to(viewstamp.op).checked_sub(1);
        viewstamp == last.map_or(self.base, |at| self.entries[at].entry.viewstamp)
    }

    /// The highest viewstamp of the log whose view and op are not above the given ones. `None` if
    /// even the base is above them.
    pub(crate) fn floor(&self, viewstamp: Viewstamp) -> Option<Viewstamp> {
        let not_above = self.entries.partition_point(|StoredEntry { entry, .. }| {
            entry.viewstamp.op <= viewstamp.op && entry.viewstamp.view <= viewstamp.view
        });
        match not_above {
            0 => (self.base.op <= viewstamp.op && self.base.view <= viewstamp.view).then_some(self.base),
            count => Some(self.entries[count - 1].entry.viewstamp),
        }
    }

    /// The entry that follows a viewstamp of the log.
    pub(crate) fn next(&self, viewstamp: Viewstamp) -> Option<&Arc<Entry>> {
        self.entries.get(self.count_to(viewstamp.op)).map(|held| &held.entry)
    }

    /// The entries after a viewstamp of the log, up to `max_bytes`, but at least one if there is
    /// any.
    pub(crate) fn after(&self, viewstamp: Viewstamp, max_bytes: usize) -> Vec<Arc<Entry>> {
        let mut bytes = 0;
        let mut found = Vec::new();
        for StoredEntry { entry, .. } in self.entries.range(self.count_to(viewstamp.op)..) {
            bytes += entry.size_bytes();
            if bytes > max_bytes && !found.is_empty() {
                break;
            }
            found.push(Arc::clone(entry));
        }
        found
    }

    /// The entry that contains an op, and all entries after it.
    pub(crate) fn from(&self, op: u64) -> Vec<Arc<Entry>> {
        let before = self.count_to(op.saturating_sub(1));
        self.entries.range(before..).map(|held| Arc::clone(&held.entry)).collect()
    }

    /// The number of entries after an op.
    pub(crate) fn count_after(&self, op: u64) -> usize {
        self.entries.len() - self.count_to(op)
    }

    /// Appends an entry.
    pub(crate) fn append(&mut self, entry: Arc<Entry>) {
        assert_eq!(entry.previous, self.last(), "a log has no gaps");
        self.end_bytes += entry.size_bytes() as u64;
        self.entries.push_back(StoredEntry { entry, end_bytes: self.end_bytes });
    }

    /// Adds entries before the first one. The last of them must end at the base.
    pub(crate) fn prepend(&mut self, entries: Vec<Entry>) {
        // Sizes are cumulative, so all later ones grow.
        let added_bytes: u64 = entries.iter().map(|entry| entry.size_bytes() as u64).sum();
        for held in &mut self.entries {
            held.end_bytes += added_bytes;
        }
        self.end_bytes += added_bytes;

        let mut end = self.start_bytes + added_bytes;
        for entry in entries.into_iter().rev() {
            assert_eq!(entry.viewstamp, self.base, "a log has no gaps");
            self.base = entry.previous;
            let size_bytes = entry.size_bytes() as u64;
            self.entries.push_front(StoredEntry { entry: Arc::new(entry), end_bytes: end });
            end -= size_bytes;
        }
    }

    /// Removes all entries above a viewstamp of the log.
    pub(crate) fn truncate_after(&mut self, viewstamp: Viewstamp) {
        assert!(self.contains(viewstamp), "a log is truncated between two entries");
        self.entries.truncate(self.count_to(viewstamp.op));
    }

    /// Marks the entries up to this op as not needed, because a snapshot covers them.
    pub(crate) fn release(&mut self, op: u64) {
        self.released_op = self.released_op.max(op);
    }

    /// The last op that is released.
    pub(crate) fn released_op(&self) -> u64 {
        self.released_op.max(self.base.op)
    }

    /// Frees released entries until `max_commands` commands are freed or none is left. The last
    /// entry may exceed the limit.
    pub(crate) fn drop_released(&mut self, max_commands: usize) {
        let mut commands = 0;
        while commands < max_commands
            && let Some(held) = self.entries.pop_front_if(|held| held.entry.viewstamp.op <= self.released_op)
        {
            self.base = held.entry.viewstamp;
            self.start_bytes = held.end_bytes;
            commands += held.entry.op_count();
        }
    }

    /// Frees the entries up to an op immediately.
    pub(crate) fn drop_prefix(&mut self, op: u64) {
        self.release(op);
        self.drop_released(usize::MAX);
    }

    /// All viewstamps, ascending.
    pub(crate) fn viewstamps(&self) -> impl Iterator<Item = Viewstamp> {
        self.entries.iter().map(|held| held.entry.viewstamp)
    }
}

impl fmt::Debug for Log {
    /// Prints the entries, without the sizes of earlier ones.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries: Vec<_> = self.entries.iter().map(|held| &held.entry).collect();
        f.debug_struct("Log").field("base", &self.base).field("entries", &entries).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Payload;

    fn log(viewstamps: &[(u64, u64)]) -> Log {
        let mut log = Log::default();
        for (view, op) in viewstamps {
            let previous = log.last();
            let commands = vec![vec![]; (op - previous.op) as usize];
            let viewstamp = Viewstamp { view: *view, op: *op };
            log.append(Arc::new(Entry { viewstamp, previous, payload: Payload::Batch(commands) }));
        }
        log
    }

    fn at(view: u64, op: u64) -> Viewstamp {
        Viewstamp { view, op }
    }

    #[test]
    fn floor_is_the_last_viewstamp_where_two_logs_may_agree() {
        let mine = log(&[(1, 3), (1, 5), (2, 6), (4, 9)]);
        assert_eq!(mine.floor(at(4, 9)), Some(at(4, 9)));
        assert_eq!(mine.floor(at(3, 12)), Some(at(2, 6)), "entries after view 3 cannot be shared");
        assert_eq!(mine.floor(at(4, 8)), Some(at(2, 6)));
        assert_eq!(mine.floor(at(1, 2)), Some(at(0, 0)));
    }

    #[test]
    fn dropping_a_prefix_moves_the_base() {
        let mut mine = log(&[(1, 3), (1, 5), (2, 6)]);
        mine.drop_prefix(5);
        assert_eq!((mine.base(), mine.last()), (at(1, 5), at(2, 6)));
        assert!(mine.contains(at(1, 5)) && !mine.contains(at(1, 3)));
        assert_eq!(mine.floor(at(1, 4)), None, "below the base only a snapshot helps");
        mine.truncate_after(at(1, 5));
        assert_eq!(mine.last(), at(1, 5));
    }

    #[test]
    fn truncated_entries_take_up_space_until_later_entries_are_dropped() {
        let mut mine = log(&[(1, 3), (1, 5), (2, 6)]);
        let whole = mine.bytes();
        mine.truncate_after(at(1, 3));
        assert_eq!(mine.bytes(), whole);
        let entry = Entry { viewstamp: at(3, 4), previous: at(1, 3), payload: Payload::Barrier };
        mine.append(Arc::new(entry.clone()));
        assert_eq!(mine.bytes(), whole + entry.size_bytes());
        mine.drop_prefix(4);
        assert_eq!(mine.bytes(), 0);
    }

    #[test]
    fn released_entries_are_freed_in_small_steps() {
        let mut mine = log(&[(1, 3), (1, 5), (2, 6), (2, 9)]);
        let whole = mine.bytes() as u64;
        assert_eq!(mine.bytes_between(0, 9), whole);
        assert_eq!(mine.bytes_between(3, 6) + mine.bytes_between(0, 3) + mine.bytes_between(6, 9), whole);
        mine.release(6);
        mine.drop_released(1);
        assert_eq!(mine.base(), at(1, 3));
        mine.drop_released(3);
        assert_eq!((mine.base(), mine.bytes() as u64), (at(2, 6), mine.bytes_between(6, 9)));
        mine.drop_released(100);
        assert_eq!(mine.base(), at(2, 6), "unreleased entries stay");
    }

    #[test]
    fn dead_bytes_count_until_later_entries_are_dropped() {
        let mut mine = log(&[(1, 3), (1, 5)]);
        let before = mine.bytes();
        mine.add_dead(1000);
        let entry = Entry { viewstamp: at(2, 6), previous: at(1, 5), payload: Payload::Barrier };
        mine.append(Arc::new(entry.clone()));
        assert_eq!(mine.bytes(), before + 1000 + entry.size_bytes());
        mine.drop_prefix(5);
        assert_eq!(mine.bytes(), 1000 + entry.size_bytes());
        mine.drop_prefix(6);
        assert_eq!(mine.bytes(), 0);
    }

    #[test]
    fn prepended_entries_count_as_if_they_had_been_appended_first() {
        let whole = log(&[(1, 3), (1, 5), (2, 6), (2, 9)]);
        let mut mine = Log::starting_after(at(1, 5));
        for entry in whole.from(6) {
            mine.append(entry);
        }
        mine.prepend(whole.from(1).into_iter().take(2).map(Arc::unwrap_or_clone).collect());
        assert_eq!((mine.base(), mine.bytes()), (whole.base(), whole.bytes()));
        for op in [0, 3, 5, 6] {
            assert_eq!(mine.bytes_between(op, 9), whole.bytes_between(op, 9));
        }
    }

    #[test]
    fn a_message_has_at_least_one_entry() {
        let mine = log(&[(1, 1), (1, 2), (1, 3)]);
        assert_eq!(mine.after(at(1, 1), 1).len(), 1);
        assert_eq!(mine.after(at(0, 0), usize::MAX).len(), 3);
        assert_eq!(mine.count_after(1), 2);
    }

    #[test]
    #[should_panic(expected = "no gaps")]
    fn a_gap_is_never_appended() {
        let mut mine = log(&[(1, 1)]);
        let entry = Entry { viewstamp: at(1, 4), previous: at(1, 3), payload: Payload::Batch(vec![vec![]]) };
        mine.append(Arc::new(entry));
    }
}
