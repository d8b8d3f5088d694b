//! Reads a store's log and detects whether any durable frames are missing.
//!
//! The reader follows the chain of frames from the head until it finds no next frame. There are these possibilities for
//! that position:
//!
//! - Nothing was written there in this lap, so it is the end of the log: [`Outcome::Clean`].
//! - It has an incomplete tail that was never durable: [`Outcome::Torn`]. The tail is dropped.
//! - It has an incomplete tail with intact frames further on, or it is unreadable: [`Outcome::Uncertain`]. Either the
//!   medium wrote the frames out of order during an unfinished flush, or the flush succeeded and a frame was damaged
//!   later.
//! - It was durable: [`Outcome::Corrupt`].
//!
//! The control record, the flush proof and every intact header contain the durable end as of their creation. Each is
//! written after a successful flush, so it can be trusted.
//!
//! **After damage**, the reader resumes at the next intact frame. That frame records the view and number of the op
//! before it, so either no live op is missing or the missing ops are known. Damage that lost no op, such as damaged
//! padding or damaged frames whose ops had been dropped, is bridged. Damaged frames whose ops are covered by the
//! snapshot are left out, along with all earlier frames.
//!
//! A *bridge* is an entry in the control record that lets later openings jump over the damage. A *gap* is a damaged
//! range that may have contained frames.
//!
//! **A dropped tail cannot reappear.** Opening a store finishes by writing a control record with a new opening number
//! and the tail position. From that position onwards, only frames with the new number are valid.
//!
//! **Reach.** The flush proofs bound how far frames were written, so the reader looks no further for signs of damage.
//! It needs both proofs for this, because either one can be the durable one.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::core::control::{BRIDGES_MAX, Bridge, Head, Record};
use crate::core::flush_proof::FlushProofs;
use crate::core::frame::{Class, Header};
use crate::core::log_buffer::LogBuffer;
use crate::core::scanner::{Link, Scanner, TailEvidence};
use crate::medium::Medium;
use crate::{Error, Frame, Identity, SkippedFrames};

/// The condition of a store when it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The store is complete.
    Clean,
    /// An incomplete tail was dropped. It was never durable, so its ops were never acknowledged.
    Torn {
        /// Bytes from the end of the log to the last sign of the tail.
        dropped_bytes: u64,
    },
    /// An incomplete tail was dropped, but it may have been durable and damaged later. Before voting on ops past the
    /// end of the log, ask the other members for them.
    Uncertain {
        /// Bytes from the end of the log to the last sign of the tail.
        dropped_bytes: u64,
    },
    /// Durable ops are missing. Fetch the first missing op and all later ops from another member and pass them to
    /// [`crate::Store::repair`], or replace the log with a snapshot ([`crate::Store::install_snapshot`]). Until then,
    /// the log accepts no other changes, and reopening it reports the same outcome. If a truncation is missing, ops
    /// before the first range may be stale, so the repair compares views and rejects a log that does not match.
    Corrupt {
        /// Ranges of ops that may be missing, in order. [`StoreContents::frames`] holds the intact frames before,
        /// between and after them.
        ranges: Vec<RangeInclusive<u64>>,
    },
    /// The store was formatted but has never been written to.
    Fresh,
}

/// The position of a snapshot in the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// View of the op.
    pub view: u64,
    /// Last op that the snapshot contains.
    pub op: u64,
    /// A number for the caller's own use.
    pub tag: u64,
}

/// The contents of a store when it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreContents {
    /// Owner of the store.
    pub identity: Identity,
    /// Condition of the store.
    pub outcome: Outcome,
    /// The control blob, or `None` if it was never set.
    pub control: Option<Vec<u8>>,
    /// The newest intact snapshot.
    pub snapshot: Option<(SnapshotMeta, Vec<u8>)>,
    /// The first part of the log, if it was not read.
    pub skipped: Option<SkippedFrames>,
    /// The live frames of the rest of the log, in order and with truncations applied. Only the
    /// ranges of [`Outcome::Corrupt`] can be missing. The first frame may begin at or before the
    /// snapshot's op.
    pub frames: Vec<Frame>,
    /// Last op of the log, or the last one before the damage if ops are missing. 0 if the log has never contained an
    /// op.
    pub last_op: u64,
    /// Last op of the damaged frames that were left out because the snapshot covers their ops. The log starts after it.
    pub left_behind_op: Option<u64>,
    /// Whether a reboot destroys the store.
    pub volatile: bool,
    /// Time taken to open the store, excluding the wait for the lock.
    pub elapsed: Duration,
    /// Number of frames that were read, including those without live ops.
    pub scanned_frames: u64,
    /// Total size of those frames in bytes.
    pub scanned_bytes: u64,
}

pub(crate) struct Scan {
    pub(crate) log: LogBuffer,
    pub(crate) frames: Vec<Frame>,
    pub(crate) ending: LogEnd,
    pub(crate) scanned_frames: u64,
    pub(crate) scanned_bytes: u64,
    /// From this position to the tail, nothing proves that the frames are durable.
    pub(crate) proven_durable_position: u64,
    /// Bridges over damage that lost no op.
    pub(crate) bridges: Vec<Bridge>,
    /// Positions after the damage where the log can start while losing only ops that a snapshot covers. The first is
    /// the earliest one after the last gap, so it keeps the most frames, and the second is the latest one.
    pub(crate) resume_points: [Option<Head>; 2],
}

/// What follows the last frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogEnd {
    Clean,
    Torn(u64),
    Uncertain(u64),
    /// Ops that may be missing, and the log's last op as far as it is known.
    Corrupt(Vec<RangeInclusive<u64>>, u64),
}

/// A position up to which the log was durable, and its last op there.
#[derive(Clone, Copy, Debug)]
struct DurableEnd {
    position: u64,
    op: u64,
}

/// The state of the reader.
struct LogReader<'a, M> {
    scanner: Scanner<'a, M>,
    /// The log up to the first damage that lost an op.
    log: LogBuffer,
    opening: u32,
    frames: Vec<Frame>,
    bridges: Vec<Bridge>,
    scanned_frames: u64,
    scanned_bytes: u64,
    proven_durable_position: u64,
    /// See [`Scan`].
    resume_points: [Option<Head>; 2],
}

/// Reads a store's log. The log buffer must be empty, and positioned where reading starts.
pub(crate) fn scan<M: Medium>(
    medium: &M,
    salt: u64,
    log: LogBuffer,
    record: &Record,
    proofs: &FlushProofs,
) -> Result<Scan, Error> {
    // A proof from an earlier opening may describe a tail that was later dropped. In that case, the control record is
    // newer.
    let proof = proofs.newest().filter(|proof| proof.opening == record.opening).unwrap_or_default();
    let known = if record.durable_position >= proof.durable_position {
        DurableEnd { position: record.durable_position, op: record.durable_op }
    } else {
        DurableEnd { position: proof.durable_position, op: proof.durable_op }
    };
    let scanner = Scanner::new(medium, salt, log.geometry(), record, proofs.write_limit());
    let proven = known.position.max(log.tail());
    let frames = Vec::new();
    let bridges = Vec::new();
    let scanned_frames = 0;
    let scanned_bytes = 0;
    let resume = [None; 2];
    let reading = LogReader {
        scanner,
        log,
        opening: 0,
        frames,
        bridges,
        scanned_frames,
        scanned_bytes,
        proven_durable_position: proven,
        resume_points: resume,
    };
    reading.read(known, proofs.write_limit(), record)
}

impl<M: Medium> LogReader<'_, M> {
    /// Reads the whole log and classifies its end. `known` comes from the control record or a flush proof.
    fn read(mut self, known: DurableEnd, write_limit: u64, record: &Record) -> Result<Scan, Error> {
        loop {
            self.follow_chain()?;
            let tail = self.log.tail();
            let signs = self.scanner.find_tail_evidence(tail, write_limit)?;
            let durable = known.position.max(signs.durable_position).min(self.scanner.end());
            if durable <= tail {
                let ending = classify_end(tail, &signs, record.flushes_proofs);
                return Ok(self.into_scan(ending));
            }

            // The chain ends before the durable end, so the next frame is damaged.
            let has_room_for_bridge = record.bridges.len() + self.bridges.len() < BRIDGES_MAX;
            if let Some(link) = self.find_bridge_target(durable)?
                && has_room_for_bridge
            {
                self.proven_durable_position = self.proven_durable_position.max(durable);
                self.bridge_damage(link)?;
            } else {
                let next = self.scanner.next_intact_frame(tail, durable, self.opening)?;
                return self.read_beyond_damage(next, durable, known, &signs, record.snapshot_viewstamp().1);
            }
        }
    }

    /// Finds the first batch after the damage whose previous op is in the log. Everything between
    /// that op and the batch had been dropped when the batch was appended.
    fn find_bridge_target(&mut self, durable: u64) -> Result<Option<Link>, Error> {
        let mut at = self.log.tail();
        while let Some(link) = self.scanner.next_intact_frame(at, durable, self.opening)? {
            if self.preceding_op(link)?.is_some() {
                return Ok(Some(link));
            }
            at = link.position;
        }
        Ok(None)
    }

    /// Follows the chain until there is no next frame.
    fn follow_chain(&mut self) -> Result<(), Error> {
        loop {
            while let Some(bridge) = self.scanner.bridge_at(self.log.tail()) {
                self.jump(Link {
                    position: bridge.to,
                    previous_checksum: bridge.previous_checksum,
                    opening: self.opening,
                })?;
            }
            let link = Link {
                position: self.log.tail(),
                previous_checksum: self.log.previous_checksum(),
                opening: self.opening,
            };
            let Some((header, sum, body)) = self.scanner.next(link)? else { return Ok(()) };
            if !self.log.can_accept(&header) {
                return Ok(());
            }
            apply(&mut self.frames, &header, body);
            self.log.accept(&header, sum);
            self.note_accepted(&header);
        }
    }

    fn note_accepted(&mut self, header: &Header) {
        self.opening = header.opening;
        self.proven_durable_position = self.proven_durable_position.max(header.durable_position());
        self.scanned_frames += 1;
        self.scanned_bytes += header.length();
    }

    /// If the frame at `link` is a batch that follows an op in this log, returns that op. Its view must match the one
    /// recorded in the batch.
    fn preceding_op(&mut self, link: Link) -> Result<Option<u64>, Error> {
        let Some((header, _, _)) = self.scanner.next(link)? else { return Ok(None) };
        let before = (header.previous_view, header.first_op.saturating_sub(1));
        let is_here = header.class == Class::Batch && self.log.viewstamp_at(before.1) == Some(before);
        Ok(is_here.then_some(before.1))
    }

    /// Continues after damage that lost no op, and adds a bridge.
    fn bridge_damage(&mut self, link: Link) -> Result<(), Error> {
        self.bridges.push(Bridge {
            from: self.log.tail(),
            to: link.position,
            previous_checksum: link.previous_checksum,
        });
        self.jump(link)
    }

    /// Resumes after damage. The damaged frame may have been a truncation, in which case the first batch after it shows
    /// which ops were dropped. The bridge does not record them, so they are dropped again on every opening.
    fn jump(&mut self, link: Link) -> Result<(), Error> {
        if let Some(last_op) = self.preceding_op(link)? {
            drop_ops_after(&mut self.frames, last_op);
            self.log.drop_ops_after(last_op);
        }
        self.log.jump(link.position, link.previous_checksum);
        Ok(())
    }

    /// Keeps reading after damage that lost ops, and returns a scan that lists the missing ops. The log buffer keeps
    /// the frames before the damage, and its tail moves past everything that was durable.
    ///
    /// `next` is the first intact frame after the damage. `covered_op` is the last op of the newest snapshot.
    fn read_beyond_damage(
        mut self,
        mut next: Option<Link>,
        durable: u64,
        known: DurableEnd,
        signs: &TailEvidence,
        covered_op: u64,
    ) -> Result<Scan, Error> {
        let mut beyond = BeyondDamage {
            floor: self.log.floor(),
            last_op: self.log.last().1,
            is_after_gap: true,
            verified_op: 0,
            missing: Vec::new(),
        };

        // Further damage can split the rest of the log into several chains.
        let mut end = self.log.tail();
        while let Some(link) = next {
            let chain_end = self.follow_beyond_damage(link, &mut beyond, covered_op)?;
            beyond.is_after_gap |= chain_end < durable;
            end = chain_end.max(end);
            next = self.scanner.next_intact_frame(end, durable, self.opening)?;
        }

        // No batch follows the last gap to show which ops it contained.
        if beyond.is_after_gap {
            let op_at_durable_end = if known.position == durable { Some(known.op) } else { None };
            beyond.add_missing_tail_ops(op_at_durable_end, known.op.max(signs.last_op), &mut self.frames);
        }

        self.log.stop_at(end.max(durable));
        self.proven_durable_position = self.log.tail();
        let ending = LogEnd::Corrupt(beyond.missing_or_last(), beyond.last_op);
        Ok(self.into_scan(ending))
    }

    /// Reads one chain of intact frames after damage that lost ops, and returns the position where the chain ends.
    fn follow_beyond_damage(
        &mut self,
        mut link: Link,
        beyond: &mut BeyondDamage,
        covered_op: u64,
    ) -> Result<u64, Error> {
        while let Some((header, sum, body)) = self.scanner.next(link)? {
            let follows_gap = beyond.is_after_gap;
            let is_admitted = beyond.admit(&header, &mut self.frames);
            if !is_admitted {
                break;
            }

            // If the snapshot contains all ops before this batch, the log could begin here, without the damage.
            if header.class == Class::Batch && header.first_op - 1 <= covered_op {
                let op = header.first_op - 1;
                let view = header.previous_view;
                let head = Head { position: header.position, op, view, previous_checksum: header.previous_checksum };
                let [earliest, latest] = &mut self.resume_points;
                if follows_gap {
                    *earliest = Some(head);
                }
                *latest = Some(head);
            }

            apply(&mut self.frames, &header, body);
            link = Link { position: link.position + header.length(), previous_checksum: sum, opening: header.opening };
            self.opening = header.opening;
            self.scanned_frames += 1;
            self.scanned_bytes += header.length();
        }
        Ok(link.position)
    }

    fn into_scan(self, ending: LogEnd) -> Scan {
        let proven = self.proven_durable_position.min(self.log.tail());
        Scan {
            log: self.log,
            frames: self.frames,
            ending,
            scanned_frames: self.scanned_frames,
            scanned_bytes: self.scanned_bytes,
            proven_durable_position: proven,
            bridges: self.bridges,
            resume_points: self.resume_points,
        }
    }
}

/// The log after damage that lost ops, as far as it is known.
struct BeyondDamage {
    /// View and number of the op before the log.
    floor: (u64, u64),
    last_op: u64,
    /// Whether frames before the next one may be missing.
    is_after_gap: bool,
    /// Op before the first batch after the last gap. That batch records the op's view, but earlier ops may have been
    /// replaced by missing frames.
    verified_op: u64,
    missing: Vec<RangeInclusive<u64>>,
}

impl BeyondDamage {
    /// Updates the missing ops for the next intact frame, and removes from `frames` any ops that it shows were dropped.
    /// The caller then applies the frame. Returns false without changing anything if the frame cannot belong to this
    /// log.
    fn admit(&mut self, header: &Header, frames: &mut Vec<Frame>) -> bool {
        if header.class == Class::Padding {
            return true;
        }
        if !self.can_be_next(header) {
            return false;
        }

        // This is the op that a batch follows, or the last op that a truncation keeps.
        let previous_op = header.first_op - 1;
        let is_batch_after_gap = header.class == Class::Batch && self.is_after_gap;
        if previous_op > self.last_op {
            // The ops in between were in the gap.
            self.missing.push(self.last_op + 1..=previous_op);
        } else if is_batch_after_gap && view_at(frames, self.floor, previous_op) != Some(header.previous_view) {
            // The op we know under this number is stale, because missing frames dropped and replaced it. The floor (the
            // op before the log) cannot be dropped, so the op after it counts as missing instead.
            let outdated_op = previous_op.max(self.floor.1 + 1);
            self.drop_ops_after(outdated_op - 1, frames);
            self.missing.push(outdated_op..=outdated_op);
        } else {
            // If there are later ops, this frame or a truncation in the gap has dropped them.
            self.drop_ops_after(previous_op, frames);
        }

        // Only a batch closes a gap, because a truncation does not record the view of the last op that it keeps.
        if is_batch_after_gap {
            self.verified_op = previous_op;
            self.is_after_gap = false;
        } else if header.class == Class::Truncation && previous_op < self.verified_op {
            // The log ends at an op that missing frames may have replaced, so the next batch must verify it.
            self.is_after_gap = true;
        }
        self.last_op = header.last_op();
        true
    }

    /// Whether the op numbers of this batch or truncation are consistent with the frames read before it.
    fn can_be_next(&self, header: &Header) -> bool {
        if header.first_op <= self.floor.1 {
            return false;
        }
        // The frames in a gap may have appended or dropped any number of ops.
        if self.is_after_gap {
            return true;
        }
        let previous_op = header.first_op - 1;
        if header.class == Class::Batch { previous_op == self.last_op } else { previous_op <= self.last_op }
    }

    /// Drops every op after this one, from the frames and from the missing ops.
    fn drop_ops_after(&mut self, op: u64, frames: &mut Vec<Frame>) {
        drop_ops_after(frames, op);
        self.missing.retain(|range| *range.start() <= op);
        if let Some(last) = self.missing.last_mut() {
            *last = *last.start()..=op.min(*last.end());
        }
    }

    /// Adds the missing ops at the end of the log, where no intact frame is left. `at_end` is the last op at the
    /// durable end, if known. Otherwise, that op is at most `highest_op`.
    fn add_missing_tail_ops(&mut self, at_end: Option<u64>, highest_op: u64, frames: &mut Vec<Frame>) {
        let end = at_end.unwrap_or(highest_op);
        if end > self.last_op {
            self.missing.push(self.last_op + 1..=end);
            self.last_op = end;
            return;
        }
        // The missing frames dropped ops. The last remaining op may have been replaced.
        let op = at_end.unwrap_or(self.last_op).clamp(self.floor.1 + 1, self.last_op.max(self.floor.1 + 1));
        self.drop_ops_after(op - 1, frames);
        self.missing.push(op..=op);
        self.last_op = op;
    }

    /// The missing ops. If none is known to be missing, returns the last op: the frames do not form
    /// one log, so the caller must replace at least one op.
    fn missing_or_last(&mut self) -> Vec<RangeInclusive<u64>> {
        if self.missing.is_empty() {
            let op = self.last_op.max(self.floor.1 + 1);
            self.missing.push(op..=op);
        }
        std::mem::take(&mut self.missing)
    }
}

/// The view of an op that is in the frames, or is the op before the log. Returns `None` for any other op.
fn view_at(frames: &[Frame], floor: (u64, u64), op: u64) -> Option<u64> {
    for frame in frames.iter().rev() {
        if (frame.first_op..=frame.last_op()).contains(&op) {
            return Some(frame.view);
        }
    }
    let (floor_view, floor_op) = floor;
    if op == floor_op { Some(floor_view) } else { None }
}

/// Classifies the end of a log that contains every frame known to be durable. If flush proofs are flushed immediately,
/// a tail without a proof was never reported as durable, so it is never uncertain.
fn classify_end(tail: u64, signs: &TailEvidence, flushes_proofs: bool) -> LogEnd {
    match signs.end - tail {
        0 => LogEnd::Clean,
        dropped if signs.has_later_frames && !flushes_proofs => LogEnd::Uncertain(dropped),
        dropped => LogEnd::Torn(dropped),
    }
}

/// Applies one more frame to the live frames.
pub(crate) fn apply(frames: &mut Vec<Frame>, header: &Header, body: &[u8]) {
    match header.class {
        Class::Padding => {}
        Class::Batch => frames.push(Frame {
            kind: header.kind,
            view: header.view,
            first_op: header.first_op,
            count: header.count,
            previous: (header.previous_view, header.first_op - 1),
            body: body.to_vec(),
        }),
        Class::Truncation => drop_ops_after(frames, header.first_op - 1),
    }
}

/// Drops every op after this one.
pub(crate) fn drop_ops_after(frames: &mut Vec<Frame>, last_op: u64) {
    while frames.last().is_some_and(|frame| frame.first_op > last_op) {
        frames.pop();
    }
    if let Some(frame) = frames.last_mut()
        && frame.last_op() > last_op
    {
        frame.count = (last_op - frame.first_op + 1) as u32;
    }
}
