//! Moves data out of the store's database, and out of extents that are mostly unused.
//!
//! The mount keeps track of the windows that it changes in large files. Later, it asks the store which blocks are
//! wasting space, and writes them to new extents. This changes neither data nor attributes, so nothing is lost if it is
//! interrupted. The file is not held while waiting for the store or the bucket.
//!
//! This is the mount's job because only the holder of a file's lock may move its blocks.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, Instant};

use futures::future::join_all;
use lock_client::Mode;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::time::sleep;

use super::edit::Edit;
use super::held::{Held, INTERRUPTED};
use super::loading::Urgency;
use super::session::Session;
use crate::model::blocks::{block_of, start_of};
use crate::model::inode::Ino;
use crate::model::limits::{BLOCK_BYTES, EXTENT_MAX_BLOCKS, EXTENT_MIN_BLOCKS};
use crate::model::service::{Query, StoreAnswer};

/// A file is tidied once it has been unchanged for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// If a file keeps changing, each changed window is tidied after this long.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// A window is tidied sooner once its small writes add up to this many bytes, three quarters of a window, so that
/// rewriting it costs little more than those writes did.
const WRITTEN_MAX_BYTES: usize = 768 << 10;
/// Number of windows to tidy concurrently, since each waits for the store and the bucket.
const CONCURRENT_WINDOWS: usize = 8;
/// How long to sleep when no file is due.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The windows that may waste space, by file.
#[derive(Debug, Default)]
pub(super) struct Untidy(Mutex<BTreeMap<Ino, UntidyFile>>);

#[derive(Debug)]
struct UntidyFile {
    windows: BTreeMap<u32, Window>,
    /// The last window that was tidied. We resume after it, so that every window gets its turn.
    last_tidied_window: u32,
    last_change: Instant,
}

#[derive(Debug)]
struct Window {
    first_change: Instant,
    /// Total size of its small writes, in bytes.
    written_bytes: usize,
}

impl UntidyFile {
    /// The numbers of the windows that are due, starting after the last one that was tidied.
    fn due_windows(&self, now: Instant, is_urgent: bool) -> impl Iterator<Item = u32> {
        let are_all_due = is_urgent || now - self.last_change >= QUIET_PERIOD;
        let in_turn =
            self.windows.range(self.last_tidied_window + 1..).chain(self.windows.range(..=self.last_tidied_window));
        in_turn.filter(move |(_, window)| are_all_due || window.is_overdue(now)).map(|(number, _)| *number)
    }
}

impl Window {
    /// Whether it must be tidied even if its file keeps changing.
    fn is_overdue(&self, now: Instant) -> bool {
        self.written_bytes >= WRITTEN_MAX_BYTES || now - self.first_change >= WAIT_MAX
    }
}

impl Untidy {
    /// Records a change to the blocks from `first` to `last`.
    pub(super) fn note_change(&self, ino: Ino, first: u32, last: u32) {
        for window in first / EXTENT_MAX_BLOCKS..=last / EXTENT_MAX_BLOCKS {
            self.add(ino, window, Some(0));
        }
    }

    /// Adds a window, with the size of a change in bytes. With `None`, the file still counts as quiet.
    fn add(&self, ino: Ino, window: u32, written_bytes: Option<usize>) {
        let mut files = self.0.lock();
        let now = Instant::now();
        let noted = files.entry(ino).or_insert(UntidyFile {
            windows: BTreeMap::new(),
            last_tidied_window: 0,
            last_change: now,
        });
        let window = noted.windows.entry(window).or_insert(Window { first_change: now, written_bytes: 0 });
        if let Some(bytes) = written_bytes {
            window.written_bytes += bytes;
            noted.last_change = now;
        }
    }

    /// Removes and returns up to `count` windows that are due. With `is_urgent`, all of them are. This starts at the
    /// first file after `after` and wraps around, so that every file gets its turn.
    fn take(&self, after: Ino, is_urgent: bool, count: usize) -> Vec<(Ino, u32)> {
        let mut files = self.0.lock();
        let now = Instant::now();
        let all = files.range((Bound::Excluded(after), Bound::Unbounded)).chain(files.range(..=after));
        let due = all.flat_map(|(&ino, noted)| noted.due_windows(now, is_urgent).map(move |window| (ino, window)));
        let due: Vec<(Ino, u32)> = due.take(count).collect();

        for (ino, window) in &due {
            let Some(noted) = files.get_mut(ino) else { continue };
            noted.last_tidied_window = *window;
            noted.windows.remove(window);
            if noted.windows.is_empty() {
                files.remove(ino);
            }
        }
        due
    }
}

impl Session {
    /// Records a small write to the database, for a block in a file of this size.
    pub(super) fn note_small_write(&self, ino: Ino, block: u32, bytes: usize, size: u64) {
        if size >= start_of(EXTENT_MIN_BLOCKS) && self.copies.has_database() {
            self.untidy.add(ino, block / EXTENT_MAX_BLOCKS, Some(bytes));
        }
    }

    /// Records that data in a file of this size is being replaced or cleared. The extents at both ends lose blocks.
    pub(super) fn note_overwrite(&self, ino: Ino, from: u64, to: u64, size: u64) {
        if from < size && size >= start_of(EXTENT_MIN_BLOCKS) && self.copies.has_database() {
            for block in [from, to].into_iter().filter(|edge| (1..size).contains(edge)).map(block_of) {
                let last = (block + EXTENT_MAX_BLOCKS - 1).min(block_of(size));
                self.untidy.note_change(ino, block.saturating_sub(EXTENT_MAX_BLOCKS - 1), last);
            }
        }
    }

    /// Tidies files in the background, using at most half of the time.
    pub(super) async fn tidy_in_background(&self) -> ! {
        let mut last = Ino::ROOT;
        loop {
            let began = Instant::now();
            match self.tidy_some(last, false).await {
                Some(ino) => {
                    last = ino;
                    sleep(began.elapsed().min(QUIET_PERIOD)).await;
                }
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Tidies all files without pausing, before the mount stops.
    pub(super) async fn tidy_all(&self) {
        while self.tidy_some(Ino::ROOT, true).await.is_some() {}
        self.log.flush_all().await.unwrap_or_default();
    }

    /// Tidies the next windows that are due, and returns the last file among them.
    async fn tidy_some(&self, after: Ino, is_urgent: bool) -> Option<Ino> {
        // Applications will have to wait behind the new extents.
        self.log.wait_for_record_room().await.ok()?;
        let count = if self.store.link.is_recent() { 1 } else { CONCURRENT_WINDOWS };
        let due = self.can_move().then(|| self.untidy.take(after, is_urgent, count))?;
        join_all(due.iter().map(|(ino, window)| self.tidy(*ino, *window))).await;
        self.evict_blocks();
        due.last().map(|(ino, _)| *ino)
    }

    /// Whether a new extent would be stored soon.
    fn can_move(&self) -> bool {
        !self.log.is_ended() && !self.log.is_bucket_behind() && self.log.has_extent_room() == Ok(true)
    }

    async fn tidy(&self, ino: Ino, window: u32) {
        match self.rewrite(ino, window).await {
            Err(Errno::STALE) => drop(self.untidy.0.lock().remove(&ino)),
            Err(INTERRUPTED) => self.untidy.add(ino, window, None),
            Err(error) => tracing::debug!(%ino, window, %error, "skipped compacting part of a file"),
            Ok(()) => {}
        }
    }

    async fn rewrite(&self, ino: Ino, window: u32) -> Result<(), Errno> {
        self.check_space()?;
        self.log.flush_without_timeout(self.last_record(ino)).await?;
        let grant = self.hold_data(ino, Mode::Exclusive).await?.grant();
        let StoreAnswer::Untidy(pieces) = self.fetch_under(&grant, Query::Untidy { ino, window }).await? else {
            return Err(Errno::IO);
        };
        let (Some((first, _)), Some((last, count))) = (pieces.first(), pieces.last()) else { return Ok(()) };
        self.load_part(&grant, *first, last + count, Urgency::Background).await?;
        let held = self.hold(ino, Mode::Exclusive).await?;
        held.check()?;
        let changed = held.cache().inode.changed_at;
        // Every change to a file advances this time, so if the cache has the last change, it has them all.
        let cache = Some(grant.cache.lock()).filter(|cache| cache.inode.changed_at == changed);
        let extents =
            cache.and_then(|cache| pieces.iter().map(|(first, count)| cache.to_extent(*first, *count)).collect());
        match extents {
            Some(extents) => self.write_extents(&held, extents),
            None => self.untidy.add(ino, window, None),
        }
        Ok(())
    }

    /// Immediately moves the cached tail of a closed file to an extent, so that it does not reach the database.
    pub(super) fn tidy_closed(&self, ino: Ino) {
        if !self.untidy.0.lock().contains_key(&ino) || !self.can_move() || self.check_space().is_err() {
            return;
        }
        let Some(held) = self.hold_cached(ino, Mode::Exclusive).filter(|held| held.check().is_ok()) else { return };
        let first = block_of(held.cache().inode.size) / EXTENT_MAX_BLOCKS * EXTENT_MAX_BLOCKS;
        let mut extents = held.cache().blocks.blocks_to_move(first, EXTENT_MAX_BLOCKS);
        extents.retain(|(_, data)| data.len() >= EXTENT_MIN_BLOCKS as usize * BLOCK_BYTES);
        self.write_extents(&held, extents);
    }

    /// Writes existing file data to new extents.
    pub(super) fn write_extents(&self, held: &Held, extents: Vec<(u32, bytes::Bytes)>) {
        if !extents.is_empty() {
            let mut edit = Edit::new(self, [held]);
            for (first, data) in extents {
                edit.write_extent(held, first, data);
            }
            edit.finish();
        }
    }
}
