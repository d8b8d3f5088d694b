//! Replays the log of an ended session in the next one.
//!
//! **A living mount drops a change only if another mount has used an inode of that change or of an earlier one.**
//!
//! 1. The mount opens a new session, which does not serve yet.
//! 2. It asks how many records of the old session the store has executed, because an answer may have been lost.
//! 3. It appends the other records to the new log, with their old fencing tokens and without acquiring locks.
//!    Extents get new names and are stored again. The store refuses the first record with a conflict (Y13).
//! 4. The session serves when the store has all records, and `taking_back.rs` has checked the file locks.
//!
//! If the new session ends before, the next one repeats these steps. After a refusal, step 2 tells it exactly
//! which records are lost. So the store always has a beginning of the log, as after a crash.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::keeper::Mount;
use super::pending::NewExtents;
use super::session::Session;
use crate::client::primary::StoreError;
use crate::model::change::{Change, MountId, Record};
use crate::model::inode::Ino;
use crate::model::service::Refusal;
use crate::plural::counted;

impl Mount {
    /// Moves the changes of the earlier session to the log of a new one, and lets that log get the notes about open
    /// files. If this is cancelled, the earlier session keeps its changes.
    pub(super) async fn take_over(&self, session: &Arc<Session>) {
        let earlier = self.latest.lock().clone();
        let executed = match &earlier {
            Some(earlier) if earlier.log.has_changes() => self.count_executed(earlier).await,
            // Nothing needs a replay. A change that still reaches the old log is reported as lost, with this reason.
            _ => Err("the mount had lost its session".into()),
        };

        // A mount that stops must find the changes in one of the two logs, so this mutex is held until the end.
        let mut latest = self.latest.lock();
        let mut changes = Vec::new();
        if let Some(earlier) = earlier {
            self.suspend_files(&earlier, session);
            changes = earlier.log.close(executed);
        }

        // A program may have changed a file after the removal of its last name. The store keeps such a file only while
        // a mount has it open (Y4). So it is opened for the replay, and closed after it unless a program uses it.
        let unnamed = unnamed_inodes(&changes);
        for ino in &unnamed {
            session.log.append_note(Change::Open(*ino));
        }
        if !changes.is_empty() {
            tracing::info!("replaying {} from the previous session", counted(changes.len(), "change"));
        }
        session.log.replay(changes);
        self.open_files.set_log(Some(Arc::clone(&session.log)));
        for ino in unnamed {
            if !self.open_files.is_used(ino) {
                session.log.append_note(Change::Close(ino));
            }
        }
        *latest = Some(Arc::clone(session));
    }

    /// Reports the changes that the store may lack as lost, because no further session will replay them.
    pub(crate) fn give_up_changes(&self, reason: &str) {
        let latest = self.latest.lock().clone();
        latest.inspect(|session| drop(session.log.close(Err(reason.into()))));
    }

    /// Logs a warning if the store has no replays.
    pub(super) async fn warn_without_replays(self: Arc<Self>) {
        let counted = self.store.count_executed(MountId(0)).await;
        if matches!(counted, Err(StoreError::Refused(Refusal::Denied(_)))) {
            tracing::warn!(
                "the store uses an older format, so unsaved changes can be lost in an outage; run 'yfs upgrade'"
            );
        }
    }

    /// Number of the records of an ended session that the store has executed, or the reason why it is unknown.
    async fn count_executed(&self, ended: &Session) -> Result<u64, String> {
        loop {
            // Only the number of a removed mount is final.
            let counted = match self.store.execute(&ended.removal()).await {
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

/// The inodes that have no name after one of these records.
fn unnamed_inodes(records: &[(Record, NewExtents)]) -> BTreeSet<Ino> {
    let changes = records.iter().flat_map(|(record, _)| &record.changes);
    let unnamed = changes.filter_map(|change| match change {
        Change::Update(ino, inode) if inode.links == 0 => Some(*ino),
        _ => None,
    });
    unnamed.collect()
}
