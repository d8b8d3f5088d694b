//! Inodes in use by operations, and the guards that give access to them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use lock_client::{Lock, LockGuard};
use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;
use tokio::sync::Notify;

use super::cache::Cache;
use super::log::RecordNumber;
use crate::model::change::Token;
use crate::model::inode::{Ino, Inode, Time};
use crate::model::ranges::RangeLock;

/// The lease expired or the session was lost before the operation changed anything, so it can be retried. Applications
/// never see this error.
pub(crate) const INTERRUPTED: Errno = Errno::CANCELED;

/// A step waited [`OPERATION_TIMEOUT`](crate::model::limits::OPERATION_TIMEOUT) for a lock or a server, before the
/// operation changed anything. It is retried during a grace period; otherwise, the application gets `EIO`.
pub(crate) const TIMED_OUT: Errno = Errno::TIMEDOUT;

/// An inode that this mount is using.
#[derive(Debug)]
pub(crate) struct Node {
    pub(super) ino: Ino,
    pub(super) lock: Lock,
    /// The cache belongs to one grant of the lock. An operation that outlasts the grant keeps the old cache, while
    /// later operations get a new one.
    pub(super) cache: Mutex<Option<Arc<Mutex<Cache>>>>,
    /// The time of the last change that this mount has seen. It is only used while there is no cache.
    pub(super) last_seen_change: Mutex<Option<Time>>,
    /// Held while the cache is being loaded.
    pub(super) loading: tokio::sync::Mutex<()>,
    /// The last record in the log that changes the inode.
    pub(super) last_record: AtomicU64,
    /// The free locks that other mounts are waiting for, and when this mount first saw that each was free.
    awaited_free_locks: Mutex<Vec<(RangeLock, Instant)>>,
    /// Wakes the requests that are waiting for a file lock on this inode.
    ranges_changed: Arc<Notify>,
}

/// Access to an inode whose cache may not be loaded yet.
#[derive(Debug)]
pub(super) struct Locked {
    pub(super) node: Arc<Node>,
    pub(super) guard: LockGuard,
}

/// Access to an inode and its cache. Dropping it lets other operations use the inode.
#[derive(Debug)]
pub(crate) struct Held {
    node: Arc<Node>,
    guard: LockGuard,
    cache: Arc<Mutex<Cache>>,
}

/// One grant's cache, without the right to use it. Blocks from the store can be added at any time, because the cache
/// keeps the blocks that have changed, and no operation uses it once another mount may have changed the file.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) ino: Ino,
    pub(super) token: Token,
    pub(super) cache: Arc<Mutex<Cache>>,
}

impl Node {
    pub(super) fn new(ino: Ino, lock: Lock) -> Self {
        let cache = Mutex::default();
        let loading = tokio::sync::Mutex::default();
        Node {
            ino,
            lock,
            cache,
            last_seen_change: Mutex::default(),
            loading,
            last_record: AtomicU64::new(0),
            awaited_free_locks: Mutex::default(),
            ranges_changed: Arc::default(),
        }
    }

    /// Whether the store has all changes to the inode.
    pub(super) fn is_written(&self, written: RecordNumber) -> bool {
        self.last_record.load(Ordering::Acquire) <= written
    }
}

impl Locked {
    pub(super) fn token(&self) -> Token {
        self.guard.token().0
    }

    /// Returns the inode with its cache, if that is loaded.
    pub(super) fn with_cache(self) -> Result<Held, Locked> {
        let cache = self.node.cache.lock().clone();
        match cache.filter(|cache| cache.lock().token == self.token()) {
            Some(cache) => Ok(Held { node: self.node, guard: self.guard, cache }),
            None => Err(self),
        }
    }

    pub(super) fn set_cache(&self, cache: Cache) {
        *self.node.cache.lock() = Some(Arc::new(Mutex::new(cache)));
    }
}

impl Held {
    pub(crate) fn ino(&self) -> Ino {
        self.node.ino
    }

    pub(crate) fn token(&self) -> Token {
        self.guard.token().0
    }

    /// The cached state. Do not hold it across an await.
    pub(crate) fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock()
    }

    pub(super) fn awaited_free_locks(&self) -> MutexGuard<'_, Vec<(RangeLock, Instant)>> {
        self.node.awaited_free_locks.lock()
    }

    /// Notified when this mount changes the inode's file locks.
    pub(super) fn ranges_changed(&self) -> &Arc<Notify> {
        &self.node.ranges_changed
    }

    pub(super) fn grant(&self) -> Grant {
        Grant { ino: self.ino(), token: self.token(), cache: Arc::clone(&self.cache) }
    }

    pub(crate) fn inode(&self) -> Inode {
        self.cache().inode.clone()
    }

    /// Fails if the lock was lost. Call this after the last use of the cache; if it succeeds, the cached state was
    /// current up to that point.
    pub(crate) fn check(&self) -> Result<(), Errno> {
        if self.guard.is_valid() { Ok(()) } else { Err(INTERRUPTED) }
    }

    pub(super) fn note_record(&self, record: RecordNumber) {
        self.node.last_record.store(record, Ordering::Release);
    }
}
