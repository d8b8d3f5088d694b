//! Decides how much of the unflushed data survives a power loss. Each piece (a word, a cache line or a sector) survives
//! or is lost independently.
//!
//! With even odds for each piece, whole frames would rarely survive and single words would rarely be lost. The share of
//! survivors is therefore drawn first, and the extreme cases have their own variants.

use super::dice::{Dice, MILLION};

/// Which pieces survive.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Survival {
    /// Each piece with this probability, per million.
    Share(u64),
    /// The first few pieces.
    First(usize),
    /// All except one.
    AllBut(usize),
    /// Only one.
    Only(usize),
}

impl Survival {
    pub(crate) fn draw(dice: &mut Dice, pieces: usize) -> Survival {
        let some = dice.index(pieces + 1);
        match dice.index(8) {
            0 => Survival::Share(0),
            1 => Survival::Share(MILLION),
            2 => Survival::First(some),
            3 => Survival::AllBut(some),
            4 => Survival::Only(some),
            _ => Survival::Share(dice.below(MILLION)),
        }
    }

    /// Whether the piece with this number survives.
    pub(crate) fn keeps(self, piece: usize, dice: &mut Dice) -> bool {
        match self {
            Survival::Share(share) => dice.chance(share),
            Survival::First(count) => piece < count,
            Survival::AllBut(lost) => piece != lost,
            Survival::Only(kept) => piece == kept,
        }
    }
}
