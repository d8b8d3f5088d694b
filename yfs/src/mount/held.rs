//! Inodes that operations use, and the right to use them.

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

/// The lease ended, or the session was lost, before the operation changed anything. The operation can
/// run again. Programs do not see this error.
pub(crate) const INTERRUPTED: Errno = Errno::CANCELED;

/// A step has waited [`OPERATION_TIMEOUT`](crate::model::limits::OPERATION_TIMEOUT) for a lock or a server, before
/// the operation changed anything. It runs again during an outage grace. Otherwise programs get `EIO`.
pub(crate) const TIMED_OUT: Errno = Errno::TIMEDOUT;

/// An inode that this mount uses.
#[derive(Debug)]
pub(crate) struct Node {
    pub(super) ino: Ino,
    pub(super) lock: Lock,
    /// The cache belongs to one grant of the lock. An operation that lasts longer than the grant
    /// keeps the old cache. Later operations get a new one.
    pub(super) cache: Mutex<Option<Arc<Mutex<Cache>>>>,
    /// The time of the last change that this mount has seen. It counts only while there is no cache.
    pub(super) seen_change: Mutex<Option<Time>>,
    /// Held while the cache is loaded.
    pub(super) loading: tokio::sync::Mutex<()>,
    /// The last record in the log that changes the inode.
    pub(super) last_record: AtomicU64,
    /// The free locks that other mounts wait for, and when this mount first found each of them free.
    unclaimed: Mutex<Vec<(RangeLock, Instant)>>,
    /// Wakes the requests that wait for a file lock on this inode.
    ranges_changed: Arc<Notify>,
}

/// The right to use an inode whose cache may not be loaded.
#[derive(Debug)]
pub(super) struct Locked {
    pub(super) node: Arc<Node>,
    pub(super) guard: LockGuard,
}

/// The right to use an inode, and its cache. Dropping it allows other operations to use the inode.
#[derive(Debug)]
pub(crate) struct Held {
    node: Arc<Node>,
    guard: LockGuard,
    cache: Arc<Mutex<Cache>>,
}

/// The cache of one grant, without the right to use it. Blocks from the store can be added to it at any time:
/// it keeps those that have changed, and no operation uses it after another mount may have changed the file.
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
            seen_change: Mutex::default(),
            loading,
            last_record: AtomicU64::new(0),
            unclaimed: Mutex::default(),
            ranges_changed: Arc::default(),
        }
    }

    /// Whether the store has all changes of the inode.
    pub(super) fn is_written(&self, written: RecordNumber) -> bool {
        self.last_record.load(Ordering::Acquire) <= written
    }
}

impl Locked {
    pub(super) fn token(&self) -> Token {
        self.guard.token().0
    }

    /// Returns the inode with its cache if it is loaded.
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

    /// The cached state. Do not keep it across an await.
    pub(crate) fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock()
    }

    pub(super) fn unclaimed(&self) -> MutexGuard<'_, Vec<(RangeLock, Instant)>> {
        self.node.unclaimed.lock()
    }

    /// Gets a notification when this mount changes the file locks of the inode.
    pub(super) fn ranges_changed(&self) -> &Arc<Notify> {
        &self.node.ranges_changed
    }

    pub(super) fn grant(&self) -> Grant {
        Grant { ino: self.ino(), token: self.token(), cache: Arc::clone(&self.cache) }
    }

    pub(crate) fn inode(&self) -> Inode {
        self.cache().inode.clone()
    }

    /// Fails if the lock was lost. Call it after the last use of the cache. If it succeeds, the cached
    /// state was current until then.
    pub(crate) fn check(&self) -> Result<(), Errno> {
        if self.guard.is_valid() { Ok(()) } else { Err(INTERRUPTED) }
    }

    pub(super) fn note_record(&self, record: RecordNumber) {
        self.node.last_record.store(record, Ordering::Release);
    }
}
