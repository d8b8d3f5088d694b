//! Frames. Each consists of a one-cache-line header and a body that is padded to a cache line boundary.
//!
//! The header checksum covers the body's checksum, the position, the opening number and the previous frame's header
//! checksum. A reader can therefore recognize an intact frame without a separate commit pointer, and a single flush
//! makes a batch durable. The position counts all bytes since the store was formatted, so a frame from an earlier lap
//! (one pass over the circular buffer) is never mistaken for a current one.

use crate::core::layout::{Geometry, LINE, checksum, u32_at, u64_at};

pub(crate) const HEADER: usize = LINE as usize;

/// A batch of ops. After a crash, either all of it survives or none of it does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frame {
    /// A number for the caller's own use.
    pub kind: u8,
    /// View in which the ops were appended.
    pub view: u64,
    /// Number of the first op, at least 1.
    pub first_op: u64,
    /// Number of ops, at least 1. A truncation within the frame lowers the count but leaves the body unchanged, so the
    /// caller must use only the first `count` ops of the body.
    pub count: u32,
    /// View and number of the op before the first one. The number is always `first_op - 1`.
    pub previous: (u64, u64),
    /// The ops in the caller's encoding. It may be empty.
    pub body: Vec<u8>,
}

impl Frame {
    /// Number of the last op.
    pub fn last_op(&self) -> u64 {
        self.first_op + u64::from(self.count) - 1
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// A batch of ops.
    Batch = 1,
    /// Fills the rest of the buffer before its end. The body is zeros and has no checksum.
    Padding = 2,
    /// Drops all ops from `first_op` on.
    Truncation = 3,
}

/// A frame's header. `FORMAT.md` lists the offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) class: Class,
    pub(crate) kind: u8,
    pub(crate) body_len: u32,
    pub(crate) body_checksum: u32,
    pub(crate) count: u32,
    /// Header checksum of the previous frame.
    pub(crate) previous_checksum: u32,
    pub(crate) position: u64,
    pub(crate) opening: u32,
    /// Distance from the durable end to this frame when it was created, in cache lines.
    pub(crate) durable_delta: u32,
    pub(crate) first_op: u64,
    pub(crate) view: u64,
    pub(crate) previous_view: u64,
}

impl Header {
    /// Encodes the header. Returns the checksum too, because the next frame contains it.
    #[inline]
    pub(crate) fn encode(&self, salt: u64) -> ([u8; HEADER], u32) {
        // Build whole words, so that the CPU can load them for the checksum without stalling on narrower stores.
        let pair = |low: u32, high: u32| u64::from(low) | u64::from(high) << 32;
        let mut words = [
            pair(0, self.body_checksum),
            pair(self.body_len, u32::from(self.class as u8) | u32::from(self.kind) << 8),
            pair(self.count, self.previous_checksum),
            self.position,
            pair(self.opening, self.durable_delta),
            self.first_op,
            self.view,
            self.previous_view,
        ];
        let sum = checksum(salt, &bytes_of(&words)[4..]);
        words[0] |= u64::from(sum);
        (bytes_of(&words), sum)
    }

    /// Returns the header if its checksum is valid and its numbers are possible in this log buffer. The body is not
    /// checked.
    pub(crate) fn decode(salt: u64, geometry: Geometry, bytes: &[u8]) -> Option<Header> {
        let class = match bytes[12] {
            1 => Class::Batch,
            2 => Class::Padding,
            3 => Class::Truncation,
            _ => return None,
        };
        if u32_at(bytes, 0) != checksum(salt, &bytes[4..HEADER]) {
            return None;
        }
        let header = Header {
            class,
            kind: bytes[13],
            body_checksum: u32_at(bytes, 4),
            body_len: u32_at(bytes, 8),
            count: u32_at(bytes, 16),
            previous_checksum: u32_at(bytes, 20),
            position: u64_at(bytes, 24),
            opening: u32_at(bytes, 32),
            durable_delta: u32_at(bytes, 36),
            first_op: u64_at(bytes, 40),
            view: u64_at(bytes, 48),
            previous_view: u64_at(bytes, 56),
        };
        header.is_plausible(geometry).then_some(header)
    }

    /// Whether the writer could have produced this header. A forged header can have a valid checksum, and must not
    /// cause an overflow or a read beyond the log buffer.
    fn is_plausible(&self, geometry: Geometry) -> bool {
        let ops_overflow = self.first_op.checked_add(u64::from(self.count)).is_none();
        let position_overflows = self.position.checked_add(geometry.log_bytes).is_none();
        if ops_overflow || position_overflows {
            return false;
        }

        // Each frame begins at a cache line, and does not cross the end of the circular buffer.
        let bytes_to_end = geometry.bytes_to_end(self.position);
        if !self.position.is_multiple_of(LINE) || self.length() > bytes_to_end {
            return false;
        }

        // Ops are numbered from 1, and only a batch contains any. Padding fills the rest of the lap. A truncation is
        // only a header, whose `first_op` is the first op that it drops.
        match self.class {
            Class::Batch => self.count >= 1 && self.first_op >= 1 && self.length() <= geometry.frame_max(),
            Class::Padding => self.count == 0 && self.length() == bytes_to_end,
            Class::Truncation => self.count == 0 && self.first_op >= 1 && self.body_len == 0,
        }
    }

    /// Length of header, body and padding in bytes.
    pub(crate) fn length(&self) -> u64 {
        length_of(self.body_len as usize)
    }

    /// Last op of the log after this batch or truncation. 0 for padding.
    pub(crate) fn last_op(&self) -> u64 {
        match self.class {
            Class::Padding => 0,
            Class::Batch | Class::Truncation => self.first_op + u64::from(self.count) - 1,
        }
    }

    /// Position up to which the log was durable when the frame was created.
    pub(crate) fn durable_position(&self) -> u64 {
        self.position.saturating_sub(u64::from(self.durable_delta) * LINE)
    }
}

#[inline]
fn bytes_of(words: &[u64; HEADER / 8]) -> [u8; HEADER] {
    let mut bytes = [0; HEADER];
    for (into, word) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(words) {
        *into = word.to_le_bytes();
    }
    bytes
}

/// Length of a frame with this body in bytes.
pub(crate) fn length_of(body_len: usize) -> u64 {
    (HEADER as u64 + body_len as u64).next_multiple_of(LINE)
}
