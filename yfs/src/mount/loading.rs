//! Loads file data into the cache, and reads ahead.
//!
//! The read-ahead starts small and doubles after each fast load, because a large fixed size would exceed the timeouts
//! on slow links.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{join, try_join_all};
use rustix::io::Errno;
use tokio::time::{sleep, timeout};

use super::held::{Grant, Held, TIMED_OUT};
use super::session::Session;
use crate::model::blocks::block_of;
use crate::model::change::ExtentId;
use crate::model::limits::{BLOCK_BYTES, BLOCKS_MAX, OPERATION_TIMEOUT};
use crate::model::service::{Block, Query, StoreAnswer};

/// Number of blocks loaded together when an application starts reading a file sequentially.
const READ_AHEAD_INITIAL: u32 = 32;
/// The read-ahead doubles up to this many blocks (16 MiB), as long as loads are fast.
const READ_AHEAD_MAX: u32 = 1024;
/// Timeout for blocks that the application does not need yet. A load counts as fast if it takes a quarter of this.
const READ_AHEAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before asking the members again for part of a file.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);

/// What a load does if an extent is not available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// Retry, because an application is waiting.
    Foreground,
    /// Fail, because no application needs all of the blocks, or because the file is not held and the extent may be
    /// gone.
    Background,
}

/// Whether a load also fetches later blocks for an application that is reading sequentially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadAhead {
    On,
    Off,
}

/// The blocks that one attempt loads.
struct LoadPlan {
    /// First needed block that is not cached.
    start: u32,
    /// End of the range (exclusive), including the read-ahead.
    end: u32,
    /// Size of the read-ahead in blocks, counted from `start`, or 0 if there is none.
    read_ahead_blocks: u32,
}

impl Session {
    /// Loads the uncached blocks from `first` to `last`. Damage in blocks that are only read ahead does not cause an
    /// error.
    pub(super) async fn load_blocks(
        &self,
        held: &Held,
        first: u32,
        last: u32,
        read_ahead: ReadAhead,
    ) -> Result<(), Errno> {
        let grant = held.grant();
        let mut reads_ahead = read_ahead == ReadAhead::On;
        // Another operation can drop the cached blocks during a load, so repeat until none are missing.
        while let Some(LoadPlan { start, end, read_ahead_blocks: ahead }) = plan_load(held, first, last, reads_ahead) {
            let has_extra_blocks = end > last + 1;
            let urgency = if has_extra_blocks { Urgency::Background } else { Urgency::Foreground };
            let (needed, later) = part_starts(start, last, end);

            let began = Instant::now();
            let needed = self.load_parts(&grant, needed, end, urgency);
            let later = timeout(READ_AHEAD_TIMEOUT, self.load_parts(&grant, later, end, urgency));
            let (loaded, _) = join(needed, later).await;
            match loaded {
                Ok(()) => {}
                // The damage may be in an extra block. The next attempt loads only the needed ones.
                Err(Errno::IO) if has_extra_blocks => reads_ahead = false,
                Err(error) => return Err(error),
            }

            if reads_ahead {
                let was_fast = began.elapsed() < READ_AHEAD_TIMEOUT / 4;
                let next_ahead = if was_fast { ahead * 2 } else { ahead / 2 };
                held.cache().blocks.read_ahead_blocks = next_ahead.min(READ_AHEAD_MAX);
            }
        }
        Ok(())
    }

    /// Concurrently loads the parts that begin at `starts`. No part extends beyond `end`.
    async fn load_parts(&self, grant: &Grant, starts: Vec<u32>, end: u32, urgency: Urgency) -> Result<(), Errno> {
        let loads = starts.into_iter().map(|start| self.load_part(grant, start, part_end(start).min(end), urgency));
        try_join_all(loads).await?;
        Ok(())
    }

    /// Loads the blocks from `first` up to `end`, unless the cache drops its blocks in the meantime.
    ///
    /// For each block, the store returns either its bytes, or its position in an extent and any patches on top of it.
    pub(super) async fn load_part(&self, grant: &Grant, first: u32, end: u32, urgency: Urgency) -> Result<(), Errno> {
        let count = end - first;
        let forgotten = grant.cache.lock().blocks.generation;
        let ino = grant.ino;
        let ask = if self.copies.has_patches() {
            Query::PatchedBlocks { ino, first, count }
        } else {
            Query::Blocks { ino, first, count }
        };
        let StoreAnswer::Blocks(mut blocks) = self.fetch_under(grant, ask).await? else { return Err(Errno::IO) };
        // A cached block may have changes that the store lacks, so its stored form is not needed.
        blocks.retain(|(block, _)| grant.cache.lock().blocks.get(*block).is_none());

        let read = self.read_extents_of(&blocks, urgency).await?;
        let in_extent = |extent: ExtentId, index: u32| {
            let (from, data) = &read[&extent];
            let start = (index - from) as usize * BLOCK_BYTES;
            data.slice(start..start + BLOCK_BYTES)
        };
        // The flag says whether the block is in an extent.
        let blocks = blocks.into_iter().map(|(number, block)| match block {
            Block::Here(bytes) => (number, bytes, false),
            Block::In(extent, index) => (number, in_extent(extent, index), true),
            Block::Patched(it) => (number, it.patches.apply_to(&in_extent(it.extent, it.index)), true),
        });

        // If the cache has dropped its blocks since the request, they may have been newer than this response.
        let mut cache = grant.cache.lock();
        if cache.blocks.generation == forgotten {
            cache.blocks.add(first, count, blocks.collect());
            self.count_blocks(count as usize);
        }
        Ok(())
    }

    /// Reads the parts of the extents that these blocks need. For each extent, returns the index of the first block
    /// read and the data from that block on.
    async fn read_extents_of(
        &self,
        blocks: &[(u32, Block)],
        urgency: Urgency,
    ) -> Result<BTreeMap<ExtentId, (u32, Bytes)>, Errno> {
        // Use one request per extent, even if that includes some unneeded blocks in between.
        let mut spans: BTreeMap<ExtentId, (u32, u32)> = BTreeMap::new();
        for (_, block) in blocks {
            if let Some((extent, index)) = block.extent_location() {
                let (first, last) = spans.entry(extent).or_insert((index, index));
                *first = index.min(*first);
                *last = index.max(*last);
            }
        }

        let read = |(extent, (first, last)): (ExtentId, (u32, u32))| async move {
            let data = self.read_extent(extent, first, (last - first + 1) as usize, urgency).await?;
            Ok::<_, Errno>((extent, (first, data)))
        };
        Ok(try_join_all(spans.into_iter().map(read)).await?.into_iter().collect())
    }

    /// Reads blocks from an extent. If an application is waiting, this retries for [`OPERATION_TIMEOUT`], because
    /// members may be restarting. It then fails with `TIMED_OUT` if the mount is cut off from the servers, and with
    /// `IO` otherwise.
    async fn read_extent(&self, extent: ExtentId, first: u32, count: usize, urgency: Urgency) -> Result<Bytes, Errno> {
        let began = Instant::now();
        loop {
            let data = self.copies.get(extent, first, count as u32).await;
            if let Some(data) = data
                && data.len() == count * BLOCK_BYTES
            {
                return Ok(data);
            }
            if urgency == Urgency::Background {
                return Err(Errno::IO);
            }
            if began.elapsed() >= OPERATION_TIMEOUT {
                // If the mount is cut off, the extent may be intact. `TIMED_OUT` lets the read be retried during a
                // grace period.
                let is_cut_off = self.log.is_ended()
                    || self.is_suspended.load(Ordering::Relaxed)
                    || self.copies.refresh().await.is_err();
                if is_cut_off {
                    return Err(TIMED_OUT);
                }
                tracing::error!(%extent, "cannot read part of a file; check 'yfs status', then run 'yfs check --data'");
                return Err(Errno::IO);
            }
            sleep(READ_RETRY_DELAY).await;
        }
    }
}

/// Chooses what to load for the blocks from `first` to `last`. Returns `None` if all of them are cached.
fn plan_load(held: &Held, first: u32, last: u32, reads_ahead: bool) -> Option<LoadPlan> {
    let cache = held.cache();
    let start = (first..=last).find(|block| cache.blocks.get(*block).is_none())?;

    // A sequential reader is either at the start of the file, or has just read the previous block.
    let is_in_order = start == 0 || cache.blocks.get(start - 1).is_some();
    let ahead = if reads_ahead && is_in_order { cache.blocks.read_ahead_blocks.max(READ_AHEAD_INITIAL) } else { 0 };
    let file_end = block_of(cache.inode.size.saturating_sub(1)) + 1;
    let end = (start + ahead).min(file_end).max(last + 1);
    Some(LoadPlan { start, end, read_ahead_blocks: ahead })
}

/// Splits the blocks from `start` up to `end` into parts, one per request. Returns the starts of the parts that contain
/// a needed block, followed by the starts of the later parts.
fn part_starts(start: u32, last_needed: u32, end: u32) -> (Vec<u32>, Vec<u32>) {
    let starts = std::iter::successors(Some(start), |start| Some(part_end(*start)));
    starts.take_while(|start| *start < end).partition(|start| *start <= last_needed)
}

/// The end (exclusive) of the part that begins at `start`. Parts end where extents usually do.
fn part_end(start: u32) -> u32 {
    (start + 1).next_multiple_of(BLOCKS_MAX)
}
