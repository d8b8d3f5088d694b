//! Snapshot areas. Each has a header, the data, and a checksum for each chunk of the data.
//!
//! Snapshots alternate between two areas, so a new one never overwrites the newest. Its data is written in parts, and
//! frames and control records can be written in between. The header and checksums are written last, because the size is
//! not known until then, and the area is then flushed. The snapshot takes effect once a control record that refers to
//! it is durable. That record contains a checksum of the header and the chunk checksums, so an incomplete area is never
//! mistaken for the new snapshot or for the one being overwritten.
//!
//! Each part is flushed immediately. This is not needed for safety, but it keeps the final flush short, which matters
//! because frames wait for it.
//!
//! The *control record* holds all of the store's data that is replaced rather than appended, and is written atomically.
//! The *control blob* is the caller's own data in that record.

use std::io;

use crate::core::error::is_full;
use crate::core::layout::{PAGE, checksum, extend_checksum, put, u32_at, u64_at};
use crate::core::store::check_blob;
use crate::medium::{Medium, try_read_range, write_over};
use crate::{Error, SnapshotMeta, Store};

/// Number of bytes covered by one checksum.
const CHUNK_BYTES: u64 = 64 << 10;
const MAGIC: u32 = u32::from_le_bytes(*b"SNP2");
const HEADER: usize = 64;
/// Offset of the data.
const DATA: u64 = PAGE;

/// A snapshot in an area, as the control record describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredSnapshot {
    pub(crate) generation: u64,
    pub(crate) meta: SnapshotMeta,
    pub(crate) bytes: u64,
    pub(crate) manifest_checksum: u32,
}

impl StoredSnapshot {
    pub(crate) fn encode(stored: Option<&StoredSnapshot>) -> [u8; 48] {
        let mut bytes = [0; 48];
        if let Some(stored) = stored {
            let words = [stored.generation, stored.meta.view, stored.meta.op, stored.meta.tag, stored.bytes];
            for (index, word) in words.iter().enumerate() {
                put(&mut bytes, 8 * index, &word.to_le_bytes());
            }
            put(&mut bytes, 40, &stored.manifest_checksum.to_le_bytes());
            put(&mut bytes, 44, &1u32.to_le_bytes());
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<StoredSnapshot> {
        let meta = SnapshotMeta { view: u64_at(bytes, 8), op: u64_at(bytes, 16), tag: u64_at(bytes, 24) };
        let generation = u64_at(bytes, 0);
        let size = u64_at(bytes, 32);
        let manifest_sum = u32_at(bytes, 40);
        (u32_at(bytes, 44) == 1).then_some(StoredSnapshot {
            generation,
            meta,
            bytes: size,
            manifest_checksum: manifest_sum,
        })
    }
}

/// Offset of the checksums after this many bytes of data.
fn checksums_offset(bytes: u64) -> Option<u64> {
    bytes.checked_add(DATA)?.checked_next_multiple_of(PAGE)
}

/// The header, without its checksum.
fn header(generation: u64, meta: SnapshotMeta, bytes: u64) -> Vec<u8> {
    let mut header = vec![0; HEADER];
    put(&mut header, 0, &MAGIC.to_le_bytes());
    for (index, word) in [generation, meta.view, meta.op, meta.tag, bytes].iter().enumerate() {
        put(&mut header, 8 + 8 * index, &word.to_le_bytes());
    }
    header
}

/// A snapshot that is being written. If it is dropped, the bytes it wrote to the area are garbage.
#[derive(Debug)]
pub(crate) struct UnfinishedSnapshot {
    pub(crate) meta: SnapshotMeta,
    generation: u64,
    salt: u64,
    bytes: u64,
    /// Checksums of the chunks so far. The last chunk may be incomplete.
    checksums: Vec<u32>,
    /// Size of the area before this snapshot.
    area_bytes: u64,
}

impl UnfinishedSnapshot {
    fn new(salt: u64, generation: u64, meta: SnapshotMeta, area_bytes: u64) -> UnfinishedSnapshot {
        UnfinishedSnapshot { meta, generation, salt, bytes: 0, checksums: Vec::new(), area_bytes }
    }

    /// Writes and flushes the next part of the data.
    fn append(&mut self, area: &mut impl Medium, data: &[u8]) -> Result<(), Error> {
        let size = self.bytes.saturating_add(data.len() as u64);
        let end = checksums_offset(size).filter(|&end| end <= u64::MAX / 2);
        let too_large = Error::TooLarge { what: "snapshot", bytes: size, limit_bytes: u64::MAX / 2 };
        Self::reserve(area, end.ok_or(too_large)?).map_err(|source| snapshot_error(size, source))?;
        write_over(area, DATA + self.bytes, data).map_err(|source| snapshot_error(size, source))?;
        self.update_checksums(data);
        self.flush(area)
    }

    /// Writes the checksums and the header, and makes the whole snapshot durable.
    fn finish(self, area: &mut impl Medium) -> Result<StoredSnapshot, Error> {
        let mut manifest = header(self.generation, self.meta, self.bytes);
        manifest.extend(self.checksums.iter().flat_map(|sum| sum.to_le_bytes()));
        let manifest_sum = checksum(self.salt, &manifest[8..]);
        put(&mut manifest, 4, &manifest_sum.to_le_bytes());
        let at = DATA + self.bytes.next_multiple_of(PAGE);
        let sums = &manifest[HEADER..];
        Self::reserve(area, at + sums.len() as u64).map_err(|source| self.snapshot_error(source))?;
        write_over(area, at, sums).map_err(|source| self.snapshot_error(source))?;
        write_over(area, 0, &manifest[..HEADER]).map_err(|source| self.snapshot_error(source))?;
        self.flush(area)?;
        Ok(StoredSnapshot {
            generation: self.generation,
            meta: self.meta,
            bytes: self.bytes,
            manifest_checksum: manifest_sum,
        })
    }

    /// Adds data to the size and to the checksums. Its first bytes can complete the last chunk of the previous part.
    fn update_checksums(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            let within = self.bytes % CHUNK_BYTES;
            let (now, later) = data.split_at(data.len().min((CHUNK_BYTES - within) as usize));
            if within > 0
                && let Some(sum) = self.checksums.last_mut()
            {
                *sum = extend_checksum(*sum, now);
            } else {
                self.checksums.push(checksum(self.salt, now));
            }
            self.bytes += now.len() as u64;
            data = later;
        }
    }

    /// Grows the area by half, so that it rarely needs resizing, or by just the required amount if there is no room for
    /// that.
    fn reserve(area: &mut impl Medium, end: u64) -> io::Result<()> {
        let size = area.size();
        if size >= end {
            return Ok(());
        }
        area.resize(end.max(size + size / 2)).or_else(|_| area.resize(end))
    }

    fn flush(&self, area: &mut impl Medium) -> Result<(), Error> {
        // Some file systems do not report that they are full until the flush.
        area.flush().map_err(|source| self.snapshot_error(source))
    }

    fn snapshot_error(&self, source: io::Error) -> Error {
        snapshot_error(self.bytes, source)
    }
}

impl<M: Medium> Store<M> {
    /// Begins a snapshot of the state after the op in `meta`, discarding any unfinished one. The store can be used
    /// normally between the parts of a snapshot.
    ///
    /// # Errors
    /// Fails if the store has stopped.
    pub fn begin_snapshot(&mut self, meta: SnapshotMeta) -> Result<(), Error> {
        self.check()?;
        let generation =
            1 + self.newest_area().and_then(|area| self.record.snapshots[area]).map_or(0, |stored| stored.generation);
        // If this snapshot is abandoned, the space that an earlier unfinished one added to the area is freed too.
        let area_bytes = match &self.unfinished_snapshot {
            Some(before) => before.area_bytes,
            None => self.media.areas[self.spare_area()].size(),
        };
        self.unfinished_snapshot = Some(UnfinishedSnapshot::new(self.superblock.salt, generation, meta, area_bytes));
        Ok(())
    }

    /// Writes and flushes the next part of the snapshot.
    ///
    /// # Errors
    /// - [`Error::NoSpace`]: the previous snapshot is still in place. This one is discarded and must be restarted.
    /// - [`Error::NoSnapshot`]: no snapshot is in progress.
    pub fn append_snapshot(&mut self, data: &[u8]) -> Result<(), Error> {
        self.check()?;
        let spare = self.spare_area();
        let unfinished = self.unfinished_snapshot.as_mut().ok_or(Error::NoSnapshot)?;
        let area_bytes = unfinished.area_bytes;
        let written = unfinished.append(&mut self.media.areas[spare], data);
        self.abort_snapshot_if_disk_full(area_bytes, written)
    }

    /// Reserves room for a snapshot of this size alongside the newest one. The next finished snapshot uses it.
    ///
    /// # Errors
    /// [`Error::NoSpace`]: nothing has changed.
    pub fn reserve_snapshot(&mut self, bytes: u64) -> Result<(), Error> {
        self.check()?;
        let spare = self.spare_area();
        let reserved = reserve(&mut self.media.areas[spare], bytes);
        // The reserved room must remain even if the unfinished snapshot is abandoned.
        if let Some(unfinished) = &mut self.unfinished_snapshot {
            unfinished.area_bytes = self.media.areas[spare].size();
        }
        self.poison_on_io(reserved)
    }

    /// The snapshot in progress, and the size of its data so far.
    pub fn unfinished_snapshot(&self) -> Option<(SnapshotMeta, u64)> {
        self.unfinished_snapshot.as_ref().map(|unfinished| (unfinished.meta, unfinished.bytes))
    }

    /// Finishes the snapshot in progress and makes it the newest one. It is durable on return, along with all pending
    /// changes. The log is unchanged unless it ends before the snapshot's op, in which case it resumes after that op.
    ///
    /// # Errors
    /// [`Error::NoSpace`], [`Error::OutOfRange`] or [`Error::NoSnapshot`]: the previous snapshot is
    /// still in place.
    pub fn finish_snapshot(&mut self) -> Result<(), Error> {
        self.switch_snapshot(true, None)
    }

    /// Finishes a snapshot that came from another member. The same atomic record replaces the control blob and, unless
    /// `keep_suffix` is set, drops the log. The result is durable on return. The log is also dropped if it ends before
    /// the snapshot's op. Dropping the log clears any damage in it.
    ///
    /// # Errors
    /// Same as [`Store::finish_snapshot`].
    pub fn install_snapshot(&mut self, keep_suffix: bool, control: &[u8]) -> Result<(), Error> {
        check_blob(control)?;
        self.switch_snapshot(keep_suffix, Some(control))
    }

    /// Begins, writes and finishes a small snapshot.
    ///
    /// # Errors
    /// Same as [`Store::finish_snapshot`].
    pub fn write_snapshot(&mut self, meta: SnapshotMeta, data: &[u8]) -> Result<(), Error> {
        self.begin_snapshot(meta)?;
        self.append_snapshot(data)?;
        self.finish_snapshot()
    }

    /// Completes the unfinished snapshot, and flushes a control record that makes it the newest one. The same record
    /// holds the `control` blob, if given, and drops the log unless `keep_suffix` is set and the log reaches the
    /// snapshot's op.
    fn switch_snapshot(&mut self, keep_suffix: bool, control: Option<&[u8]>) -> Result<(), Error> {
        // Both checks fail if the store has stopped after an I/O error. `check_undamaged` also fails if the log has
        // lost ops, because such a log accepts only a snapshot that replaces it.
        if keep_suffix {
            self.check_undamaged()?
        } else {
            self.check()?
        }
        let unfinished = self.unfinished_snapshot.take().ok_or(Error::NoSnapshot)?;
        let meta = unfinished.meta;
        let keeps_log = keep_suffix && meta.op <= self.last_op();

        // If the log is kept, it must continue the snapshot without a gap, and the snapshot must not be older than the
        // newest one.
        let op_before_log = self.log.head().op;
        let newest_snapshot_op = self.snapshot().map_or(0, |newest| newest.op);
        let low = op_before_log.max(newest_snapshot_op);
        let is_too_old = keeps_log && meta.op < low;
        let leaves_no_next_op = meta.op == u64::MAX;
        if is_too_old || leaves_no_next_op {
            return Err(Error::OutOfRange { doing: "take a snapshot at", op: meta.op, low, high: u64::MAX - 1 });
        }

        // The area must be durable before a control record refers to it.
        let spare = self.spare_area();
        let area_bytes = unfinished.area_bytes;
        let written = unfinished.finish(&mut self.media.areas[spare]);
        let stored = self.abort_snapshot_if_disk_full(area_bytes, written)?;

        // When the store is opened, log replay can start at `replay_starts`, because the snapshot covers all earlier
        // ops.
        self.record.snapshots[spare] = Some(stored);
        self.record.replay_starts[spare] = self.log.start_after(meta.op);
        if !keeps_log {
            self.log.drop_all(meta.view, meta.op);
            self.record.replay_starts[spare] = self.log.head();
            self.damage = None;
        }
        // `lost_ops` is the range of ops before the head that no snapshot covers, or zeros if there are none. The new
        // snapshot covers all of them.
        self.record.lost_ops = (0, 0);
        // Both arms set `control_pending`, without which the flush would not write the changed record.
        match control {
            Some(blob) => self.replace_blob(blob),
            None => self.control_pending = true,
        }
        self.flush()
    }

    /// If the file system is full, everything written to the snapshot since its last flush is in doubt, so this
    /// discards the snapshot and frees the space that it added to the area.
    fn abort_snapshot_if_disk_full<T>(&mut self, area_bytes: u64, written: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::NoSpace { .. }) = &written {
            self.unfinished_snapshot = None;
            let spare = self.spare_area();
            let area = &mut self.media.areas[spare];
            if area.size() > area_bytes
                && let Err(error) = area.resize(area_bytes)
            {
                tracing::warn!(%error, "cannot reclaim the disk space of an unfinished snapshot; no data is affected");
            }
        }
        self.poison_on_io(written)
    }

    /// Index of the area for the next snapshot.
    fn spare_area(&self) -> usize {
        self.newest_area().map_or(0, |area| 1 - area)
    }

    /// The newest snapshot. `None` if it is damaged or no snapshot exists.
    ///
    /// # Errors
    /// Fails if the medium fails.
    pub fn read_snapshot(&self) -> Result<Option<(SnapshotMeta, Vec<u8>)>, Error> {
        let Some(area) = self.newest_area() else { return Ok(None) };
        let Some(stored) = self.record.snapshots[area] else { return Ok(None) };
        let data = read(&self.media.areas[area], self.superblock.salt, &stored)?;
        Ok(data.map(|data| (stored.meta, data)))
    }
}

/// Grows an area for a snapshot of this size.
fn reserve(area: &mut impl Medium, bytes: u64) -> Result<(), Error> {
    let end = checksums_offset(bytes)
        .and_then(|at| at.checked_add(4 * chunk_count(bytes)))
        .filter(|&end| end <= u64::MAX / 2);
    let too_large = Error::TooLarge { what: "snapshot", bytes, limit_bytes: u64::MAX / 2 };
    let end = end.ok_or(too_large)?;
    if area.size() >= end {
        return Ok(());
    }
    area.resize(end).map_err(|source| snapshot_error(bytes, source))
}

/// Converts an I/O error from the medium into a snapshot error.
fn snapshot_error(bytes: u64, source: io::Error) -> Error {
    if is_full(&source) { Error::NoSpace { bytes } } else { Error::Io { doing: "writing the snapshot", source } }
}

/// Number of chunks needed for this much data.
pub(crate) fn chunk_count(bytes: u64) -> u64 {
    bytes.div_ceil(CHUNK_BYTES)
}

/// A snapshot's header and checksums, if they are intact.
fn manifest(area: &impl Medium, salt: u64, stored: &StoredSnapshot) -> Result<Option<Vec<u8>>, Error> {
    let count = chunk_count(stored.bytes);
    let at = checksums_offset(stored.bytes).and_then(|at| Some((at, at.checked_add(4 * count)?)));
    let Some((at, _)) = at.filter(|&(_, end)| end <= area.size()) else { return Ok(None) };
    let mut manifest = vec![0; HEADER + 4 * count as usize];
    let (header, sums) = manifest.split_at_mut(HEADER);
    if !try_read(area, 0, header)? || !try_read(area, at, sums)? {
        return Ok(None);
    }
    let sum = checksum(salt, &manifest[8..]);
    let is_whole = u32_at(&manifest, 0) == MAGIC && sum == u32_at(&manifest, 4) && sum == stored.manifest_checksum;
    Ok(is_whole.then_some(manifest))
}

/// Reads part of an area. Returns false if it is unreadable.
fn try_read(area: &impl Medium, offset: u64, into: &mut [u8]) -> Result<bool, Error> {
    try_read_range(area, offset, into).map_err(Error::io("reading the snapshot"))
}

/// Verifies one part of a snapshot: index 0 is the header and checksums, and each later index is one chunk. Returns the
/// number of bytes read and whether they are intact.
pub(crate) fn check(
    area: &impl Medium,
    salt: u64,
    stored: &StoredSnapshot,
    index: u64,
    buffer: &mut Vec<u8>,
) -> Result<(u64, bool), Error> {
    let Some(chunk) = index.checked_sub(1) else {
        let bytes = HEADER as u64 + 4 * chunk_count(stored.bytes);
        return Ok((bytes, manifest(area, salt, stored)?.is_some()));
    };
    let Some(at) = checksums_offset(stored.bytes) else { return Ok((0, false)) };
    let begin = chunk * CHUNK_BYTES;
    let len = CHUNK_BYTES.min(stored.bytes - begin);
    let mut sum = [0; 4];
    buffer.resize(len as usize, 0);
    let is_read = try_read(area, at + 4 * chunk, &mut sum)? && try_read(area, DATA + begin, buffer)?;
    Ok((len, is_read && checksum(salt, buffer) == u32::from_le_bytes(sum)))
}

/// The data of a snapshot, or `None` if any part of it is damaged.
pub(crate) fn read(area: &impl Medium, salt: u64, stored: &StoredSnapshot) -> Result<Option<Vec<u8>>, Error> {
    let Some(manifest) = manifest(area, salt, stored)? else { return Ok(None) };
    let mut data = vec![0; stored.bytes as usize];
    // Verify each chunk right after reading it, while it is still in the CPU cache.
    for (index, chunk) in data.chunks_mut(CHUNK_BYTES as usize).enumerate() {
        let is_read = try_read(area, DATA + index as u64 * CHUNK_BYTES, chunk)?;
        if !is_read || checksum(salt, chunk) != u32_at(&manifest, HEADER + 4 * index) {
            return Ok(None);
        }
    }
    Ok(Some(data))
}
