//! The kernel's page cache.
//!
//! Files are opened for direct I/O, so `read` and `write` bypass the page cache. Mappings use it, and so do `sendfile`,
//! `splice` and `copy_file_range` in many versions of Linux.
//!
//! - **K3.** The kernel drops a file's pages when the mount gives up its lock.
//! - **K5.** The pages that a file has when a session ends are never written back if another mount then changes the
//!   file, or if an application's lock on it is lost. They could erase the other mount's changes, and the kernel does
//!   not say which process changed a page.
//! - **K7.** File locks also order changes made through mappings. Before a write lock is released, the kernel writes
//!   back the pages of all unclaimed files that are open for writing, because a lock can protect any file. A request
//!   that gets a lock receives its reply only after the drops in progress have finished, because the previous holder
//!   may have made those pages stale.
//!
//! FUSE has no notification that only writes pages back, but dropping pages writes them back first.
//!
//! To drop a page, the kernel waits for the requests that are reading or writing it, and those may be waiting for the
//! lock that the mount is giving up. A separate thread therefore asks the kernel, and the release only waits for it
//! while the file has no such requests. Later replies that carry the file's attributes wait for it too.

use std::collections::{BTreeSet, HashMap};
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustix::io::Errno;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::kernel_cache::{Invalidation, invalidate};
use crate::model::inode::Ino;

/// How long to wait for the kernel to drop pages. It may be waiting for a request that it has not sent yet.
const DROP_WAIT_MAX: Duration = Duration::from_secs(1);

/// The files for which the kernel may have cached pages.
#[derive(Debug, Default)]
pub(crate) struct PageCache {
    /// The mount's FUSE device, and the runtime whose threads write to it.
    kernel: OnceLock<(OwnedFd, Handle)>,
    files: watch::Sender<HashMap<Ino, Pages>>,
    drops: watch::Sender<Drops>,
}

/// The drops for all files. They are numbered, so that a waiter can ignore those that start later.
#[derive(Debug, Default)]
struct Drops {
    last_number: u64,
    running: BTreeSet<u64>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Pages {
    /// Whether the kernel may have pages that no drop in progress covers.
    is_filled: bool,
    /// Number of outstanding requests that read or write pages.
    requests: u32,
    /// Number of drops in progress.
    drops: u32,
    /// Whether the drops and requests in progress may involve discarded pages (K5).
    is_discarded: bool,
}

/// A kernel request that reads or writes pages. Drop this when the reply is sent.
#[derive(Debug)]
pub(crate) struct PageRequest(Arc<PageCache>, Ino);

impl PageCache {
    pub(crate) fn connect(&self, device: OwnedFd, runtime: Handle) {
        drop(self.kernel.set((device, runtime)));
    }

    pub(crate) fn on_request(self: &Arc<Self>, ino: Ino) -> PageRequest {
        self.update(ino, |pages| (pages.is_filled, pages.requests) = (true, pages.requests + 1));
        PageRequest(Arc::clone(self), ino)
    }

    /// Called when the kernel has evicted an inode.
    pub(crate) fn forget(&self, ino: Ino) {
        if self.is_filled(ino) {
            self.update(ino, |pages| pages.is_filled = pages.requests > 0);
        }
    }

    /// Starts dropping a file's pages.
    pub(crate) fn begin_drop(self: &Arc<Self>, ino: Ino) {
        let Some((_, runtime)) = self.kernel.get() else { return };
        if !self.is_filled(ino) {
            return;
        }

        // Do this first, so that a caller that finds the file no longer filled also finds the drop.
        let mut number = 0;
        self.drops.send_modify(|drops| {
            drops.last_number += 1;
            number = drops.last_number;
            drops.running.insert(number);
        });
        // An outstanding request can fill a page after the drop.
        self.update(ino, |pages| (pages.is_filled, pages.drops) = (pages.requests > 0, pages.drops + 1));
        let cache = Arc::clone(self);
        drop(runtime.spawn_blocking(move || {
            if let Some((device, _)) = cache.kernel.get() {
                // This only fails if the kernel does not have the inode.
                invalidate(device, ino, Invalidation::WithPages).unwrap_or_default();
            }
            cache.update(ino, |pages| pages.drops -= 1);
            cache.drops.send_if_modified(|drops| drops.running.remove(&number));
        }));
    }

    /// Waits for all drops that have started so far, on any file. The caller must not hold any inodes.
    ///
    /// This needs no timeout, because a drop only waits for requests that have their own.
    pub(super) async fn finish_drops(&self) {
        let last = self.drops.borrow().last_number;
        let is_over = |drops: &Drops| drops.running.first().is_none_or(|oldest| *oldest > last);
        if !is_over(&self.drops.borrow()) {
            drop(self.drops.subscribe().wait_for(is_over).await);
        }
    }

    /// Starts dropping a file's pages, and rejects their write-backs (K5).
    pub(super) fn discard(self: &Arc<Self>, ino: Ino) {
        self.begin_drop(ino);
        self.update(ino, |pages| pages.is_discarded = true);
    }

    /// Fails if a write-back of this file may contain discarded pages.
    pub(super) fn check_write_back(&self, ino: Ino) -> Result<(), Errno> {
        if self.files.borrow().get(&ino).is_some_and(|pages| pages.is_discarded) { Err(Errno::IO) } else { Ok(()) }
    }

    /// Starts dropping all pages, because an earlier session's locks are gone.
    pub(crate) fn begin_drop_all(self: &Arc<Self>) {
        let files: Vec<Ino> = self.files.borrow().keys().copied().collect();
        for ino in files {
            self.begin_drop(ino);
        }
    }

    /// Waits until a file's pages have been dropped. The caller must not hold the file.
    pub(crate) async fn wait_until_dropped(&self, ino: Ino) {
        self.wait_until(ino, |pages| pages.drops == 0).await;
    }

    /// Waits until a file's pages have been dropped, or until the drop may need the file's lock.
    pub(crate) async fn wait_until_dropped_or_blocked(&self, ino: Ino) {
        self.wait_until(ino, |pages| pages.drops == 0 || pages.requests > 0).await;
    }

    async fn wait_until(&self, ino: Ino, is_reached: impl Fn(&Pages) -> bool) {
        let is_over = |files: &HashMap<Ino, Pages>| files.get(&ino).is_none_or(&is_reached);
        if !is_over(&self.files.borrow()) {
            drop(tokio::time::timeout(DROP_WAIT_MAX, self.files.subscribe().wait_for(is_over)).await);
        }
    }

    /// Whether the kernel may have cached pages for a file, including any that it is dropping.
    pub(super) fn may_have_pages(&self, ino: Ino) -> bool {
        self.files.borrow().contains_key(&ino)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.borrow().is_empty()
    }

    pub(super) fn is_filled(&self, ino: Ino) -> bool {
        self.files.borrow().get(&ino).is_some_and(|pages| pages.is_filled)
    }

    fn update(&self, ino: Ino, change: impl FnOnce(&mut Pages)) {
        self.files.send_modify(|files| {
            let pages = files.entry(ino).or_default();
            change(pages);
            pages.is_discarded &= pages.drops > 0 || pages.requests > 0;
            if *pages == Pages::default() {
                files.remove(&ino);
            }
        });
    }
}

impl Drop for PageRequest {
    fn drop(&mut self) {
        self.0.update(self.1, |pages| pages.requests -= 1);
    }
}
