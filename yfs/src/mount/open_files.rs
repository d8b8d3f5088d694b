//! Tracks the inodes that applications on this host are using.
//!
//! An unlinked inode exists as long as a mount is using it. The store must know about that before another mount can
//! remove the name; see [`OpenFiles::record_open`]. An inode is in use in three cases:
//!
//! - An application has it open.
//! - This mount has removed its last name, and the kernel still refers to it.
//! - The kernel refers to it and has asked for it within [`IN_USE_AFTER_LOOKUP`], so it may be about to open it. Older
//!   references do not count, because the kernel also keeps them for cached names, and they would tie up the space of
//!   files that other mounts remove.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::io::Errno;

use super::held::Held;
use super::kernel_cache::KernelCache;
use super::log::{Log, RecordNumber};
use crate::model::change::Change;
use crate::model::inode::Ino;

/// How long an inode counts as in use after the kernel has asked for it.
const IN_USE_AFTER_LOOKUP: Duration = Duration::from_secs(5);

/// Whether a reply gives the kernel another reference to its inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reference {
    Added,
    NotAdded,
}

/// The inodes in use. They outlive the mount's sessions.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    kernel: Arc<KernelCache>,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// The current session's log, or `None` if the store needs no notes.
    log: Option<Arc<Log>>,
    inodes: HashMap<Ino, OpenInode>,
}

#[derive(Debug, Default)]
struct OpenInode {
    handles: u64,
    /// Whether this mount has removed the inode's last name.
    is_unnamed: bool,
    /// When the kernel last asked for the inode.
    looked_up_at: Option<Instant>,
    /// Number of the record that marks the inode as open in the store, or 0 if there is none.
    open_record: RecordNumber,
}

impl OpenFiles {
    pub(crate) fn new(kernel: Arc<KernelCache>) -> Self {
        OpenFiles { kernel, table: Mutex::default() }
    }

    /// Records that an application is opening an inode. Fails with `STALE` if the inode has just gone out of use.
    pub(crate) fn open(&self, held: &Held) -> Result<(), Errno> {
        self.add_use(held, |used| used.handles += 1)
    }

    /// Records that the kernel is receiving an inode's attributes. Fails like [`OpenFiles::open`].
    pub(crate) fn look_up(&self, held: &Held, reference: Reference) -> Result<(), Errno> {
        self.add_use(held, |used| {
            used.looked_up_at = Some(Instant::now());
            if reference == Reference::Added {
                self.kernel.add_reference(held.ino());
            }
        })
    }

    fn add_use(&self, held: &Held, add: impl FnOnce(&mut OpenInode)) -> Result<(), Errno> {
        let has_name = held.cache().inode.links > 0;
        let mut table = self.table.lock();
        if !has_name && !table.inodes.contains_key(&held.ino()) {
            return Err(Errno::STALE);
        }
        let used = table.inodes.entry(held.ino()).or_default();
        // The name comes back if its removal is lost with a session.
        used.is_unnamed &= !has_name;
        add(used);
        Ok(())
    }

    pub(crate) fn close(&self, ino: Ino) {
        let mut table = self.table.lock();
        if let Some(used) = table.inodes.get_mut(&ino) {
            used.handles = used.handles.saturating_sub(1);
        }
        self.remove_if_unused(&mut table, ino);
    }

    /// Records that the kernel has dropped references to an inode.
    pub(crate) fn forget(&self, ino: Ino, references: u64) {
        self.kernel.forget(ino, references);
        self.remove_if_unused(&mut self.table.lock(), ino);
    }

    /// Call this just before appending the record that removes an inode's last name.
    pub(crate) fn before_last_unlink(&self, ino: Ino) {
        self.table.lock().inodes.entry(ino).or_default().is_unnamed = true;
        self.record_open(ino);
    }

    /// Whether this mount has removed the last name of an inode that is in use.
    pub(super) fn is_unlinked(&self, ino: Ino) -> bool {
        self.table.lock().inodes.get(&ino).is_some_and(|used| used.is_unnamed)
    }

    pub(crate) fn is_used(&self, ino: Ino) -> bool {
        self.table.lock().inodes.contains_key(&ino)
    }

    /// Returns the record that tells the store that the inode is in use, appending it first if necessary. Returns 0 if
    /// the inode is not in use.
    pub(crate) fn record_open(&self, ino: Ino) -> RecordNumber {
        let table = &mut *self.table.lock();
        self.remove_if_unused(table, ino);
        let (Some(used), Some(log)) = (table.inodes.get_mut(&ino), &table.log) else { return 0 };
        if used.open_record == 0 {
            used.open_record = log.append_without_locks(Change::Open(ino));
        }
        used.open_record
    }

    /// Removes the inodes that have expired.
    pub(crate) fn expire(&self) {
        let Table { log, inodes } = &mut *self.table.lock();
        inodes.retain(|ino, used| self.retain_or_report_unused(*ino, used, log.as_deref()));
    }

    /// Switches to the log that receives the notes. A new session holds no locks, so all inodes are noted.
    pub(crate) fn set_log(&self, log: Option<Arc<Log>>) {
        let mut table = self.table.lock();
        for (ino, used) in &mut table.inodes {
            used.open_record = log.as_ref().map_or(0, |log| log.append_without_locks(Change::Open(*ino)));
        }
        table.log = log;
    }

    fn remove_if_unused(&self, table: &mut Table, ino: Ino) {
        if table.inodes.get(&ino).is_some_and(|used| !self.retain_or_report_unused(ino, used, table.log.as_deref())) {
            table.inodes.remove(&ino);
        }
    }

    /// Whether an inode is still in use. If not, this informs the store.
    fn retain_or_report_unused(&self, ino: Ino, used: &OpenInode, log: Option<&Log>) -> bool {
        let is_recent = used.looked_up_at.is_some_and(|time| time.elapsed() < IN_USE_AFTER_LOOKUP);
        let stays = used.handles > 0 || (used.is_unnamed || is_recent) && self.kernel.refers_to(ino);
        if !stays
            && used.open_record > 0
            && let Some(log) = log
        {
            log.append_without_locks(Change::Close(ino));
        }
        stays
    }
}
