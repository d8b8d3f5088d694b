//! Loads the data of files into the cache, and reads ahead.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{join, try_join_all};
use rustix::io::Errno;
use tokio::time::{sleep, timeout};

use super::held::Held;
use super::session::Session;
use crate::model::blocks::block_of;
use crate::model::change::ExtentId;
use crate::model::limits::{BLOCK_BYTES, BLOCKS_MAX, OPERATION_TIMEOUT};
use crate::model::service::{Ask, Block, StoreAnswer};

/// Blocks that are loaded together when a program begins to read a file in order.
const AHEAD_FIRST: u32 = 32;
/// That number doubles up to this one, 16 MiB, while the loads are fast.
const AHEAD_MAX: u32 = 1024;
/// Longest wait for blocks that a program does not need yet. A load is fast if it takes a quarter of that.
const AHEAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before members are asked again for a part of a file.
const READ_PAUSE: Duration = Duration::from_millis(100);

impl Session {
    /// Loads the blocks from `first` to `last` that are not known.
    pub(super) async fn load_blocks(&self, held: &Held, first: u32, last: u32, reads_ahead: bool) -> Result<(), Errno> {
        loop {
            let (start, ahead, size) = {
                let cache = held.cache();
                let Some(start) = (first..=last).find(|block| cache.blocks.get(*block).is_none()) else {
                    return Ok(());
                };
                let is_in_order = start == 0 || cache.blocks.get(start - 1).is_some();
                let ahead = if reads_ahead && is_in_order { cache.blocks.ahead.max(AHEAD_FIRST) } else { 0 };
                (start, ahead, cache.inode.size)
            };
            let end = (start + ahead).min(block_of(size.saturating_sub(1)) + 1).max(last + 1);
            // A part ends where an extent usually ends.
            let starts = std::iter::successors(Some(start), |start| Some((start + 1).next_multiple_of(BLOCKS_MAX)));
            let (needed, later): (Vec<u32>, _) = starts.take_while(|start| *start < end).partition(|at| *at <= last);
            let load = |starts: Vec<u32>| {
                let part = |start: u32| self.load_part(held, start, (start + 1).next_multiple_of(BLOCKS_MAX).min(end));
                try_join_all(starts.into_iter().map(part))
            };
            let began = Instant::now();
            join(load(needed), timeout(AHEAD_TIMEOUT, load(later))).await.0?;
            if reads_ahead {
                let next = if began.elapsed() < AHEAD_TIMEOUT / 4 { ahead * 2 } else { ahead / 2 };
                held.cache().blocks.ahead = next.min(AHEAD_MAX);
            }
        }
    }

    /// Loads the blocks from `first` up to `end`, unless the cache drops its blocks meanwhile.
    async fn load_part(&self, held: &Held, first: u32, end: u32) -> Result<(), Errno> {
        let (count, forgotten) = (end - first, held.cache().blocks.forgotten);
        let ask = Ask::Blocks { ino: held.ino(), first, count };
        let StoreAnswer::Blocks(mut blocks) = self.fetch(held, ask).await? else { return Err(Errno::IO) };
        blocks.retain(|(block, _)| held.cache().blocks.get(*block).is_none());
        let follows = |(number, block): &(u32, Block), (next_number, next): &(u32, Block)| {
            matches!(block, Block::In(extent, index) if *next == Block::In(*extent, index + 1))
                && *next_number == number + 1
        };
        let runs: Vec<_> = blocks.chunk_by(follows).map(|run| self.read_run(run)).collect();
        let blocks = try_join_all(runs).await?.concat();
        let mut cache = held.cache();
        if cache.blocks.forgotten == forgotten {
            cache.blocks.add(first, count, blocks);
            self.count_blocks(count as usize);
        }
        Ok(())
    }

    /// Returns the bytes of one block of the database, or of consecutive blocks of an extent, and whether each
    /// is in an extent.
    async fn read_run(&self, run: &[(u32, Block)]) -> Result<Vec<(u32, Bytes, bool)>, Errno> {
        match &run[0] {
            (number, Block::Here(bytes)) => Ok(vec![(*number, bytes.clone(), false)]),
            &(number, Block::In(extent, first)) => {
                let data = self.read_extent(extent, first, run.len()).await?;
                let bytes = |index: usize| data.slice(index * BLOCK_BYTES..(index + 1) * BLOCK_BYTES);
                Ok((number..).zip(0..run.len()).map(|(number, index)| (number, bytes(index), true)).collect())
            }
        }
    }

    /// Reads blocks of an extent. Members that restart are asked again.
    async fn read_extent(&self, extent: ExtentId, first: u32, count: usize) -> Result<Bytes, Errno> {
        let began = Instant::now();
        loop {
            let data = self.copies.get(extent, first, count as u32).await;
            if let Some(data) = data.filter(|data| data.len() == count * BLOCK_BYTES) {
                return Ok(data);
            }
            if began.elapsed() >= OPERATION_TIMEOUT {
                tracing::error!(?extent, "this part of a file is not available");
                return Err(Errno::IO);
            }
            sleep(READ_PAUSE).await;
        }
    }
}
