//! Data block arithmetic.

use bytes::Bytes;

use super::limits::BLOCK_BYTES;

/// The block that contains this byte.
pub(crate) fn block_of(offset: u64) -> u32 {
    u32::try_from(offset / BLOCK_BYTES as u64).unwrap_or(u32::MAX)
}

/// Offset of a block's first byte.
pub(crate) fn start_of(block: u32) -> u64 {
    u64::from(block) * BLOCK_BYTES as u64
}

/// Returns the block that starts at `start`, with the range from `from` to `to` zeroed, or `None` if nothing is left.
pub(crate) fn cleared(bytes: &Bytes, start: u64, from: u64, to: u64) -> Option<Bytes> {
    let place = |offset: u64| usize::try_from(offset.saturating_sub(start)).unwrap_or(usize::MAX).min(bytes.len());
    let from = place(from);
    let to = place(to);
    match (from, to) {
        (0, to) if to == bytes.len() => None,
        (from, to) if to == bytes.len() => Some(bytes.slice(..from)),
        (from, to) => {
            let mut left = bytes.to_vec();
            left[from..to].fill(0);
            Some(Bytes::from(left))
        }
    }
}
