//! Truncates large files and punches large holes in steps.
//!
//! The store executes no other commands while it removes a record's blocks, so each record clears at most
//! [`STEP_BYTES`] of a file. The steps run from the end to the start, so a crash during a truncation leaves a prefix of
//! the file.

use rustix::io::Errno;

use super::edit::Edit;
use super::held::{Held, INTERRUPTED};
use super::session::Session;
use crate::model::blocks::{block_of, start_of};
use crate::model::service::{Query, StoreAnswer};

/// Size of one step, which is usually about a thousand extents.
const STEP_BYTES: u64 = 1 << 30;

/// The operation that clears a range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clearing {
    /// The range extends to the end of the file, and each step shortens the file.
    Truncate,
    /// The file keeps its size.
    PunchHole,
}

/// A range end that covers all remaining blocks of any file.
const NO_END: u64 = u64::MAX;

impl Session {
    /// Clears the whole blocks from `from` up to `to`, except for the step that starts at `from`. The caller clears
    /// that step and any partial block in its own record, so a small range needs only one record.
    pub(super) async fn clear_later_steps(&self, held: &Held, from: u64, to: u64, how: Clearing) -> Result<(), Errno> {
        let (end, clear_to) = match how {
            Clearing::Truncate => (to, NO_END),
            Clearing::PunchHole => {
                // A hole can end inside a block whose other bytes must be kept.
                let rounded_down = start_of(block_of(to));
                (rounded_down, rounded_down)
            }
        };
        let starts = self.find_step_starts(held, from, end).await?;

        // All steps clear up to the same offset. They run backwards, so each only finds data in its own range.
        for start in starts.into_iter().rev() {
            // The inode's lock may have been lost during the last wait for the store.
            held.check()?;
            // The cache tracks how much of the file is holes, for stat(2) and lseek(2). A new hole invalidates that.
            match how {
                Clearing::Truncate => held.cache().on_resize(start),
                Clearing::PunchHole => held.cache().forget_holes(),
            }
            let mut edit = Edit::new(self, [held]);
            edit.clear(held, start, clear_to);
            edit.update(held, |inode| {
                // `update` has set `changed_at` to the current time.
                inode.modified_at = inode.changed_at;
                if how == Clearing::Truncate {
                    inode.size = start;
                }
            });
            edit.finish();

            // Without this wait, the mount would send many steps in one command. It fails if the session has ended, and
            // `INTERRUPTED` lets the next session retry the operation.
            self.flush_file(held.ino()).await.map_err(|_| INTERRUPTED)?;
        }
        Ok(())
    }

    /// Returns the start offsets of all steps but the first, in ascending order. Each step starts at data, so the holes
    /// in a sparse file need no steps.
    async fn find_step_starts(&self, held: &Held, from: u64, end: u64) -> Result<Vec<u64>, Errno> {
        let mut starts = Vec::new();
        let mut next = from.saturating_add(STEP_BYTES);
        // A store without a database has few blocks, and may not support this query.
        while next < end && self.copies.has_database() {
            let ask = Query::Seek { ino: held.ino(), from: block_of(next), wants_data: true };
            let start = match self.fetch_stored(held, ask).await? {
                StoreAnswer::Sought(Some(block)) => start_of(block),
                StoreAnswer::Sought(None) => break,
                _ => return Err(Errno::IO),
            };
            if start >= end {
                break;
            }
            starts.push(start);
            next = start + STEP_BYTES;
        }
        Ok(starts)
    }
}
