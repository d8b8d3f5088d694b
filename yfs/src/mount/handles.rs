//! The handles of open files, and the losses that each of them still has to report.
//!
//! A handle stands for one `open`. Descriptors from `dup` and `fork` share it. Handles outlive the
//! sessions of the mount.
//!
//! If changes of a file are lost, each handle of the file reports this once, as `errseq_t` does in
//! Linux. Until one of them has reported it, new handles of the file report it too. `close` also
//! fails, but does not count as a report, because a child process may close an inherited descriptor.
//!
//! The root directory stands for the whole mount, so it also reports the losses of all files once. A new handle of it
//! omits those that a file has reported or an operator has acknowledged.
//!
//! **A handle whose file lock has ended with a session fails until it is closed**, as in Linux's NFS client. A lock
//! of `fcntl` belongs to a process, so the other handles of that file fail for this process too. Requests for
//! pages, truncations and `fallocate` name no owner. They fail for all handles that were open when the lock ended.
//! Except for pages, they name a thread, so they also fail for the process of the lock.
//!
//! **A process whose write lock of `fcntl` has ended can use no file until it closes the locked one.** Such a lock can
//! protect any other file, also one that does not exist yet, such as the WAL of a database. The process is *barred*.
//! It can still look up names, unlock and close. Requests for pages are not affected, because all processes share them.
//!
//! A lock of `flock` has no such process, because it usually protects the work of children. If an exclusive one is
//! lost, the whole mount rejects changes: see `losses.rs`.

use std::collections::{BTreeSet, HashMap, HashSet};

use parking_lot::Mutex;
use rustix::io::Errno;

use super::callers::is_thread_of;
use super::privileges::Caller;
use crate::model::inode::Ino;

/// Number of a handle. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct HandleId(pub(crate) u64);

/// All handles of a mount.
#[derive(Debug, Default)]
pub(crate) struct Handles(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    last: u64,
    open: HashMap<HandleId, Opened>,
    /// Files with a loss that no handle has reported. It needs no limit, because each lost session adds
    /// only the files of one log.
    unreported: HashSet<Ino>,
    /// Some of these losses are newer than the last report of the root directory.
    is_new_to_root: bool,
    ended_ranges: Vec<EndedRange>,
    barred: Vec<BarredProcess>,
    /// Open handles whose exclusive lock of `flock` another mount may have taken, with the paths of their files.
    lost_flocks: HashMap<HandleId, String>,
}

/// The locks of `fcntl` that one owner had on a file when the session ended.
#[derive(Debug)]
struct EndedRange {
    ino: Ino,
    /// The kernel's number for the owner.
    owner: u64,
    /// The process that took the last lock. 0 if it is not in the PID namespace of the mount.
    pid: u32,
    /// The handle that took the last lock.
    handle: HandleId,
    is_writer: bool,
    /// Number of the newest handle of the mount at that time.
    last_handle: u64,
}

/// A process that held a write lock of `fcntl` when its locks on a file ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct BarredProcess {
    /// The locked file.
    pub(super) ino: Ino,
    /// The handle that took the last lock.
    pub(super) handle: HandleId,
    /// The kernel's number for the owner of the lock.
    pub(super) owner: u64,
    /// 0 if the process is not in the PID namespace of the mount. Only requests with its `owner` fail then.
    pub(super) pid: u32,
}

#[derive(Debug)]
struct Opened {
    ino: Ino,
    can_write: bool,
    /// The loss that the handle still has to report.
    loss: Option<Loss>,
    /// The bucket had no space for a write to the file, and the handle has not reported this.
    is_refused: bool,
    /// A file lock that was taken through the handle has ended with a session.
    has_ended_lock: bool,
    /// For a directory, the place before which its listing ends.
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
        table.last += 1;
        let has_loss = table.unreported.contains(&ino) || ino == Ino::ROOT && table.is_new_to_root;
        let id = HandleId(table.last);
        let loss = has_loss.then_some(Loss::BeforeOpen);
        table
            .open
            .insert(id, Opened { ino, can_write, loss, is_refused: false, has_ended_lock: false, listing_end: None });
        id
    }

    pub(crate) fn release(&self, id: HandleId) {
        let mut table = self.0.lock();
        table.open.remove(&id);
        table.ended_ranges.retain(|ended| ended.handle != id);
        table.barred.retain(|barred| barred.handle != id);
        table.lost_flocks.remove(&id);
    }

    /// Notes that a file lock has ended with its session. Only a lock of `fcntl` has an owner.
    pub(super) fn on_lock_ended(&self, id: HandleId, owner: Option<u64>, pid: u32, is_writer: bool) {
        let Table { last, open, ended_ranges, .. } = &mut *self.0.lock();
        if let Some(opened) = open.get_mut(&id) {
            opened.has_ended_lock = true;
            let ended = |owner| EndedRange { ino: opened.ino, owner, pid, handle: id, is_writer, last_handle: *last };
            ended_ranges.extend(owner.map(ended));
        }
    }

    /// Notes that the lock of `flock` on a handle no longer excludes other mounts.
    pub(super) fn on_flock_lost(&self, id: HandleId, path: &str) {
        let mut table = self.0.lock();
        if table.open.contains_key(&id) {
            table.lost_flocks.insert(id, path.to_owned());
        }
    }

    /// A program has unlocked `flock` on a handle, so it no longer relies on that lock.
    pub(super) fn on_flock_unlocked(&self, id: HandleId) {
        self.0.lock().lost_flocks.remove(&id);
    }

    /// The paths of the files with a lost lock of `flock`.
    pub(super) fn lost_flocks(&self) -> BTreeSet<String> {
        self.0.lock().lost_flocks.values().cloned().collect()
    }

    /// Lets the present handles of a file fail, as if each of them had lost a lock.
    pub(super) fn fail_all(&self, ino: Ino) {
        for opened in self.0.lock().open.values_mut().filter(|opened| opened.ino == ino) {
            opened.has_ended_lock = true;
        }
    }

    /// Lets all requests of a process fail until it closes the locked file.
    pub(super) fn bar(&self, process: BarredProcess) {
        let mut table = self.0.lock();
        if table.open.contains_key(&process.handle) {
            table.barred.push(process);
        }
    }

    /// Ends the bar of a process that closes its locked file. `thread` closes a descriptor of `handle`.
    pub(super) fn lift_bar(&self, ino: Ino, handle: HandleId, owner: u64, thread: u32) {
        self.0.lock().barred.retain(|barred| {
            let closes_file = barred.ino == ino && barred.owner == owner;
            // The owner of `F_OFD_SETLK` is the open file, whose end the kernel reports only after `close`.
            let closes_handle = barred.handle == handle && is_thread_of(thread, barred.pid);
            !closes_file && !closes_handle
        });
    }

    /// Fails if the process of a thread is barred. Only reads, writes and locks also name an `owner`.
    ///
    /// Call it within the operation, because the lock can end while a request waits for the next session.
    pub(super) fn check_not_barred(&self, thread: u32, owner: Option<u64>) -> Result<(), Errno> {
        let barred = self.0.lock().barred.clone();
        let is_caller = |barred: &BarredProcess| owner == Some(barred.owner) || is_thread_of(thread, barred.pid);
        if barred.iter().any(is_caller) { Err(Errno::IO) } else { Ok(()) }
    }

    /// A process has closed a descriptor of a file, which gives up all its locks of `fcntl` on that file. Fails if
    /// a write lock has ended before, because the store may lack the changes under it.
    pub(super) fn on_close(&self, ino: Ino, owner: u64) -> Result<(), Errno> {
        let mut table = self.0.lock();
        let closed = table.ended_ranges.extract_if(.., |ended| (ended.ino, ended.owner) == (ino, owner));
        if closed.filter(|ended| ended.is_writer).count() > 0 { Err(Errno::IO) } else { Ok(()) }
    }

    /// Fails if a lock that was taken through the handle has ended.
    pub(super) fn check_own_locks(&self, id: HandleId) -> Result<(), Errno> {
        if self.0.lock().open.get(&id).is_some_and(|opened| opened.has_ended_lock) { Err(Errno::IO) } else { Ok(()) }
    }

    /// Fails if a lock of the handle has ended, or a lock of this owner on the handle's file. An unknown owner
    /// stands for each one whose lock has ended while the handle was open.
    pub(super) fn check_locks(&self, id: HandleId, owner: Option<u64>) -> Result<(), Errno> {
        let table = self.0.lock();
        let Some(opened) = table.open.get(&id) else { return Ok(()) };
        if opened.has_ended_lock {
            return Err(Errno::IO);
        }

        for ended in &table.ended_ranges {
            let may_be_owner = match owner {
                Some(owner) => owner == ended.owner,
                // Handles are numbered in order, so this tests whether the handle was open when the lock ended.
                None => id.0 <= ended.last_handle,
            };
            if ended.ino == opened.ino && may_be_owner {
                return Err(Errno::IO);
            }
        }
        Ok(())
    }

    /// Fails if a lock of the caller's process on this file has ended. For changes that name no owner.
    pub(super) fn check_process(&self, ino: Ino, caller: Caller) -> Result<(), Errno> {
        let pids: Vec<u32> = self.0.lock().ended_ranges.iter().filter(|it| it.ino == ino).map(|it| it.pid).collect();
        let has_ended = pids.into_iter().any(|pid| is_thread_of(caller.pid, pid));
        if has_ended { Err(Errno::IO) } else { Ok(()) }
    }

    /// Returns the place before which the listing of a directory ends. A listing that starts or
    /// restarts ends before `next_place`, so it is finite even if its reader adds entries.
    pub(crate) fn listing_end(&self, id: HandleId, restarts: bool, next_place: u64) -> u64 {
        let mut table = self.0.lock();
        let Some(opened) = table.open.get_mut(&id) else { return next_place };
        opened.listing_end.take_if(|_| restarts);
        *opened.listing_end.get_or_insert(next_place)
    }

    /// Notes that the store may lack changes of these files.
    pub(super) fn on_lost(&self, files: &HashSet<Ino>) {
        let mut table = self.0.lock();
        table.unreported.extend(files);
        table.is_new_to_root = true;
        for opened in table.open.values_mut().filter(|opened| opened.ino == Ino::ROOT || files.contains(&opened.ino)) {
            opened.loss = Some(Loss::WhileOpen);
        }
    }

    /// Ends the reports for the whole mount. Files still report their losses to the programs that use them.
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

    /// Notes that the bucket had no space for data of a file. The data is not lost.
    pub(crate) fn on_refused(&self, ino: Ino) {
        for opened in self.0.lock().open.values_mut().filter(|opened| opened.ino == ino && opened.can_write) {
            opened.is_refused = true;
        }
    }

    /// Returns `NOSPC` once after [`Handles::on_refused`].
    pub(crate) fn report_refusal(&self, id: HandleId) -> Result<(), Errno> {
        let is_refused = self.0.lock().open.get_mut(&id).is_some_and(|opened| std::mem::take(&mut opened.is_refused));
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

    /// The result of `close`: an error if the handle may have written lost changes and has not
    /// reported them.
    pub(crate) fn check_close(&self, id: HandleId) -> Result<(), Errno> {
        let has_lost = |opened: &Opened| opened.can_write && opened.loss == Some(Loss::WhileOpen);
        if self.0.lock().open.get(&id).is_some_and(has_lost) { Err(Errno::IO) } else { Ok(()) }
    }
}
