//! Small writes on top of a block that is stored elsewhere.
//!
//! A patch lets the mount accept a write without reading the block, which would make the write depend on the bucket.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::change::ExtentId;
use super::limits::BLOCK_BYTES;

/// A block in an extent, parts of which have been overwritten.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Patched {
    pub(crate) extent: ExtentId,
    /// Index of the block within the extent.
    pub(crate) index: u32,
    pub(crate) patches: Patches,
}

/// Offsets within a block and their bytes, in ascending order. They neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Patches(Vec<(usize, Bytes)>);

impl Patches {
    /// Overwrites the bytes starting at `offset`.
    pub(crate) fn add(&mut self, offset: usize, data: &[u8]) {
        let first = self.0.partition_point(|(start, bytes)| start + bytes.len() < offset);
        let end = self.0.partition_point(|(start, _)| *start <= offset + data.len());
        let start = self.0[first..end].first().map_or(offset, |(start, _)| offset.min(*start));
        let mut joined = Vec::new();
        for (at, bytes) in &self.0[first..end] {
            overwrite(&mut joined, at - start, bytes);
        }
        overwrite(&mut joined, offset - start, data);
        self.0.splice(first..end, [(start, joined.into())]);
    }

    /// Returns `block` with these patches applied. A short block is treated as padded with zeros.
    pub(crate) fn apply_to(&self, block: &[u8]) -> Bytes {
        let mut whole = block.to_vec();
        for (offset, bytes) in &self.0 {
            overwrite(&mut whole, *offset, bytes);
        }
        whole.into()
    }

    /// The block, if the patches cover all of it.
    pub(crate) fn whole(&self) -> Option<Bytes> {
        self.0.first().map(|(_, bytes)| bytes).filter(|bytes| bytes.len() == BLOCK_BYTES).cloned()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Upper bound on the encoded size, in bytes. An offset or length within a block takes at most two bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        self.0.iter().map(|(_, bytes)| 4 + bytes.len()).sum()
    }
}

/// Overwrites part of a block, extending it with zeros if it is too short.
pub(crate) fn overwrite(block: &mut Vec<u8>, offset: usize, data: &[u8]) {
    block.resize(block.len().max(offset + data.len()), 0);
    block[offset..offset + data.len()].copy_from_slice(data);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn patches_give_the_same_block_as_the_writes(writes in prop::collection::vec((0..16_usize, 1..6_usize), 1..20)) {
            const STEP: usize = BLOCK_BYTES / 16;
            let mut patches = Patches::default();
            let mut expected = vec![255; BLOCK_BYTES];
            for (fill, (start, length)) in (0..).zip(writes) {
                let range = start * STEP..(start + length).min(16) * STEP;
                expected[range.clone()].fill(fill);
                patches.add(range.start, &expected[range]);
                prop_assert!(patches.apply_to(&[255; BLOCK_BYTES]) == expected);
                prop_assert_eq!(patches.whole().is_some(), !expected.contains(&255));
            }
        }
    }
}
