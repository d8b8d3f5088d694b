//! In-memory snapshots.
//!
//! A snapshot consists of immutable parts, so the store, a lagging member and the next snapshot can share them without
//! copying. The digest depends only on the bytes, not on how they are divided, so two members with the same state have
//! the same digest.

use std::borrow::Cow;
use std::sync::Arc;

use crate::Viewstamp;

/// The state after an entry.
#[derive(Clone, Debug, Default)]
pub struct SnapshotImage {
    /// The last executed entry.
    pub viewstamp: Viewstamp,
    /// The parts, each with the offset of its end.
    parts: Vec<(u64, Arc<Vec<u8>>)>,
    digest: Digest,
}

impl SnapshotImage {
    /// An empty snapshot. A witness stores one to record how much of its log it has dropped.
    pub fn new(viewstamp: Viewstamp) -> Self {
        SnapshotImage { viewstamp, ..SnapshotImage::default() }
    }

    /// A snapshot of a complete state, as one part ([`crate::StateMachine::snapshot`]).
    pub fn of(viewstamp: Viewstamp, state: impl Into<Vec<u8>>) -> Self {
        let mut image = SnapshotImage::new(viewstamp);
        drop(image.push(state.into()));
        image
    }

    /// Adds a part. Returns its offset and the part.
    pub fn push(&mut self, part: Vec<u8>) -> (u64, Arc<Vec<u8>>) {
        let offset = self.size_bytes();
        self.digest.update(&part);
        let part = Arc::new(part);
        if !part.is_empty() {
            self.parts.push((offset + part.len() as u64, Arc::clone(&part)));
        }
        (offset, part)
    }

    /// The size in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.parts.last().map_or(0, |(end, _)| *end)
    }

    /// A hash of the bytes. It protects against faults, not against forgery.
    pub fn digest(&self) -> u64 {
        self.digest.finish()
    }

    /// The bytes from an offset onwards, in pieces. Empty if the offset is past the end.
    pub fn from(&self, offset: u64) -> impl Iterator<Item = &[u8]> {
        let first = self.parts.partition_point(|(end, _)| *end <= offset);
        self.parts[first..].iter().map(move |(end, part)| {
            let start = end - part.len() as u64;
            &part[offset.saturating_sub(start).min(part.len() as u64) as usize..]
        })
    }

    /// The whole state, joined if it has several parts.
    pub fn joined(&self) -> Cow<'_, [u8]> {
        match &*self.parts {
            [(_, only)] => Cow::Borrowed(only),
            _ => Cow::Owned(self.from(0).collect::<Vec<_>>().concat()),
        }
    }

    /// Frees about this many bytes at the end. After this, the snapshot is incomplete and must not
    /// be used.
    pub(crate) fn free_tail(&mut self, bytes: usize) {
        let mut left = bytes;
        while left > 0
            && let Some((end, part)) = self.parts.last_mut()
        {
            match Arc::get_mut(part) {
                // After a restart, the whole state is one part, which may be gigabytes in size. Freeing it in one step
                // would take too long.
                Some(part) if part.len() > left => {
                    part.truncate(part.len() - left);
                    part.shrink_to_fit();
                    *end -= left as u64;
                    return;
                }
                _ => {
                    left = left.saturating_sub(part.len());
                    self.parts.pop();
                }
            }
        }
    }
}

impl PartialEq for SnapshotImage {
    /// Compares the viewstamp and the bytes, not how they are divided.
    fn eq(&self, other: &Self) -> bool {
        (self.viewstamp, self.size_bytes(), self.digest()) == (other.viewstamp, other.size_bytes(), other.digest())
            && self.from(0).flatten().eq(other.from(0).flatten())
    }
}

impl Eq for SnapshotImage {}

/// An incremental hash, which mixes in eight-byte words and then the length. If one word differs, the hash always
/// differs. If several do, it collides with a probability of 2^-64.
#[derive(Clone, Copy, Debug, Default)]
struct Digest {
    state: u64,
    /// The bytes that do not fill a word yet, little endian.
    word: u64,
    bytes: u64,
}

/// 2^64 divided by the golden ratio, rounded to an odd number.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

impl Digest {
    fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() && !self.bytes.is_multiple_of(8) {
            self.update_byte(bytes[0]);
            bytes = &bytes[1..];
        }
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.state = mixed(self.state, u64::from_le_bytes(*word));
        }
        self.bytes += 8 * words.len() as u64;
        for byte in rest {
            self.update_byte(*byte);
        }
    }

    fn update_byte(&mut self, byte: u8) {
        self.word |= u64::from(byte) << (8 * (self.bytes % 8));
        self.bytes += 1;
        if self.bytes.is_multiple_of(8) {
            self.state = mixed(self.state, std::mem::take(&mut self.word));
        }
    }

    fn finish(&self) -> u64 {
        mixed(mixed(self.state, self.word), self.bytes)
    }
}

fn mixed(state: u64, word: u64) -> u64 {
    let mixed = (state ^ word).wrapping_add(1).wrapping_mul(MULTIPLIER);
    mixed ^ (mixed >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image_in_parts(state: &[u8], sizes: &[usize]) -> SnapshotImage {
        let mut image = SnapshotImage::new(Viewstamp { view: 1, op: 2 });
        let mut rest = state;
        for size in sizes.iter().copied().chain([usize::MAX]) {
            let (now, later) = rest.split_at(size.min(rest.len()));
            image.push(now.to_vec());
            rest = later;
        }
        image
    }

    #[test]
    fn a_snapshot_is_freed_in_small_steps() {
        let state: Vec<u8> = (0..100).collect();
        for sizes in [&[][..], &[10, 70], &[30, 1, 1, 1]] {
            let mut image = image_in_parts(&state, sizes);
            let shared = image.parts.first().map(|(_, part)| Arc::clone(part));
            let mut steps = 0;
            while image.size_bytes() > 0 {
                let before = image.size_bytes();
                image.free_tail(16);
                assert!(image.size_bytes() < before);
                steps += 1;
            }
            assert!(steps <= 7, "{sizes:?}: {steps} steps");
            assert_eq!(shared.map(|part| part.first().copied()), Some(Some(0)), "a part that is used elsewhere stays");
        }
    }

    #[test]
    fn snapshots_with_the_same_bytes_are_equal() {
        let state: Vec<u8> = (0..100).collect();
        let whole = image_in_parts(&state, &[]);
        for sizes in [&[1, 2, 3][..], &[8, 8], &[0, 50], &[13, 7, 1, 1, 60], &[100]] {
            let image = image_in_parts(&state, sizes);
            assert_eq!((&image, image.digest(), &*image.joined()), (&whole, whole.digest(), &*state));
            for offset in 0..=100 {
                assert_eq!(image.from(offset).collect::<Vec<_>>().concat(), state[offset as usize..]);
            }
            assert_eq!(image.from(101).count(), 0);
        }
        let other: Vec<u8> = (1..101).collect();
        assert_ne!(image_in_parts(&other, &[]).digest(), whole.digest());
        assert_ne!(image_in_parts(&[], &[]).digest(), image_in_parts(&[0], &[]).digest(), "zeros at the end count");
    }
}
