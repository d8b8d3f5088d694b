//! Replays an ended session's log in the next session.
//!
//! **A live mount only drops a change if another mount has used an inode involved in that change or an earlier one.**
//!
//! 1. The mount opens a new session, which is not active yet.
//! 2. It asks how many of the old session's records the store has executed, because a response may have been lost.
//! 3. It appends the remaining records to the new log, with their old fencing tokens and without acquiring locks.
//!    Extents get new ids and are stored again. The store rejects the first record that conflicts (Y13).
//! 4. The session becomes active once the store has all the records, and `taking_back.rs` has checked the file locks.
//!
//! If the new session ends before that, the next one repeats these steps. After a rejection, step 2 tells it exactly
//! which records are lost, so the store always has a prefix of the log, as it would after a crash.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::keeper::Mount;
use super::pending::NewExtents;
use super::session::Session;
use crate::client::primary::StoreError;
use crate::model::change::{Change, MountId, Record};
use crate::model::inode::Ino;
use crate::model::service::Refusal;
use crate::plural::count_with_noun;

impl Mount {
    /// Moves the previous session's changes to a new session's log, and directs the notes about open files to that log.
    /// If this is cancelled, the previous session keeps its changes.
    pub(super) async fn take_over(&self, session: &Arc<Session>) {
        let earlier = self.latest_session.lock().clone();
        let executed = match &earlier {
            Some(earlier) if earlier.log.has_changes() => self.count_executed(earlier).await,
            // There is nothing to replay. A change that still reaches the old log is reported as lost, with this
            // reason.
            _ => Err("the mount had lost its session".into()),
        };

        // A stopping mount must find the changes in one of the two logs, so hold this mutex until the end.
        let mut latest = self.latest_session.lock();
        let mut changes = Vec::new();
        if let Some(earlier) = earlier {
            self.suspend_files(&earlier, session);
            changes = earlier.log.close(executed);
        }

        // An application may have changed a file after its last name was removed. The store only keeps such a file
        // while a mount has it open (Y4), so open it for the replay, and close it afterwards unless an application is
        // using it.
        let unnamed = unlinked_inodes(&changes);
        for ino in &unnamed {
            session.log.append_without_locks(Change::Open(*ino));
        }
        if !changes.is_empty() {
            tracing::info!("replaying {} from the previous session", count_with_noun(changes.len(), "change"));
        }
        session.log.replay(changes);
        self.open_files.set_log(Some(Arc::clone(&session.log)));
        for ino in unnamed {
            if !self.open_files.is_used(ino) {
                session.log.append_without_locks(Change::Close(ino));
            }
        }
        *latest = Some(Arc::clone(session));
    }

    /// Reports the changes that the store may be missing as lost, because no further session will replay them.
    pub(crate) fn report_changes_lost(&self, reason: &str) {
        let latest = self.latest_session.lock().clone();
        latest.inspect(|session| drop(session.log.close(Err(reason.into()))));
    }

    /// Logs a warning if the store does not support replays.
    pub(super) async fn warn_if_replays_unsupported(self: Arc<Self>) {
        let counted = self.store.count_executed(MountId(0)).await;
        if matches!(counted, Err(StoreError::Rejected(Refusal::Denied(_)))) {
            tracing::warn!(
                "the store uses an older format, so unsaved changes can be lost in an outage; run 'yfs upgrade'"
            );
        }
    }

    /// Returns how many of an ended session's records the store has executed, or the reason why that is unknown.
    async fn count_executed(&self, ended: &Session) -> Result<u64, String> {
        loop {
            // The count is only final once the mount has been removed.
            let counted = match self.store.execute(&ended.removal_command()).await {
                Ok(_) => self.store.count_executed(ended.mount).await,
                Err(error) => Err(error),
            };
            match counted {
                Ok(count) => {
                    return count.ok_or_else(|| {
                        "the store no longer has a record of the session, or now uses different lock servers".into()
                    });
                }
                Err(error @ StoreError::NoPrimary(_)) => tracing::warn!("cannot save changes yet, retrying: {error}"),
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}

/// The inodes that one of these records leaves without a name.
fn unlinked_inodes(records: &[(Record, NewExtents)]) -> BTreeSet<Ino> {
    let changes = records.iter().flat_map(|(record, _)| &record.changes);
    let unnamed = changes.filter_map(|change| match change {
        Change::Update(ino, inode) if inode.links == 0 => Some(*ino),
        _ => None,
    });
    unnamed.collect()
}
