//! Directory listings.
//!
//! If another mount changes a large directory during a listing, the rest of the listing shows the entries as they were
//! when it started, which POSIX allows. Reloading the directory for each batch would take quadratic time, so such a
//! listing saves a snapshot of the entries for its handle when it starts.
//!
//! An entry's *place* is its fixed position in the listing order.

use std::sync::Arc;

use lock_client::Mode;
use rustix::io::Errno;

use super::handles::HandleId;
use super::held::Held;
use super::session::Session;
use crate::model::inode::{Entry, Extra, Ino, Name};
use crate::model::service::{Query, StoreAnswer};

/// Maximum number of entries per batch. The kernel asks again for more.
const LISTED_MAX: usize = 1024;
/// Maximum number of concurrent prefetches for listings. Each waits for at most `2 * LISTED_MAX` locks, which leaves
/// nearly all of the lock client's waiter limit for operations.
pub(super) const PREFETCHES_MAX: usize = 2;

/// One batch of a listing.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) parent: Ino,
    /// The entries in order.
    pub(crate) entries: Vec<(Name, Entry)>,
}

impl Session {
    /// Returns the entries after a place, or the first ones. Also loads the inodes for this batch and the next, because
    /// applications usually need them.
    pub(crate) async fn list(
        self: &Arc<Self>,
        dir: Ino,
        handle: HandleId,
        after: Option<u64>,
    ) -> Result<Listing, Errno> {
        if let Some(listing) = self.list_from_snapshot(dir, handle, after) {
            return Ok(listing);
        }

        let held = self.hold_directory(dir, Mode::Shared).await?;
        while !held.cache().entries.is_complete {
            self.load_more_entries(&held).await?;
        }
        let (listing, inodes) = self.list_from_cache(&held, handle, after)?;
        held.check()?;

        if let Ok(permit) = Arc::clone(&self.prefetches).try_acquire_owned() {
            let session = Arc::clone(self);
            drop(tokio::spawn(async move {
                session.prefetch(inodes, Mode::Shared).await;
                drop(permit);
            }));
        }
        Ok(listing)
    }

    /// Continues a listing from its snapshot. Returns `None` if the listing is just starting, if it has no snapshot, or
    /// if the cache has all current entries.
    fn list_from_snapshot(&self, dir: Ino, handle: HandleId, after: Option<u64>) -> Option<Listing> {
        let snapshot = self.listings.lock().get(&handle).cloned()?;
        let after = after?;
        let is_cached = self.hold_cached(dir, Mode::Shared).is_some_and(|held| held.cache().entries.is_complete);
        if is_cached {
            return None;
        }

        let first = snapshot.entries.partition_point(|(_, entry)| entry.position <= after);
        let entries = snapshot.entries[first..].iter().take(LISTED_MAX).cloned().collect();
        Some(Listing { parent: snapshot.parent, entries })
    }

    /// Returns the next batch of a listing from a fully cached directory, and the inodes to prefetch. Starting a
    /// listing also replaces the handle's snapshot.
    fn list_from_cache(&self, dir: &Held, handle: HandleId, after: Option<u64>) -> Result<(Listing, Vec<Ino>), Errno> {
        let cache = dir.cache();
        let Extra::Directory { parent, next_position: next_place, entries: count } = cache.inode.extra else {
            return Err(Errno::NOTDIR);
        };
        let is_start = after.is_none();
        // The end is fixed at the start, so the listing is finite even if its reader adds entries.
        let end = self.handles.listing_end(handle, is_start, next_place);
        if is_start {
            self.listings.lock().remove(&handle);
            // A directory that fits in one batch needs no snapshot.
            if count > LISTED_MAX as u64 {
                let entries = cache.entries.after(0).map(|(name, entry)| (name.clone(), entry)).collect();
                self.listings.lock().insert(handle, Arc::new(Listing { parent, entries }));
            }
        }

        let after = after.unwrap_or(0);
        let entries = cache.entries.after(after).take_while(|(_, entry)| entry.position < end).take(LISTED_MAX);
        let entries = entries.map(|(name, entry)| (name.clone(), entry)).collect();

        // The prefetch covers this batch and the next. After the first batch, this one's inodes have already been
        // loaded.
        let already_loaded = if after == 0 { 0 } else { LISTED_MAX };
        let to_prefetch = cache.entries.after(after).take(2 * LISTED_MAX).skip(already_loaded);
        let inodes = to_prefetch.map(|(_, entry)| entry.ino).collect();
        Ok((Listing { parent, entries }, inodes))
    }

    /// Loads a held directory's first entries, unless some are already loaded. For a small directory, that is all of
    /// them.
    pub(crate) async fn load_entries(&self, dir: &Held) -> Result<(), Errno> {
        let is_new = dir.cache().entries.loaded_upto.is_empty();
        if is_new { self.load_more_entries(dir).await } else { Ok(()) }
    }

    /// Loads a held directory's next entries.
    pub(super) async fn load_more_entries(&self, dir: &Held) -> Result<(), Errno> {
        let after = dir.cache().entries.loaded_upto.clone();
        let StoreAnswer::Entries { entries, is_last } = self.fetch(dir, Query::Entries(dir.ino(), after)).await? else {
            return Err(Errno::IO);
        };
        dir.cache().entries.add(entries, is_last);
        Ok(())
    }
}
