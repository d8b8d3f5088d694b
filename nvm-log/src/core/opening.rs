//! Opens a store, reading its contents and making them durable before reporting them.
//!
//! Reported contents must survive the next crash, so everything that was read and is not provably durable is rewritten
//! and flushed. A control record with the next opening number is then written and flushed, and only after that can new
//! frames be written.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::core::control::{Head, Record};
use crate::core::flush_proof::FlushProofs;
use crate::core::layout::Layout;
use crate::core::log_buffer::LogBuffer;
use crate::core::log_reader::{self, LogEnd, Outcome, Scan, SnapshotMeta, StoreContents};
use crate::core::repair::Damage;
use crate::core::scanner;
use crate::core::snapshot;
use crate::core::superblock::Superblock;
use crate::medium::{Media, Medium};
use crate::{Error, FlushProofMode, Options, Part, SkippedFrames, Store};

impl<M: Medium> Store<M> {
    /// Opens the store on these media and reads its contents. Everything that it returns is
    /// durable.
    ///
    /// # Errors
    /// Fails if the store is damaged beyond use, has a different format, or cannot be read.
    pub fn open_on(mut media: Media<M>, options: &Options) -> Result<(Store<M>, StoreContents), Error> {
        let started_ns = media.store.clock_ns();
        let superblock = Superblock::read(&mut media.store)?;
        let geometry = superblock.geometry;
        let salt = superblock.salt;
        superblock.check_boot(media.store.boot_id())?;
        let page_bytes = media.store.page_bytes();
        if geometry.layout.end < Layout::for_pages(page_bytes).end {
            tracing::warn!(
                page_bytes,
                "the data directory is less protected against disk damage, because it was formatted for 4 KiB pages \
                 and this host uses larger ones; to fix this, recreate the member with an empty data directory"
            );
        }

        let mut record = Record::read(&media.store, geometry.layout, salt)?;
        let proofs = FlushProofs::read(&media.store, geometry.layout, salt)?;
        let proof = proofs.newest().unwrap_or_default();
        // The proof shows that a later record was durable. Using an older one could revive a superseded promise.
        if proof.control_sequence > record.sequence {
            return Err(Error::Damaged { part: Part::Control, detail: "the newest record is missing" });
        }
        // The record may not be durable yet, but it must be before the next record overwrites the other slot. Rewriting
        // it also makes up for an earlier failed flush (see `rewrite_range`).
        record.write(&mut media.store, geometry.layout, salt, &mut Vec::new())?;

        let snapshot = read_snapshot(&media, salt, &mut record)?;
        let (scan, mut skipped) = match scan_from_index(&media.store, &superblock, &record, &proofs, options)? {
            Some((scan, end)) => (scan, Some(SkippedFrames { superblock, record: record.clone(), end })),
            None => (scan_from_head(&media.store, &superblock, &record, &proofs)?, None),
        };
        let Scan {
            log,
            mut frames,
            ending,
            scanned_frames,
            scanned_bytes,
            proven_durable_position: proven,
            bridges,
            ..
        } = scan;
        let left_behind_op = (log.head() != record.head).then_some(log.head().op);
        let was_fresh = is_fresh(&record, &log, &ending);
        scanner::rewrite_range(&mut media.store, geometry, proven, log.tail())?;
        media.store.flush().map_err(Error::io("flushing the log"))?;

        let outcome = outcome(&ending, record.lost_ops, was_fresh);
        let damage = Damage::found(&ending);
        record.bridges.extend(bridges);
        let store = Store::new(media, superblock, record, log);
        let mut store = Store { control_pending: true, proof, write_limit: 0, damage, ..store };
        // A log that ends before the snapshot contains no op that is still needed, so it resumes after the snapshot's
        // op.
        if let Some((meta, _)) = &snapshot
            && store.damage.is_none()
            && meta.op > store.log.last().1
        {
            store.log.drop_all(meta.view, meta.op);
            frames.clear();
            skipped = None;
        }
        store.begin_opening(options)?;

        let elapsed_ns = store.media.store.clock_ns().saturating_sub(started_ns);
        let contents = StoreContents {
            identity: store.identity(),
            outcome,
            control: store.record.blob.clone(),
            snapshot,
            skipped,
            frames,
            last_op: store.last_op(),
            left_behind_op,
            volatile: store.is_volatile(),
            elapsed: Duration::from_nanos(elapsed_ns),
            scanned_frames,
            scanned_bytes,
        };
        Ok((store, contents))
    }

    /// Makes a new opening number durable, before the first frame with that number is written.
    fn begin_opening(&mut self, options: &Options) -> Result<(), Error> {
        let detail = "the log has been opened more times than its format can count";
        self.record.opening =
            self.record.opening.checked_add(1).ok_or(Error::Damaged { part: Part::Control, detail })?;
        self.record.opening_position = self.log.tail();
        self.record.boot_id = self.media.store.boot_id();
        self.record.flushes_proofs = options.witness == FlushProofMode::Sync;
        self.log.begin_opening(self.record.opening);
        self.flush()?;
        // The proof must be durable before frames use the room that it allows.
        self.media.store.flush().map_err(Error::io("flushing the flush mark"))?;
        self.write_limit = self.proof.write_limit;
        Ok(())
    }
}

/// Reads the log from the position stored with the newest snapshot, and also returns that position. Returns `None` if
/// the whole log must be read instead.
fn scan_from_index<M: Medium>(
    medium: &M,
    superblock: &Superblock,
    record: &Record,
    proofs: &FlushProofs,
    options: &Options,
) -> Result<Option<(Scan, Head)>, Error> {
    // The second condition is explained below. Checking it here saves a scan.
    if !options.skip_covered || !record.bridges.is_empty() {
        return Ok(None);
    }
    let Some(start) = start_after_snapshot(record, superblock) else { return Ok(None) };
    let mut log = LogBuffer::new(superblock.geometry, superblock.salt, record.head);
    log.skip_to(start);
    let scan = log_reader::scan(medium, superblock.salt, log, record, proofs)?;

    // A repair may have replaced the frames at the stored position. They are still intact, so following them would make
    // the repair look like damage, and bridging that would cut the real log. Only a scan from the head can tell.
    let has_had_damage = is_corrupt(&scan) || !scan.bridges.is_empty();
    // A caller that is short of space needs to know exactly what is using it.
    let is_half_full = scan.log.used_bytes() > superblock.geometry.log_bytes / 2;
    if has_had_damage || is_half_full {
        return Ok(None);
    }
    Ok(Some((scan, start)))
}

/// Reads the whole log. Damaged frames whose ops are covered by the snapshot are left out, along with all earlier
/// frames.
fn scan_from_head<M: Medium>(
    medium: &M,
    superblock: &Superblock,
    record: &Record,
    proofs: &FlushProofs,
) -> Result<Scan, Error> {
    let Superblock { geometry, salt, .. } = *superblock;
    let full_scan = log_reader::scan(medium, salt, LogBuffer::new(geometry, salt, record.head), record, proofs)?;
    if !is_corrupt(&full_scan) {
        return Ok(full_scan);
    }

    // If the snapshot covers all damaged ops, the log can start after the damage. Try the head that keeps the most
    // frames first, because other members may have lost them.
    let [earliest, latest] = full_scan.resume_points;
    for head in [earliest, start_after_snapshot(record, superblock), latest].into_iter().flatten() {
        let scan = log_reader::scan(medium, salt, LogBuffer::new(geometry, salt, head), record, proofs)?;
        if !contradicts_snapshot(&scan.log, record) && !is_corrupt(&scan) {
            tracing::warn!(
                op = head.op,
                "skipping the damaged start of the log, because the snapshot covers those entries"
            );
            return Ok(scan);
        }
    }
    Ok(full_scan)
}

fn is_corrupt(scan: &Scan) -> bool {
    matches!(scan.ending, LogEnd::Corrupt(..))
}

/// Whether the log has a different view for the newest snapshot's last op, which means that it does not continue that
/// snapshot.
fn contradicts_snapshot(log: &LogBuffer, record: &Record) -> bool {
    let (view, op) = record.snapshot_viewstamp();
    log.viewstamp_at(op).is_some_and(|in_log| in_log != (view, op))
}

/// Where the newest snapshot allows reading to start, if that position is in the live part of the log.
fn start_after_snapshot(record: &Record, superblock: &Superblock) -> Option<Head> {
    let start = record.replay_starts[record.newest_snapshot()?];
    let beyond_head = start.position.checked_sub(record.head.position)?;
    (1..=superblock.geometry.log_bytes).contains(&beyond_head).then_some(start)
}

fn is_fresh(record: &Record, log: &LogBuffer, ending: &LogEnd) -> bool {
    let unused = record.head.position == 0 && log.tail() == 0 && *ending == LogEnd::Clean;
    unused && record.blob.is_none() && record.snapshots == [None, None] && record.lost_ops == (0, 0)
}

/// Reads the newest intact snapshot that the log continues from, and discards damaged ones. If there is none, the ops
/// before the head are lost.
fn read_snapshot<M: Medium>(
    media: &Media<M>,
    salt: u64,
    record: &mut Record,
) -> Result<Option<(SnapshotMeta, Vec<u8>)>, Error> {
    while let Some(area) = record.newest_snapshot() {
        let Some(stored) = record.snapshots[area] else { break };
        if stored.meta.op >= record.head.op
            && let Some(data) = snapshot::read(&media.areas[area], salt, &stored)?
        {
            return Ok(Some((stored.meta, data)));
        }
        tracing::warn!(op = stored.meta.op, "a snapshot is damaged or outdated; recovering automatically without it");
        record.snapshots[area] = None;
    }
    if record.head.op > 0 {
        record.lost_ops = (1, record.head.op);
    }
    Ok(None)
}

/// The outcome to report. Damage is reported on every opening until it is repaired.
fn outcome(ending: &LogEnd, lost: (u64, u64), was_fresh: bool) -> Outcome {
    let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
    if lost != (0, 0) {
        ranges.push(lost.0..=lost.1);
    }
    if let LogEnd::Corrupt(missing_in_log, _) = ending {
        ranges.extend_from_slice(missing_in_log);
    }
    if !ranges.is_empty() {
        return Outcome::Corrupt { ranges };
    }

    match *ending {
        LogEnd::Torn(dropped_bytes) => Outcome::Torn { dropped_bytes },
        LogEnd::Uncertain(dropped_bytes) => Outcome::Uncertain { dropped_bytes },
        LogEnd::Clean | LogEnd::Corrupt(..) if was_fresh => Outcome::Fresh,
        LogEnd::Clean | LogEnd::Corrupt(..) => Outcome::Clean,
    }
}
