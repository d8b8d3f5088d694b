//! Several locks that are acquired in one step (L19).

use serde::{Deserialize, Serialize};

use crate::{LockName, Mode};

/// Maximum number of locks in a [`LockSet`]. A single op grants them all, and ops must stay short.
pub const LOCK_SET_MAX: usize = 64;

/// A lock set: 1 to [`LOCK_SET_MAX`] distinct locks, sorted by name, each with its requested mode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<(LockName, Mode)>")]
pub struct LockSet(Vec<(LockName, Mode)>);

/// Why a list of locks is not a valid [`LockSet`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LockSetError {
    /// The list is empty.
    #[error("a lock set must contain 1 to {LOCK_SET_MAX} locks, not 0")]
    Empty,
    /// The list has too many locks.
    #[error(
        "a lock set must contain 1 to {LOCK_SET_MAX} locks, not {0}; acquire them one at a time in sorted order, and \
         never mix that with lock sets on the same names, which can deadlock"
    )]
    TooMany(usize),
    /// The names in a received lock set are not in ascending order.
    #[error("the names of a lock set must be in ascending order")]
    Order,
}

impl LockSet {
    /// Creates a set from locks in any order. A lock that appears twice is requested in the stronger mode.
    ///
    /// # Errors
    /// Fails if there are no locks, or more than [`LOCK_SET_MAX`].
    pub fn new(locks: impl IntoIterator<Item = (LockName, Mode)>) -> Result<Self, LockSetError> {
        let mut locks: Vec<_> = locks.into_iter().collect();
        // The stronger mode comes first, and `dedup_by` keeps the first.
        locks.sort_by(|(one, mode), (other, other_mode)| one.cmp(other).then(other_mode.cmp(mode)));
        locks.dedup_by(|(later, _), (earlier, _)| later == earlier);
        LockSet::try_from(locks)
    }

    /// The locks and their requested modes, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&LockName, Mode)> {
        self.0.iter().map(|(name, mode)| (name, *mode))
    }

    /// Number of locks.
    #[allow(clippy::len_without_is_empty, reason = "a set is never empty")]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Name of the first lock.
    pub fn first(&self) -> &LockName {
        &self.0[0].0
    }
}

impl TryFrom<Vec<(LockName, Mode)>> for LockSet {
    type Error = LockSetError;

    fn try_from(locks: Vec<(LockName, Mode)>) -> Result<Self, LockSetError> {
        match locks.len() {
            0 => Err(LockSetError::Empty),
            1..=LOCK_SET_MAX if locks.is_sorted_by(|(one, _), (next, _)| one < next) => Ok(LockSet(locks)),
            1..=LOCK_SET_MAX => Err(LockSetError::Order),
            many => Err(LockSetError::TooMany(many)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> LockName {
        LockName::new(text).expect("a name")
    }

    #[test]
    fn a_lock_listed_twice_is_requested_in_the_stronger_mode() {
        let named = [("b", Mode::Shared), ("a", Mode::Shared), ("b", Mode::Exclusive), ("a", Mode::Shared)];
        let set = LockSet::new(named.map(|(text, mode)| (name(text), mode))).expect("a set");
        assert!(set.iter().eq([(&name("a"), Mode::Shared), (&name("b"), Mode::Exclusive)]));
    }

    #[test]
    fn empty_large_and_unordered_sets_do_not_decode() {
        let many = |count: usize| (0..count).map(|at| (name(&format!("{at:03}")), Mode::Shared)).collect::<Vec<_>>();
        // Decoding a set uses this conversion.
        let decoded = |locks: &[(LockName, Mode)]| LockSet::try_from(locks.to_vec()).is_ok();
        assert!(decoded(&many(1)) && decoded(&many(LOCK_SET_MAX)));
        assert!(!decoded(&[]) && !decoded(&many(LOCK_SET_MAX + 1)));
        assert!(!decoded(&[many(2), many(1)].concat()) && !decoded(&[many(1), many(1)].concat()));
        assert_eq!(LockSet::new(many(LOCK_SET_MAX + 1)), Err(LockSetError::TooMany(LOCK_SET_MAX + 1)));
    }
}
