//! The background scrub, which reads durable data incrementally so that damage is reported while other members still
//! have the data.
//!
//! A *round* checks the log, the newest snapshot, the control records, the newest flush proof and the superblock. Data
//! written during a round may be left for the next one, so that a round finishes however busy the store is.
//!
//! A round consists of steps. The store *plans* a step by copying the checksums that it expects. *Checking* the plan
//! reads the media but does not need the store, so another thread can do it while the store is being written to. The
//! store then *concludes* the step using the report. Only one step is in progress at a time.
//!
//! # Invariant
//!
//! A mismatch is a finding only if the store relied on those bytes both when it planned the step and when it concluded
//! it. The store never changes bytes that it relies on, and never returns to data that it has discarded, because log
//! positions, snapshot generations and sequence numbers do not repeat during a step. A read that races with a write
//! therefore cannot cause a finding.

use std::ops::RangeInclusive;

use crate::core::control::Record;
use crate::core::flush_proof::FlushProofs;
use crate::core::repair::Damage;
use crate::core::scanner::{Link, Scanner, Stretch};
use crate::core::snapshot::{self, StoredSnapshot};
use crate::core::superblock::Superblock;
use crate::medium::{Media, Medium};
use crate::{Error, Store};

/// Durable data that is damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Frames of the log. Pass these ops and all later ones to [`Store::repair`], or write a snapshot and release the
    /// ops. Frames that were skipped when the store was opened can only be released.
    Log {
        /// The ops that depend on the damaged frames.
        ops: RangeInclusive<u64>,
    },
    /// The newest snapshot. Write the same snapshot again, or a later one. The new snapshot overwrites the damaged one
    /// if the older snapshot is usable in the meantime.
    Snapshot {
        /// Op of the snapshot.
        op: u64,
    },
    /// A copy of one of the last two control records, or the newest flush proof. The next flush writes a new record and
    /// a new proof.
    Control,
    /// A copy of the superblock. The scrub has already rewritten it.
    Superblock,
}

impl Finding {
    /// Whether repairing this finding also repairs the other one, leaving nothing for a second repair to do.
    fn covers(&self, other: &Finding) -> bool {
        match (self, other) {
            (Finding::Log { ops }, Finding::Log { ops: others }) => ops.start() <= others.start(),
            (Finding::Control | Finding::Superblock, _) => self == other,
            _ => false,
        }
    }
}

/// The result of one call to [`Store::scrub`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Bytes that were read.
    pub bytes: u64,
    /// Whether the round is complete. The next call begins a new one.
    pub is_round_complete: bool,
    /// The damage that was found.
    pub findings: Vec<Finding>,
}

/// Where the scrub continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cursor {
    #[default]
    NewRound,
    /// At this frame among those skipped when the store was opened. They share one index entry, which can be far too
    /// long for one step.
    Skipped { link: Link },
    /// At the first frame from `position` on. `end` was the durable end of the log when the round began.
    Log { position: u64, end: u64 },
    /// At this part of the newest snapshot, see [`snapshot::check`].
    Snapshot { index: u64 },
}

/// What one step reads, and what it expects to find.
#[derive(Debug)]
pub(crate) struct Plan {
    superblock: Superblock,
    record: Record,
    proof_sequence: u64,
    work: Work,
}

#[derive(Debug)]
enum Work {
    /// The skipped frames from `from` on. `next` applies after the last of them, or after damage.
    Skipped {
        stretch: Stretch,
        from: Link,
        budget_bytes: u64,
        next: Cursor,
    },
    Log {
        stretches: Vec<Stretch>,
        next: Cursor,
    },
    /// The step that finishes the snapshot also checks the parts before the log buffer.
    Snapshot {
        index: u64,
        budget_bytes: u64,
    },
}

/// What one step has read. The store may have overwritten the data in the meantime, so a mismatch is not yet a finding.
#[derive(Debug, Default)]
pub struct ScrubReport {
    bytes: u64,
    mismatches: Vec<Mismatch>,
    next: Cursor,
}

#[cfg(test)]
impl ScrubReport {
    pub(crate) fn has_mismatches(&self) -> bool {
        !self.mismatches.is_empty()
    }
}

/// Data that was unreadable, or differed from the plan.
#[derive(Clone, Copy, Debug)]
enum Mismatch {
    Log { position: u64 },
    Snapshot { area: usize, stored: StoredSnapshot },
    Control { newest_sequence: u64 },
    FlushProof { sequence: u64 },
    Superblock { offset: u64 },
}

impl<M: Medium> Store<M> {
    /// Reads and verifies about this many bytes (but at least one entry or chunk), first from the log and then from the
    /// newest snapshot. At the end of a round, it also verifies the control record and the superblock. It uses
    /// [`Medium::read`], which reads files through the page cache.
    ///
    /// # Errors
    /// Fails if the medium fails. Damage is reported as a [`Finding`], not as an error.
    pub fn scrub(&mut self, budget_bytes: u64) -> Result<Scrubbed, Error> {
        self.check()?;
        let report = self.plan_scrub(budget_bytes).check(&self.media);
        self.conclude_scrub(report)
    }

    pub(crate) fn plan_scrub(&self, budget_bytes: u64) -> Plan {
        let budget_bytes = budget_bytes.max(1);
        let work = match self.scrub_cursor {
            Cursor::NewRound => self.plan_start(None, budget_bytes),
            Cursor::Skipped { link } => self.plan_start(Some(link), budget_bytes),
            Cursor::Log { position, end } => self.plan_log(position, end, budget_bytes),
            Cursor::Snapshot { index } => Work::Snapshot { index, budget_bytes },
        };
        Plan { superblock: self.superblock, record: self.record.clone(), proof_sequence: self.proof.sequence, work }
    }

    /// Plans a step at the start of the log. `paused_at` is where the last step stopped within the skipped frames.
    fn plan_start(&self, paused_at: Option<Link>, budget_bytes: u64) -> Work {
        let end = self.log.durable_position();
        match self.log.skipped_stretch() {
            Some(stretch) if paused_at.is_some() || stretch.end - stretch.position > budget_bytes => {
                let from = paused_at.unwrap_or(stretch.start());
                Work::Skipped { stretch, from, budget_bytes, next: Cursor::Log { position: stretch.end, end } }
            }
            _ => self.plan_log(0, end, budget_bytes),
        }
    }

    fn plan_log(&self, mut position: u64, end: u64, budget_bytes: u64) -> Work {
        let mut stretches = Vec::new();
        let mut bytes = 0;
        while bytes < budget_bytes {
            let Some(stretch) = self.log.stretch_at(position).filter(|stretch| stretch.position < end) else {
                return Work::Log { stretches, next: Cursor::Snapshot { index: 0 } };
            };
            bytes += stretch.end - stretch.position;
            position = stretch.end;
            stretches.push(stretch);
        }
        Work::Log { stretches, next: Cursor::Log { position, end } }
    }

    /// Concludes the most recently planned step, and returns its findings.
    ///
    /// # Errors
    /// Same as [`Store::scrub`].
    pub fn conclude_scrub(&mut self, report: Result<ScrubReport, Error>) -> Result<Scrubbed, Error> {
        self.check()?;
        let ScrubReport { bytes, mut mismatches, next } = self.poison_on_io(report)?;
        mismatches.retain(|&mismatch| self.still_relies_on(mismatch));

        let mut findings = Vec::new();
        for mismatch in mismatches {
            let finding = self.begin_repair(mismatch);
            findings.push(self.poison_on_io(finding)?);
        }
        findings.dedup_by(|later, earlier| earlier.covers(later));

        self.scrub_cursor = next;
        self.counters.scrubbed_bytes += bytes;
        self.counters.scrub_findings += findings.len() as u64;
        Ok(Scrubbed { bytes, is_round_complete: next == Cursor::NewRound, findings })
    }

    fn still_relies_on(&self, mismatch: Mismatch) -> bool {
        match mismatch {
            Mismatch::Log { position } => self.log.has_stretch_at(position),
            Mismatch::Snapshot { area, stored } => newest_snapshot(&self.record) == Some((area, stored)),
            Mismatch::Control { newest_sequence } => self.record.sequence == newest_sequence,
            Mismatch::FlushProof { sequence } => self.proof.sequence == sequence,
            Mismatch::Superblock { .. } => true,
        }
    }

    /// Does the store's share of the repair. The finding tells the caller what is left to do.
    fn begin_repair(&mut self, mismatch: Mismatch) -> Result<Finding, Error> {
        match mismatch {
            Mismatch::Log { position } => {
                let first_op = self.log.last_op_unaffected_from(position) + 1;
                let last_op = self.last_op().max(first_op);
                // A repair replaces everything from the first damage onwards.
                let position = Some(position);
                if self.damage.is_none_or(|known| known.position > position) {
                    self.damage = Some(Damage { first_op, last_op, position });
                }
                Ok(Finding::Log { ops: first_op..=last_op })
            }
            Mismatch::Snapshot { area, stored } => {
                self.fall_back_from(area);
                Ok(Finding::Snapshot { op: stored.meta.op })
            }
            Mismatch::Control { .. } | Mismatch::FlushProof { .. } => {
                self.control_pending = true;
                Ok(Finding::Control)
            }
            Mismatch::Superblock { offset } => {
                self.superblock.write_copy(&mut self.media.store, offset)?;
                // In an idle store, no other flush would get the copy onto the device.
                self.media.store.flush().map_err(Error::io("flushing the superblock"))?;
                Ok(Finding::Superblock)
            }
        }
    }

    /// Discards the damaged snapshot if the older one is usable, so that the next snapshot overwrites the damaged one
    /// rather than the only intact one. Does nothing while a snapshot is being written, because that one is already
    /// overwriting the older one.
    fn fall_back_from(&mut self, area: usize) {
        let other = self.record.snapshots[1 - area];
        if self.unfinished_snapshot.is_none() && other.is_some_and(|other| other.meta.op >= self.log.head().op) {
            self.record.snapshots[area] = None;
            self.control_pending = true;
        }
    }
}

impl Plan {
    /// Reads the planned data from the store's media, and compares it with what the store expects.
    pub(crate) fn check(&self, media: &Media<impl Medium>) -> Result<ScrubReport, Error> {
        let mut report = ScrubReport::default();
        report.next = match &self.work {
            Work::Skipped { stretch, from, budget_bytes, next } => {
                let paused_at = self.check_skipped(&media.store, *stretch, *from, *budget_bytes, &mut report)?;
                paused_at.map_or(*next, |link| Cursor::Skipped { link })
            }
            Work::Log { stretches, next } => {
                self.check_log(&media.store, stretches, &mut report)?;
                *next
            }
            Work::Snapshot { index, budget_bytes } => self.check_snapshot(media, *index, *budget_bytes, &mut report)?,
        };
        if report.next == Cursor::NewRound {
            self.check_fixed_parts(&media.store, &mut report)?;
        }
        Ok(report)
    }

    /// Checks some of the skipped frames. Returns where to continue, unless it reached their end or found damage.
    fn check_skipped(
        &self,
        medium: &impl Medium,
        stretch: Stretch,
        from: Link,
        budget_bytes: u64,
        report: &mut ScrubReport,
    ) -> Result<Option<Link>, Error> {
        let until = from.position.saturating_add(budget_bytes).min(stretch.end);
        let mut scanner = Scanner::new(medium, self.superblock.salt, self.superblock.geometry, &self.record, until);
        let reached = scanner.follow(from, until)?;
        report.bytes += reached.map_or(until, |link| link.position) - from.position;
        match reached {
            Some(link) if link.position < stretch.end => return Ok(Some(link)),
            Some(link) if stretch.ends_at(link) => {}
            _ => report.mismatches.push(Mismatch::Log { position: stretch.position }),
        }
        Ok(None)
    }

    fn check_log(&self, medium: &impl Medium, stretches: &[Stretch], report: &mut ScrubReport) -> Result<(), Error> {
        let write_limit = stretches.last().map_or(0, |last| last.end);
        let mut scanner =
            Scanner::new(medium, self.superblock.salt, self.superblock.geometry, &self.record, write_limit);
        for &stretch in stretches {
            let reached = scanner.follow(stretch.start(), stretch.end)?;
            if !reached.is_some_and(|link| stretch.ends_at(link)) {
                report.mismatches.push(Mismatch::Log { position: stretch.position });
            }
            report.bytes += stretch.end - stretch.position;
        }
        Ok(())
    }

    /// Only the newest snapshot is verified, because the other one may be overwritten at any time.
    fn check_snapshot(
        &self,
        media: &Media<impl Medium>,
        mut index: u64,
        budget_bytes: u64,
        report: &mut ScrubReport,
    ) -> Result<Cursor, Error> {
        let Some((area, stored)) = newest_snapshot(&self.record) else { return Ok(Cursor::NewRound) };
        let mut buffer = Vec::new();
        while report.bytes < budget_bytes {
            if index > snapshot::chunk_count(stored.bytes) {
                return Ok(Cursor::NewRound);
            }
            let (bytes, is_whole) =
                snapshot::check(&media.areas[area], self.superblock.salt, &stored, index, &mut buffer)?;
            report.bytes += bytes;
            if !is_whole {
                report.mismatches.push(Mismatch::Snapshot { area, stored });
                return Ok(Cursor::NewRound);
            }
            index += 1;
        }
        Ok(Cursor::Snapshot { index })
    }

    fn check_fixed_parts(&self, medium: &impl Medium, report: &mut ScrubReport) -> Result<(), Error> {
        let layout = self.superblock.geometry.layout;
        let salt = self.superblock.salt;

        // Without a flush proof, damage to the last frames would look like an incomplete tail.
        let proof = FlushProofs::read(medium, layout, salt)?.newest().unwrap_or_default();
        if proof.sequence != self.proof_sequence {
            report.mismatches.push(Mismatch::FlushProof { sequence: self.proof_sequence });
        }

        // Verify the previous record too, because the store could not be reopened if its entire slot became unreadable.
        let newest_sequence = self.record.sequence;
        for sequence in [newest_sequence, newest_sequence.saturating_sub(1)] {
            if !Record::are_both_copies_intact(medium, layout, salt, sequence)? {
                report.mismatches.push(Mismatch::Control { newest_sequence });
            }
        }

        for offset in layout.superblocks {
            if !self.superblock.has_copy_at(medium, offset)? {
                report.mismatches.push(Mismatch::Superblock { offset });
            }
        }
        Ok(())
    }
}

/// The newest snapshot, and the index of its area.
fn newest_snapshot(record: &Record) -> Option<(usize, StoredSnapshot)> {
    let area = record.newest_snapshot()?;
    Some((area, record.snapshots[area]?))
}
