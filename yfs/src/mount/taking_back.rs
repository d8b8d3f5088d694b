//! Reclaims an ended session's file locks and pages, after its log has been replayed.
//!
//! **A file lock only survives its session if no other mount has held a conflicting lock (Y14).** It is also lost if
//! another mount changes the file, provided that this mount had the file cached or has pages for it.
//!
//! **A lock that the store still lists excludes others until it is unlocked or closed, even if its holder has lost
//! it.** The holder may never use the descriptor again, as with `flock lockfile job`, so its job keeps running.
//!
//! An ended mount's locks stay in the store's list for the file. When one of them is in another mount's way, that mount
//! removes them all, and stores the removal before it continues. The list therefore reveals every conflict. A read does
//! not cause a conflict.
//!
//! 1. The mount sends the lists that the store has not confirmed, with their old fencing tokens. The store rejects a
//!    list if another mount has used the file (Y2), which loses that file's locks and ends the new session. The next
//!    session continues with the other files.
//! 2. It compares each file that is locked or open for writing with its state when the session ended.
//! 3. It transfers the locks that are still listed to the new session. If one is missing, or the file is not intact,
//!    the holders lose their locks on that file; see `handles.rs`.
//!
//! No operations run until the last step is done, so page write-backs wait too (K5).
//!
//! Only the unconfirmed lists use old tokens, because otherwise any `ls -l` on another host would cost us a lock. The
//! first unlock of a lost lock releases all of the owner's ranges, because that call fails, and SQLite then does not
//! unlock the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lock_client::Mode;
use rustix::io::Errno;

use super::handles::HandleId;
use super::keeper::Mount;
use super::pending::NewExtents;
use super::session::Session;
use crate::model::change::Record;
use crate::model::inode::{Ino, Time};

/// Delay before retrying the steps when a server or an inode was not available.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What a mount remembers about its last active session, until another one becomes active.
#[derive(Clone, Debug)]
pub(super) struct Suspended {
    /// The files that were locked or open for writing, with the time of their last known change, and whether they
    /// were cached.
    files: BTreeMap<Ino, (Option<Time>, bool)>,
    /// For each file, the last record of its locks that the store may be missing.
    unconfirmed: BTreeMap<Ino, Record>,
    /// Files whose list in the store may differ from the locks that their holders believe they have.
    rejected: BTreeSet<Ino>,
    /// The mount's loss count before the replay.
    loss_count: u64,
}

impl Mount {
    /// Remembers an ended session's files. Call this before that session's log is closed.
    pub(super) fn suspend_files(&self, ended: &Session, next: &Session) {
        // No lock can change after this line, because every change checks the log under the same mutex.
        let locked = self.lock_owners.lock().files();
        let mut suspended = self.suspended.lock();
        let suspended = suspended.get_or_insert_with(|| {
            let files = self.handles.writable_files().into_iter().chain(locked.iter().copied());
            let files = files.map(|ino| (ino, ended.last_change(ino))).collect();
            Suspended {
                files,
                unconfirmed: BTreeMap::new(),
                rejected: BTreeSet::new(),
                loss_count: self.losses.count(),
            }
        });
        let (unconfirmed, stale) = ended.log.unconfirmed_locks();
        suspended.unconfirmed.extend(unconfirmed);
        suspended.rejected.extend(stale);
        if ended.lock_cluster != next.lock_cluster {
            // Tokens from two different lock services cannot be compared.
            suspended.rejected.extend(&locked);
        }
        suspended.unconfirmed.retain(|ino, _| locked.contains(ino) && !suspended.rejected.contains(ino));
    }

    /// Reclaims each file lock, or marks it as lost. If this is cancelled, the next session tries again.
    pub(super) async fn reclaim_files(&self, session: &Session) {
        while self.try_reclaim_files(session).await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        *self.suspended.lock() = None;
    }

    /// Marks all file locks as lost, because no session will reclaim them.
    pub(super) fn mark_locks_lost(&self, ended: &Session) {
        let locked = self.lock_owners.lock().files();
        for ino in locked {
            ended.end_file_locks(ino, None);
            self.pages.discard(ino);
        }
    }

    /// Makes one attempt at the three steps in the module documentation. The caller can retry after an error.
    async fn try_reclaim_files(&self, session: &Session) -> Result<(), Errno> {
        let Some(Suspended { files, unconfirmed, rejected: refused, loss_count: losses }) =
            self.suspended.lock().clone()
        else {
            return Ok(());
        };

        // Step 1: send the store the lock lists that it may be missing.
        let mut last_list = 0;
        for record in unconfirmed.into_values() {
            last_list = session.log.append(record, NewExtents::default());
        }
        session.log.flush_without_timeout(last_list).await?;
        if let Some(suspended) = &mut *self.suspended.lock() {
            suspended.unconfirmed.clear();
        }

        // Steps 2 and 3. Rejected files are included, because their listed locks must still exclude others.
        let has_lost_changes = self.losses.count() > losses;
        let mut conflicts = Vec::new();
        let mut last = 0;
        for (ino, (last_change, was_cached)) in files {
            let is_intact = self.reclaim_file(session, ino, last_change, was_cached, has_lost_changes).await?;
            if !is_intact || refused.contains(&ino) {
                conflicts.push(ino);
            }
            last = last.max(session.last_record(ino));
        }
        session.log.flush_without_timeout(last).await?;

        for ino in conflicts {
            session.end_file_locks(ino, Some(session.mount));
            self.pages.discard(ino);
        }
        Ok(())
    }

    /// Transfers a file's locks that the store still lists to the new session. Returns whether applications can
    /// continue to rely on its locks and pages.
    ///
    /// `last_change` and `was_cached` describe the file when the old session ended. `has_lost_changes` says whether the
    /// mount has lost a change to any file since then.
    async fn reclaim_file(
        &self,
        session: &Session,
        ino: Ino,
        last_change: Option<Time>,
        was_cached: bool,
        has_lost_changes: bool,
    ) -> Result<bool, Errno> {
        let Some(found) = session.inspect(ino).await? else { return Ok(false) };
        let changed = Some(found.inode.changed_at);
        let (owners, has_writer) = self.lock_owners.lock().owners_of(ino);

        // A file that was not cached may have changed during the session, which only matters for its pages.
        let has_conflicting_change = changed != last_change && (was_cached || self.pages.may_have_pages(ino));
        // Releasing a write lock confirms all changes made under it, including those to other files.
        let would_confirm_loss = has_lost_changes && has_writer;

        // Reclaiming counts as using the file, which can stop another mount's replay, so only do it for a lock that is
        // still listed.
        let is_listed = owners.iter().any(|owner| found.ranges.has_owner(*owner));
        let has_all_locks = if is_listed { session.reclaim_locks(ino, changed).await? } else { owners.is_empty() };
        Ok(has_all_locks && !has_conflicting_change && !would_confirm_loss)
    }
}

impl Session {
    /// Fails if a file's pages must not be written (K5). `STALE` means that the file is gone, which is not a loss.
    pub(super) async fn check_write_back(&self, ino: Ino, handle: HandleId) -> Result<(), Errno> {
        let checked = self.pages.check_write_back(ino).and(self.handles.check_locks(handle, None));
        if checked.is_err() && matches!(self.inspect(ino).await, Ok(None)) { Err(Errno::STALE) } else { checked }
    }

    /// Transfers a file's listed locks to this session. Returns `false` if a lock is missing, or if the file has
    /// changed since it was inspected.
    async fn reclaim_locks(&self, ino: Ino, changed: Option<Time>) -> Result<bool, Errno> {
        let held = match self.hold(ino, Mode::Exclusive).await {
            Err(Errno::STALE) => return Ok(false),
            held => held?,
        };
        held.check()?;
        let has_all_locks = self.adopt_locks(&held)?;
        Ok(has_all_locks && Some(held.inode().changed_at) == changed)
    }
}
