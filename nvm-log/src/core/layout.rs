//! The layout of the medium and the encoding of numbers. `FORMAT.md` describes them.
//!
//! Every number is little-endian and has a fixed offset. A length is only used after its checksum
//! has been verified, and it is still compared with the size of the medium. So arbitrary bytes
//! cannot cause a large allocation.

use crate::{Error, Options};

/// Version of the format, in the superblock. Increase it if you change an offset in this file.
pub(crate) const VERSION: u32 = 2;
/// Size of a page in bytes. Each part outside the log buffer begins at a page.
pub(crate) const PAGE: u64 = 4096;
/// Offsets of the two copies of the superblock, in different pages.
pub(crate) const SUPERBLOCKS: [u64; 2] = [0x0000, 0x1000];
/// Offsets of the two flush marks, in different pages.
pub(crate) const FLUSH_MARKS: [u64; 2] = [0x2000, 0x3000];
/// Offsets of the control records: `CONTROLS[slot][copy]`. The copies of a slot are not adjacent,
/// so one bad page damages only one copy.
pub(crate) const CONTROLS: [[u64; 2]; 2] = [[0x4000, 0xe000], [0x9000, 0x1_3000]];
/// Size of one copy of a control record in bytes.
pub(crate) const CONTROL_BYTES: u64 = 0x5000;
/// First byte after the fixed parts.
pub(crate) const FIXED_END: u64 = 0x1_8000;
/// Size of a huge page in bytes. A log buffer of at least this size begins at this offset, so that
/// huge pages can map it.
pub(crate) const HUGE_PAGE: u64 = 2 << 20;
/// Alignment of a frame in bytes: a cache line.
pub(crate) const LINE: u64 = 64;
/// Smallest log buffer in bytes. A frame in it has at most a quarter of this size: 4 KiB.
pub(crate) const LOG_MIN_BYTES: u64 = 16 << 10;
/// Largest log buffer in bytes. A header stores the distance to the durable end in 32 bits, in
/// lines.
pub(crate) const LOG_MAX_BYTES: u64 = 64 << 30;
/// Largest frame in bytes, for any log buffer. It limits the memory that reading one frame takes.
pub(crate) const FRAME_MAX: u64 = 64 << 20;
/// Upper limit of every counter and position. Sums of smaller numbers cannot overflow.
pub(crate) const COUNT_END: u64 = 1 << 62;

const _: () = assert!(CONTROLS[1][1] + CONTROL_BYTES <= FIXED_END);
const _: () = assert!(CONTROLS[0][0] + CONTROL_BYTES <= CONTROLS[1][0]);
const _: () = assert!(CONTROLS[1][0] + CONTROL_BYTES <= CONTROLS[0][1]);
const _: () = assert!(CONTROLS[0][1] + CONTROL_BYTES <= CONTROLS[1][1]);
const _: () = assert!(LOG_MAX_BYTES / LINE <= u32::MAX as u64);

/// Offset and size of the log buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Geometry {
    /// Offset of the log buffer on the medium.
    pub(crate) log_offset: u64,
    /// Size of the log buffer in bytes.
    pub(crate) log_bytes: u64,
}

impl Geometry {
    /// Offset and size of the log buffer that the options describe.
    pub(crate) fn of_options(options: &Options) -> Result<Geometry, Error> {
        Geometry::for_log(options.ring_bytes).ok_or(Error::RingSize { bytes: options.ring_bytes })
    }

    /// Offset and size of a log buffer of this size, or `None` if the size is not allowed.
    pub(crate) fn for_log(log_bytes: u64) -> Option<Geometry> {
        let log_offset = if log_bytes >= HUGE_PAGE { HUGE_PAGE } else { FIXED_END };
        let possible = (LOG_MIN_BYTES..=LOG_MAX_BYTES).contains(&log_bytes) && log_bytes.is_multiple_of(PAGE);
        possible.then_some(Geometry { log_offset, log_bytes })
    }

    /// Offset of a position on the medium. A position counts the bytes of the log since the store
    /// was formatted. It never decreases.
    pub(crate) fn offset(&self, position: u64) -> u64 {
        self.log_offset + position % self.log_bytes
    }

    /// Bytes from a position to the end of the log buffer.
    pub(crate) fn bytes_to_end(&self, position: u64) -> u64 {
        self.log_bytes - position % self.log_bytes
    }

    /// Size of the whole medium in bytes.
    pub(crate) fn medium_bytes(&self) -> u64 {
        self.log_offset + self.log_bytes
    }

    /// Size of the largest frame in bytes: a quarter of the log buffer, so that padding at its end
    /// cannot use up the room.
    pub(crate) fn frame_max(&self) -> u64 {
        (self.log_bytes / 4).min(FRAME_MAX)
    }
}

/// Whether a log can have reached this position.
pub(crate) fn is_possible_position(position: u64) -> bool {
    position < COUNT_END && position.is_multiple_of(LINE)
}

/// A checksum that depends on the store's random salt, so that it does not match bytes of another
/// store.
pub(crate) fn checksum(salt: u64, bytes: &[u8]) -> u32 {
    checksum_on((salt ^ (salt >> 32)) as u32, bytes)
}

/// Continues a checksum with more bytes.
pub(crate) fn checksum_on(sum: u32, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(sum, bytes)
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

pub(crate) fn id_at(bytes: &[u8], at: usize) -> [u8; 16] {
    let mut id = [0; 16];
    id.copy_from_slice(&bytes[at..at + 16]);
    id
}

pub(crate) fn put(bytes: &mut [u8], at: usize, field: &[u8]) {
    bytes[at..at + field.len()].copy_from_slice(field);
}
