//! Bytes that no store wrote: random ones, and parts of an intact store with altered numbers and valid checksums.

use test_size::Random;

use crate::core::frame::{HEADER, Header};
use crate::core::layout::{Geometry, LINE, NARROW, checksum, put, u32_at, u64_at};
use crate::sim::Images;

/// A replacement for a number: a nearby value, a limit, or a random value.
pub(super) fn replacement(random: &mut Random, number: u64) -> u64 {
    match random.index(9) {
        0 => 0,
        1 => u64::MAX - random.number() % 3,
        2 => (1 << 62) - LINE * (random.number() % 3),
        3 => number.wrapping_add(LINE * (1 + random.number() % 300)),
        4 => number.wrapping_sub(LINE * (1 + random.number() % 300)),
        5 => number.wrapping_add(1 + random.number() % 5),
        6 => number.wrapping_sub(1 + random.number() % 5),
        7 => number ^ 1 << random.index(64),
        _ => random.number(),
    }
}

/// A part of the store with its own checksum.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    Superblock,
    Control,
    FlushProof,
    Frame,
}

impl Part {
    pub(super) const ALL: [Part; 4] = [Part::Superblock, Part::Control, Part::FlushProof, Part::Frame];

    /// Offsets of the first word after the checksum and of the end of the part.
    fn words(self) -> (usize, usize) {
        match self {
            Part::Superblock => (16, 104),
            Part::Control => (8, 488),
            Part::FlushProof => (4, 56),
            Part::Frame => (4, HEADER),
        }
    }

    /// Computes the checksum of the part at the beginning of these bytes.
    pub(super) fn update_checksum(self, salt: u64, bytes: &mut [u8]) {
        let (at, sum) = match self {
            Part::Superblock => {
                put(bytes, 12, &[0; 4]);
                (12, checksum(u64_at(bytes, 16), &bytes[..256]))
            }
            Part::Control => {
                let blob_len = (u32_at(bytes, 16) as usize).min(bytes.len().saturating_sub(512));
                (4, checksum(salt, &bytes[8..512 + blob_len]))
            }
            Part::FlushProof | Part::Frame => (0, checksum(salt, &bytes[4..64])),
        };
        put(bytes, at, &sum.to_le_bytes());
    }

    /// Offsets of these parts in the store.
    fn offsets(self, store: &[u8], salt: u64, geometry: Geometry) -> Vec<usize> {
        let is_header = |at: &usize| Header::decode(salt, geometry, &store[*at..at + HEADER]).is_some();
        let lines = (NARROW.end as usize..store.len()).step_by(LINE as usize);
        match self {
            Part::Superblock => NARROW.superblocks.map(|at| at as usize).to_vec(),
            Part::Control => NARROW.controls.concat().into_iter().map(|at| at as usize).collect(),
            Part::FlushProof => NARROW.flush_proofs.map(|at| at as usize).to_vec(),
            Part::Frame => lines.filter(is_header).collect(),
        }
    }

    /// Writes a number into every part of this kind, with valid checksums.
    pub(super) fn put_everywhere(self, store: &mut [u8], salt: u64, geometry: Geometry, at: usize, number: u64) {
        for place in self.offsets(store, salt, geometry) {
            put(store, place + at, &number.to_le_bytes());
            self.update_checksum(salt, &mut store[place..]);
        }
    }

    /// Changes one number in one part of this kind, or in all of them.
    pub(super) fn forge(self, store: &mut [u8], salt: u64, geometry: Geometry, random: &mut Random) {
        let places = self.offsets(store, salt, geometry);
        let (from, to) = self.words();
        let at = from + random.index((to - from) / 4) * 4;
        let wide = at + 8 <= to && !random.one_in(3);
        let Some(&chosen) = places.get(random.index(places.len())) else { return };
        let alike = random.one_in(3) && !matches!(self, Part::Frame);
        let number =
            replacement(random, if wide { u64_at(store, chosen + at) } else { u64::from(u32_at(store, chosen + at)) });
        for place in places.into_iter().filter(|place| alike || *place == chosen) {
            let width = if wide { 8 } else { 4 };
            put(store, place + at, &number.to_le_bytes()[..width]);
            self.update_checksum(salt, &mut store[place..]);
        }
    }
}

/// Returns a medium, an offset and at most `max_bytes` damaged bytes for that place. They are
/// random, zeros, copied from elsewhere in the store, or have flipped bits.
pub(super) fn random_damage(images: &Images, max_bytes: usize, random: &mut Random) -> (usize, usize, Vec<u8>) {
    let which = if random.one_in(4) { 1 + random.index(2) } else { 0 };
    let size = images[which].len();
    let unit = [1, 8, 64, 512, 4096][random.index(5)];
    let offset = random.index(size) / unit * unit;
    let len = (unit * (1 + random.index(8))).min(max_bytes).min(size - offset);
    let mut bytes = images[which][offset..offset + len].to_vec();
    match random.index(5) {
        0 => bytes.fill(0),
        1 => bytes = random.bytes(len),
        2 => {
            let from = &images[random.index(3)];
            let start = random.index(from.len().saturating_sub(len) / unit + 1) * unit;
            let copied = from.get(start..start + len).unwrap_or_default();
            bytes[..copied.len()].copy_from_slice(copied);
        }
        _ => {
            for _ in 0..1 + random.index(8) {
                let at = random.index(len);
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= 1 << random.index(8);
                }
            }
        }
    }
    (which, offset, bytes)
}
