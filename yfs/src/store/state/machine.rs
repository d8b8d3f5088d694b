//! The store's replicated state machine.
//!
//! A mount keeps the records of its operations in memory, in order, and sends them in numbered commits. The store
//! applies each record atomically, so if the mount crashes, its last records may be missing, but no record is partially
//! applied and there are no gaps. Only a large write or truncation spans several records.
//!
//! # Rules
//!
//! - **Y1.** A record is executed completely or not at all, and only once. Records are executed in sequence order, and
//!   a duplicate has no effect.
//! - **Y2.** Every change is covered by its inode's lock, except for a note that a mount has the inode open. The store
//!   rejects the change if any mount has used a newer lock on that inode, even if only for reading.
//! - **Y3.** Once a mount is removed, the store rejects everything that it sends. A mount is removed when it stops,
//!   when another mount recovers its session, or when one of its records is rejected.
//! - **Y4.** An inode exists as long as it has a name or a mount has it open.
//! - **Y5.** Inode, mount and extent numbers are never reused. A mount's first extent has a random number, so a copy of
//!   the store does not reuse extent ids either.
//! - **Y6.** A file only refers to an extent if a majority of the members, or the bucket, has stored it durably.
//! - **Y11.** An extent is only deleted if, in a committed state, no file refers to it, no record can still refer to
//!   it, and no backup is running. `deletions.rs` requires two replicas to confirm this, after a delay.
//! - **Y12.** A store deletes no objects from a bucket that a copy of the store has also used; see `sole_writer.rs`.
//! - **Y13.** A removed mount's records can be replayed once and in order, up to the first one whose inodes another
//!   mount has used; see `replays.rs`.
//! - **Y14.** A removed mount's file lock is only reclaimed if no other mount has held a conflicting one since; see
//!   `mount/taking_back.rs`.
//!
//! The rules for the database are in `checkpoints.rs`.

use std::collections::BTreeMap;

use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use super::checkpoints::{Disk, Progress};
use super::image::{Image, LockAge, Object, StoredInode};
use super::keys::{Key, Part};
use super::records;
use super::replays::{self, RemovedMounts};
use super::replication::SnapshotInProgress;
use crate::model::change::{
    BucketAddress, BucketUse, Change, Command, CopyId, Denial, Done, ExtentId, Join, MountId, Place, Record, SpaceUsed,
    Token,
};
use crate::model::inode::{Ino, Inode, Time};
use crate::model::service::Totals;

/// Maximum number of objects that are removed along with their inode. [`Command::Reap`] removes the rest.
const REMOVE_BATCH_MAX: usize = 64;
/// Maximum number of objects that one [`Command::Reap`] removes.
const REAP_BATCH_MAX: usize = 1000;

/// The store's state.
#[derive(Debug)]
pub(crate) struct Store {
    pub(super) head: Head,
    pub(super) image: Image,
    /// The snapshot that is being written.
    pub(super) snapshot: Option<SnapshotInProgress>,
    pub(super) disk: Box<dyn Disk>,
    pub(super) progress: Progress,
    /// The last op that the state included when this member most recently became the active primary.
    pub(super) inherited_op: u64,
    /// This is not part of the replicated state, and only matters before the store exists.
    pub(crate) bootstrap: rsm_service::BootstrapPolicy,
}

/// The small, global part of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// Hash of all executed commands.
    pub(super) hash: u64,
    /// The id of the lock cluster that the mounts use.
    pub(crate) lock_cluster: u128,
    /// Number of lock services used so far, including the current one. Fencing tokens from earlier services count as
    /// older than all tokens from the current one.
    pub(crate) lock_services: u32,
    pub(crate) mounts: BTreeMap<MountId, Mount>,
    /// Each member's extent directory.
    pub(crate) copies: BTreeMap<u64, CopyId>,
    /// The last mount id assigned.
    pub(crate) last_mount: u64,
    pub(super) next_ino: u64,
    /// `None` while the store has no database. Format 1 snapshots do not include this.
    #[serde(skip)]
    pub(crate) upgraded: Option<Upgraded>,
    /// Whether blocks can have patches. This is encoded in the format version of the database's head.
    #[serde(skip)]
    pub(crate) has_patches: bool,
    /// `None` until [`Command::UseReplays`]. The database stores it after the head.
    #[serde(skip)]
    pub(crate) removed_mounts: Option<RemovedMounts>,
}

/// The part of the head that only a store with a database has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Upgraded {
    /// A random id for the file system.
    pub(crate) id: u128,
    /// Removed inodes that still have objects left.
    pub(crate) dying: OrdSet<Ino>,
    pub(crate) bucket: Option<BucketUse>,
    /// The readers of the backups in progress.
    pub(crate) pins: OrdSet<u128>,
}

/// A mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mount {
    pub(crate) session: u64,
    pub(crate) place: Place,
    /// Number of its last executed record.
    last_record: u64,
    /// Number of its last extent. Unused extents up to this one are no longer needed.
    pub(crate) last_extent: u64,
    /// The inodes that must exist because the mount has them open.
    open: OrdSet<Ino>,
}

impl Head {
    /// Whether a backup is running.
    pub(crate) fn is_pinned(&self) -> bool {
        self.upgraded.as_ref().is_some_and(|upgraded| !upgraded.pins.is_empty())
    }

    /// Turns a backup's state into that of a new file system, with no mounts, members or bucket.
    pub(crate) fn restore_as(&mut self, id: u128, image: &mut Image) {
        let mut dying = self.upgraded.take().unwrap_or_default().dying;
        for ino in std::mem::take(&mut self.mounts).into_values().flat_map(|mount| mount.open) {
            if image.inode(ino).is_some_and(|inode| inode.links == 0) && !image.remove_inode(ino, REMOVE_BATCH_MAX) {
                dying.insert(ino);
            }
        }
        // Mounts that joined after the backup may still be running and reach the new store, so skip their ids.
        self.last_mount += (1 << 32) + u64::from(id as u32);
        // Treat the next mount as using a new lock service, so that its locks are newer than all earlier ones.
        self.lock_cluster = 0;
        self.copies = BTreeMap::new();
        if let Some(removed) = &mut self.removed_mounts {
            removed.clear();
        }
        self.upgraded = Some(Upgraded { id, dying, ..Upgraded::default() });
    }

    pub(crate) fn bucket(&self) -> Option<&BucketUse> {
        self.upgraded.as_ref()?.bucket.as_ref()
    }

    pub(crate) fn is_in_bucket(&self, extent: ExtentId) -> bool {
        self.bucket().is_some_and(|bucket| bucket.contains(extent))
    }

    /// Whether an extent must be kept (Y11). Even if no file refers to it, a record that does may still be in flight.
    /// That is only impossible once its mount has ended, or the store has executed a record with a later extent.
    pub(crate) fn needs(&self, image: &Image, extent: ExtentId) -> bool {
        let may_come = self.mounts.get(&extent.mount).is_some_and(|mount| extent.number > mount.last_extent);
        self.is_pinned() || may_come || extent.mount.0 > self.last_mount || image.has_extent(extent)
    }
}

impl Store {
    pub(crate) fn new(disk: Box<dyn Disk>) -> Self {
        Store {
            head: Head::default(),
            image: Image::default(),
            snapshot: None,
            disk,
            progress: Progress::default(),
            inherited_op: 0,
            bootstrap: Default::default(),
        }
    }

    /// Returns the last op at the time this member became the active primary, and the last op now.
    pub(crate) fn ops(&self) -> (u64, u64) {
        (self.inherited_op, self.progress.included_op)
    }

    /// The used space, as mounts count it. A store with a database has no memory limit.
    pub(crate) fn space_used(&self) -> SpaceUsed {
        let Totals { object_bytes, used_bytes, .. } = self.image.totals;
        match self.head.upgraded {
            Some(_) => SpaceUsed { memory_bytes: 0, disk_bytes: object_bytes + used_bytes },
            None => SpaceUsed { memory_bytes: object_bytes, disk_bytes: used_bytes },
        }
    }

    pub(crate) fn head(&self) -> &Head {
        &self.head
    }

    /// Returns the extents that have become unused since the previous call. After a restart or a database copy, some
    /// may be missing or duplicated.
    pub(crate) fn take_dropped(&mut self) -> imbl::Vector<ExtentId> {
        std::mem::take(&mut self.image.dropped)
    }

    pub(crate) fn image(&self) -> &Image {
        &self.image
    }

    /// Executes one command from the replicated log, and returns the result for its sender.
    pub(super) fn execute(&mut self, command: Command) -> Result<Done, Denial> {
        match command {
            // A mount and the store must agree on whether new extents go to a bucket.
            Command::Join(_) if self.head.bucket().is_some() => {
                Err(Denial::Invalid("file data is in a bucket; this mount needs a release of yfs that uses it".into()))
            }
            Command::JoinWithBucket(_) if self.head.bucket().is_none() => {
                Err(Denial::Impossible("the store has no bucket".into()))
            }
            Command::Join(join) | Command::JoinWithBucket(join) => self.join(join),
            Command::SetBucket(address) => self.set_bucket(address).map_err(Denial::Impossible),
            Command::Commit { mount, number, records } => self.commit(mount, number, records, false),
            Command::Replay { mount, number, records } => self.commit(mount, number, records, true),
            Command::CountExecuted(mount) => {
                Ok(Done::Executed(self.head.removed_mounts.as_ref().and_then(|removed| removed.last_record(mount))))
            }
            Command::UseReplays => {
                // Each format requires the previous one: the database, then patches, then replays.
                if self.head.has_patches {
                    self.head.removed_mounts.get_or_insert_default();
                }
                Ok(Done::Known)
            }
            Command::Claim { mount, locks } => self.claim(mount, &locks),
            Command::Reserve { mount, count } => self.reserve(mount, count),
            Command::Extents { member, copy } => {
                self.head.copies.insert(member, copy);
                Ok(Done::Known)
            }
            Command::Remove { lock_cluster: locks, session } => {
                self.remove_session(locks, session);
                Ok(Done::Removed)
            }
            Command::Upgrade { id } => {
                self.head.upgraded.get_or_insert_with(|| Upgraded { id, ..Upgraded::default() });
                Ok(Done::Known)
            }
            Command::UsePatches => {
                self.head.has_patches = self.head.upgraded.is_some();
                Ok(Done::Known)
            }
            Command::Retire { member } => {
                self.head.copies.remove(&member);
                Ok(Done::Known)
            }
            Command::Pin(reader) => {
                self.pins_mut()?.insert(reader);
                Ok(Done::Known)
            }
            Command::Unpin(reader) => {
                self.pins_mut()?.remove(&reader);
                Ok(Done::Known)
            }
            Command::Reap => {
                self.reap();
                Ok(Done::Known)
            }
        }
    }

    /// Removes a session's mounts (Y3). `locks` is the cluster id of the session's lock service.
    fn remove_session(&mut self, locks: u128, session: u64) {
        // A session with another lock service can have the same number.
        if locks != self.head.lock_cluster {
            return;
        }
        let ended = self.head.mounts.iter().filter(|(_, mount)| mount.session == session);
        let ended: Vec<MountId> = ended.map(|(id, _)| *id).collect();
        for mount in ended {
            self.remove(mount);
        }
    }

    /// The readers of the backups in progress. Fails if the store has no database.
    fn pins_mut(&mut self) -> Result<&mut OrdSet<u128>, Denial> {
        match &mut self.head.upgraded {
            Some(upgraded) => Ok(&mut upgraded.pins),
            None => Err(Denial::Impossible("the store has no database; run 'yfs upgrade' first".into())),
        }
    }

    /// Removes up to [`REAP_BATCH_MAX`] of a removed inode's remaining objects.
    fn reap(&mut self) {
        let Some(Upgraded { dying, .. }) = &mut self.head.upgraded else { return };
        let Some(ino) = dying.get_min().copied() else { return };
        let is_gone = self.image.remove_inode(ino, REAP_BATCH_MAX);
        if is_gone {
            dying.remove(&ino);
        }
    }

    fn join(&mut self, join: Join) -> Result<Done, Denial> {
        let Join { lock_cluster: locks, session, place, time } = join;
        if locks != self.head.lock_cluster {
            if !self.head.mounts.is_empty() {
                return Err(Denial::OtherLocks);
            }
            self.head.lock_cluster = locks;
            self.head.lock_services += 1;
            if let Some(removed) = &mut self.head.removed_mounts {
                removed.clear();
            }
        }
        if let Some((id, _)) = self.head.mounts.iter().find(|(_, mount)| mount.session == session) {
            return Ok(Done::Joined(*id));
        }
        if self.image.inode(Ino::ROOT).is_none() {
            self.create_root(time);
        }
        self.head.last_mount += 1;
        let id = MountId(self.head.last_mount);
        let mount = Mount { session, place, last_record: 0, last_extent: 0, open: OrdSet::new() };
        self.head.mounts.insert(id, mount);
        Ok(Done::Joined(id))
    }

    fn set_bucket(&mut self, address: BucketAddress) -> Result<Done, String> {
        let upgraded = self.head.upgraded.as_mut().ok_or("the store has no database; run 'yfs upgrade' first")?;
        let mut first_mount = MountId(self.head.last_mount + 1);
        if let Some(present) = &upgraded.bucket {
            if present.address == address {
                return Ok(Done::Known);
            }
            if (&present.address.name, &present.address.prefix) != (&address.name, &address.prefix) {
                return Err(format!(
                    "file data is in {}; only the endpoint and the region can change",
                    present.address
                ));
            }
            first_mount = present.first_mount;
        }
        if let Some(mount) = self.head.mounts.values().next() {
            return Err(format!("the file system is mounted at {}; stop all mounts first", mount.place));
        }
        upgraded.bucket = Some(BucketUse { address, first_mount });
        Ok(Done::Known)
    }

    fn create_root(&mut self, time: Time) {
        let inode = Inode::empty_directory(0o755, time);
        let root = Object::Inode(Box::new(StoredInode { inode, lock: LockAge::default() }));
        self.image.set(Key::new(Ino::ROOT, Part::Inode), Some(root));
        self.head.next_ino = Ino::ROOT.0 + 1;
    }

    /// Executes a mount's records in order, and returns the used space. `number` is the first record's sequence number.
    /// With `is_replay`, they come from an earlier session of the mount's process (Y13).
    ///
    /// If a record is rejected, the mount is removed (Y3), but the records before it stay executed.
    fn commit(&mut self, id: MountId, number: u64, mut records: Vec<Record>, is_replay: bool) -> Result<Done, Denial> {
        let last = self.head.mounts.get(&id).ok_or(Denial::Fenced)?.last_record;
        // Records must be executed in order, and those between `last` and `number` are missing.
        if number > last + 1 {
            return Err(Denial::Gap(last));
        }

        // A mount resends a commit if the response was lost, so skip the records that were already executed (Y1).
        let executed = usize::try_from(last + 1 - number).unwrap_or(usize::MAX);
        records.drain(..executed.min(records.len()));

        // This denial changes nothing and keeps the mount, which stores its extents again and retries the commit (Y6).
        let mut changes = records.iter().flat_map(|record| &record.changes);
        if let Some(extent) = changes.find_map(|change| self.under_replicated_extent(change)) {
            return Err(Denial::FewCopies(extent));
        }

        for record in records {
            let made = if is_replay { self.apply_replayed_record(id, record) } else { self.apply_record(id, record) };
            if let Err(denial) = made {
                self.remove(id);
                return Err(denial);
            }
            if let Some(mount) = self.head.mounts.get_mut(&id) {
                mount.last_record += 1;
            }
        }
        Ok(Done::Committed(self.space_used()))
    }

    /// Returns a change's extent if it is not on a majority of the members (Y6).
    fn under_replicated_extent(&self, change: &Change) -> Option<ExtentId> {
        let Change::Refer { extent, copies, .. } = change else { return None };
        let known = self.head.copies.values().filter(|copy| copies.contains(copy)).count();
        (known <= self.head.copies.len() / 2 && !self.head.is_in_bucket(*extent)).then_some(*extent)
    }

    /// Applies all of a record's changes, or none of them.
    fn apply_record(&mut self, id: MountId, record: Record) -> Result<(), Denial> {
        if records::is_late(&self.image, &record) {
            return Ok(());
        }
        records::check(&self.image, &record, self.head.lock_services)?;
        let notes = records::apply_changes(&mut self.image, record, self.head.lock_services);
        if let Some(mount) = self.head.mounts.get_mut(&id) {
            mount.open.extend(notes.opened.iter().copied());
            mount.last_extent = mount.last_extent.max(notes.last_extent);
            for ino in &notes.closed {
                mount.open.remove(ino);
            }
        }
        self.free_unused(notes.unnamed.into_iter().chain(notes.closed));
        Ok(())
    }

    /// Like [`Store::apply_record`], but also rejects a change to a file that another mount has removed (Y13).
    fn apply_replayed_record(&mut self, id: MountId, record: Record) -> Result<(), Denial> {
        replays::check(&self.image, &record)?;
        self.apply_record(id, record)
    }

    fn claim(&mut self, id: MountId, locks: &[(Ino, Token)]) -> Result<Done, Denial> {
        if !self.head.mounts.contains_key(&id) {
            return Err(Denial::Fenced);
        }
        records::register_locks(&mut self.image, locks, self.head.lock_services);
        Ok(Done::Claimed)
    }

    fn reserve(&mut self, id: MountId, count: u64) -> Result<Done, Denial> {
        if !self.head.mounts.contains_key(&id) {
            return Err(Denial::Fenced);
        }
        let first = self.head.next_ino;
        let next = first.checked_add(count).ok_or_else(|| Denial::Invalid("no inode numbers are left".into()))?;
        self.head.next_ino = next;
        Ok(Done::Reserved(Ino(first)))
    }

    fn remove(&mut self, id: MountId) {
        if let Some(mount) = self.head.mounts.remove(&id) {
            if let Some(removed) = &mut self.head.removed_mounts {
                removed.add(id, mount.last_record);
            }
            self.free_unused(mount.open);
        }
    }

    /// Removes any of these inodes that have no name and that no mount has open (Y4).
    fn free_unused(&mut self, inodes: impl IntoIterator<Item = Ino>) {
        for ino in inodes {
            let is_open = self.head.mounts.values().any(|mount| mount.open.contains(&ino));
            if is_open {
                continue;
            }
            let is_unnamed = self.image.inode(ino).is_some_and(|inode| inode.links == 0);
            if !is_unnamed {
                continue;
            }

            // A large file is removed in steps, so that it does not hold up other commands. The later steps need
            // `Command::Reap`, which is only available with a database.
            if let Some(upgraded) = &mut self.head.upgraded {
                let is_gone = self.image.remove_inode(ino, REMOVE_BATCH_MAX);
                if !is_gone {
                    upgraded.dying.insert(ino);
                }
            } else {
                self.image.remove_inode(ino, usize::MAX);
            }
        }
    }
}
