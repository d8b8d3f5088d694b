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
use crate::model::service::{Ask, StoreAnswer};

/// The blocks of a file that are not holes.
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
    /// Notes a change of the data or the size, before it is made. It may leave a gap between the end of the
    /// file and `gap_end`.
    pub(super) fn on_data_change(&mut self, gap_end: u64) {
        if self.filled != Filled::All || gap_end > self.inode.size.next_multiple_of(BLOCK_BYTES as u64) {
            self.filled = Filled::Unknown;
        }
    }
}

impl Session {
    /// Size of a file without its holes, in bytes.
    pub(super) async fn filled_bytes(&self, held: &Held) -> Result<u64, Errno> {
        let size = held.cache().inode.size;
        // A mapping may have filled holes in pages that the kernel has not written yet. A copy would skip them.
        if held.cache().filled != Filled::All && self.pages.is_filled(held.ino()) && self.handles.has_writer(held.ino())
        {
            return Ok(size);
        }
        if held.cache().filled == Filled::Unknown && size > 0 && self.copies.has_database() {
            let answer = self.fetch_stored(held, Ask::BlockCount(held.ino())).await?;
            let StoreAnswer::BlockCount(blocks) = answer else { return Err(Errno::IO) };
            held.cache().filled = Filled::of(blocks, size);
        }
        let filled = held.cache().filled;
        Ok(if let Filled::Only(blocks) = filled { start_of(blocks) } else { size })
    }

    /// The first offset from `offset` on that has data, or that is in a hole. The end of the file counts
    /// as a hole.
    pub(crate) async fn seek(&self, ino: Ino, offset: u64, wants_data: bool) -> Result<u64, Errno> {
        let held = self.hold(ino, Mode::Shared).await?;
        let size = held.cache().inode.size;
        let mut found = Some(if wants_data { offset } else { size });
        if offset < size && self.filled_bytes(&held).await? < size {
            let mut from = block_of(offset);
            found = loop {
                match self.fetch_stored(&held, Ask::Seek { ino, from, wants_data }).await? {
                    StoreAnswer::Sought(block) => break block.map(|block| start_of(block).clamp(offset, size)),
                    StoreAnswer::NotBefore(block) => from = block,
                    _ => return Err(Errno::IO),
                }
            };
        }
        held.check()?;
        found.filter(|found| offset < size && (*found < size || !wants_data)).ok_or(Errno::NXIO)
    }

    /// Asks about a held inode, after the store has all its changes.
    pub(super) async fn fetch_stored(&self, held: &Held, ask: Ask) -> Result<StoreAnswer, Errno> {
        self.flush_file(held.ino()).await.map_err(|_| INTERRUPTED)?;
        self.fetch(held, ask).await
    }
}
