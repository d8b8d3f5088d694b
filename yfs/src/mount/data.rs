//! Reading and writing file data.
//!
//! A file consists of blocks. A large write puts whole blocks into a new *extent*, which is an immutable file on the
//! members or an object in the bucket. A small write is carried in its log record to the store's database, and
//! `tidying.rs` later moves such data to extents, one *window* at a time. A window is an aligned range of a file, as
//! large as the largest extent.
//!
//! An operation can lose its lock while it waits, so it calls [`Held::check`] between its last wait and its edit.

use bytes::Bytes;
use lock_client::Mode;
use rustix::fs::FileType;
use rustix::io::Errno;

use super::clearing::Clearing;
use super::edit::Edit;
use super::held::Held;
use super::loading::ReadAhead;
use super::privileges::Caller;
use super::session::Session;
use crate::model::blocks::{block_of, start_of};
use crate::model::inode::Ino;
use crate::model::limits::{BLOCK_BYTES, BLOCKS_PER_RECORD, EXTENT_MAX_BLOCKS, EXTENT_MIN_BLOCKS, FILE_MAX_BYTES};

/// Size of a window.
const WINDOW_BYTES: u64 = EXTENT_MAX_BLOCKS as u64 * BLOCK_BYTES as u64;

/// Where a write begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    At(u64),
    /// At the end of the file, whose size is read under the lock.
    End,
}

/// Where a write comes from, which determines the privileges that the file loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    /// The kernel, writing back a mapping's pages.
    Mapping,
    /// A caller with `CAP_FSETID`.
    Privileged,
    Ordinary(Caller),
}

impl Session {
    /// Reads up to `size` bytes, returning fewer only at the end of the file.
    pub(crate) async fn read(&self, ino: Ino, offset: u64, size: u32) -> Result<Vec<u8>, Errno> {
        self.losses.check_intact(ino)?;
        let held = self.hold_data(ino, Mode::Shared).await?;
        let data = self.read_held(&held, offset, size, ReadAhead::On).await?;
        drop(held);
        self.evict_blocks();
        Ok(data)
    }

    /// Like [`Session::read`], for a held file.
    pub(super) async fn read_held(
        &self,
        held: &Held,
        offset: u64,
        size: u32,
        read_ahead: ReadAhead,
    ) -> Result<Vec<u8>, Errno> {
        let end = offset.saturating_add(size.into()).min(held.cache().inode.size);
        if offset >= end {
            held.check()?;
            return Ok(Vec::new());
        }
        let first = block_of(offset);
        let last = block_of(end - 1);
        let data = loop {
            self.load_blocks(held, first, last, read_ahead).await?;
            // Another operation may have dropped the blocks from the cache again.
            if let Some(data) = copy_blocks(held, offset, end) {
                break data;
            }
        };
        held.check()?;
        Ok(data)
    }

    /// Writes all of the data to the cache and the log. A large write is split into several records.
    pub(crate) async fn write(&self, ino: Ino, start: Start, data: &Bytes, writer: Writer) -> Result<(), Errno> {
        let (held, offset, end) = self.hold_for_write(ino, start, data.len(), writer).await?;
        if data.is_empty() {
            return Ok(());
        }
        self.load_partial_blocks(&held, offset, end).await?;
        held.check()?;

        let old_size = held.cache().inode.size;
        // A write beyond the end of the file can leave a hole.
        held.cache().on_data_change(start_of(block_of(offset)));
        let (offset, data) = with_earlier_data(&held, offset, data);
        self.note_overwrite(ino, offset, end, old_size);

        let pieces: Vec<Piece<'_>> = pieces(offset, &data).collect();
        let mut rest = &pieces[..];
        while !rest.is_empty() {
            let (count, is_extent) = plan_next_record(rest);
            let (in_record, later) = rest.split_at(count);
            rest = later;

            let mut edit = Edit::new(self, [&held]);
            if writer != Writer::Mapping {
                edit.remove_capabilities(&held);
            }
            if is_extent {
                let first = in_record[0].block;
                let start = start_of(first).saturating_sub(offset) as usize;
                edit.write_extent(&held, first, data.slice(start..start + count * BLOCK_BYTES));
            } else {
                for piece in in_record {
                    edit.write(&held, piece.block, piece.offset, piece.data);
                }
                for piece in in_record {
                    self.note_small_write(ino, piece.block, piece.data.len(), old_size.max(end));
                }
            }
            // The size never covers data that is not in the log yet.
            let record_end = in_record.last().map_or(0, Piece::end);
            edit.update(&held, |inode| {
                inode.size = inode.size.max(record_end);
                inode.modified_at = inode.changed_at;
                if let Writer::Ordinary(caller) = writer {
                    inode.mode = caller.mode_after_write(inode);
                }
            });
            edit.finish();
        }

        self.move_to_extents(&held, offset, end).await;
        self.count_blocks(pieces.len());
        // Cache cleanup cannot drop a file's blocks while it is held for a write.
        drop(held);
        self.evict_blocks();
        Ok(())
    }

    /// Loads the blocks that a write from `offset` up to `end` only partly covers, if it needs their other bytes.
    async fn load_partial_blocks(&self, held: &Held, offset: u64, end: u64) -> Result<(), Errno> {
        for edge in [offset, end] {
            let block = block_of(edge);
            if !is_start(edge) && held.cache().blocks.must_load(block, self.copies.has_patches()) {
                self.load_blocks(held, block, block, ReadAhead::Off).await?;
            }
        }
        Ok(())
    }

    /// Holds a file once the log has room for a write. Also returns the write's start and end offsets.
    async fn hold_for_write(
        &self,
        ino: Ino,
        start: Start,
        length: usize,
        writer: Writer,
    ) -> Result<(Held, u64, u64), Errno> {
        loop {
            if writer == Writer::Mapping {
                self.losses.check_write_back()?;
                self.log.wait_for_record_room().await?;
            } else {
                self.log.wait_for_room().await?;
            }
            self.check_space()?;
            let held = self.hold_data(ino, Mode::Exclusive).await?;
            let size = held.cache().inode.size;
            let offset = match start {
                Start::At(offset) => offset,
                Start::End => size,
            };
            let end = checked_end(offset, length as u64)?;

            // Small writes that fill a window count too, so that they cannot put a large file into the database.
            let fills_window = end > size && end / WINDOW_BYTES > offset / WINDOW_BYTES;
            let needs_extent = fills_window || length as u64 >= start_of(EXTENT_MIN_BLOCKS);
            if !needs_extent || self.log.has_extent_room()? {
                return Ok((held, offset, end));
            }

            // A slow bucket must not block other users of the file. The size can change in the meantime, so start over.
            drop(held);
            self.log.wait_for_extent_room().await?;
        }
    }

    /// Moves data from the store's memory to extents. This happens whenever writes reach a multiple of the maximum
    /// extent size, so that a file written in small pieces also ends up on disk.
    async fn move_to_extents(&self, held: &Held, offset: u64, end: u64) {
        let filled = end / WINDOW_BYTES * WINDOW_BYTES;
        if filled <= offset || self.log.has_extent_room() != Ok(true) {
            return;
        }
        let first = block_of(filled - WINDOW_BYTES);
        // Another mount may have written some of these blocks. Only a store with a database is tidied later.
        if !self.copies.has_database()
            && self.load_blocks(held, first, first + EXTENT_MAX_BLOCKS - 1, ReadAhead::Off).await.is_err()
        {
            return;
        }
        if held.check().is_err() {
            return;
        }
        let mut runs = held.cache().blocks.blocks_to_move(first, EXTENT_MAX_BLOCKS);
        // Shorter runs are left for the next large write, or for tidying.
        runs.retain(|(_, data)| data.len() as u64 >= start_of(EXTENT_MIN_BLOCKS) || !self.copies.has_database());
        self.write_extents(held, runs);
    }

    /// Prepares to change a file's size. If the file shrinks, this leaves only the last step to the caller, and loads
    /// the block that is cut in two.
    pub(super) async fn before_resize(&self, held: &Held, size: u64) -> Result<(), Errno> {
        if size > FILE_MAX_BYTES {
            return Err(Errno::FBIG);
        }
        let before = held.cache().inode.size;
        self.clear_later_steps(held, size, before, Clearing::Truncate).await?;
        let is_cut = size < held.cache().inode.size && !is_start(size);
        if is_cut { self.load_blocks(held, block_of(size), block_of(size), ReadAhead::Off).await } else { Ok(()) }
    }

    /// Reserves or clears a range of a file. Reserving only checks the free space and extends the file, because the
    /// store does not set space aside for individual files.
    pub(crate) async fn allocate(&self, ino: Ino, from: u64, length: u64, how: AllocateOptions) -> Result<(), Errno> {
        // The edit below appends a record to the mount's log and cannot wait, so wait for room first.
        self.log.wait_for_room().await?;
        let held = self.hold(ino, Mode::Exclusive).await?;
        if held.cache().inode.kind() != FileType::RegularFile {
            // fallocate(2) specifies this error.
            return Err(Errno::NODEV);
        }
        let end = checked_end(from, length)?;
        let clear_end = end.min(held.cache().inode.size);
        let clears_data = how.clears && from < clear_end;

        if !how.clears {
            // `filled_bytes` is the file's size minus its known holes. `needed_bytes` is a lower bound, because it
            // assumes that all of the file's data lies in the reserved range.
            let needed_bytes = length.saturating_sub(self.filled_bytes(&held).await?);
            if needed_bytes > self.free_data_bytes() {
                return Err(Errno::NOSPC);
            }
        }
        if clears_data {
            // A single record for a large range would block the store, so clear most of it in steps. The edit below
            // covers the whole range, but only finds data in the first step and in a partial last block.
            self.clear_later_steps(&held, from, clear_end, Clearing::PunchHole).await?;
            // The blocks at both ends may keep some of their bytes, so the edit needs them.
            self.load_blocks(&held, block_of(from), block_of(from), ReadAhead::Off).await?;
            self.load_blocks(&held, block_of(clear_end - 1), block_of(clear_end - 1), ReadAhead::Off).await?;
        }
        held.check()?;

        // The cache tracks how much of the file is holes, for stat(2) and lseek(2). Clearing invalidates that.
        if how.clears {
            held.cache().forget_holes();
        } else {
            // Reserving writes no data, so if the file grows to `end`, its new blocks are a hole.
            held.cache().on_data_change(end);
        }
        let mut edit = Edit::new(self, [&held]);
        if clears_data {
            edit.clear(&held, from, clear_end);
        }
        edit.update(&held, |inode| {
            // `update` has set `changed_at` to the current time.
            inode.modified_at = inode.changed_at;
            // An unprivileged caller outside the file's group clears the set-group-id bit.
            inode.mode = how.caller.mode_after_change(inode);
            if !how.keeps_size {
                inode.size = inode.size.max(end);
            }
        });
        edit.finish();
        Ok(())
    }
}

/// Returns the end offset of a range. Fails with `FBIG` if it exceeds the maximum file size.
fn checked_end(offset: u64, length: u64) -> Result<u64, Errno> {
    match offset.checked_add(length) {
        Some(end) if end <= FILE_MAX_BYTES => Ok(end),
        _ => Err(Errno::FBIG),
    }
}

/// Returns how many pieces go into the next record, and whether they form an extent.
fn plan_next_record(pieces: &[Piece<'_>]) -> (usize, bool) {
    let whole_blocks = pieces.iter().take_while(|piece| piece.data.len() == BLOCK_BYTES).count();
    if whole_blocks >= EXTENT_MIN_BLOCKS as usize {
        (whole_blocks.min(EXTENT_MAX_BLOCKS as usize), true)
    } else {
        (pieces.len().min(BLOCKS_PER_RECORD), false)
    }
}

/// Extends a large write backwards over the preceding data that is not in an extent, so that a sequence of unaligned
/// writes creates one extent per write. Returns the new offset and data.
fn with_earlier_data(held: &Held, offset: u64, data: &Bytes) -> (u64, Bytes) {
    let blocks = block_of(offset + data.len() as u64) - block_of(offset);
    if (data.len() as u64) < start_of(EXTENT_MIN_BLOCKS) {
        return (offset, data.clone());
    }
    let earlier = held.cache().blocks.data_before(offset, EXTENT_MAX_BLOCKS.saturating_sub(blocks));
    if earlier.is_empty() {
        (offset, data.clone())
    } else {
        (offset - earlier.len() as u64, [&earlier, &data[..]].concat().into())
    }
}

/// Returns the cached data from `offset` up to `end`, or `None` if any of it is not cached.
fn copy_blocks(held: &Held, offset: u64, end: u64) -> Option<Vec<u8>> {
    let mut data = Vec::with_capacity((end - offset) as usize);
    let cache = held.cache();
    for block in block_of(offset)..=block_of(end - 1) {
        let bytes = cache.blocks.get(block)?;
        let start = start_of(block);
        let from = offset.max(start) - start;
        let to = (end - start).min(BLOCK_BYTES as u64);
        data.extend(bytes.get(from as usize..bytes.len().min(to as usize)).unwrap_or_default());
        // Pad a short block with zeros.
        data.resize((start + to - offset) as usize, 0);
    }
    Some(data)
}

/// What `fallocate` does to a range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AllocateOptions {
    /// Whether the range is zeroed.
    pub(crate) clears: bool,
    /// Whether the file is kept from growing.
    pub(crate) keeps_size: bool,
    pub(crate) caller: Caller,
}

fn is_start(offset: u64) -> bool {
    offset.is_multiple_of(BLOCK_BYTES as u64)
}

/// The part of a write that falls within one block.
struct Piece<'a> {
    block: u32,
    offset: usize,
    data: &'a [u8],
}

impl Piece<'_> {
    /// The file offset just past this piece.
    fn end(&self) -> u64 {
        start_of(self.block) + (self.offset + self.data.len()) as u64
    }
}

/// Splits data at block boundaries.
fn pieces(offset: u64, data: &[u8]) -> impl Iterator<Item = Piece<'_>> {
    let first = (offset % BLOCK_BYTES as u64) as usize;
    let (head, rest) = data.split_at(data.len().min(BLOCK_BYTES - first));
    let start = block_of(offset);
    let rest = (start + 1..).zip(rest.chunks(BLOCK_BYTES)).map(|(block, data)| Piece { block, offset: 0, data });
    std::iter::once(Piece { block: start, offset: first, data: head }).chain(rest)
}
