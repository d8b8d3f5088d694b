//! Damages a medium by flipping bits, or by making blocks read as zeros or garbage. Only one or two places are damaged
//! at a time, because the format stores critical data twice.

use std::fmt;

use nvm_log::sim::SimDisk;

use super::dice::Dice;

/// Superblocks, flush proofs and control slots lie below this offset, and the log buffer lies above it.
const RING_BEGIN: usize = 0x1_8000;
/// Offsets of the flush proofs.
const FLUSH_PROOF_OFFSETS: [usize; 2] = [0x2000, 0x3000];
/// Number of attempts to find a place that holds data.
const TRIES: usize = 32;
const LINE: usize = 64;
/// Maximum number of bits that flip together.
const FLIPS_MAX: u64 = 4;

/// Kind of damage.
#[derive(Clone, Copy, Debug)]
enum Kind {
    /// Single bits.
    Flip,
    /// A block of zeros.
    Zero,
    /// A block of garbage, generated from this number.
    Garbage(u64),
}

/// The damaged places.
#[derive(Clone, Debug, Default)]
pub(crate) struct Places(Vec<(Kind, usize, usize)>);

impl Places {
    /// Whether a flush proof and the frames that it covers may be lost together.
    pub(crate) fn is_flush_proof_lost(&self) -> bool {
        let hits = |in_ring: bool| self.0.iter().any(|(_, which, at)| *which == 0 && (*at >= RING_BEGIN) == in_ring);
        hits(true) && hits(false)
    }
}

impl fmt::Display for Places {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places = self.0.iter().map(|(kind, which, at)| format!("{kind:?} at {at} of medium {which}"));
        f.write_str(&places.collect::<Vec<_>>().join(", and "))
    }
}

/// Damages one or two places.
pub(crate) fn damage(disk: &SimDisk, dice: &mut Dice) -> Places {
    let places = if dice.chance(300_000) { 2 } else { 1 };
    Places((0..places).filter_map(|_| damage_one(disk, dice)).collect())
}

/// Flips a bit in both flush proofs, and in the last frame of a log that has not wrapped around yet.
pub(crate) fn damage_last_frame_and_proofs(disk: &SimDisk) -> Places {
    let last = disk.visible()[0].iter().rposition(|byte| *byte != 0);
    let places: Vec<_> = FLUSH_PROOF_OFFSETS.into_iter().chain(last).map(|at| (Kind::Flip, 0, at)).collect();
    for &(_, which, at) in &places {
        disk.damage(which, at..at + 1, |bytes| bytes[0] ^= 1);
    }
    Places(places)
}

/// Damages one place. Returns `None` if there is nothing to damage.
fn damage_one(disk: &SimDisk, dice: &mut Dice) -> Option<(Kind, usize, usize)> {
    let kind = match dice.index(4) {
        0 => Kind::Zero,
        1 => Kind::Garbage(dice.number()),
        _ => Kind::Flip,
    };
    let which = [0, 0, 0, 0, 1, 2][dice.index(6)];
    let size = disk.size(which);
    let (begin, end) = match (which, dice.index(2)) {
        (0, 0) => (0, RING_BEGIN.min(size)),
        (0, _) => (RING_BEGIN.min(size), size),
        _ => (0, size),
    };
    if begin == end {
        return None;
    }
    let visible = disk.visible();
    let used = |at: &usize| {
        visible[which][*at / LINE * LINE..(*at / LINE * LINE + LINE).min(size)].iter().any(|byte| *byte != 0)
    };
    let at = (0..TRIES).map(|_| begin + dice.index(end - begin)).find(used)?;
    match kind {
        Kind::Flip => {
            for _ in 0..dice.between((1, FLIPS_MAX)) {
                let bit = dice.below(8);
                let near = (at + dice.index(64)).min(end - 1);
                disk.damage(which, near..near + 1, |bytes| bytes[0] ^= 1 << bit);
            }
        }
        Kind::Zero | Kind::Garbage(_) => {
            let block = *dice.pick(&[64, 512, 4096]);
            let start = at / block * block;
            disk.damage(which, start..(start + block).min(size), |bytes| fill(kind, bytes));
        }
    }
    Some((kind, which, at))
}

fn fill(kind: Kind, bytes: &mut [u8]) {
    match kind {
        Kind::Garbage(number) => {
            let mut dice = Dice::new(number);
            for byte in bytes.iter_mut() {
                *byte = dice.below(256) as u8;
            }
        }
        Kind::Flip | Kind::Zero => bytes.fill(0),
    }
}
