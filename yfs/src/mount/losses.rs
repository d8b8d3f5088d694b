//! Reports the changes that a mount has accepted and then dropped.
//!
//! **Once a change has been dropped, no later one succeeds until an operator has acknowledged the loss.** Otherwise, an
//! application would build on work that is gone; for example, `mv` would remove its sources. `handles.rs` also reports
//! each loss to the applications that use the files.
//!
//! **Until then, every `fsync` of the mount fails, as does every `fsync` or read of an affected file.** Several
//! applications may have lost work, and reporting the loss to one does not inform the others.
//!
//! **A lost exclusive `flock` lock is also listed, and also blocks changes.** The job in `flock lockfile job` never
//! uses the locked file, so it would otherwise overwrite the next holder's work, and any process could be such a job.
//! No data is gone, so `fsync` still works, and this kind of loss also clears when the holder unlocks or closes the
//! file.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::io::Errno;

use super::handles::{HandleId, Handles};
use super::pending::NewExtents;
use crate::model::change::{Change, Record};
use crate::model::inode::Ino;
use crate::model::paths::Paths;
use crate::plural::count_with_noun;

/// The prefix of the root directory's attributes for `yfs losses`, which is followed by a page number starting at 0.
/// Each page holds part of the list of paths, and the page after the last one is empty. Removing page 0 acknowledges
/// the losses. Applications cannot store attributes with such names.
pub(crate) const ATTRIBUTE: &str = "system.yfs.losses.";
/// Page size in bytes, which is the largest attribute that Linux allows.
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

/// A mount's losses.
#[derive(Debug)]
pub(crate) struct Losses {
    pub(super) handles: Arc<Handles>,
    /// The last known name of each inode that the kernel refers to.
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
    /// One line for each path with an unacknowledged loss. Each loss adds at most the files in one log.
    list: String,
    /// The inodes with these losses, and the root directory, which stands in for the whole mount.
    affected: HashSet<Ino>,
    /// The loss count when the mount started to shut down. From then on, `yfs losses` cannot reach it.
    count_at_stop: Option<u64>,
}

impl Losses {
    pub(super) fn new(handles: Arc<Handles>, on_loss: OnLoss, directory: String) -> Self {
        Losses { handles, paths: Mutex::default(), on_loss, directory, state: Mutex::default() }
    }

    /// Records that the store may be missing these changes, and logs the affected files.
    pub(super) fn add(&self, lost: &[(Record, NewExtents)], reason: &str) {
        if lost.is_empty() {
            return;
        }
        let records = || lost.iter().map(|(record, _)| record);
        let paths = self.paths_of(records());
        let files = records().flat_map(|record| &record.locks).map(|(ino, _)| *ino).collect();
        self.report(&files, &files, &paths, reason);
    }

    /// Records that a mapping's write-back has failed. The kernel does not retry it.
    pub(super) fn add_write_back_failure(&self, ino: Ino, error: Errno) {
        // The kernel reports the error to the file's descriptors, so we only need to report it on the root directory.
        let files = HashSet::from([Ino::ROOT]);
        let path = self.paths.lock().path_of(ino);
        let mut state = self.state.lock();
        // A large mapping fails across many requests.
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

    /// Called when the mount starts to shut down, after which it no longer suggests running `yfs losses`.
    pub(super) fn on_stopping(&self) {
        let mut state = self.state.lock();
        state.count_at_stop = state.count_at_stop.or(Some(state.count));
    }

    /// Whether there has been a loss since [`Losses::on_stopping`].
    pub(super) fn has_loss_since_stopping(&self) -> bool {
        let state = self.state.lock();
        state.count_at_stop.is_some_and(|count| count < state.count)
    }

    /// Records a loss on the `affected` inodes. Handles for `reporting` report it even after it is acknowledged.
    fn report(&self, affected: &HashSet<Ino>, reporting: &HashSet<Ino>, paths: &BTreeSet<String>, reason: &str) {
        // An acknowledgement must find a loss either in both the handles and the list, or in neither.
        let mut state = self.state.lock();
        self.handles.on_lost(reporting);
        state.affected.extend(affected.iter().chain([&Ino::ROOT]));
        state.count += 1;
        state.list.extend(paths.iter().flat_map(|path| [path, "\n"]));
        let is_reachable = state.count_at_stop.is_none();
        drop(state);
        let files = count_with_noun(paths.len(), "file");
        let directory = &self.directory;
        let advice = if is_reachable { format!("; run 'yfs losses {directory}' for a list") } else { String::new() };
        tracing::error!("changes to {files} were lost ({reason}){advice}");
        if is_reachable && self.on_loss == OnLoss::Refuse {
            tracing::error!("this mount is read-only until you run 'yfs losses --acknowledge {directory}'");
        }
        for path in paths {
            tracing::error!("lost changes: {path}");
        }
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
            if !has_names {
                paths.extend(record.locks.iter().map(|(ino, _)| known.path_of(*ino)));
            }
        }
        paths
    }

    /// Number of losses since the mount started.
    pub(super) fn count(&self) -> u64 {
        self.state.lock().count
    }

    /// Records that a handle has lost its exclusive `flock` lock on the file at `path`.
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

    /// Like [`Losses::add_flock`], for a previous mount's lock on a file that process `pid` still has open.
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

    /// Fails if the mount is rejecting changes.
    pub(super) fn check_change(&self) -> Result<(), Errno> {
        if self.on_loss == OnLoss::Refuse && !self.handles.lost_flocks().is_empty() {
            return Err(Errno::ROFS);
        }
        self.check_write_back()
    }

    /// Like [`Losses::check_change`], for a mapping's pages. A lost lock does not block them, because the kernel would
    /// drop the changes of unrelated processes.
    pub(super) fn check_write_back(&self) -> Result<(), Errno> {
        let refuses = self.on_loss == OnLoss::Refuse && !self.state.lock().list.is_empty();
        if refuses { Err(Errno::ROFS) } else { Ok(()) }
    }

    /// Fails if the mount is rejecting changes because of a loss that affects this inode.
    pub(super) fn check_intact(&self, ino: Ino) -> Result<(), Errno> {
        let is_affected = self.on_loss == OnLoss::Refuse && self.state.lock().affected.contains(&ino);
        if is_affected { Err(Errno::IO) } else { Ok(()) }
    }

    /// Returns a page of the list for the user with this id. Only root may see it, since it has all users' paths.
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

    /// Starts accepting changes again, provided that `uid` is root.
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

/// The page number, if this attribute has the [`ATTRIBUTE`] prefix.
pub(super) fn page_number(ino: Ino, name: &std::ffi::OsStr) -> Option<usize> {
    if ino != Ino::ROOT {
        return None;
    }
    name.to_str()?.strip_prefix(ATTRIBUTE)?.parse().ok()
}
