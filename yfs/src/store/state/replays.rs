//! The store's side of a replay (Y13). The mount's side is in `mount/replay.rs`.
//!
//! Fencing tokens act as inode versions. A replayed record keeps its old tokens, so Y2 rejects it if another mount has
//! read or changed one of its inodes since. Reads count too, because the reader may write back what it has read.

use imbl::Vector;
use serde::{Deserialize, Serialize};

use super::image::Image;
use super::records;
use crate::model::change::{Change, Denial, MountId, Record};

/// Number of removed mounts that the store remembers. Each takes up a few bytes in every checkpoint.
const REMOVED_MAX: usize = 10_000;

/// The most recently removed mounts, in removal order, each with the number of its last executed record. All of them
/// used the current lock service, because tokens from different services cannot be compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemovedMounts(Vector<(MountId, u64)>);

impl RemovedMounts {
    pub(super) fn add(&mut self, mount: MountId, last_record: u64) {
        self.0.push_back((mount, last_record));
        if self.0.len() > REMOVED_MAX {
            self.0.pop_front();
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns `None` if the mount still exists, or if the store has forgotten it.
    pub(super) fn last_record(&self, mount: MountId) -> Option<u64> {
        let (_, last) = self.0.iter().rev().find(|(removed, _)| *removed == mount)?;
        Some(*last)
    }
}

/// Rejects a replayed change to a file that another mount has removed, which a normal commit would skip. A file that
/// was already unlinked is not a conflict, because it disappeared with the session.
pub(super) fn check(image: &Image, record: &Record) -> Result<(), Denial> {
    let named = record.changes.iter().find_map(|change| match change {
        Change::Update(ino, inode) if inode.links > 0 => Some(*ino),
        _ => None,
    });
    let Some(ino) = named else { return Ok(()) };
    let is_removed = records::is_late(image, record);
    if is_removed {
        return Err(Denial::StaleLock(ino));
    }
    Ok(())
}
