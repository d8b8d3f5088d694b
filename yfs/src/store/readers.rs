//! Serves the file system's rows in pages, for checks, backups and other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::disk::Follower;
use super::state::keys;
use super::state::rows::{Order, Rows};
use crate::model::service::{Page, ReaderId};

/// Page size in bytes, not counting the last row.
const PAGE_BYTES: usize = 1 << 20;
/// Per-row overhead on the wire, in bytes.
const ROW_BYTES: usize = 8;
/// A reader is closed after this long without a request. The database cannot reuse any space while one is open.
pub(super) const READER_IDLE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of concurrent readers.
const READERS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Readers(Mutex<BTreeMap<ReaderId, LastUsed>>);

/// A reader, and the time of its last request.
type LastUsed = (Arc<Mutex<Reader>>, Instant);

#[derive(Debug)]
struct Reader {
    rows: Rows,
    remaining: Remaining,
    follower: Option<Arc<Follower>>,
}

/// What is left to read in a round.
#[derive(Debug)]
enum Remaining {
    From(Bytes),
    Keys(BTreeSet<Bytes>),
    Nothing,
}

impl Readers {
    /// Opens a reader for these rows. With a follower, later rounds return the changes. Returns `None` if there are too
    /// many readers.
    pub(super) fn begin(&self, rows: Rows, follower: Option<Arc<Follower>>) -> Option<ReaderId> {
        let id = rand::random();
        let reader = Reader { rows, remaining: Remaining::From(keys::HEAD), follower };
        let mut all = self.0.lock();
        (all.len() < READERS_MAX).then(|| all.insert(id, (Arc::new(Mutex::new(reader)), Instant::now()))).map(|_| id)
    }

    /// Reads the next page from disk. Returns `None` if the reader has been closed.
    pub(super) fn next_page(&self, id: ReaderId) -> Option<Page> {
        let reader = self.0.lock().get_mut(&id).map(|(reader, used_at)| {
            *used_at = Instant::now();
            Arc::clone(reader)
        })?;
        reader.lock().next_page()
    }

    /// Replaces the rows of a reader that has not started reading yet.
    pub(super) fn set_rows(&self, id: ReaderId, rows: Rows) {
        self.0.lock().get(&id).inspect(|(reader, _)| reader.lock().rows = rows);
    }

    pub(super) fn has(&self, id: ReaderId) -> bool {
        self.0.lock().contains_key(&id)
    }

    pub(super) fn end(&self, id: ReaderId) {
        self.0.lock().remove(&id);
    }

    pub(super) fn expire(&self) {
        self.0.lock().retain(|_, (_, used_at)| used_at.elapsed() < READER_IDLE_MAX);
    }
}

impl Reader {
    fn next_page(&mut self) -> Option<Page> {
        if let (Remaining::Nothing, Some(follower)) = (&self.remaining, &self.follower) {
            let mut follower = follower.lock();
            let (checkpoint, changed) = follower.as_mut()?;
            self.rows = Rows::with_base(checkpoint.clone());
            self.remaining = Remaining::Keys(std::mem::take(changed));
        }
        let page = match &mut self.remaining {
            Remaining::From(from) => {
                let rows = self.rows.range(from.clone(), keys::END, Order::Ascending);
                let page = fill_page(rows.map(|(key, value)| (key, Some(value))));
                let next = page.rows.last().map_or(keys::END, |(key, _)| keys::after(key));
                self.rows.verify(from, &next);
                *from = next;
                page
            }
            Remaining::Keys(keys) => {
                fill_page(std::iter::from_fn(|| keys.pop_first()).map(|key| (key.clone(), self.rows.get(&key))))
            }
            Remaining::Nothing => Page { rows: Vec::new(), is_last: true },
        };
        if page.is_last {
            self.rows = Rows::default();
            self.remaining = Remaining::Nothing;
        }
        Some(page)
    }
}

fn fill_page(rows: impl Iterator<Item = (Bytes, Option<Bytes>)>) -> Page {
    let mut page = Page::default();
    let mut bytes = 0;
    for (key, value) in rows {
        bytes += ROW_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
        page.rows.push((key, value));
        if bytes >= PAGE_BYTES {
            return page;
        }
    }
    Page { is_last: true, ..page }
}
