//! The layout of the medium and the encoding of numbers. `FORMAT.md` describes them.
//!
//! Every number is little-endian and has a fixed offset. A length is used only after its checksum has been verified,
//! and even then it is checked against the size of the medium, so arbitrary bytes cannot cause a large allocation.

use crate::{Error, Options};

/// Offsets of the parts that precede the log buffer. Each superblock and flush proof has its own page, and the two
/// copies of a control record share no page, so one damaged page never destroys both copies of a record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Format version that the superblock stores. It identifies the layout.
    pub(crate) version: u32,
    pub(crate) superblocks: [u64; 2],
    pub(crate) flush_proofs: [u64; 2],
    /// Offsets of the control records: `controls[slot][copy]`.
    pub(crate) controls: [[u64; 2]; 2],
    /// First byte after these parts.
    pub(crate) end: u64,
}

/// The layout for 4 KiB pages.
pub(crate) const NARROW: &Layout = &Layout {
    version: 2,
    superblocks: [0x0000, 0x1000],
    flush_proofs: [0x2000, 0x3000],
    controls: [[0x4000, 0xe000], [0x9000, 0x1_3000]],
    end: 0x1_8000,
};
/// The layout for pages of up to 64 KiB.
pub(crate) const WIDE: &Layout = &Layout {
    version: 3,
    superblocks: [0x0_0000, 0x1_0000],
    flush_proofs: [0x2_0000, 0x3_0000],
    controls: [[0x4_0000, 0x6_0000], [0x5_0000, 0x7_0000]],
    end: 0x8_0000,
};
/// Smallest page size in bytes. Every part outside the log buffer is aligned to it.
pub(crate) const PAGE: u64 = 4096;
/// Size of one copy of a control record in bytes.
pub(crate) const CONTROL_BYTES: u64 = 0x5000;
/// Huge page size in bytes. A log buffer at least this large starts at this offset, so that it can be mapped with huge
/// pages.
pub(crate) const HUGE_PAGE: u64 = 2 << 20;
/// Alignment of a frame in bytes: a cache line.
pub(crate) const LINE: u64 = 64;
/// Minimum log buffer size in bytes. It allows frames of up to a quarter of that, or 4 KiB.
pub(crate) const LOG_MIN_BYTES: u64 = 16 << 10;
/// Maximum log buffer size in bytes. A header has 32 bits for the distance to the durable end, in cache lines.
pub(crate) const LOG_MAX_BYTES: u64 = 64 << 30;
/// Maximum frame size in bytes, whatever the buffer size. It bounds the memory needed to read a frame.
pub(crate) const FRAME_MAX: u64 = 64 << 20;
/// Upper bound on every counter and position, so that adding them cannot overflow.
pub(crate) const COUNTER_LIMIT: u64 = 1 << 62;

const _: () = assert!(NARROW.has_room_for_controls() && WIDE.has_room_for_controls());
const _: () = assert!(LOG_MAX_BYTES / LINE <= u32::MAX as u64);

impl Layout {
    /// The layout for a new store on a host with this page size. Hosts with 4 KiB pages use the narrow layout, because
    /// versions up to 0.1.3 cannot read the wide one.
    pub(crate) fn for_pages(page_bytes: u64) -> &'static Layout {
        if page_bytes > PAGE { WIDE } else { NARROW }
    }

    const fn has_room_for_controls(&self) -> bool {
        let [[first, third], [second, fourth]] = self.controls;
        first + CONTROL_BYTES <= second
            && second + CONTROL_BYTES <= third
            && third + CONTROL_BYTES <= fourth
            && fourth + CONTROL_BYTES <= self.end
    }
}

/// Offsets of all parts, and the size of the log buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Geometry {
    pub(crate) layout: &'static Layout,
    /// Offset of the log buffer on the medium.
    pub(crate) log_offset: u64,
    /// Size of the log buffer in bytes.
    pub(crate) log_bytes: u64,
}

impl Geometry {
    /// Offset and size of the log buffer that the options describe.
    pub(crate) fn from_options(options: &Options, page_bytes: u64) -> Result<Geometry, Error> {
        Geometry::for_log(Layout::for_pages(page_bytes), options.ring_bytes)
            .ok_or(Error::RingSize { bytes: options.ring_bytes })
    }

    /// Offset and size of a log buffer of this size, or `None` if the size is not allowed.
    pub(crate) fn for_log(layout: &'static Layout, log_bytes: u64) -> Option<Geometry> {
        let log_offset = if log_bytes >= HUGE_PAGE { HUGE_PAGE } else { layout.end };
        let possible = (LOG_MIN_BYTES..=LOG_MAX_BYTES).contains(&log_bytes) && log_bytes.is_multiple_of(PAGE);
        possible.then_some(Geometry { layout, log_offset, log_bytes })
    }

    /// Converts a position to an offset on the medium. A position counts the bytes logged since the store was
    /// formatted, so it never decreases.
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

    /// Maximum frame size in bytes. It is a quarter of the log buffer, so that padding at the end of the buffer cannot
    /// use up the free space.
    pub(crate) fn frame_max(&self) -> u64 {
        (self.log_bytes / 4).min(FRAME_MAX)
    }
}

/// Whether a log could have reached this position.
pub(crate) fn is_plausible_position(position: u64) -> bool {
    position < COUNTER_LIMIT && position.is_multiple_of(LINE)
}

/// A checksum that includes the store's random salt, so that data from another store fails to verify.
pub(crate) fn checksum(salt: u64, bytes: &[u8]) -> u32 {
    extend_checksum((salt ^ (salt >> 32)) as u32, bytes)
}

/// Continues a checksum with more bytes.
pub(crate) fn extend_checksum(sum: u32, bytes: &[u8]) -> u32 {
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
