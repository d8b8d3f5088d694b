//! Open file handles, and the losses that each of them has yet to report.
//!
//! A handle corresponds to one `open`, and is shared by descriptors from `dup` and `fork`. Handles outlive the mount's
//! sessions.
//!
//! If changes to a file are lost, each of its handles reports that once, as with `errseq_t` in Linux. Until one of them
//! has reported it, new handles for the file report it too. `close` also fails, but does not count as a report, because
//! a child process may close an inherited descriptor.
//!
//! The root directory stands in for the whole mount, so it also reports the losses of all files once. A newly opened
//! handle for it omits losses that a file has reported or an operator has acknowledged.
//!
//! **A handle whose file lock was lost with a session fails until it is closed**, as in Linux's NFS client. An `fcntl`
//! lock belongs to a process, so the file's other handles fail for that process too. Page requests, truncations and
//! `fallocate` do not identify an owner, so they fail on all handles that were open when the lock was lost. Except for
//! page requests, they do identify a thread, so they also fail for the process that held the lock.
//!
//! **A process that has lost an `fcntl` write lock cannot use any file until it closes the locked one.** Such a lock
//! can protect any other file, even one that does not exist yet, such as a database's WAL. We call the process
//! *barred*. It can still look up names, unlock and close. Page requests are not affected, because pages are shared by
//! all processes.
//!
//! An `flock` lock is not tied to one process in this way, because it usually protects the work of child processes. If
//! an exclusive one is lost, the whole mount rejects changes; see `losses.rs`.

use std::collections::{BTreeSet, HashMap, HashSet};

use parking_lot::Mutex;
use rustix::io::Errno;

use super::callers::is_thread_of;
use super::privileges::Caller;
use crate::model::inode::Ino;

/// Identifies a handle. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct HandleId(pub(crate) u64);

/// All of a mount's handles.
#[derive(Debug, Default)]
pub(crate) struct Handles(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    last_id: u64,
    open: HashMap<HandleId, OpenHandle>,
    /// Files with a loss that no handle has reported. This needs no limit, because each lost session only adds the
    /// files in one log.
    unreported: HashSet<Ino>,
    /// Whether any of these losses is newer than the root directory's last report.
    is_new_to_root: bool,
    ended_ranges: Vec<EndedRange>,
    barred: Vec<BarredProcess>,
    /// Open handles whose exclusive `flock` lock may have been taken by another mount, with their files' paths.
    lost_flocks: HashMap<HandleId, String>,
}

/// The `fcntl` locks that one owner held on a file when the session ended.
#[derive(Debug)]
struct EndedRange {
    ino: Ino,
    /// The kernel's id for the owner.
    owner: u64,
    /// The process that took the last lock, or 0 if it is outside the mount's PID namespace.
    pid: u32,
    /// The handle that took the last lock.
    handle: HandleId,
    is_writer: bool,
    /// The id of the mount's newest handle at that time.
    last_handle: u64,
}

/// A process that held an `fcntl` write lock when it lost its locks on a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct BarredProcess {
    /// The locked file.
    pub(super) ino: Ino,
    /// The handle that took the last lock.
    pub(super) handle: HandleId,
    /// The kernel's id for the lock's owner.
    pub(super) owner: u64,
    /// 0 if the process is outside the mount's PID namespace, in which case only requests with its `owner` fail.
    pub(super) pid: u32,
}

#[derive(Debug)]
struct OpenHandle {
    ino: Ino,
    can_write: bool,
    /// The loss that the handle has yet to report.
    loss: Option<Loss>,
    /// Whether the bucket had no space for a write to the file, and the handle has not reported that yet.
    has_rejected_write: bool,
    /// Whether a file lock taken through this handle was lost with a session.
    has_ended_lock: bool,
    /// For a directory, the position at which its listing ends (exclusive).
    listing_end: Option<u64>,
}

/// When changes were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    BeforeOpen,
    WhileOpen,
}

impl Handles {
    pub(crate) fn has_writer(&self, ino: Ino) -> bool {
        self.0.lock().open.values().any(|opened| opened.ino == ino && opened.can_write)
    }

    pub(super) fn can_write(&self, id: HandleId) -> bool {
        self.0.lock().open.get(&id).is_some_and(|opened| opened.can_write)
    }

    pub(super) fn writable_files(&self) -> HashSet<Ino> {
        self.0.lock().open.values().filter(|opened| opened.can_write).map(|opened| opened.ino).collect()
    }

    pub(crate) fn open(&self, ino: Ino, can_write: bool) -> HandleId {
        let mut table = self.0.lock();
        table.last_id += 1;
        let has_loss = table.unreported.contains(&ino) || ino == Ino::ROOT && table.is_new_to_root;
        let id = HandleId(table.last_id);
        let loss = has_loss.then_some(Loss::BeforeOpen);
        table.open.insert(
            id,
            OpenHandle { ino, can_write, loss, has_rejected_write: false, has_ended_lock: false, listing_end: None },
        );
        id
    }

    pub(crate) fn release(&self, id: HandleId) {
        let mut table = self.0.lock();
        table.open.remove(&id);
        table.ended_ranges.retain(|ended| ended.handle != id);
        table.barred.retain(|barred| barred.handle != id);
        table.lost_flocks.remove(&id);
    }

    /// Records that a file lock was lost with its session. Only `fcntl` locks have an owner.
    pub(super) fn on_lock_ended(&self, id: HandleId, owner: Option<u64>, pid: u32, is_writer: bool) {
        let Table { last_id: last, open, ended_ranges, .. } = &mut *self.0.lock();
        if let Some(opened) = open.get_mut(&id) {
            opened.has_ended_lock = true;
            let ended = |owner| EndedRange { ino: opened.ino, owner, pid, handle: id, is_writer, last_handle: *last };
            ended_ranges.extend(owner.map(ended));
        }
    }

    /// Records that a handle's `flock` lock no longer excludes other mounts.
    pub(super) fn on_flock_lost(&self, id: HandleId, path: &str) {
        let mut table = self.0.lock();
        if table.open.contains_key(&id) {
            table.lost_flocks.insert(id, path.to_owned());
        }
    }

    /// Records that an application has released a handle's `flock` lock, and so no longer relies on it.
    pub(super) fn on_flock_unlocked(&self, id: HandleId) {
        self.0.lock().lost_flocks.remove(&id);
    }

    /// The paths of the files with a lost `flock` lock.
    pub(super) fn lost_flocks(&self) -> BTreeSet<String> {
        self.0.lock().lost_flocks.values().cloned().collect()
    }

    /// Makes a file's current handles fail, as if each of them had lost a lock.
    pub(super) fn fail_all(&self, ino: Ino) {
        for opened in self.0.lock().open.values_mut().filter(|opened| opened.ino == ino) {
            opened.has_ended_lock = true;
        }
    }

    /// Makes all of a process's requests fail until it closes the locked file.
    pub(super) fn bar_process(&self, process: BarredProcess) {
        let mut table = self.0.lock();
        if table.open.contains_key(&process.handle) {
            table.barred.push(process);
        }
    }

    /// Lifts the bar on a process that closes its locked file. `thread` is closing a descriptor for `handle`.
    pub(super) fn lift_bar(&self, ino: Ino, handle: HandleId, owner: u64, thread: u32) {
        self.0.lock().barred.retain(|barred| {
            let closes_file = barred.ino == ino && barred.owner == owner;
            // An `F_OFD_SETLK` lock is owned by the open file, which the kernel only releases after `close`.
            let closes_handle = barred.handle == handle && is_thread_of(thread, barred.pid);
            !closes_file && !closes_handle
        });
    }

    /// Fails if a thread's process is barred. Only reads, writes and locks also supply an `owner`.
    ///
    /// Call this inside the operation, because the lock can be lost while a request is waiting for the next session.
    pub(super) fn check_not_barred(&self, thread: u32, owner: Option<u64>) -> Result<(), Errno> {
        let barred = self.0.lock().barred.clone();
        let is_caller = |barred: &BarredProcess| owner == Some(barred.owner) || is_thread_of(thread, barred.pid);
        if barred.iter().any(is_caller) { Err(Errno::IO) } else { Ok(()) }
    }

    /// Called when a process closes a descriptor for a file, which releases all its `fcntl` locks on that file. Fails
    /// if a write lock had already been lost, because the store may be missing the changes made under it.
    pub(super) fn on_close(&self, ino: Ino, owner: u64) -> Result<(), Errno> {
        let mut table = self.0.lock();
        let closed = table.ended_ranges.extract_if(.., |ended| (ended.ino, ended.owner) == (ino, owner));
        if closed.filter(|ended| ended.is_writer).count() > 0 { Err(Errno::IO) } else { Ok(()) }
    }

    /// Fails if a lock taken through this handle has been lost.
    pub(super) fn check_own_locks(&self, id: HandleId) -> Result<(), Errno> {
        if self.0.lock().open.get(&id).is_some_and(|opened| opened.has_ended_lock) { Err(Errno::IO) } else { Ok(()) }
    }

    /// Fails if the handle has lost a lock, or if this owner has lost one on the handle's file. An unknown owner
    /// matches any owner whose lock was lost while the handle was open.
    pub(super) fn check_locks(&self, id: HandleId, owner: Option<u64>) -> Result<(), Errno> {
        let table = self.0.lock();
        let Some(opened) = table.open.get(&id) else { return Ok(()) };
        if opened.has_ended_lock {
            return Err(Errno::IO);
        }

        for ended in &table.ended_ranges {
            let may_be_owner = match owner {
                Some(owner) => owner == ended.owner,
                // Handles are numbered sequentially, so this tests whether the handle was open when the lock was lost.
                None => id.0 <= ended.last_handle,
            };
            if ended.ino == opened.ino && may_be_owner {
                return Err(Errno::IO);
            }
        }
        Ok(())
    }

    /// Fails if the caller's process has lost a lock on this file. Used for changes that do not identify an owner.
    pub(super) fn check_process(&self, ino: Ino, caller: Caller) -> Result<(), Errno> {
        let pids: Vec<u32> = self.0.lock().ended_ranges.iter().filter(|it| it.ino == ino).map(|it| it.pid).collect();
        let has_ended = pids.into_iter().any(|pid| is_thread_of(caller.pid, pid));
        if has_ended { Err(Errno::IO) } else { Ok(()) }
    }

    /// Returns the position at which a directory listing ends (exclusive). When a listing starts or restarts, its end
    /// is fixed at `next_place`, so that it is finite even if its reader adds entries.
    pub(crate) fn listing_end(&self, id: HandleId, restarts: bool, next_place: u64) -> u64 {
        let mut table = self.0.lock();
        let Some(opened) = table.open.get_mut(&id) else { return next_place };
        opened.listing_end.take_if(|_| restarts);
        *opened.listing_end.get_or_insert(next_place)
    }

    /// Records that the store may be missing changes to these files.
    pub(super) fn on_lost(&self, files: &HashSet<Ino>) {
        let mut table = self.0.lock();
        table.unreported.extend(files);
        table.is_new_to_root = true;
        for opened in table.open.values_mut().filter(|opened| opened.ino == Ino::ROOT || files.contains(&opened.ino)) {
            opened.loss = Some(Loss::WhileOpen);
        }
    }

    /// Stops the mount-wide reports. Individual files still report their losses to the applications that use them.
    pub(super) fn on_acknowledged(&self) {
        let mut table = self.0.lock();
        table.lost_flocks.clear();
        table.is_new_to_root = false;
        table.unreported.remove(&Ino::ROOT);
        // A handle that was open during the loss may have made the lost change.
        for opened in table.open.values_mut().filter(|opened| opened.ino == Ino::ROOT) {
            opened.loss.take_if(|loss| *loss == Loss::BeforeOpen);
        }
    }

    /// Records that the bucket had no space for a file's data. The data is not lost.
    pub(crate) fn on_refused(&self, ino: Ino) {
        for opened in self.0.lock().open.values_mut().filter(|opened| opened.ino == ino && opened.can_write) {
            opened.has_rejected_write = true;
        }
    }

    /// Returns `NOSPC` once after [`Handles::on_refused`].
    pub(crate) fn report_refusal(&self, id: HandleId) -> Result<(), Errno> {
        let is_refused =
            self.0.lock().open.get_mut(&id).is_some_and(|opened| std::mem::take(&mut opened.has_rejected_write));
        if is_refused { Err(Errno::NOSPC) } else { Ok(()) }
    }

    /// Returns an error once for each loss.
    pub(crate) fn report_loss(&self, id: HandleId) -> Result<(), Errno> {
        let Table { open, unreported, is_new_to_root, .. } = &mut *self.0.lock();
        let Some(opened) = open.get_mut(&id).filter(|opened| opened.loss.is_some()) else { return Ok(()) };
        opened.loss = None;
        unreported.remove(&opened.ino);
        *is_new_to_root &= opened.ino != Ino::ROOT && !unreported.is_empty();
        Err(Errno::IO)
    }

    /// The result of `close`, which is an error if the handle may have written lost changes and has not reported them.
    pub(crate) fn check_close(&self, id: HandleId) -> Result<(), Errno> {
        let has_lost = |opened: &OpenHandle| opened.can_write && opened.loss == Some(Loss::WhileOpen);
        if self.0.lock().open.get(&id).is_some_and(has_lost) { Err(Errno::IO) } else { Ok(()) }
    }
}
