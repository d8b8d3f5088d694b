//! The expected contents of a store after each record, which are checked whenever a store is opened.
//!
//! Records become durable in the order in which they were requested. Opening a store must therefore yield the image
//! after some record, no earlier than the last one reported as durable.

use std::collections::VecDeque;
use std::sync::Arc;

use rsm::{Control, Entry, Record, SnapshotImage, StoredState, Viewstamp};

/// The expected contents of a store after some record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Image {
    pub(crate) control: Control,
    pub(crate) snapshot: Option<Arc<SnapshotImage>>,
    pub(crate) entries: VecDeque<Arc<Entry>>,
}

impl Image {
    /// Last viewstamp of the log, or of the snapshot if the log is empty.
    pub(crate) fn last(&self) -> Viewstamp {
        let snapshot = self.snapshot.as_ref().map(|image| image.viewstamp).unwrap_or_default();
        self.entries.back().map_or(snapshot, |entry| entry.viewstamp)
    }

    /// Viewstamp before the first entry of the log.
    pub(crate) fn start(&self) -> Viewstamp {
        self.entries.front().map_or(self.last(), |entry| entry.previous)
    }

    /// Whether the log contains an entry with this viewstamp.
    pub(crate) fn holds(&self, viewstamp: Viewstamp) -> bool {
        let at = self.entries.partition_point(|entry| entry.viewstamp.op < viewstamp.op);
        self.entries.get(at).is_some_and(|entry| entry.viewstamp == viewstamp)
    }

    /// Whether the log or the snapshot covers this viewstamp.
    pub(crate) fn covers(&self, viewstamp: Viewstamp) -> bool {
        self.holds(viewstamp) || self.snapshot.as_ref().is_some_and(|image| image.viewstamp.op >= viewstamp.op)
    }

    /// Number of the last decided view in the store.
    pub(crate) fn view(&self) -> u64 {
        self.control.config.as_ref().map_or(0, |config| config.last.number)
    }

    /// Applies a record as the log on a medium would.
    ///
    /// # Errors
    /// Fails if the record is inconsistent with the contents, which means that the core has lost track of its own
    /// store.
    pub(crate) fn apply(&mut self, record: &Record) -> Result<(), String> {
        match record {
            Record::Control(control) => self.control = control.clone(),
            Record::Append(entry) => self.append(entry)?,
            Record::TruncateAfter { op } => self.truncate_after(*op)?,
            Record::SnapshotPart { .. } => {} // has no effect until the snapshot is complete
            Record::Repair { .. } => {}       // stores existing entries again
            Record::Reserve { .. } => {}
            Record::Release { op } => self.release(*op)?,
            Record::Snapshot { image, release } => self.take_snapshot(image, *release)?,
            Record::Install { image, keep_suffix, control } => self.install(image, *keep_suffix, control)?,
        }
        Ok(())
    }

    fn append(&mut self, entry: &Arc<Entry>) -> Result<(), String> {
        if !entry.is_sound() || entry.previous != self.last() {
            let last = self.last();
            let now = entry.viewstamp;
            let previous = entry.previous;
            return Err(format!("append of {now} after {previous}, but the log ends at {last}"));
        }
        self.entries.push_back(Arc::clone(entry));
        Ok(())
    }

    fn truncate_after(&mut self, op: u64) -> Result<(), String> {
        while self.entries.back().is_some_and(|entry| entry.viewstamp.op > op) {
            self.entries.pop_back();
        }
        let floor = self.snapshot.as_ref().map_or(0, |image| image.viewstamp.op);
        if op < floor {
            return Err(format!("truncation after {op}, below the snapshot at {floor}"));
        }
        if self.last().op != op {
            return Err(format!(
                "truncation after {op} cuts an entry in two, or does nothing: {} is left",
                self.last()
            ));
        }
        Ok(())
    }

    fn take_snapshot(&mut self, image: &Arc<SnapshotImage>, release: u64) -> Result<(), String> {
        let before = self.snapshot.as_ref().map_or(0, |image| image.viewstamp.op);
        // The core may store the same snapshot again to replace a damaged copy. The log may already have released the
        // entry at which that snapshot ends.
        let is_again = self.snapshot.as_ref().is_some_and(|known| known.viewstamp == image.viewstamp);
        if !is_again && !self.holds(image.viewstamp) {
            return Err(format!("a snapshot at {}, which is not in the log", image.viewstamp));
        }
        if image.viewstamp.op < before || release > image.viewstamp.op {
            return Err(format!("a snapshot at {} after one at {before}, release {release}", image.viewstamp));
        }
        self.snapshot = Some(Arc::clone(image));
        self.release(release)
    }

    fn release(&mut self, op: u64) -> Result<(), String> {
        let covered = self.snapshot.as_ref().map_or(0, |image| image.viewstamp.op);
        if op > covered {
            return Err(format!("a release to {op}, and the snapshot ends at {covered}"));
        }
        while self.entries.front().is_some_and(|entry| entry.viewstamp.op <= op) {
            self.entries.pop_front();
        }
        Ok(())
    }

    fn install(&mut self, image: &Arc<SnapshotImage>, keep_suffix: bool, control: &Control) -> Result<(), String> {
        if keep_suffix && !self.holds(image.viewstamp) {
            return Err(format!("an installed snapshot at {} keeps a suffix that does not fit", image.viewstamp));
        }
        if !keep_suffix && self.holds(image.viewstamp) {
            return Err(format!("the log holds {}, and an installed snapshot there drops it", image.viewstamp));
        }
        let floor = if keep_suffix { image.viewstamp.op } else { u64::MAX };
        while self.entries.front().is_some_and(|entry| entry.viewstamp.op <= floor) {
            self.entries.pop_front();
        }
        self.snapshot = Some(Arc::clone(image));
        self.control = control.clone();
        Ok(())
    }

    /// Whether an opened store has these contents. Released entries may still be present. If the medium was `damaged`,
    /// the store may have fallen back to the previous snapshot, provided that the log continues from it. The log may
    /// then also be missing entries that the snapshot covers.
    pub(crate) fn matches_stored(&self, found: &StoredState, damaged: bool) -> bool {
        let snapshot_op = found.snapshot.as_ref().map_or(0, |image| image.viewstamp.op);
        let own_op = self.snapshot.as_ref().map_or(0, |image| image.viewstamp.op);
        let (released, left_behind) = self.difference(found);
        let is_covered = |entry: &Arc<Entry>| damaged && entry.viewstamp.op <= snapshot_op;
        if last_viewstamp(found) != self.last() || !self.entries.iter().take(left_behind).all(is_covered) {
            return false;
        }
        let same_snapshot = found.snapshot == self.snapshot || (damaged && snapshot_op < own_op);
        let goes_on = found.entries.first().is_none_or(|first| first.previous.op <= snapshot_op);
        let chained = found.entries.windows(2).all(|pair| pair[1].previous == pair[0].viewstamp);
        let own = self.entries.iter().skip(left_behind);
        let same = found.entries[released..].iter().zip(own).all(|(found, own)| *found == **own);
        found.control == self.control && same_snapshot && goes_on && chained && same
    }

    /// The number of released entries that were found, and the number missing from the start of the log. One of the two
    /// is zero.
    fn difference(&self, found: &StoredState) -> (usize, usize) {
        let found = found.entries.len();
        let own = self.entries.len();
        (found.saturating_sub(own), own.saturating_sub(found))
    }

    /// Updates the image to match the opened store, including released entries that are still present and possibly an
    /// older snapshot. Also returns those entries.
    pub(crate) fn aligned_with(mut self, found: &StoredState) -> (Image, Vec<Arc<Entry>>) {
        let (released, left_behind) = self.difference(found);
        self.entries.drain(..left_behind);
        let extra: Vec<Arc<Entry>> = found.entries[..released].iter().map(|entry| Arc::new(entry.clone())).collect();
        for entry in extra.iter().rev() {
            self.entries.push_front(Arc::clone(entry));
        }
        self.snapshot = found.snapshot.clone();
        (self, extra)
    }
}

/// The last viewstamp in an opened store.
pub(crate) fn last_viewstamp(found: &StoredState) -> Viewstamp {
    let snapshot = found.snapshot.as_ref().map(|image| image.viewstamp).unwrap_or_default();
    found.entries.last().map_or(snapshot, |entry| entry.viewstamp)
}
