//! Listing directories.
//!
//! If another mount changes a large directory during a listing, the rest of the listing shows the entries
//! as they were at its start. POSIX allows this. Loading the directory again for each part would take
//! quadratic time.

use std::sync::Arc;

use lock_client::Mode;
use rustix::io::Errno;

use super::handles::HandleId;
use super::held::Held;
use super::session::Session;
use crate::model::inode::{Entry, Extra, Ino, Name};
use crate::model::service::{Ask, StoreAnswer};

/// Entries that are returned at once. The kernel asks again for more.
const LISTED_MAX: usize = 1024;
/// Prefetches for listings that run at the same time. Each waits for at most `2 * LISTED_MAX` locks, so
/// nearly all waiters of the lock client remain for operations.
pub(super) const PREFETCHES_MAX: usize = 2;

/// A part of a listing.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) parent: Ino,
    /// The entries in order.
    pub(crate) entries: Vec<(Name, Entry)>,
}

impl Session {
    /// Entries after a place, or the first ones. Also loads the inodes of these entries and of those
    /// that the kernel asks for next, because programs usually need them.
    pub(crate) async fn list(
        self: &Arc<Self>,
        dir: Ino,
        handle: HandleId,
        after: Option<u64>,
    ) -> Result<Listing, Errno> {
        let is_cached = || self.hold_cached(dir, Mode::Shared).is_some_and(|held| held.cache().entries.is_complete);
        let at_start = self.listings.lock().get(&handle).cloned();
        if let (Some(after), Some(all)) = (after, at_start)
            && !is_cached()
        {
            let rest = &all.entries[all.entries.partition_point(|(_, entry)| entry.place <= after)..];
            return Ok(Listing { parent: all.parent, entries: rest.iter().take(LISTED_MAX).cloned().collect() });
        }
        let held = self.hold_directory(dir, Mode::Shared).await?;
        while !held.cache().entries.is_complete {
            self.load_more_entries(&held).await?;
        }
        let (listing, inodes) = {
            let cache = held.cache();
            let Extra::Directory { parent, next_place, entries: count } = cache.inode.extra else {
                return Err(Errno::NOTDIR);
            };
            let end = self.handles.listing_end(handle, after.is_none(), next_place);
            if after.is_none() {
                self.listings.lock().remove(&handle);
                if count > LISTED_MAX as u64 {
                    let entries = cache.entries.after(0).map(|(name, entry)| (name.clone(), entry)).collect();
                    self.listings.lock().insert(handle, Arc::new(Listing { parent, entries }));
                }
            }
            let after = after.unwrap_or(0);
            let entries = cache.entries.after(after).take_while(|(_, entry)| entry.place < end).take(LISTED_MAX);
            let entries = entries.map(|(name, entry)| (name.clone(), entry)).collect();
            // The inodes of a later part were loaded with the part before it.
            let loaded = if after == 0 { 0 } else { LISTED_MAX };
            let next = cache.entries.after(after).take(2 * LISTED_MAX).skip(loaded);
            (Listing { parent, entries }, next.map(|(_, entry)| entry.ino).collect())
        };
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

    /// Loads the first entries of a held directory if none were loaded before. A small directory is
    /// then complete.
    pub(crate) async fn load_entries(&self, dir: &Held) -> Result<(), Errno> {
        let is_new = dir.cache().entries.loaded_upto.is_empty();
        if is_new { self.load_more_entries(dir).await } else { Ok(()) }
    }

    /// Loads the next entries of a held directory.
    pub(super) async fn load_more_entries(&self, dir: &Held) -> Result<(), Errno> {
        let after = dir.cache().entries.loaded_upto.clone();
        let StoreAnswer::Entries { entries, is_last } = self.fetch(dir, Ask::Entries(dir.ino(), after)).await? else {
            return Err(Errno::IO);
        };
        dir.cache().entries.add(entries, is_last);
        Ok(())
    }
}
