//! Flush proofs, which record how far the log and the control record were durable.
//!
//! A tail that was never flushed looks just like a damaged one, because the checksum is wrong in both cases. A flush
//! proof tells them apart. One is written after each flush, or after at most 16 flushes on a mapped medium. It needs no
//! flush of its own, since the next flush makes it durable, but with [`crate::FlushProofMode::Sync`] it is flushed
//! immediately. Writes alternate between two proofs in different pages. At most one of them is not yet durable, so the
//! other is always intact.

use crate::Error;
use crate::core::layout::{Layout, checksum, is_plausible_position, put, u32_at, u64_at};
use crate::medium::{Medium, try_read_range, write_over};

const BYTES: usize = 64;
/// Distinguishes a flush proof from a frame header, whose checksum has the same offset and length.
const MAGIC: &[u8; 8] = b"WITNESS\n";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlushProof {
    /// Number of proofs written since the store was formatted.
    pub(crate) sequence: u64,
    pub(crate) opening: u32,
    pub(crate) durable_position: u64,
    pub(crate) durable_op: u64,
    pub(crate) control_sequence: u64,
    /// No frame is written beyond this position until a later proof is durable.
    pub(crate) write_limit: u64,
}

/// A store's two flush proofs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FlushProofs {
    /// The newest intact proof, followed by the other one.
    found: [Option<FlushProof>; 2],
}

impl FlushProofs {
    /// Reads both proofs. A damaged or unreadable proof counts as missing.
    pub(crate) fn read(medium: &impl Medium, layout: &Layout, salt: u64) -> Result<FlushProofs, Error> {
        let mut found = [None; 2];
        for (proof, at) in found.iter_mut().zip(layout.flush_proofs) {
            let mut bytes = [0; BYTES];
            let is_read = try_read_range(medium, at, &mut bytes).map_err(Error::io("reading the flush mark"))?;
            if is_read {
                *proof = FlushProof::decode(salt, &bytes);
            }
        }

        // Sort the newest proof first, and a missing one last.
        found.sort_by_key(|proof: &Option<FlushProof>| std::cmp::Reverse(proof.map(|proof| proof.sequence)));
        Ok(FlushProofs { found })
    }

    /// The newest intact proof.
    pub(crate) fn newest(&self) -> Option<FlushProof> {
        self.found[0]
    }

    /// Position beyond which no frame was written. Returns `u64::MAX` unless there are two consecutive proofs, because
    /// the durable proof may be the missing one.
    pub(crate) fn write_limit(&self) -> u64 {
        match self.found {
            [Some(newest), Some(other)] if newest.sequence == other.sequence.wrapping_add(1) => {
                newest.write_limit.max(other.write_limit)
            }
            _ => u64::MAX,
        }
    }
}

impl FlushProof {
    /// Returns `None` if the bytes are not an intact proof, or contain numbers that no store can reach.
    fn decode(salt: u64, bytes: &[u8; BYTES]) -> Option<FlushProof> {
        if u32_at(bytes, 0) != checksum(salt, &bytes[4..]) || &bytes[48..56] != MAGIC {
            return None;
        }
        let proof = FlushProof {
            sequence: u64_at(bytes, 8),
            opening: u32_at(bytes, 4),
            durable_position: u64_at(bytes, 16),
            durable_op: u64_at(bytes, 24),
            control_sequence: u64_at(bytes, 32),
            write_limit: u64_at(bytes, 40),
        };
        let has_possible_positions =
            is_plausible_position(proof.durable_position) && is_plausible_position(proof.write_limit);
        if has_possible_positions && proof.durable_op < u64::MAX { Some(proof) } else { None }
    }

    /// How far frames may extend once this proof is durable. There is no limit before the first proof.
    pub(crate) fn write_limit_or_max(&self) -> u64 {
        if self.sequence == 0 { u64::MAX } else { self.write_limit }
    }

    /// Overwrites the older proof with this one.
    pub(crate) fn write(&self, medium: &mut impl Medium, layout: &Layout, salt: u64) -> Result<(), Error> {
        let mut bytes = [0; BYTES];
        put(&mut bytes, 4, &self.opening.to_le_bytes());
        put(&mut bytes, 8, &self.sequence.to_le_bytes());
        put(&mut bytes, 16, &self.durable_position.to_le_bytes());
        put(&mut bytes, 24, &self.durable_op.to_le_bytes());
        put(&mut bytes, 32, &self.control_sequence.to_le_bytes());
        put(&mut bytes, 40, &self.write_limit.to_le_bytes());
        put(&mut bytes, 48, MAGIC);
        let sum = checksum(salt, &bytes[4..]);
        put(&mut bytes, 0, &sum.to_le_bytes());
        let at = layout.flush_proofs[(self.sequence & 1) as usize];
        write_over(medium, at, &bytes).map_err(Error::io("writing the flush mark"))
    }
}
