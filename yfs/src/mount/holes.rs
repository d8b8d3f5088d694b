//! Holes in files: `st_blocks`, `SEEK_DATA` and `SEEK_HOLE`.
//!
//! A mount knows that a file has no holes as long as it is written without gaps. For other files, it
//! stores its changes and asks the store. A store without a database reports no holes.

use lock_client::Mode;
use rustix::io::Errno;

use super::cache::Cache;
use super::held::{Held, INTERRUPTED};
use super::session::Session;
use crate::model::blocks::{block_of, start_of};
use crate::model::inode::Ino;
use crate::model::limits::BLOCK_BYTES;
use crate::model::service::{Query, StoreAnswer};

/// Which of a file's blocks are not holes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filled {
    All,
    Only(u32),
    Unknown,
}

impl Filled {
    pub(super) fn of(blocks: u32, size: u64) -> Self {
        if start_of(blocks) >= size { Filled::All } else { Filled::Only(blocks) }
    }
}

impl Cache {
    /// Call this before changing the data or the size. If `gap_end` is beyond the end of the file, the change leaves
    /// the bytes in between unwritten.
    pub(super) fn on_data_change(&mut self, gap_end: u64) {
        let adds_hole = gap_end > self.inode.size.next_multiple_of(BLOCK_BYTES as u64);
        // In a file that has holes, any change can alter the number of filled blocks.
        if self.filled != Filled::All || adds_hole {
            self.forget_holes();
        }
    }

    /// Call this before changing the size without a write. A file that grows this way can gain a hole.
    pub(super) fn on_resize(&mut self, new_size: u64) {
        self.on_data_change(new_size);
    }

    /// Forgets whether the file has holes, so that [`Session::filled_bytes`] asks the store again.
    pub(super) fn forget_holes(&mut self) {
        self.filled = Filled::Unknown;
    }
}

impl Session {
    /// A file's size minus its holes, in bytes. Returns the full size if the holes are not known for certain.
    pub(super) async fn filled_bytes(&self, held: &Held) -> Result<u64, Errno> {
        let size = held.cache().inode.size;
        // A mapping may have filled holes in pages that the kernel has not written back yet. If these counted as holes,
        // an application that copies the file would skip their data.
        let may_have_holes = held.cache().filled != Filled::All;
        if may_have_holes && self.pages.is_filled(held.ino()) && self.handles.has_writer(held.ino()) {
            return Ok(size);
        }

        if held.cache().filled == Filled::Unknown && size > 0 && self.copies.has_database() {
            let answer = self.fetch_stored(held, Query::BlockCount(held.ino())).await?;
            let StoreAnswer::BlockCount(blocks) = answer else { return Err(Errno::IO) };
            held.cache().filled = Filled::of(blocks, size);
        }

        let filled = held.cache().filled;
        match filled {
            Filled::Only(blocks) => Ok(start_of(blocks)),
            Filled::All | Filled::Unknown => Ok(size),
        }
    }

    /// Finds the first offset at or after `offset` that has data, or that is in a hole. The end of the file counts as a
    /// hole. Like lseek(2), this fails with `NXIO` if `offset` is outside the file, or if data is wanted and none
    /// follows.
    pub(crate) async fn seek(&self, ino: Ino, offset: u64, wants_data: bool) -> Result<u64, Errno> {
        let held = self.hold(ino, Mode::Shared).await?;
        let size = held.cache().inode.size;
        if offset >= size {
            held.check()?;
            return Err(Errno::NXIO);
        }

        let has_holes = self.filled_bytes(&held).await? < size;
        if !has_holes {
            held.check()?;
            return Ok(if wants_data { offset } else { size });
        }

        let block = self.seek_block(&held, block_of(offset), wants_data).await?;
        held.check()?;
        // The block can start before `offset`, or beyond the end of the file.
        let found = start_of(block.ok_or(Errno::NXIO)?).clamp(offset, size);
        if wants_data && found == size {
            return Err(Errno::NXIO);
        }
        Ok(found)
    }

    /// Asks the store for the first block at or after `from` that has data, or that is a hole. Returns `None` if no
    /// data follows.
    async fn seek_block(&self, held: &Held, mut from: u32, wants_data: bool) -> Result<Option<u32>, Errno> {
        loop {
            match self.fetch_stored(held, Query::Seek { ino: held.ino(), from, wants_data }).await? {
                StoreAnswer::Sought(block) => return Ok(block),
                // The store limits how much work it does per request.
                StoreAnswer::NotBefore(block) => from = block,
                _ => return Err(Errno::IO),
            }
        }
    }

    /// Queries the store about a held inode, once the store has all its changes.
    pub(super) async fn fetch_stored(&self, held: &Held, ask: Query) -> Result<StoreAnswer, Errno> {
        self.flush_file(held.ino()).await.map_err(|_| INTERRUPTED)?;
        self.fetch(held, ask).await
    }
}
