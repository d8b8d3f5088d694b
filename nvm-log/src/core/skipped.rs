//! The frames that an opening has not read, because the newest snapshot contains their ops.
//!
//! Reading them later needs only the medium and not the store, so another thread can do it while the store is written.
//! If the store has released and overwritten them meanwhile, they look damaged, because each frame names its position.

use crate::core::control::{Head, Record};
use crate::core::frame::Class;
use crate::core::log_reader::{apply, cut};
use crate::core::scanner::{Link, Scanner};
use crate::core::superblock::Superblock;
use crate::medium::Medium;
use crate::{Error, Frame};

/// The part of the log before [`crate::StoreContents::frames`], see [`crate::Options::skip_covered`]. It has not been
/// verified, and it takes space until an op at or after its end is released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SkippedFrames {
    pub(crate) superblock: Superblock,
    /// The control record that the opening found. The frames begin at its head.
    pub(crate) record: Record,
    /// Where the opening began to read.
    pub(crate) end: Head,
}

impl SkippedFrames {
    /// View and number of the op before these frames.
    pub fn previous(&self) -> (u64, u64) {
        (self.record.head.view, self.record.head.op)
    }

    /// The space that they take in the log buffer, in bytes.
    pub fn bytes(&self) -> u64 {
        self.end.position - self.record.head.position
    }

    /// Reads and verifies the live frames from the store's main medium. The result has no gaps, and ends where the
    /// opening began to read. So if ops are damaged, it has only the frames after them.
    ///
    /// # Errors
    /// The medium failed in another way than by an unreadable range.
    pub fn read(&self, medium: &impl Medium) -> Result<Vec<Frame>, Error> {
        let mut frames = self.whole_frames(medium)?;
        cut(&mut frames, self.end.op);

        // A damaged frame can be a truncation, so a whole frame before it can be outdated. A frame counts only if the
        // next one names its view and op.
        let mut named = (self.end.view, self.end.op);
        let mut first = frames.len();
        while first > 0 && (frames[first - 1].view, frames[first - 1].last_op()) == named {
            first -= 1;
            named = frames[first].previous;
        }
        Ok(frames.split_off(first))
    }

    /// All whole batches, without the ops that later whole frames drop.
    fn whole_frames(&self, medium: &impl Medium) -> Result<Vec<Frame>, Error> {
        let Superblock { salt, geometry, .. } = self.superblock;
        let head = self.record.head;
        let mut scanner = Scanner::new(medium, salt, geometry, &self.record, self.end.position);
        let mut frames = Vec::new();
        let mut link = Link { position: head.position, previous: head.previous, opening: 0 };
        while link.position < self.end.position {
            if let Some((header, sum, body)) = scanner.next(link)? {
                if header.class == Class::Batch {
                    // The truncation before this batch may be damaged.
                    cut(&mut frames, header.first_op - 1);
                }
                apply(&mut frames, &header, body);
                link = Link { position: link.position + header.length(), previous: sum, opening: header.opening };
            } else if let Some(after_damage) = scanner.next_whole(link.position, self.end.position, link.opening)? {
                link = after_damage;
            } else {
                break;
            }
        }
        Ok(frames)
    }
}
