//! The running hash of all executed ops and their replies. Members compare it to detect one that has diverged.
//!
//! Each step is a bijection of the 64-bit state for a given input word (XOR, multiplication by an odd number, XOR with
//! a shift of itself), so two members that differed once stay different as long as their input is equal. Only a second
//! difference could cancel out the first, with a probability of 2^-64. The hash detects faults, not attacks.
//!
//! The function is implemented here because its values are stored in snapshots and compared across versions. Hash
//! crates do not guarantee stable values, and a 32-bit checksum is too short for the lifetime of a cluster.

/// 2^64 divided by the golden ratio, rounded to an odd number. Spreads each input bit over the high
/// half.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The state of the hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunningHash(pub u64);

impl RunningHash {
    /// Adds an executed op.
    pub fn absorb(&mut self, op: u64, command: &[u8], reply: &[u8]) {
        self.word(op);
        self.bytes(command);
        self.bytes(reply);
    }

    /// The hash of these bytes alone.
    pub fn of(bytes: &[u8]) -> u64 {
        let mut hash = RunningHash::default();
        hash.bytes(bytes);
        hash.0
    }

    /// The length comes first, so that moving bytes between command and reply changes the hash.
    fn bytes(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64);
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.word(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            let mut last = [0; 8];
            last[..rest.len()].copy_from_slice(rest);
            self.word(u64::from_le_bytes(last));
        }
    }

    fn word(&mut self, word: u64) {
        let mixed = (self.0 ^ word).wrapping_add(1).wrapping_mul(MULTIPLIER);
        self.0 = mixed ^ (mixed >> 32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_known_bytes_never_changes() {
        let mut hash = RunningHash::default();
        hash.absorb(1, b"command", b"and its reply");
        assert_eq!(hash.0, GOLDEN);
    }

    #[test]
    fn moving_bytes_between_command_and_reply_changes_the_hash() {
        let mut left = RunningHash::default();
        let mut right = RunningHash::default();
        left.absorb(1, b"ab", b"c");
        right.absorb(1, b"a", b"bc");
        assert_ne!(left, right);
    }

    #[test]
    fn hashes_that_diverged_stay_different_after_identical_ops() {
        let mut left = RunningHash::default();
        let mut right = RunningHash::default();
        left.absorb(1, b"x", b"granted");
        right.absorb(1, b"x", b"queued");
        for op in 2..1000 {
            left.absorb(op, b"same", b"same");
            right.absorb(op, b"same", b"same");
            assert_ne!(left, right);
        }
    }

    /// Changing this value changes the snapshot format.
    const GOLDEN: u64 = 11_771_474_761_860_484_886;
}
