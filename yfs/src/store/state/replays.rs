//! The store's part of a replay (Y13). `mount/replay.rs` has the mount's part.
//!
//! The fencing tokens are the versions of the inodes. A replayed record has its old tokens, so Y2 refuses it if
//! another mount has read or changed one of its inodes since. A read counts too, because the reader may write
//! back what it has read.

use imbl::Vector;
use serde::{Deserialize, Serialize};

use super::image::Image;
use super::records;
use crate::model::change::{Change, Denial, MountId, Record};

/// Removed mounts that the store remembers. Each takes a few bytes in every checkpoint.
const REMOVED_MAX: usize = 10_000;

/// The last removed mounts with the numbers of their last executed records, in the order of their removal.
/// All have used the present lock service, because the tokens of two services cannot be compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removed(Vector<(MountId, u64)>);

impl Removed {
    pub(super) fn add(&mut self, mount: MountId, last_record: u64) {
        self.0.push_back((mount, last_record));
        if self.0.len() > REMOVED_MAX {
            self.0.pop_front();
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// `None` if the mount still exists, or if the store has forgotten it.
    pub(super) fn last_record(&self, mount: MountId) -> Option<u64> {
        let (_, last) = self.0.iter().rev().find(|(removed, _)| *removed == mount)?;
        Some(*last)
    }
}

/// Refuses a replayed change of a file that another mount has removed. A commit would skip it. A file that had
/// no name before is no conflict: it has ended with the session.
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
