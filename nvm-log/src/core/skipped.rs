//! The frames that were skipped when the store was opened, because the newest snapshot covers their ops.
//!
//! Reading them later needs only the medium, not the store, so another thread can do it while the store is being
//! written to. If the store has released and overwritten them in the meantime, they look damaged, because each frame
//! records its position.

use crate::core::control::{Head, Record};
use crate::core::frame::Class;
use crate::core::log_reader::{apply, drop_ops_after};
use crate::core::scanner::{Link, Scanner};
use crate::core::superblock::Superblock;
use crate::medium::Medium;
use crate::{Error, Frame};

/// The part of the log before [`crate::StoreContents::frames`] (see [`crate::Options::skip_covered`]). It has not been
/// verified, and it takes up space until an op at or after its end is released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SkippedFrames {
    pub(crate) superblock: Superblock,
    /// The control record found when the store was opened. The frames begin at its head.
    pub(crate) record: Record,
    /// Where reading started when the store was opened.
    pub(crate) end: Head,
}

impl SkippedFrames {
    /// View and number of the op before these frames.
    pub fn previous(&self) -> (u64, u64) {
        (self.record.head.view, self.record.head.op)
    }

    /// The space they take up in the log buffer, in bytes.
    pub fn bytes(&self) -> u64 {
        self.end.position - self.record.head.position
    }

    /// Reads and verifies the live frames from the store's main medium. The result has no gaps and ends where reading
    /// started when the store was opened, so if any ops are damaged, it contains only the frames after them.
    ///
    /// # Errors
    /// Fails on any I/O error other than an unreadable range.
    pub fn read(&self, medium: &impl Medium) -> Result<Vec<Frame>, Error> {
        let mut frames = self.intact_frames(medium)?;
        drop_ops_after(&mut frames, self.end.op);

        // A damaged frame may have been a truncation, so an intact frame before it may be stale. A frame is valid only
        // if the next one refers to its view and op.
        let mut named = (self.end.view, self.end.op);
        let mut first = frames.len();
        while first > 0 && (frames[first - 1].view, frames[first - 1].last_op()) == named {
            first -= 1;
            named = frames[first].previous;
        }
        Ok(frames.split_off(first))
    }

    /// All intact batches, minus the ops that later intact frames drop.
    fn intact_frames(&self, medium: &impl Medium) -> Result<Vec<Frame>, Error> {
        let Superblock { salt, geometry, .. } = self.superblock;
        let head = self.record.head;
        let mut scanner = Scanner::new(medium, salt, geometry, &self.record, self.end.position);
        let mut frames = Vec::new();
        let mut link = Link { position: head.position, previous_checksum: head.previous_checksum, opening: 0 };
        while link.position < self.end.position {
            if let Some((header, sum, body)) = scanner.next(link)? {
                if header.class == Class::Batch {
                    // The truncation before this batch may be damaged.
                    drop_ops_after(&mut frames, header.first_op - 1);
                }
                apply(&mut frames, &header, body);
                link =
                    Link { position: link.position + header.length(), previous_checksum: sum, opening: header.opening };
            } else if let Some(after_damage) =
                scanner.next_intact_frame(link.position, self.end.position, link.opening)?
            {
                link = after_damage;
            } else {
                break;
            }
        }
        Ok(frames)
    }
}
