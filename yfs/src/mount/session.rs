//! One of a mount's sessions with the lock service. The store treats each session as a separate mount.
//!
//! An operation holds the locks on all the inodes that it uses until it has finished, and can read and change their
//! caches in the meantime. It acquires them in ascending inode order, so two mounts never deadlock. Before the lock
//! service grants a lock to another mount, [`Session::give_up`] flushes the log.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use lock_client::{AcquireError, FlushError, LockClient, Mode, Revocation};
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::cache::Cache;
use super::file_locks::Owners;
use super::handles::{HandleId, Handles};
use super::held::{Grant, Held, INTERRUPTED, Locked, Node, TIMED_OUT};
use super::keeper::Mount;
use super::kernel_cache::KernelCache;
use super::listing::{Listing, PREFETCHES_MAX};
use super::log::{Log, RecordNumber};
use super::losses::Losses;
use super::numbers::InodeNumbers;
use super::open_files::OpenFiles;
use super::page_cache::PageCache;
use super::tidying::Untidy;
use crate::client::copies::Copies;
use crate::client::primary::{StoreClient, StoreError};
use crate::model::change::{Command, Denial, MountId, Token};
use crate::model::inode::{Ino, Inode, Time};
use crate::model::limits::{ASKS_MAX, DISK_RESERVE_BYTES, OPERATION_TIMEOUT, PENDING_MAX_BYTES, SPACE_BYTES};
use crate::model::service::{Fetch, FoundInode, Query, Refusal, StoreAnswer};

/// Maximum number of cached inodes. Beyond this, those that are not in use are evicted.
const NODES_MAX: usize = 100_000;
/// Number of data blocks (128 MiB) that are cached between cleanups.
const BLOCKS_MAX: usize = 8192;
/// How long to wait for inodes that the application does not need yet. Another mount may be using one of them.
const PREFETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a lock before suspecting that its holder is stuck; see `isolation.rs`.
const LONG_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) store: Arc<StoreClient>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) kernel: Arc<KernelCache>,
    pub(crate) pages: Arc<PageCache>,
    pub(crate) handles: Arc<Handles>,
    pub(super) losses: Arc<Losses>,
    pub(crate) locks: LockClient,
    pub(crate) mount: MountId,
    /// The prefix of this file system's lock names.
    pub(crate) prefix: String,
    /// The lock service's cluster id.
    pub(super) lock_cluster: u128,
    pub(crate) log: Arc<Log>,
    pub(crate) numbers: InodeNumbers,
    pub(crate) open_files: Arc<OpenFiles>,
    /// Owners of byte-range locks.
    pub(super) lock_owners: Arc<Mutex<Owners>>,
    /// Permits for listing prefetches.
    pub(super) prefetches: Arc<Semaphore>,
    /// Snapshots of large directories, taken when their listings started.
    pub(super) listings: Mutex<HashMap<HandleId, Arc<Listing>>>,
    pub(super) untidy: Arc<Untidy>,
    /// Whether the lease has expired but may still be renewed.
    pub(super) is_suspended: Arc<AtomicBool>,
    /// Every operation that has been waiting a long time for a lock holds a clone.
    long_waits: Arc<()>,
    nodes: Mutex<HashMap<Ino, Arc<Node>>>,
    /// Number of data blocks cached since the last cleanup.
    cached_blocks: AtomicUsize,
}

impl Session {
    pub(crate) fn new(owner: &Mount, locks: LockClient, mount: MountId, prefix: String, lock_cluster: u128) -> Self {
        let has_bucket = owner.copies.bucket().is_some();
        let untidy = Arc::<Untidy>::default();
        Session {
            store: Arc::clone(&owner.store),
            copies: Arc::clone(&owner.copies),
            kernel: Arc::clone(&owner.kernel),
            pages: Arc::clone(&owner.pages),
            handles: Arc::clone(&owner.handles),
            losses: Arc::clone(&owner.losses),
            open_files: Arc::clone(&owner.open_files),
            locks,
            mount,
            prefix,
            lock_cluster,
            log: Arc::new(Log::new(mount, has_bucket, Arc::clone(&owner.losses), Arc::clone(&untidy))),
            numbers: InodeNumbers::default(),
            lock_owners: Arc::clone(&owner.lock_owners),
            prefetches: Arc::new(Semaphore::new(PREFETCHES_MAX)),
            listings: Mutex::default(),
            untidy,
            is_suspended: Arc::default(),
            long_waits: Arc::default(),
            nodes: Mutex::default(),
            cached_blocks: AtomicUsize::new(0),
        }
    }

    /// The command that removes this mount from the store.
    pub(crate) fn removal_command(&self) -> Command {
        Command::Remove { lock_cluster: self.lock_cluster, session: self.locks.session().0 }
    }

    /// Fails if there is no space for more data.
    pub(crate) fn check_space(&self) -> Result<(), Errno> {
        let has_disk = self.copies.free_bytes() > PENDING_MAX_BYTES as u64 + DISK_RESERVE_BYTES;
        if has_disk && self.log.space_used().memory_bytes < SPACE_BYTES { Ok(()) } else { Err(Errno::NOSPC) }
    }

    /// Free space on the members.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.copies.free_bytes().saturating_sub(DISK_RESERVE_BYTES)
    }

    /// Free space for large files' data. A bucket does not report its free space, so it counts as 1 PiB until it is
    /// full.
    pub(crate) fn free_data_bytes(&self) -> u64 {
        if self.copies.bucket().is_none() || self.check_space().is_err() {
            return self.free_bytes();
        }
        if self.log.is_bucket_full() { 0 } else { 1 << 50 }
    }

    /// Whether even single blocks should go to disk, because the store's memory is half full.
    pub(crate) fn is_low_on_memory(&self) -> bool {
        self.log.space_used().memory_bytes > SPACE_BYTES / 2
    }

    pub(crate) fn lock_name(&self, ino: Ino) -> String {
        format!("{}/{ino}", self.prefix)
    }

    /// Acquires an inode's lock and loads its cache. Fails with `STALE` if the inode does not exist, or if it has no
    /// name and no application is using it.
    pub(crate) async fn hold(&self, ino: Ino, mode: Mode) -> Result<Held, Errno> {
        let held = match self.acquire(ino, mode).await?.with_cache() {
            Ok(held) => held,
            Err(locked) => self.hold_loaded(locked).await?,
        };
        let is_gone = held.cache().inode.links == 0 && !self.open_files.is_used(ino);
        if is_gone { Err(Errno::STALE) } else { Ok(held) }
    }

    async fn hold_loaded(&self, locked: Locked) -> Result<Held, Errno> {
        let node = Arc::clone(&locked.node);
        // Another operation that shares the lock may be loading the inode right now.
        let _loading = node.loading.lock().await;
        match locked.with_cache() {
            Ok(held) => Ok(held),
            Err(locked) => {
                self.load(std::slice::from_ref(&locked)).await?;
                locked.with_cache().map_err(|_| Errno::STALE)
            }
        }
    }

    /// Acquires exclusive locks on several inodes, in ascending order.
    pub(crate) async fn hold_all(&self, inodes: &[Ino]) -> Result<Vec<Held>, Errno> {
        let mut sorted = inodes.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        let mut held = Vec::with_capacity(sorted.len());
        for ino in sorted {
            held.push(self.hold(ino, Mode::Exclusive).await?);
        }
        Ok(held)
    }

    /// Acquires the lock on an inode that this mount has reserved, and sets its initial state.
    pub(crate) async fn hold_new(&self, inode: Inode) -> Result<Held, Errno> {
        let ino = self.numbers.next(self).await?;
        let locked = self.acquire(ino, Mode::Exclusive).await?;
        locked.set_cache(Cache::created(locked.token(), inode));
        locked.with_cache().map_err(|_| Errno::IO)
    }

    /// Acquires and loads inodes that the application will probably use next, skipping any that cannot be loaded soon.
    ///
    /// The locks are not granted in order, so each guard is dropped as soon as it arrives. Otherwise, two mounts could
    /// deadlock.
    pub(crate) async fn prefetch(&self, inodes: Vec<Ino>, mode: Mode) {
        let inodes: Vec<Ino> = inodes.into_iter().filter(|ino| !self.is_cached(*ino, mode)).collect();
        join_all(inodes.chunks(ASKS_MAX).map(async |some| {
            // Another mount probably has these locks, so an upgrade would fail.
            let acquired = join_all(some.iter().map(async |ino| {
                let node = self.node(*ino)?;
                self.reacquire(node, mode).await.map(drop)
            }));
            drop(timeout(PREFETCH_TIMEOUT, acquired).await);
            let locked = some.iter().filter_map(|ino| self.lock_cached(*ino, mode)?.with_cache().err());
            let missing: Vec<Locked> = locked.collect();
            if missing.is_empty() { Ok(()) } else { self.load(&missing).await }
        }))
        .await;
    }

    /// Whether an inode can be used without a request.
    pub(crate) fn is_cached(&self, ino: Ino, mode: Mode) -> bool {
        self.hold_cached(ino, mode).is_some()
    }

    /// Holds an inode, if that is possible without waiting.
    pub(super) fn hold_cached(&self, ino: Ino, mode: Mode) -> Option<Held> {
        self.lock_cached(ino, mode)?.with_cache().ok()
    }

    fn lock_cached(&self, ino: Ino, mode: Mode) -> Option<Locked> {
        let node = self.nodes.lock().get(&ino).cloned()?;
        let guard = node.lock.acquire_cached(mode)?;
        Some(Locked { node, guard })
    }

    async fn acquire(&self, ino: Ino, mode: Mode) -> Result<Locked, Errno> {
        let node = self.node(ino)?;
        if let Some(guard) = node.lock.acquire_cached(mode) {
            return Ok(Locked { node, guard });
        }
        if mode == Mode::Exclusive
            && let Some(shared) = node.lock.acquire_cached(Mode::Shared)
        {
            // The upgrade only succeeds if no other mount has the lock, so the cache is still valid afterwards.
            let before = shared.token().0;
            if let Ok(Ok(guard)) = self.wait_for_lock(timeout(OPERATION_TIMEOUT, shared.upgrade())).await {
                if let Some(cache) = &*node.cache.lock() {
                    let mut cache = cache.lock();
                    if cache.token == before {
                        cache.token = guard.token().0;
                    }
                }
                return Ok(Locked { node, guard });
            }
        }
        self.reacquire(node, mode).await
    }

    /// Acquires a lock, first releasing it if this mount holds it in another mode.
    async fn reacquire(&self, node: Arc<Node>, mode: Mode) -> Result<Locked, Errno> {
        let acquired = self.wait_for_lock(node.lock.acquire_timeout(mode, OPERATION_TIMEOUT)).await;
        let guard = acquired.map_err(|error| lock_errno(format_args!("inode {}", node.ino), &error))?;
        Ok(Locked { node, guard })
    }

    /// Waits for a lock that another mount may be holding.
    pub(super) async fn wait_for_lock<T>(&self, acquire: impl Future<Output = T>) -> T {
        let mut acquire = std::pin::pin!(acquire);
        if let Ok(result) = timeout(LONG_WAIT, &mut acquire).await {
            return result;
        }
        let _counted = Arc::clone(&self.long_waits);
        acquire.await
    }

    pub(super) fn has_long_waits(&self) -> bool {
        Arc::strong_count(&self.long_waits) > 1
    }

    fn node(&self, ino: Ino) -> Result<Arc<Node>, Errno> {
        let mut nodes = self.nodes.lock();
        if let Some(node) = nodes.get(&ino) {
            return Ok(Arc::clone(node));
        }
        if nodes.len() >= NODES_MAX {
            let written = self.log.last_written();
            let writable = self.handles.writable_files();
            // The next session needs the last change time of every file that may have dirty pages (K5).
            nodes
                .retain(|ino, node| Arc::strong_count(node) > 1 || !node.is_written(written) || writable.contains(ino));
        }
        let lock =
            self.locks.lock(self.lock_name(ino)).map_err(|error| lock_errno(format_args!("inode {ino}"), &error))?;
        let node = Arc::new(Node::new(ino, lock));
        nodes.insert(ino, Arc::clone(&node));
        Ok(node)
    }

    /// Loads inodes from the store into their caches, in a single request. Those that do not exist get no cache.
    async fn load(&self, locked: &[Locked]) -> Result<(), Errno> {
        let locks = locked.iter().map(|locked| (locked.node.ino, locked.token())).collect();
        let mut asks: Vec<Query> = locked.iter().map(|locked| Query::Inode(locked.node.ino)).collect();
        // The block count shows whether a file has holes. Only a store with a database supports this query.
        if self.copies.has_database() {
            asks.extend(locked.iter().map(|locked| Query::BlockCount(locked.node.ino)));
        }

        // The answers are in query order: all the inodes, followed by all the block counts.
        let mut answers = self.send_queries(locks, asks).await?;
        let mut counts = answers.split_off(locked.len().min(answers.len())).into_iter();
        for (locked, answer) in locked.iter().zip(answers) {
            let count = match counts.next() {
                Some(StoreAnswer::BlockCount(count)) => Some(count),
                _ => None,
            };
            // Another operation may have loaded the inode in the meantime, under this grant or a later one. Keep its
            // cache, because it may be newer than this response.
            let is_loaded = locked.node.cache.lock().as_ref().is_some_and(|cache| cache.lock().token >= locked.token());
            if let StoreAnswer::Inode(Some(found)) = answer
                && !is_loaded
            {
                locked.set_cache(Cache::loaded(locked.token(), *found, count));
            }
        }
        Ok(())
    }

    /// Reads an inode's current state. The store does not count this as using the inode, so it cannot stop another
    /// mount's replay. The result must never be passed to an application.
    pub(super) async fn inspect(&self, ino: Ino) -> Result<Option<Box<FoundInode>>, Errno> {
        let locked = self.acquire(ino, Mode::Shared).await?;
        self.flush_file(ino).await?;
        match self.send_queries(Vec::new(), vec![Query::Inode(ino)]).await?.pop() {
            Some(StoreAnswer::Inode(found)) => {
                Ok(found.inspect(|found| *locked.node.last_seen_change.lock() = Some(found.inode.changed_at)))
            }
            _ => Err(Errno::IO),
        }
    }

    /// The time of an inode's last known change, and whether the inode is cached. The session may have ended.
    pub(super) fn last_change(&self, ino: Ino) -> (Option<Time>, bool) {
        let Some(node) = self.nodes.lock().get(&ino).cloned() else { return (None, false) };
        let cached = node.cache.lock().as_ref().map(|cache| cache.lock().inode.changed_at);
        (cached.or(*node.last_seen_change.lock()), cached.is_some())
    }

    /// Queries the store about a held inode.
    pub(crate) async fn fetch(&self, held: &Held, ask: Query) -> Result<StoreAnswer, Errno> {
        self.fetch_under(&held.grant(), ask).await
    }

    /// Queries the store about an inode that may no longer be held.
    pub(super) async fn fetch_under(&self, grant: &Grant, ask: Query) -> Result<StoreAnswer, Errno> {
        let answers = self.send_queries(vec![(grant.ino, grant.token)], vec![ask]).await?;
        answers.into_iter().next().ok_or(Errno::IO)
    }

    async fn send_queries(&self, locks: Vec<(Ino, Token)>, asks: Vec<Query>) -> Result<Vec<StoreAnswer>, Errno> {
        let fetch = Fetch { mount: self.mount, locks, queries: asks };
        self.store.fetch(&fetch).await.map_err(|error| {
            if let StoreError::Rejected(Refusal::Denied(denial @ Denial::Fenced)) = &error {
                self.log.fail(denial.to_string());
            }
            store_errno(&error)
        })
    }

    /// Called before the lock service grants an inode's lock to another mount.
    pub(crate) async fn give_up(&self, revocation: &Revocation) -> Result<(), FlushError> {
        let number = revocation.name.as_str().rsplit('/').next().and_then(|ino| ino.parse().ok());
        let Some(ino) = number.map(Ino) else { return Ok(()) };
        if revocation.to.is_none() {
            self.kernel.reclaim(ino);
            self.pages.begin_drop(ino);
            // Tell the store that the inode is in use, so that another mount can remove the name but not the inode.
            self.flush(ino, self.open_files.record_open(ino)).await?;
            self.pages.wait_until_dropped_or_blocked(ino).await;
        }
        let Some(node) = self.nodes.lock().get(&ino).cloned() else { return Ok(()) };
        self.flush(ino, node.last_record.load(Ordering::Acquire)).await?;
        if revocation.to.is_none() {
            *node.last_seen_change.lock() = self.last_change(ino).0;
            *node.cache.lock() = None;
        }
        Ok(())
    }

    async fn flush(&self, ino: Ino, upto: RecordNumber) -> Result<(), FlushError> {
        self.log.flush(ino, upto).await.map_err(|_| FlushError::new("the store is not accepting this mount's changes"))
    }

    /// Opens a held inode for an application.
    pub(crate) fn open(&self, held: &Held, can_write: bool) -> Result<HandleId, Errno> {
        self.open_files.open(held)?;
        Ok(self.handles.open(held.ino(), can_write))
    }

    /// The last record in the log that changes an inode, or 0.
    pub(crate) fn last_record(&self, ino: Ino) -> RecordNumber {
        self.nodes.lock().get(&ino).map_or(0, |node| node.last_record.load(Ordering::Acquire))
    }

    /// Waits until the store has all changes to an inode.
    pub(super) async fn flush_file(&self, ino: Ino) -> Result<(), Errno> {
        self.log.flush(ino, self.last_record(ino)).await
    }

    /// Records that data blocks were added to the cache.
    pub(crate) fn count_blocks(&self, count: usize) {
        self.cached_blocks.fetch_add(count, Ordering::Relaxed);
    }

    /// Drops cached blocks if there are too many. The caller should not hold any inodes, because the blocks of a file
    /// that is being changed are marked as overdue instead; see [`Session::hold_data`].
    pub(crate) fn evict_blocks(&self) {
        if self.cached_blocks.load(Ordering::Relaxed) <= BLOCKS_MAX {
            return;
        }
        self.cached_blocks.store(0, Ordering::Relaxed);
        let nodes: Vec<Arc<Node>> = self.nodes.lock().values().cloned().collect();
        for node in nodes {
            let Some(cache) = node.cache.lock().clone() else { continue };
            // This lock prevents writes until the blocks are dropped.
            if let Some(_unchanged) = node.lock.acquire_cached(Mode::Shared)
                && node.is_written(self.log.last_written())
            {
                cache.lock().forget_blocks();
            } else {
                cache.lock().blocks.are_overdue = true;
            }
        }
    }

    /// Holds a file for an operation that adds blocks to its cache. Overdue blocks are dropped first, so that the cache
    /// of a constantly changing file cannot grow without bound.
    pub(super) async fn hold_data(&self, ino: Ino, mode: Mode) -> Result<Held, Errno> {
        let held = self.hold(ino, mode).await?;
        let are_overdue = held.cache().blocks.are_overdue;
        // The blocks can only be dropped once the store has them. No other operation is changing the file now.
        if are_overdue && self.flush_file(ino).await.is_ok() {
            held.cache().forget_blocks();
        }
        Ok(held)
    }
}

/// Whether these `open` flags allow writing.
pub(super) fn can_write(flags: i32) -> bool {
    flags & libc::O_ACCMODE != libc::O_RDONLY
}

/// Converts a lock client error to an errno.
pub(super) fn lock_errno(what: impl Display, error: &AcquireError) -> Errno {
    if matches!(error, AcquireError::SessionLost | AcquireError::Closed) {
        return INTERRUPTED;
    }
    tracing::warn!("a file operation failed because the mount cannot lock {what}: {error}");
    if matches!(error, AcquireError::Timeout { .. }) { TIMED_OUT } else { Errno::IO }
}

/// Converts a store error to an errno.
pub(crate) fn store_errno(error: &StoreError) -> Errno {
    // Another mount has the lock, or has recovered this session.
    if matches!(error, StoreError::Rejected(Refusal::Denied(_))) {
        return INTERRUPTED;
    }
    tracing::warn!("a file operation failed: {error}");
    if matches!(error, StoreError::NoPrimary(_)) { TIMED_OUT } else { Errno::IO }
}
