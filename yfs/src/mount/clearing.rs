//! Truncates large files and punches large holes in steps.
//!
//! The store executes no other command while it removes the blocks of a record. So one record clears the
//! data of at most [`STEP_BYTES`] of a file. The steps go from the end to the start, so a crash during a
//! truncation leaves a beginning of the file.

use rustix::io::Errno;

use super::edit::Edit;
use super::held::{Held, INTERRUPTED};
use super::session::Session;
use crate::model::blocks::{block_of, start_of};
use crate::model::service::{Ask, StoreAnswer};

/// Length of a step: usually about a thousand extents.
const STEP_BYTES: u64 = 1 << 30;

impl Session {
    /// Clears the whole blocks from `from` up to `to`, except for the first step, which is left to the caller.
    /// With `shortens`, `to` is the size of the file, and each step reduces it.
    pub(super) async fn clear_later_steps(&self, held: &Held, from: u64, to: u64, shortens: bool) -> Result<(), Errno> {
        let (mut starts, mut next) = (Vec::new(), from.saturating_add(STEP_BYTES));
        let end = if shortens { to } else { start_of(block_of(to)) };
        // A store without a database has few blocks, and may not know this question.
        while next < end && self.copies.has_database() {
            let ask = Ask::Seek { ino: held.ino(), from: block_of(next), wants_data: true };
            let StoreAnswer::Sought(found) = self.fetch_stored(held, ask).await? else { return Err(Errno::IO) };
            let Some(start) = found.map(start_of).filter(|start| *start < end) else { break };
            starts.push(start);
            next = start + STEP_BYTES;
        }
        for start in starts.into_iter().rev() {
            held.check()?;
            held.cache().on_data_change(if shortens { start } else { u64::MAX });
            let mut edit = Edit::new(self, [held]);
            edit.clear(held, start, if shortens { u64::MAX } else { end });
            edit.update(held, |inode| {
                inode.modified = inode.changed;
                inode.size = if shortens { start } else { inode.size };
            });
            edit.finish();
            // Otherwise one command would contain many steps.
            self.flush_file(held.ino()).await.map_err(|_| INTERRUPTED)?;
        }
        Ok(())
    }
}
