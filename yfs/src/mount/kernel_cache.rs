//! The kernel's attribute cache.
//!
//! To resolve a path, the kernel looks up each name, and needs the attributes of each inode along the way. It receives
//! them with the lookup and caches them until its next clock tick, because it would otherwise send twice as many
//! requests. Applications that have the inode open can see these attributes too, so they must stay correct:
//!
//! - **K1.** The kernel only receives attributes while the mount holds the inode's lock.
//! - **K2.** The kernel forgets them before the mount replies to an operation that changed the inode, and before the
//!   mount gives up the lock. It then also ignores the replies to its earlier requests.
//!
//! When the mount tells the kernel to forget attributes, the reply that carries them may still be in flight, and if the
//! kernel does not know the inode yet, it forgets nothing. The mount therefore counts the references that it has given
//! to the kernel, and retries the invalidation as long as there are any.
//!
//! Names are not cached, because invalidating one can wait for a request that itself waits for the lock.
//! `FUSE_NOTIFY_INC_EPOCH` does not wait, but makes open files appear deleted, and unmounts whatever is mounted on a
//! directory.

use std::collections::HashMap;
use std::fmt;
use std::os::fd::OwnedFd;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::io::Errno;

use super::lookups::Lookups;
use crate::model::inode::{Ino, Inode};

/// How long the kernel caches attributes, which it rounds up to its next clock tick. Debug builds use a long time, so
/// that tests notice attributes that the kernel should have forgotten.
const ATTRIBUTE_TTL: Duration = if cfg!(debug_assertions) { Duration::from_secs(1) } else { Duration::from_nanos(1) };
/// Delay before asking the kernel again.
const RETRY_DELAY: Duration = Duration::from_micros(20);
/// How long to wait for the kernel to process a reply.
const REPLY_PROCESSING_TIMEOUT: Duration = Duration::from_secs(1);

/// Tells the kernel to forget an inode's attributes. Fails with `NOENT` if it does not have the inode.
type Notify = Box<dyn Fn(Ino) -> Result<(), Errno> + Send + Sync>;

/// What the kernel knows about inodes.
#[derive(Default)]
pub(crate) struct KernelCache {
    notify: OnceLock<Notify>,
    known: Mutex<Known>,
    pub(super) lookups: Lookups,
}

#[derive(Debug, Default)]
struct Known {
    inodes: HashMap<Ino, KernelInode>,
    /// Whether attributes are being withheld from the kernel because the mount's session has ended.
    is_suspended: bool,
}

#[derive(Debug, Default)]
struct KernelInode {
    /// Number of replies that referred to the inode, and that the kernel has not forgotten.
    references: u64,
    has_attributes: bool,
}

/// An inode's state, as passed to the kernel.
#[derive(Debug)]
pub(crate) struct Attributes {
    pub(crate) ino: Ino,
    pub(crate) inode: Inode,
    /// The size, excluding holes.
    pub(crate) filled_bytes: u64,
    /// How long the kernel may cache it.
    pub(crate) valid_for: Duration,
}

impl KernelCache {
    /// Sets the mount's FUSE device. Until this is called, the kernel caches nothing.
    pub(crate) fn connect(&self, device: OwnedFd) {
        drop(self.notify.set(Box::new(move |ino| invalidate(&device, ino, Invalidation::OnlyAttributes))));
    }

    /// Records that the kernel is about to receive a reply that refers to this inode.
    pub(crate) fn add_reference(&self, ino: Ino) {
        self.known.lock().inodes.entry(ino).or_default().references += 1;
    }

    /// Whether the kernel has references to an inode.
    pub(crate) fn refers_to(&self, ino: Ino) -> bool {
        self.known.lock().inodes.get(&ino).is_some_and(|lent| lent.references > 0)
    }

    /// Records that the kernel has dropped some of its references to this inode.
    pub(crate) fn forget(&self, ino: Ino, references: u64) {
        let mut known = self.known.lock();
        if let Some(lent) = known.inodes.get_mut(&ino) {
            lent.references = lent.references.saturating_sub(references);
            if lent.references == 0 {
                known.inodes.remove(&ino);
            }
        }
    }

    /// Records that the kernel is about to receive the attributes of an inode that the caller holds (K1). Returns how
    /// long it may cache them.
    pub(crate) fn lend(&self, ino: Ino) -> Duration {
        let mut known = self.known.lock();
        if known.is_suspended || self.notify.get().is_none() || self.lookups.was_refused_in(ino) {
            return Duration::ZERO;
        }
        known.inodes.entry(ino).or_default().has_attributes = true;
        ATTRIBUTE_TTL
    }

    /// Makes the kernel forget the attributes of an inode that no other operation can use (K2).
    pub(crate) fn reclaim(&self, ino: Ino) {
        let began = Instant::now();
        while !self.try_reclaim(ino) {
            if began.elapsed() > REPLY_PROCESSING_TIMEOUT {
                return self.forget(ino, u64::MAX);
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Returns false if the kernel may still receive the attributes in a reply.
    fn try_reclaim(&self, ino: Ino) -> bool {
        let mut known = self.known.lock();
        let Some(lent) = known.inodes.get_mut(&ino).filter(|lent| lent.has_attributes) else { return true };
        let is_missing = self.notify.get().is_some_and(|notify| notify(ino) == Err(Errno::NOENT));
        lent.has_attributes = is_missing && lent.references > 0;
        !lent.has_attributes
    }

    /// Called when the mount's session has ended, which means that it will lose all its locks.
    pub(crate) fn suspend(&self) {
        let lent: Vec<Ino> = {
            let mut known = self.known.lock();
            known.is_suspended = true;
            known.inodes.iter().filter(|(_, lent)| lent.has_attributes).map(|(ino, _)| *ino).collect()
        };
        for ino in lent {
            self.reclaim(ino);
        }
    }

    /// Called when the mount has a new session.
    pub(crate) fn resume(&self) {
        self.known.lock().is_suspended = false;
    }
}

impl fmt::Debug for KernelCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KernelCache").field("known", &self.known).finish_non_exhaustive()
    }
}

/// What the kernel forgets about an inode. The value is the offset of the first page to drop.
#[derive(Clone, Copy, Debug)]
pub(super) enum Invalidation {
    OnlyAttributes = -1,
    /// The kernel may wait for operations on the inode; see `page_cache.rs`.
    WithPages = 0,
}

/// Sends `FUSE_NOTIFY_INVAL_INODE` (see `linux/fuse.h`) directly, as fuser does not report whether the kernel has the
/// inode.
pub(super) fn invalidate(device: &OwnedFd, ino: Ino, what: Invalidation) -> Result<(), Errno> {
    const LENGTH: u32 = 40;
    const INVAL_INODE: u32 = 2;
    // A length of 0 means the rest of the file.
    let [unique, length] = [0_u64; 2];
    let fields = [u64::from(LENGTH) | u64::from(INVAL_INODE) << 32, unique, ino.0, what as i64 as u64, length];
    let message: Vec<u8> = fields.into_iter().flat_map(u64::to_le_bytes).collect();
    rustix::io::write(device, &message).map(drop)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use super::*;

    const INO: Ino = Ino(7);

    #[test]
    fn attributes_in_an_in_flight_reply_are_reclaimed_once_the_kernel_has_processed_it() {
        let cache = KernelCache::default();
        let is_processed = Arc::new(AtomicBool::new(false));
        let asked = Arc::new(AtomicU64::new(0));
        let kernel = (Arc::clone(&is_processed), Arc::clone(&asked));
        let notify = move |_| {
            kernel.1.fetch_add(1, Ordering::Relaxed);
            if kernel.0.load(Ordering::Relaxed) { Ok(()) } else { Err(Errno::NOENT) }
        };
        assert!(cache.notify.set(Box::new(notify)).is_ok());
        cache.add_reference(INO);
        assert_eq!(cache.lend(INO), ATTRIBUTE_TTL);
        std::thread::scope(|scope| {
            let reclaim = scope.spawn(|| cache.reclaim(INO));
            while asked.load(Ordering::Relaxed) < 3 {
                std::thread::yield_now();
            }
            assert!(!reclaim.is_finished());
            is_processed.store(true, Ordering::Relaxed);
        });
        // Nothing is left to reclaim.
        let before = asked.load(Ordering::Relaxed);
        cache.reclaim(INO);
        assert_eq!(asked.load(Ordering::Relaxed), before);
        // The kernel has dropped the inode.
        is_processed.store(false, Ordering::Relaxed);
        cache.lend(INO);
        cache.forget(INO, 1);
        cache.reclaim(INO);
        cache.suspend();
        assert_eq!(cache.lend(INO), Duration::ZERO);
    }
}
