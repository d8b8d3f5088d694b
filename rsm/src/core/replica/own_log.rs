//! A member's own log: its entries, and how far they are durable, verified and committed.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use super::rule;
use super::skipped::SkippedPart;
use crate::core::log::Log;
use crate::{Entry, RecordNumber, Skipped, Viewstamp};

/// The log, and how far it is durable, verified and committed. It can be read like a [`Log`], and
/// changed only by the methods here.
#[derive(Clone, Debug)]
pub(super) struct OwnLog {
    entries: Log,
    skipped: Option<SkippedPart>,
    /// The log is durable up to here.
    durable: Viewstamp,
    /// The mirror has a copy up to here. `None` if no mirror is needed (S14).
    mirrored: Option<Viewstamp>,
    /// Entries that are not durable yet, each with the number of its record.
    unflushed: VecDeque<(RecordNumber, Viewstamp)>,
    /// The log matches that of the current view's primary up to here.
    verified: Viewstamp,
    /// The log is known to be committed up to here.
    commit: Viewstamp,
}

impl Deref for OwnLog {
    type Target = Log;

    fn deref(&self) -> &Log {
        &self.entries
    }
}

impl OwnLog {
    /// The log at startup. Whatever the snapshot covers is committed, so it counts as verified.
    pub(super) fn new(entries: Log, skipped: Option<Skipped>, snapshot: Viewstamp) -> Self {
        OwnLog {
            durable: entries.last(),
            skipped: skipped.map(|skipped| SkippedPart::before(&entries, skipped)),
            entries,
            mirrored: None,
            unflushed: VecDeque::new(),
            verified: snapshot,
            commit: snapshot,
        }
    }

    /// Approximate space that the log takes up on the medium, in bytes. Unlike [`Log::bytes`], it includes skipped
    /// entries.
    pub(super) fn bytes(&self) -> usize {
        self.entries.bytes().saturating_add(self.skipped.as_ref().map_or(0, SkippedPart::bytes))
    }

    /// The viewstamp before the first entry that this member can supply to others, once it has read the skipped ones.
    pub(super) fn start(&self) -> Viewstamp {
        self.skipped.as_ref().and_then(SkippedPart::unread_after).unwrap_or(self.entries.base())
    }

    /// Whether the log reaches back to another member's viewstamp only if the unread entries are included.
    pub(super) fn needs_skipped_for(&self, theirs: Viewstamp) -> bool {
        let reaches = |start: Viewstamp| start.op <= theirs.op && start.view <= theirs.view;
        reaches(self.start()) && !reaches(self.entries.base())
    }

    pub(super) fn on_skipped_read(&mut self, entries: Vec<Entry>) {
        if let Some(skipped) = &mut self.skipped {
            skipped.add_to(&mut self.entries, entries);
        }
    }

    /// Whether the entry with this op can be rewritten from memory. The store cannot replace skipped entries, even
    /// after they have been read.
    pub(super) fn can_rewrite(&self, op: u64) -> bool {
        op > self.entries.base().op && self.skipped.as_ref().is_none_or(|skipped| op > skipped.last_op())
    }

    pub(super) fn has_skipped(&self) -> bool {
        self.skipped.is_some()
    }

    /// Whether releasing up to the newest snapshot, which ends at this op, would free space.
    pub(super) fn can_release(&self, covered_op: u64) -> bool {
        self.skipped.is_some() || self.entries.released_op() < covered_op
    }

    pub(super) fn durable(&self) -> Viewstamp {
        self.durable
    }

    pub(super) fn verified(&self) -> Viewstamp {
        self.verified
    }

    pub(super) fn commit(&self) -> Viewstamp {
        self.commit
    }

    /// The last viewstamp that this member may claim to hold (S14).
    pub(super) fn held(&self) -> Viewstamp {
        rule::held(&self.entries, self.durable, self.mirrored)
    }

    /// The last viewstamp that this member may acknowledge (S3).
    pub(super) fn acknowledgeable(&self) -> Viewstamp {
        rule::acknowledgeable(self.verified, self.held())
    }

    /// Whether the log is durable up to this viewstamp, and mirrored if it has a mirror.
    pub(super) fn is_safe(&self, upto: Viewstamp) -> bool {
        upto <= self.durable && self.mirrored.is_none_or(|mirrored| upto <= mirrored)
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.unflushed.is_empty()
    }

    /// Appends an entry. `number` is its record number.
    pub(super) fn append(&mut self, entry: Arc<Entry>, number: RecordNumber) {
        self.unflushed.push_back((number, entry.viewstamp));
        self.entries.append(entry);
    }

    /// Drops all entries above a viewstamp of the log.
    pub(super) fn truncate_after(&mut self, last: Viewstamp) {
        self.entries.truncate_after(last);
        self.unflushed.retain(|(_, viewstamp)| viewstamp.op <= last.op);
        self.durable = self.durable.min(last);
    }

    pub(super) fn on_durable(&mut self, number: RecordNumber) {
        while let Some((_, viewstamp)) = self.unflushed.pop_front_if(|(needed, _)| *needed <= number) {
            self.durable = viewstamp;
        }
    }

    pub(super) fn on_mirrored(&mut self, upto: Option<Viewstamp>) {
        self.mirrored = upto;
    }

    /// Starts a view. Only executed entries are known to be in its primary's log, so only they
    /// count as verified.
    pub(super) fn begin_view(&mut self, executed: Viewstamp) {
        self.verified = executed;
    }

    pub(super) fn verify(&mut self, upto: Viewstamp) {
        self.verified = self.verified.max(upto);
    }

    pub(super) fn commit_upto(&mut self, last: Viewstamp) {
        self.commit = self.commit.max(last);
    }

    /// Replaces the log up to `snapshot` with another member's snapshot, stored in the record with this number. Entries
    /// above it are kept only if the log holds the snapshot's last entry.
    pub(super) fn install(&mut self, snapshot: Viewstamp, number: RecordNumber) {
        self.skipped = None;
        if self.entries.contains(snapshot) {
            self.entries.drop_prefix(snapshot.op);
        } else {
            self.entries = Log::starting_after(snapshot);
            self.unflushed = VecDeque::from([(number, snapshot)]);
            self.durable = Viewstamp::default();
            self.verified = snapshot;
        }
        self.commit_upto(snapshot);
        self.verify(snapshot);
    }

    /// Marks the entries up to an op as not needed. Op 0 releases nothing.
    pub(super) fn release(&mut self, op: u64) {
        self.skipped.take_if(|skipped| op > 0 && op >= skipped.last_op());
        self.entries.release(op);
    }

    /// Frees released entries, see [`Log::drop_released`].
    pub(super) fn drop_released(&mut self, max_commands: usize) {
        self.entries.drop_released(max_commands);
    }

    /// Counts bytes of the medium that are unusable until the entries after them are released.
    pub(super) fn add_dead(&mut self, bytes: u64) {
        self.entries.add_dead(bytes);
    }

    /// Lowers the numbers of records that are not durable yet.
    #[cfg(any(test, feature = "model"))]
    pub(super) fn renumber(&mut self, by: RecordNumber) {
        for (number, _) in &mut self.unflushed {
            *number -= by;
        }
    }
}
