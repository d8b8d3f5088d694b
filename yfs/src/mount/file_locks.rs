//! File locks that applications take with `flock` and `fcntl`.
//!
//! They are kept as a list in the store, protected by the inode's lock. The lock service knows nothing about them, so
//! waiters have to poll. Locks that belong to an ended mount have no effect.
//!
//! **No request overtakes an earlier waiter whose lock is free.** The list also records the waiters on all mounts. A
//! request does overtake a waiter that is blocked by a lock, because that lock's holder may depend on the request, so
//! overlapping readers can starve a writer, as in Linux. A mount's waiters lose their places if one of them leaves its
//! free lock unused for [`UNCLAIMED_MAX`].
//!
//! Each lock belongs to the handle through which it was taken, and never outlives it. If the next session cannot
//! reclaim the lock, the handle fails; see `taking_back.rs` and `handles.rs`.
//!
//! **A call that releases an `fcntl` write lock only succeeds once the store has the mount's earlier changes.** SQLite
//! commits by removing its journal, without `fsync`, and then unlocks. If that removal were lost, another host would
//! roll back a confirmed transaction. The rule also covers `close`, except for locks that belong to an open file
//! (`flock` and `F_OFD_SETLK`), because the kernel only releases an open file after `close` has returned.
//!
//! Readers do not yield to a blocked writer even for a limited time, because a reader with a shorter timeout would
//! fail, and one with a timer signal would keep restarting the wait.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_client::Mode;
use rustix::io::Errno;

use super::edit::Edit;
use super::handles::{BarredProcess, HandleId};
use super::held::{Held, INTERRUPTED};
use super::session::Session;
use crate::model::change::MountId;
use crate::model::inode::Ino;
use crate::model::limits::{RANGES_MAX, WAITS_MAX};
use crate::model::ranges::{Kind, Owner, RangeLock, Ranges};
use crate::model::service::{Query, StoreAnswer};

/// Delay before retrying a locked range. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(100);
/// Maximum delay after a slow attempt. It must be well below [`UNCLAIMED_MAX`].
const SLOW_RETRY_MAX: Duration = Duration::from_secs(1);
/// How long a free lock is kept for a waiter on another mount, which may be cut off from the store.
const UNCLAIMED_MAX: Duration = Duration::from_secs(5);

/// A range to lock or unlock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) kind: Kind,
    /// The kernel's id for the owner.
    pub(crate) owner: u64,
    pub(crate) handle: HandleId,
    pub(crate) pid: u32,
    /// First byte.
    pub(crate) start: u64,
    /// Last byte.
    pub(crate) end: u64,
}

impl Range {
    /// The whole file.
    pub(crate) fn whole(kind: Kind, owner: u64, handle: HandleId, pid: u32) -> Self {
        Range { kind, owner, handle, pid, start: 0, end: u64::MAX }
    }
}

/// The owners that hold locks. They outlive the mount's sessions.
///
/// The store knows them by separate numbers, because the kernel can reuse its id for a new open file while a closed
/// file's locks are still being removed.
#[derive(Debug, Default)]
pub(super) struct Owners {
    last_number: u64,
    by_file: HashMap<Ino, Vec<LocalOwner>>,
}

#[derive(Debug)]
struct LocalOwner {
    owner: Owner,
    /// The kernel's id for the owner. A claim has none.
    kernel_number: Option<u64>,
    /// The handle that took its most recent lock.
    handle: HandleId,
    /// The process that took its most recent lock.
    pid: u32,
    /// Whether it holds or has held a write lock.
    is_writer: bool,
    /// Whether it currently holds a write lock.
    has_write_lock: bool,
    /// Whether the holder has lost these locks, so that its requests fail. The locks still exclude other owners.
    has_ended: bool,
}

impl Owners {
    /// The files that have locks.
    pub(super) fn files(&self) -> BTreeSet<Ino> {
        self.by_file.keys().copied().collect()
    }

    /// Returns a file's lock owners, and whether any of them has held a write lock.
    pub(super) fn owners_of(&self, ino: Ino) -> (Vec<Owner>, bool) {
        let locals = || self.by_file.get(&ino).into_iter().flatten();
        (locals().map(|local| local.owner).collect(), locals().any(|local| local.is_writer))
    }

    /// The range's owner, if it holds locks on the file.
    pub(super) fn owner(&mut self, ino: Ino, range: Range) -> Option<Owner> {
        self.find(ino, range).map(|local| local.owner)
    }

    pub(super) fn has_claim(&mut self, ino: Ino, handle: HandleId) -> bool {
        self.on_file(ino).any(|local| local.owner.is_claim() && local.handle == handle)
    }

    /// Whether this mount has claimed a file.
    pub(super) fn is_claimed(&mut self, ino: Ino) -> bool {
        self.on_file(ino).any(|local| local.owner.is_claim())
    }

    /// Whether the range's owner holds a write lock on any part of the file.
    pub(super) fn has_write_lock(&mut self, ino: Ino, range: Range) -> bool {
        self.find(ino, range).is_some_and(|local| local.has_write_lock)
    }

    /// Whether releasing this handle would end a write lock or a claim.
    pub(super) fn handle_has_write_lock(&mut self, ino: Ino, handle: HandleId) -> bool {
        self.on_file(ino).any(|local| local.handle == handle && local.has_write_lock)
    }

    /// Removes and returns the owners of a handle that is being released. The kernel sends no unlock for locks that
    /// belong to an open file rather than a process.
    pub(super) fn release(&mut self, ino: Ino, handle: HandleId) -> Vec<Owner> {
        self.take(ino, |local| local.handle == handle)
    }

    fn on_file(&mut self, ino: Ino) -> impl Iterator<Item = &mut LocalOwner> {
        self.by_file.get_mut(&ino).into_iter().flatten()
    }

    fn find(&mut self, ino: Ino, range: Range) -> Option<&mut LocalOwner> {
        self.on_file(ino).find(|local| local.owner.kind == range.kind && local.kernel_number == Some(range.owner))
    }

    /// Removes and returns the file's owners that match `is_taken`.
    fn take(&mut self, ino: Ino, is_taken: impl Fn(&LocalOwner) -> bool) -> Vec<Owner> {
        let Some(all) = self.by_file.get_mut(&ino) else { return Vec::new() };
        let taken = all.extract_if(.., |local| is_taken(local)).map(|local| local.owner).collect();
        if all.is_empty() {
            self.by_file.remove(&ino);
        }
        taken
    }
}

/// A request's place among a file's waiters. Dropping it removes the wait from the list.
struct Waiter<'a> {
    session: &'a Arc<Session>,
    ino: Ino,
    wait: Option<RangeLock>,
}

impl Waiter<'_> {
    /// Adds the wait to the held file's list, unless it is already there or the list is full.
    fn enter(&mut self, held: &Held, wanted: RangeLock) -> Result<(), Errno> {
        let wait = *self.wait.get_or_insert(wanted.to_wait());
        let mut ranges = held.cache().ranges.clone();
        if ranges.0.contains(&wait) || ranges.wait_count() >= WAITS_MAX {
            return Ok(());
        }
        ranges.0.push(wait);
        self.session.set_ranges(held, ranges)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let (Some(wait), Ok(runtime)) = (self.wait, tokio::runtime::Handle::try_current()) else { return };
        let session = Arc::clone(self.session);
        let ino = self.ino;
        drop(runtime.spawn(async move {
            // Another thread of the same owner will re-add its own wait. All waits end with the session.
            while !session.log.is_ended() && session.remove_wait(ino, wait).await.is_err_and(|it| it != Errno::STALE) {
                tokio::time::sleep(RETRY_MAX).await;
            }
        }));
    }
}

impl Session {
    /// Locks a range of a file. If the range is busy, this polls until it is free when `waits` is set, and otherwise
    /// fails with `AGAIN`.
    pub(crate) async fn lock_range(
        self: &Arc<Self>,
        ino: Ino,
        range: Range,
        is_write: bool,
        waits: bool,
    ) -> Result<(), Errno> {
        let mut pause = RETRY_MIN;
        let mut last_ahead = 0;
        let mut waiter = Waiter { session: self, ino, wait: None };
        // A read lock can replace the same owner's write lock, which counts as an unlock.
        if !is_write {
            self.before_unlock(ino, range).await?;
        }

        // `claim_if_tdb` can add a block to the cache, and cache cleanup works best while no inode is held.
        self.evict_blocks();

        loop {
            let attempt = Instant::now();
            // A lock or a wait appends a record to the mount's log. `wait_for_record_room` waits for room there, and
            // succeeds even if lost changes have made the mount read-only.
            self.log.wait_for_record_room().await?;
            // A handle or owner that lost a lock in an earlier session cannot take any more.
            self.handles.check_locks(range.handle, Some(range.owner))?;
            let held = self.hold(ino, Mode::Exclusive).await?;
            if range.kind == Kind::Range {
                self.check_unclaimed(&held).await?;
            }
            self.forget_absent_waiters(&held)?;

            let new = self.range_lock(ino, range, is_write);
            let is_free = self.obstacle(&held, |ranges| ranges.obstacle(&new, waiter.wait)).await?.is_none();
            if is_free && range.kind == Kind::Range {
                self.claim_if_tdb(&held, range.handle).await?;
            }
            // A lock can need two more entries, because it can split another of its owner's locks. If they do not fit,
            // removing the locks of ended mounts may make room.
            if is_free && held.cache().ranges.lock_count() + 2 > RANGES_MAX {
                self.forget_ended_mounts(&held).await?;
            }
            // The inode's lock may have been lost during the requests to the store.
            held.check()?;
            if is_free {
                self.add_lock(&held, range, new, waiter.wait)?;
                // `add_lock` has removed the wait from the list, so there is nothing to remove when `waiter` is
                // dropped.
                waiter.wait = None;
                return Ok(());
            }

            // As in Linux, converting an `flock` lock drops the old lock first. Otherwise, two holders of a shared lock
            // would wait for each other.
            if range.kind == Kind::File && self.lock_owners.lock().find(ino, range).is_some() {
                self.remove_locks(&held, &[new.owner], 0, u64::MAX)?;
            }
            if !waits {
                return Err(Errno::AGAIN);
            }
            waiter.enter(&held, new)?;

            // `ahead` counts the waiters in front of this one. A free range stays unused until the first waiter
            // retries, so the delay is reset whenever the position changes, and is shortest at the front.
            let ahead = held.cache().ranges.waits_before(&new, waiter.wait).count() as u32;
            if ahead != last_ahead {
                last_ahead = ahead;
                pause = (RETRY_MIN * (1 + ahead)).min(RETRY_MAX);
            }
            // Each attempt takes the inode's lock away from the mount that is working on the file. To give that mount
            // time, the delay covers one attempt by this waiter and by each one ahead of it.
            let least = (attempt.elapsed() * (1 + ahead)).min(SLOW_RETRY_MAX);
            // An unlock on this mount cuts the delay short. We subscribe under the inode's lock, so none can be missed.
            let changed = Arc::clone(held.ranges_changed()).notified_owned();
            drop(held);
            drop(tokio::time::timeout(pause.max(least), changed).await);
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    /// Stores the mount's changes if the range's owner may be releasing an `fcntl` write lock.
    pub(super) async fn before_unlock(&self, ino: Ino, range: Range) -> Result<(), Errno> {
        self.handles.check_locks(range.handle, Some(range.owner))?;
        if range.kind == Kind::Range && self.is_writer(ino, range) {
            self.log.flush_all().await.map_err(|_| INTERRUPTED)
        } else {
            Ok(())
        }
    }

    /// Whether the range's owner holds locks on a file, one of which is or was a write lock.
    pub(super) fn is_writer(&self, ino: Ino, range: Range) -> bool {
        self.lock_owners.lock().find(ino, range).is_some_and(|local| local.is_writer)
    }

    /// Makes the handles that have locks on a file fail. Locks that the `adopter` session has reclaimed still exclude
    /// other owners, and the mount forgets the rest.
    pub(super) fn end_file_locks(&self, ino: Ino, adopter: Option<MountId>) {
        let path = self.losses.paths.lock().path_of(ino);
        let is_lost = |local: &LocalOwner| Some(local.owner.mount) != adopter;
        // No new job can find an unlinked file, so its lock does not keep any out.
        let has_name = !self.open_files.is_unlinked(ino);
        // A `close` must find each lock either here or in the handles.
        let mut owners = self.lock_owners.lock();
        for local in owners.on_file(ino) {
            if local.owner.is_claim() {
                tracing::error!(
                    "this mount has lost exclusive access to the database file {path}; close the database and open it \
                     again"
                );
            } else if is_lost(local) {
                tracing::error!(
                    "process {} has lost its lock on {path}; restart the process, or have it reopen the file and lock \
                     it again",
                    local.pid
                );
            } else {
                tracing::error!(
                    "process {} can no longer use its lock on {path}; other processes cannot acquire the lock until \
                     this process unlocks or closes the file",
                    local.pid
                );
            }
            if is_lost(local) && local.owner.kind == Kind::File && local.has_write_lock && has_name {
                self.losses.add_flock(local.handle, &path);
            }
            if !local.has_ended {
                local.has_ended = true;
                self.fail_holder(ino, local, &path);
            }
        }
        owners.take(ino, is_lost);
    }

    /// Fails the requests that may rely on an owner's lost locks.
    fn fail_holder(&self, ino: Ino, local: &LocalOwner, path: &str) {
        let LocalOwner { kernel_number, handle, pid, .. } = *local;
        let Some(kernel_number) = kernel_number else {
            self.handles.on_lock_ended(handle, None, pid, local.is_writer);
            return self.fail_database(ino);
        };
        let is_fcntl = local.owner.kind == Kind::Range;
        self.handles.on_lock_ended(handle, is_fcntl.then_some(kernel_number), pid, local.is_writer);
        if is_fcntl && local.has_write_lock {
            self.handles.bar_process(BarredProcess { ino, handle, owner: kernel_number, pid });
            tracing::error!(
                "process {pid} lost a write lock, so it cannot access any file on this mount until it closes {path}"
            );
        }
    }

    /// Transfers the locks that a held file still lists from an earlier session to this one. Returns whether all owners
    /// were listed.
    pub(super) fn adopt_locks(&self, held: &Held) -> Result<bool, Errno> {
        let mut owners = self.lock_owners.lock();
        let found = held.cache().ranges.clone();
        let Some(ranges) = found.with_locks_adopted(&owners.owners_of(held.ino()).0, self.mount) else {
            return Ok(false);
        };
        self.set_ranges(held, ranges)?;
        let mut has_all = true;
        for local in owners.on_file(held.ino()) {
            if found.has_owner(local.owner) {
                local.owner.mount = self.mount;
            } else {
                has_all = false;
            }
        }
        Ok(has_all)
    }

    /// Unlocks a range of a file for these owners.
    pub(super) async fn unlock(&self, ino: Ino, owners: &[Owner], start: u64, end: u64) -> Result<(), Errno> {
        let owners: Vec<Owner> = owners.iter().map(|owner| Owner { mount: self.mount, ..*owner }).collect();
        match self.hold(ino, Mode::Exclusive).await.and_then(|held| held.check().map(|()| held)) {
            Ok(held) => self.remove_locks(&held, &owners, start, end),
            Err(Errno::STALE) => Ok(()),
            Err(_) => Err(INTERRUPTED),
        }
    }

    /// Finds a lock that prevents locking this range.
    pub(crate) async fn find_conflict(
        &self,
        ino: Ino,
        range: Range,
        is_write: bool,
    ) -> Result<Option<RangeLock>, Errno> {
        let held = self.hold(ino, Mode::Exclusive).await?;
        self.check_unclaimed(&held).await?;
        let new = self.range_lock(ino, range, is_write);
        let conflict = self.obstacle(&held, |ranges| ranges.conflict(&new).copied()).await?;
        held.check().map(|()| conflict)
    }

    async fn remove_wait(&self, ino: Ino, wait: RangeLock) -> Result<(), Errno> {
        let held = self.hold(ino, Mode::Exclusive).await?;
        let mut ranges = held.cache().ranges.clone();
        ranges.0.retain(|entry| *entry != wait);
        held.check()?;
        self.set_ranges(&held, ranges)
    }

    fn add_lock(&self, held: &Held, range: Range, new: RangeLock, wait: Option<RangeLock>) -> Result<(), Errno> {
        let mut ranges = held.cache().ranges.clone();
        ranges.0.retain(|entry| Some(*entry) != wait);
        ranges.lock(new);
        let has_write_lock = ranges.has_write_lock(new.owner);
        let mut owners = self.lock_owners.lock();
        self.set_ranges(held, ranges)?;
        let is_writer = new.is_write || owners.find(held.ino(), range).is_some_and(|local| local.is_writer);
        owners.take(held.ino(), |local| local.owner == new.owner);
        let local = LocalOwner {
            owner: new.owner,
            kernel_number: Some(range.owner),
            handle: range.handle,
            pid: range.pid,
            is_writer,
            has_write_lock,
            has_ended: false,
        };
        owners.by_file.entry(held.ino()).or_default().push(local);
        Ok(())
    }

    /// Gives a handle its claim; see `claims.rs`. There must be no conflict.
    pub(super) fn add_claim(&self, held: &Held, handle: HandleId) -> Result<(), Errno> {
        let mut owners = self.lock_owners.lock();
        // The kernel can ask for several pages at once.
        if owners.has_claim(held.ino(), handle) {
            return Ok(());
        }
        let claim = RangeLock::claim(self.mount, handle.0);
        let mut ranges = held.cache().ranges.clone();
        ranges.lock(claim);
        self.set_ranges(held, ranges)?;
        let local = LocalOwner {
            owner: claim.owner,
            kernel_number: None,
            handle,
            pid: claim.pid,
            is_writer: true,
            has_write_lock: true,
            has_ended: false,
        };
        owners.by_file.entry(held.ino()).or_default().push(local);
        Ok(())
    }

    /// Unlocks the bytes from `start` to `end` for these owners, and forgets any owner that has no locks left.
    fn remove_locks(&self, held: &Held, owners: &[Owner], start: u64, end: u64) -> Result<(), Errno> {
        let mut ranges = held.cache().ranges.clone();
        let mut locals = self.lock_owners.lock();
        for owner in owners {
            // If an owner has lost its locks, remove all of them. Its unlock reports an error, after which SQLite does
            // not unlock its other ranges.
            let has_ended = locals.on_file(held.ino()).any(|local| local.owner == *owner && local.has_ended);
            if has_ended {
                ranges.unlock(*owner, 0, u64::MAX);
            } else {
                ranges.unlock(*owner, start, end);
            }
        }
        self.set_ranges(held, ranges.clone())?;

        locals.take(held.ino(), |local| owners.contains(&local.owner) && !ranges.has_owner(local.owner));
        for local in locals.on_file(held.ino()) {
            local.has_write_lock = ranges.has_write_lock(local.owner);
        }
        Ok(())
    }

    /// Replaces a file's locks. Fails if they would not fit in a record, which can also happen when an unlock splits a
    /// range.
    ///
    /// A caller that changes the owners must hold their mutex, so that the next session sees both changes or neither.
    fn set_ranges(&self, held: &Held, ranges: Ranges) -> Result<(), Errno> {
        if self.log.is_ended() {
            return Err(INTERRUPTED);
        }
        if ranges.lock_count() > RANGES_MAX.max(held.cache().ranges.lock_count()) {
            return Err(Errno::NOLCK);
        }
        let mut edit = Edit::new(self, [held]);
        edit.set_ranges(held, ranges);
        edit.finish();
        held.ranges_changed().notify_waiters();
        Ok(())
    }

    /// Builds the lock for a request. An owner without locks gets a new number.
    fn range_lock(&self, ino: Ino, range: Range, is_write: bool) -> RangeLock {
        let Range { kind, pid, start, end, .. } = range;
        let mut owners = self.lock_owners.lock();
        let owner = owners.owner(ino, range).unwrap_or_else(|| {
            owners.last_number += 1;
            Owner { mount: self.mount, kind, number: owners.last_number }
        });
        RangeLock { owner, pid, is_write, start, end }
    }

    /// Returns the lock or wait that blocks a request, as selected by `find` from the held file's list.
    ///
    /// An ended mount's entries block nothing. If `find` selects one, they are removed and it runs again.
    pub(super) async fn obstacle(
        &self,
        held: &Held,
        find: impl Fn(&Ranges) -> Option<RangeLock>,
    ) -> Result<Option<RangeLock>, Errno> {
        loop {
            let Some(conflict) = find(&held.cache().ranges) else { return Ok(None) };
            if !self.forget_if_ended(held, conflict.owner.mount).await? {
                return Ok(Some(conflict));
            }
        }
    }

    /// Removes the waits of a mount that is not taking its turn. A waiter that comes back rejoins the list.
    fn forget_absent_waiters(&self, held: &Held) -> Result<(), Errno> {
        let mut seen = held.awaited_free_locks();
        let since = |wanted| seen.iter().copied().find(|(it, _)| *it == wanted).unwrap_or((wanted, Instant::now()));
        *seen = held
            .cache()
            .ranges
            .awaited_free_locks()
            .filter(|wanted| wanted.owner.mount != self.mount)
            .map(since)
            .collect();
        let Some(absent) = seen.iter().position(|(_, since)| since.elapsed() >= UNCLAIMED_MAX) else { return Ok(()) };
        let mut ranges = held.cache().ranges.clone();
        ranges.forget_waits(seen.remove(absent).0.owner.mount);
        held.check()?;
        self.set_ranges(held, ranges)
    }

    /// Makes room in a held file's list.
    async fn forget_ended_mounts(&self, held: &Held) -> Result<(), Errno> {
        let mounts: BTreeSet<MountId> = held.cache().ranges.0.iter().map(|lock| lock.owner.mount).collect();
        for mount in mounts {
            self.forget_if_ended(held, mount).await?;
        }
        Ok(())
    }

    /// Returns whether a mount has ended. If so, forgets its locks on a held file.
    async fn forget_if_ended(&self, held: &Held, mount: MountId) -> Result<bool, Errno> {
        if mount == self.mount {
            return Ok(false);
        }
        let StoreAnswer::Mount(exists) = self.fetch(held, Query::Mount(mount)).await? else { return Err(Errno::IO) };
        if !exists {
            let mut ranges = held.cache().ranges.clone();
            ranges.forget(mount);
            held.check()?;
            self.set_ranges(held, ranges)?;
            // The other mount must find its locks removed, even if this one crashes (Y14).
            self.flush_file(held.ino()).await.map_err(|_| INTERRUPTED)?;
        }
        Ok(!exists)
    }
}
