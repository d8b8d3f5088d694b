//! The background scrub: reads durable data piece by piece and reports damage while other members
//! still have the data.
//!
//! It compares the medium with the frame checksums that the process remembers, and changes only
//! damaged copies of the superblock. Data that is not flushed and space that may be overwritten are
//! left out. Frames that are appended after the last entry was read belong to the next round. A
//! snapshot is read in chunks. If a new snapshot replaces it in the meantime, the scrub starts at
//! the beginning of the new one.

use std::ops::RangeInclusive;

use crate::core::control::Record;
use crate::core::flush_mark::FlushMarks;
use crate::core::repair::Damage;
use crate::core::scanner::Scanner;
use crate::core::snapshot;
use crate::medium::Medium;
use crate::{Error, Store};

/// Durable data that is damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Frames of the log. Pass these ops and all later ones to [`Store::repair`], or write a
    /// snapshot and release the ops.
    Log {
        /// The ops that depend on the damaged frames.
        ops: RangeInclusive<u64>,
    },
    /// The newest snapshot. Write the same or a later one. The new snapshot overwrites the damaged
    /// one if the older snapshot can serve until then.
    Snapshot {
        /// Op of the snapshot.
        op: u64,
    },
    /// A copy of one of the last two control records is damaged, or the newest flush mark is. The
    /// next flush writes a new record and a new mark.
    Control,
    /// A copy of the superblock. The scrub has already written it again.
    Superblock,
}

/// The result of one call of [`Store::scrub`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Bytes that were read.
    pub bytes: u64,
    /// Whether the round is complete. The next call begins a new one.
    pub is_round: bool,
    /// The damage that was found.
    pub findings: Vec<Finding>,
}

/// The position where the scrub continues.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scrubber {
    /// Position of the next frame. A position before the head means the head.
    position: u64,
    /// Next chunk of a snapshot. `None` while the log is read.
    chunk: Option<Chunk>,
    buffer: Vec<u8>,
}

/// A position in the newest snapshot.
#[derive(Clone, Copy, Debug, Default)]
struct Chunk {
    generation: u64,
    index: u64,
}

impl<M: Medium> Store<M> {
    /// Reads and verifies about this many bytes of the log, then of the newest snapshot, but at
    /// least one entry or chunk. At the end of a round it also verifies the control record and the
    /// superblock.
    ///
    /// # Errors
    /// The medium failed. Damage is not an error, but a [`Finding`].
    pub fn scrub(&mut self, budget_bytes: u64) -> Result<Scrubbed, Error> {
        self.check()?;
        let mut scrubbed = Scrubbed::default();
        let result = match self.scrubber.chunk {
            None => self.scrub_log(budget_bytes, &mut scrubbed),
            Some(chunk) => self.scrub_snapshot(chunk, budget_bytes, &mut scrubbed),
        };
        self.poison_on_io(result)?;
        if scrubbed.is_round {
            let result = self.scrub_fixed(&mut scrubbed);
            self.poison_on_io(result)?;
        }
        self.counters.scrubbed_bytes += scrubbed.bytes;
        self.counters.scrub_findings += scrubbed.findings.len() as u64;
        Ok(scrubbed)
    }

    fn scrub_log(&mut self, budget_bytes: u64, scrubbed: &mut Scrubbed) -> Result<(), Error> {
        let begin = self.scrubber.position.max(self.log.head().position);
        let reach = self.log.durable().min(begin.saturating_add(budget_bytes));
        let (salt, geometry) = (self.superblock.salt, self.superblock.geometry);
        let mut scanner = Scanner::new(&self.media.store, salt, geometry, &self.record, reach);
        while scrubbed.bytes < budget_bytes.max(1) {
            let Some(stretch) = self.log.stretch_at(self.scrubber.position) else {
                self.scrubber.position = 0;
                self.scrubber.chunk = Some(Chunk::default());
                return Ok(());
            };
            if !scanner.is_whole(stretch)? {
                let first_op = self.log.lowest_from(stretch.position) + 1;
                let last_op = self.last_op().max(first_op);
                scrubbed.findings.push(Finding::Log { ops: first_op..=last_op });
                // A repair replaces everything from the first damage on.
                let position = Some(stretch.position);
                if self.damage.is_none_or(|known| known.position > position) {
                    self.damage = Some(Damage { first_op, last_op, position });
                }
            }
            scrubbed.bytes += stretch.end - stretch.position;
            self.scrubber.position = stretch.end;
        }
        Ok(())
    }

    /// Only the newest snapshot is verified, because the other one may be overwritten at any time.
    fn scrub_snapshot(&mut self, chunk: Chunk, budget_bytes: u64, scrubbed: &mut Scrubbed) -> Result<(), Error> {
        let newest = self.newest().and_then(|area| Some((area, self.record.snapshots[area]?)));
        let Some((area, stored)) = newest else {
            self.end_round(scrubbed);
            return Ok(());
        };
        let mut index = if stored.generation == chunk.generation { chunk.index } else { 0 };
        while scrubbed.bytes < budget_bytes.max(1) {
            if index > snapshot::chunks(stored.bytes) {
                self.end_round(scrubbed);
                break;
            }
            let (salt, buffer) = (self.superblock.salt, &mut self.scrubber.buffer);
            let (bytes, is_whole) = snapshot::check(&self.media.areas[area], salt, &stored, index, buffer)?;
            scrubbed.bytes += bytes;
            if !is_whole {
                scrubbed.findings.push(Finding::Snapshot { op: stored.meta.op });
                self.fall_back_from(area);
                self.end_round(scrubbed);
                break;
            }
            index += 1;
            self.scrubber.chunk = Some(Chunk { generation: stored.generation, index });
        }
        Ok(())
    }

    /// Forgets the damaged snapshot if the older one can serve. Then the next snapshot overwrites
    /// the damaged one, and not the only whole one. If a snapshot is being written, nothing
    /// changes, because that snapshot already overwrites the older one.
    fn fall_back_from(&mut self, area: usize) {
        let other = self.record.snapshots[1 - area];
        if self.unfinished.is_none() && other.is_some_and(|other| other.meta.op >= self.log.head().op) {
            self.record.snapshots[area] = None;
            self.control_pending = true;
        }
    }

    fn end_round(&mut self, scrubbed: &mut Scrubbed) {
        self.scrubber.chunk = None;
        scrubbed.is_round = true;
    }

    fn scrub_fixed(&mut self, scrubbed: &mut Scrubbed) -> Result<(), Error> {
        // The previous record is verified too. If its slot became unreadable as a whole, the next
        // opening would fail.
        let (salt, newest) = (self.superblock.salt, self.record.sequence);
        let is_whole = |sequence| Record::is_whole(&self.media.store, self.superblock.geometry.layout, salt, sequence);
        // Without a mark, damage to the last frames would look like an incomplete tail.
        let mark = FlushMarks::read(&self.media.store, self.superblock.geometry.layout, salt)?
            .newest()
            .map(|mark| mark.sequence);
        let has_mark = mark.unwrap_or_default() == self.mark.sequence;
        if !has_mark || !is_whole(newest)? || !is_whole(newest.saturating_sub(1))? {
            scrubbed.findings.push(Finding::Control);
            self.control_pending = true;
        }
        if self.superblock.restore(&mut self.media.store)? {
            scrubbed.findings.push(Finding::Superblock);
        }
        Ok(())
    }
}
