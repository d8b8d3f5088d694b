//! Decides whether an empty member may join with its durability mode.
//!
//! **An empty member refuses to join with a different mode from the active primary's, unless the operator declares the
//! primary's mode to be the previous one.** A mix of modes tolerates fewer failures than the operator expects.

use rsm::Durability;

/// `nvm` and `full-ss` count as one mode, because they have the same store and survive the same failures.
pub(crate) fn may_join(own: Durability, previous: Option<Durability>, primary: Durability) -> bool {
    let fits = |mode: Durability| mode == primary || !(mode.is_volatile() || primary.is_volatile());
    fits(own) || previous.is_some_and(fits)
}

#[cfg(test)]
mod tests {
    use rsm::Durability::{EpochSs, FullSs, Nvm, Ring};

    use super::*;

    #[test]
    fn a_joiners_current_or_previous_durability_must_match_the_primarys() {
        for (own, previous, primary, expected) in [
            (Nvm, None, FullSs, true),
            (Nvm, None, Ring, false),
            (EpochSs, None, Ring, false),
            (Ring, Some(Nvm), FullSs, true),
            (Ring, Some(Nvm), Ring, true),
            (Ring, Some(Nvm), EpochSs, false),
        ] {
            assert_eq!(may_join(own, previous, primary), expected, "{own} {previous:?} {primary}");
        }
    }
}
