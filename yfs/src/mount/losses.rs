//! Reports the changes that a mount has accepted and then dropped.
//!
//! **After a dropped change, no later one succeeds until an operator has acknowledged the loss.** Otherwise a
//! program would build on work that is gone: `mv` would remove its sources. `handles.rs` also reports each loss to
//! the programs that use the files.
//!
//! **Until then, each `fsync` of the mount fails, and so does each `fsync` and read of an affected file.** Several
//! programs can have lost work, and a report to one of them does not reach the others.
//!
//! **A lost exclusive lock of `flock` is listed and stops changes too.** The job in `flock lockfile job` never uses the
//! locked file, so it would otherwise overwrite the work of the next holder. Any process may be such a job. No data is
//! gone, so `fsync` still works, and this loss also ends when the holder unlocks or closes the file.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::io::Errno;

use super::handles::{HandleId, Handles};
use super::pending::NewExtents;
use crate::model::change::{Change, Record};
use crate::model::inode::Ino;
use crate::model::paths::Paths;
use crate::plural::counted;

/// Start of the names of the root directory's attributes for `yfs losses`. A page number from 0 on follows. Each
/// page has a part of the list of paths, and the page after the last one is empty. Removing page 0 acknowledges
/// the losses. Programs cannot store attributes with such names.
pub(crate) const ATTRIBUTE: &str = "system.yfs.losses.";
/// Size of a page in bytes. Linux allows no larger attribute.
pub(crate) const PAGE_BYTES: usize = 64 << 10;

/// What a mount does after a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OnLoss {
    /// Reject changes until you run 'yfs losses --acknowledge'. A lost lock also clears when its file is unlocked or
    /// closed
    Refuse,
    /// Keep accepting changes
    Continue,
}

/// The losses of a mount.
#[derive(Debug)]
pub(crate) struct Losses {
    pub(super) handles: Arc<Handles>,
    /// The last known name of each inode to which the kernel refers.
    pub(super) paths: Mutex<Paths>,
    on_loss: OnLoss,
    /// Where the file system is mounted.
    directory: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Number of losses, including the acknowledged ones.
    count: u64,
    /// One line for each path with a loss that is not acknowledged. Each loss adds at most the files of one log.
    list: String,
    /// The inodes with these losses, and the root directory, which stands for the whole mount.
    affected: HashSet<Ino>,
    /// Number of losses when the mount began to stop. From then on, `yfs losses` cannot reach it.
    count_at_stop: Option<u64>,
}

impl Losses {
    pub(super) fn new(handles: Arc<Handles>, on_loss: OnLoss, directory: String) -> Self {
        Losses { handles, paths: Mutex::default(), on_loss, directory, state: Mutex::default() }
    }

    /// Notes that the store may lack these changes, and names their files in the program's log.
    pub(super) fn add(&self, lost: &[(Record, NewExtents)], reason: &str) {
        if lost.is_empty() {
            return;
        }
        let records = || lost.iter().map(|(record, _)| record);
        let paths = self.paths_of(records());
        let files = records().flat_map(|record| &record.locks).map(|(ino, _)| *ino).collect();
        self.report(&files, &files, &paths, reason);
    }

    /// Notes that the write-back of a mapping has failed. The kernel does not repeat it.
    pub(super) fn add_pages(&self, ino: Ino, error: Errno) {
        // The kernel reports the error to the descriptors of the file, so only the root directory has to.
        let files = HashSet::from([Ino::ROOT]);
        let path = self.paths.lock().of(ino);
        let mut state = self.state.lock();
        // A large mapping fails in many requests.
        if state.affected.contains(&ino) && state.list.lines().any(|listed| listed == path) {
            self.handles.on_lost(&files);
            state.count += 1;
        } else {
            drop(state);
            let reason = format!("a memory-mapped file could not be saved: {error}");
            self.report(&HashSet::from([ino]), &files, &BTreeSet::from([path]), &reason);
            if error == Errno::NOSPC && self.on_loss == OnLoss::Refuse {
                tracing::error!(
                    "the store is full; stop the processes that have memory-mapped the affected file, run 'yfs losses \
                     --acknowledge {}', and then remove some files",
                    self.directory
                );
            }
        }
    }

    /// Ends the advice to run `yfs losses`.
    pub(super) fn on_stopping(&self) {
        let mut state = self.state.lock();
        state.count_at_stop = state.count_at_stop.or(Some(state.count));
    }

    /// Whether a loss has followed [`Losses::on_stopping`].
    pub(super) fn has_loss_in_stop(&self) -> bool {
        let state = self.state.lock();
        state.count_at_stop.is_some_and(|count| count < state.count)
    }

    /// Notes a loss of the `affected` inodes. The handles of `reporting` report it even after its acknowledgement.
    fn report(&self, affected: &HashSet<Ino>, reporting: &HashSet<Ino>, paths: &BTreeSet<String>, reason: &str) {
        // An acknowledgement must find a loss both in the handles and in the list, or in neither.
        let mut state = self.state.lock();
        self.handles.on_lost(reporting);
        state.affected.extend(affected.iter().chain([&Ino::ROOT]));
        state.count += 1;
        state.list.extend(paths.iter().flat_map(|path| [path, "\n"]));
        let is_reachable = state.count_at_stop.is_none();
        drop(state);
        let files = counted(paths.len(), "file");
        let directory = &self.directory;
        let advice = if is_reachable { format!("; run 'yfs losses {directory}' for a list") } else { String::new() };
        tracing::error!("changes to {files} were lost ({reason}){advice}");
        if is_reachable && self.on_loss == OnLoss::Refuse {
            tracing::error!("this mount is read-only until you run 'yfs losses --acknowledge {directory}'");
        }
        paths.iter().for_each(|path| tracing::error!("lost changes: {path}"));
    }

    /// The names that the records add or remove, and the paths of the files that the other records change.
    fn paths_of<'a>(&self, records: impl Iterator<Item = &'a Record>) -> BTreeSet<String> {
        let mut known = self.paths.lock().clone();
        let mut paths = BTreeSet::new();
        for record in records {
            let mut has_names = false;
            for change in &record.changes {
                if let Change::Entry(dir, name, entry) = change {
                    has_names = true;
                    paths.insert(known.of_entry(*dir, name));
                    entry.inspect(|entry| known.add(*dir, name.clone(), entry.ino));
                }
            }
            paths.extend(record.locks.iter().filter(|_| !has_names).map(|(ino, _)| known.of(*ino)));
        }
        paths
    }

    /// Number of losses since the start of the mount.
    pub(super) fn count(&self) -> u64 {
        self.state.lock().count
    }

    /// Notes that a handle has lost its exclusive lock of `flock` on the file at `path`.
    pub(super) fn add_flock(&self, handle: HandleId, path: &str) {
        self.handles.on_flock_lost(handle, path);
        if self.on_loss == OnLoss::Refuse {
            tracing::error!(
                "the lock on {path} was lost, so this mount is read-only; unlock or close that file, or run 'yfs \
                 losses --acknowledge {}'",
                self.directory
            );
        }
    }

    /// Like [`Losses::add_flock`], for a lock of the previous mount whose file is open in the process `pid`.
    pub(super) fn add_inherited_flock(&self, handle: HandleId, path: &str, pid: u32) {
        self.handles.on_flock_lost(handle, path);
        tracing::error!("process {pid} lost its lock on {path} when the previous mount ended; stop or restart it");
        if self.on_loss == OnLoss::Refuse {
            tracing::error!(
                "this mount is read-only until all processes have closed {path} on the previous mount, or until you \
                 run 'yfs losses --acknowledge {}'",
                self.directory
            );
        }
    }

    /// Fails if the mount refuses changes.
    pub(super) fn check_change(&self) -> Result<(), Errno> {
        if self.on_loss == OnLoss::Refuse && !self.handles.lost_flocks().is_empty() {
            return Err(Errno::ROFS);
        }
        self.check_write_back()
    }

    /// Like [`Losses::check_change`], for the pages of a mapping. A lost lock does not stop them, because the kernel
    /// would drop the changes of uninvolved processes.
    pub(super) fn check_write_back(&self) -> Result<(), Errno> {
        let refuses = self.on_loss == OnLoss::Refuse && !self.state.lock().list.is_empty();
        if refuses { Err(Errno::ROFS) } else { Ok(()) }
    }

    /// Fails if the mount refuses changes because of a loss that affects this inode.
    pub(super) fn check_intact(&self, ino: Ino) -> Result<(), Errno> {
        let is_affected = self.on_loss == OnLoss::Refuse && self.state.lock().affected.contains(&ino);
        if is_affected { Err(Errno::IO) } else { Ok(()) }
    }

    /// A page of the list, for the user with this id. Only root may see the paths of all users.
    pub(super) fn page(&self, number: usize, uid: u32) -> Result<Vec<u8>, Errno> {
        let mut list = self.state.lock().list.clone();
        for path in self.handles.lost_flocks() {
            if !list.lines().any(|listed| listed == path) {
                list.extend([&path, "\n"]);
            }
        }
        let page = list.as_bytes().chunks(PAGE_BYTES).nth(number).unwrap_or_default().to_vec();
        if uid == 0 { Ok(page) } else { Err(Errno::PERM) }
    }

    /// Accepts changes again, if the user with this id is root.
    pub(super) fn acknowledge(&self, uid: u32) -> Result<(), Errno> {
        if uid != 0 {
            return Err(Errno::PERM);
        }
        let mut state = self.state.lock();
        if !state.list.is_empty() || !self.handles.lost_flocks().is_empty() {
            tracing::warn!("an operator acknowledged the lost changes");
        }
        self.handles.on_acknowledged();
        state.affected.clear();
        state.list = String::new();
        Ok(())
    }
}

/// The page number, if this is one of the attributes of [`ATTRIBUTE`].
pub(super) fn page_number(ino: Ino, name: &std::ffi::OsStr) -> Option<usize> {
    name.to_str().filter(|_| ino == Ino::ROOT)?.strip_prefix(ATTRIBUTE)?.parse().ok()
}
