//! Keeps the kernel from completing a rename on its own after another mount has already performed it.
//!
//! For a rename, the kernel looks up the old name and then the new one. If both resolve to the same inode, it reports
//! success without sending another request, as POSIX requires for two hard links. But they also resolve to the same
//! inode if another mount moves it between the two lookups, so the following must hold:
//!
//! - **K4.** Two consecutive lookups in one system call return the same inode only if that inode has both names at the
//!   same time.
//!
//! Otherwise, the second lookup fails with `ESTALE`, and the kernel retries the system call once. If the kernel has
//! cached the name, it first retries just the lookup, which must fail again. A rename that races with another on both
//! attempts fails with `ESTALE`, and has no effect.
//!
//! A request identifies its thread, but not its system call. A request for attributes shows that the thread is not
//! between the lookups of a rename. The retried system call always sends one, because it checks the directory's
//! permissions, which the kernel is not allowed to cache until then. A call that only looked like a rename therefore
//! succeeds on its second attempt.

use std::collections::HashMap;

use lock_client::Mode;
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use super::rename::At;
use super::session::Session;
use crate::model::inode::{Ino, Name};

/// Below this many threads, the table is not scanned for threads that have exited.
const PRUNE_THRESHOLD: usize = 1024;

/// The id of the thread behind a request, or 0 if it is outside the mount's PID namespace.
pub(super) type Thread = u32;

/// Each thread's most recent lookups.
#[derive(Debug, Default)]
pub(crate) struct Lookups(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    threads: HashMap<Thread, Recent>,
    /// For each thread whose last lookup was rejected, the directory of that lookup.
    rejected: HashMap<Thread, Ino>,
    /// Number of threads left after exited ones were last removed.
    threads_after_cleanup: usize,
}

#[derive(Debug, Default)]
struct Recent {
    last: Option<Lookup>,
    /// The most recent lookup of a different name from that of `last`.
    earlier: Option<Lookup>,
}

/// A name in a directory, and the inode that it resolved to.
#[derive(Clone, Debug)]
pub(super) struct Lookup {
    dir: Ino,
    name: Name,
    found: Option<Ino>,
}

impl Lookups {
    /// Records a lookup. Returns the thread's preceding lookup of a different name, if that found the same inode.
    pub(super) fn record(&self, thread: Thread, (dir, name): At<'_>, found: Option<Ino>) -> Option<Lookup> {
        if thread == 0 {
            return None;
        }
        let mut table = self.0.lock();
        table.remove_exited_threads();
        table.rejected.remove(&thread);
        let recent = table.threads.entry(thread).or_default();
        let last = recent.last.replace(Lookup { dir, name: name.clone(), found });
        if let Some(last) = last.filter(|last| (last.dir, &last.name) != (dir, name)) {
            recent.earlier = Some(last);
        }
        recent.earlier.as_ref().filter(|earlier| found.is_some() && earlier.found == found).cloned()
    }

    /// Called when the thread asks for attributes, which shows that it is not between the lookups of a rename.
    pub(super) fn forget(&self, thread: Thread) {
        let mut table = self.0.lock();
        table.threads.remove(&thread);
        table.rejected.remove(&thread);
    }

    /// Whether a thread must ask for this directory's attributes before its lookup can succeed.
    pub(super) fn was_refused_in(&self, dir: Ino) -> bool {
        self.0.lock().rejected.values().any(|refused| *refused == dir)
    }
}

impl Table {
    fn remove_exited_threads(&mut self) {
        if self.threads.len() >= PRUNE_THRESHOLD.max(2 * self.threads_after_cleanup) {
            let has_ended = |thread: Pid| test_kill_process(thread) == Err(Errno::SRCH);
            self.threads.retain(|thread, _| !Pid::from_raw(thread.cast_signed()).is_some_and(has_ended));
            self.rejected.retain(|thread, _| self.threads.contains_key(thread));
            self.threads_after_cleanup = self.threads.len();
        }
    }
}

impl Session {
    /// Fails with `STALE` unless the inode from the thread's earlier lookup has both that name and this one (K4). The
    /// caller must not hold any inodes.
    pub(super) async fn check_both_names(&self, thread: Thread, earlier: &Lookup, at: At<'_>) -> Result<(), Errno> {
        match self.has_both_names(earlier, at).await {
            Ok(true) => Ok(()),
            // `STALE` means that one of the directories was removed.
            Ok(false) | Err(Errno::STALE) => {
                self.kernel.lookups.0.lock().rejected.insert(thread, at.0);
                self.kernel.reclaim(at.0);
                Err(Errno::STALE)
            }
            Err(error) => Err(error),
        }
    }

    async fn has_both_names(&self, earlier: &Lookup, at: At<'_>) -> Result<bool, Errno> {
        // Locks are acquired in ascending order.
        let mut names = [(earlier.dir, &earlier.name), at];
        names.sort_unstable();
        let [(first_dir, first_name), (second_dir, second_name)] = names;
        let first = self.hold_directory(first_dir, Mode::Shared).await?;
        let other =
            if second_dir == first_dir { None } else { Some(self.hold_directory(second_dir, Mode::Shared).await?) };
        let second = other.as_ref().unwrap_or(&first);
        let entries = [self.entry(&first, first_name).await?, self.entry(second, second_name).await?];
        first.check().and(second.check())?;
        Ok(entries.iter().all(|entry| entry.map(|entry| entry.ino) == earlier.found))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: Ino = Ino(2);
    const FILE: Option<Ino> = Some(Ino(7));

    #[test]
    fn a_repeated_lookup_is_compared_with_the_name_before_it() {
        let lookups = Lookups::default();
        let old = Name::from("old");
        let new = Name::from("new");
        let is_suspect = |thread, name, found| lookups.record(thread, (DIR, name), found).is_some();
        assert!(!is_suspect(1, &old, FILE) && !is_suspect(1, &old, FILE));
        assert!(!is_suspect(2, &new, FILE));
        assert!(!is_suspect(1, &new, None) && !is_suspect(1, &new, Some(Ino(8))));
        assert!(is_suspect(1, &new, FILE) && is_suspect(1, &new, FILE));
        lookups.forget(1);
        assert!(!is_suspect(1, &new, FILE));
    }

    #[test]
    fn exited_threads_are_removed() {
        let lookups = Lookups::default();
        let name = Name::from("name");
        // Linux never assigns a thread id above 2^22.
        for thread in [std::process::id()].into_iter().chain((1 << 23..).take(5 * PRUNE_THRESHOLD)) {
            lookups.record(thread, (DIR, &name), FILE);
        }
        assert!(lookups.0.lock().threads.len() <= PRUNE_THRESHOLD);
        assert!(lookups.record(std::process::id(), (Ino::ROOT, &name), FILE).is_some());
    }
}
