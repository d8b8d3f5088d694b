//! Checks the guards' guarantees against later grants.
//!
//! A guard that reports `valid_for()` guarantees that no conflicting grant will follow its own until that time has
//! passed or its user has dropped it. The guarantee holds even if the guard becomes invalid sooner or its process dies.
//! Only a forced release by an operator ends it.

use std::collections::BTreeSet;

use lock_protocol::Mode;
use serde::{Deserialize, Serialize};

use super::certain::CertainViolation;
use super::operation::{Action, Answer, History, Operation};

/// The latest validity deadline that one guard reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guarantee {
    /// The guard's session.
    pub session: u64,
    /// Token of its grant.
    pub token: u64,
    /// The guard's mode.
    pub mode: Mode,
    /// The time just before `valid_for()` was called, plus its result.
    pub until: u64,
    /// The time just before the user dropped the guard, or `None` if it never did.
    pub dropped: Option<u64>,
}

/// Checks that every guarantee was honoured, in O(n log n).
///
/// # Errors
/// Returns the first guarantee that was violated. Locks are checked in name order.
pub fn check_guarantees(history: &History) -> Result<(), CertainViolation> {
    for (lock, operations) in history.locks() {
        let forced = operations.iter().filter_map(|operation| match operation.action {
            Action::ForceRelease { token, .. } => Some(token),
            _ => None,
        });
        let forced: BTreeSet<u64> = forced.collect();
        let any = Grants::new(&operations, |_| true);
        let exclusive = Grants::new(&operations, |mode| mode == Mode::Exclusive);
        for guarantee in history.guarantees(lock).iter().filter(|guarantee| !forced.contains(&guarantee.token)) {
            let conflicting = if guarantee.mode == Mode::Exclusive { &any } else { &exclusive };
            let end = guarantee.until.min(guarantee.dropped.unwrap_or(u64::MAX));
            if let Some((_, grant)) = conflicting.first_above(guarantee.token).filter(|(returned, _)| *returned < end) {
                let lock = lock.to_owned();
                let grant = grant.to_string();
                return Err(CertainViolation::BrokenGuarantee { lock, guarantee: *guarantee, grant });
            }
        }
    }
    Ok(())
}

/// Tokens in ascending order. Each is paired with the earliest-returning grant at or after its index, and that grant's
/// return time.
pub(super) struct Grants<'a>(Vec<(u64, (u64, &'a Operation))>);

impl<'a> Grants<'a> {
    pub(super) fn new(operations: &[&'a Operation], counts: impl Fn(Mode) -> bool) -> Self {
        let grants = operations.iter().filter_map(|operation| match (operation.action, &operation.returned) {
            (Action::Acquire { mode }, Some((returned, Answer::Granted { token }))) if counts(mode) => {
                Some((*token, (*returned, *operation)))
            }
            _ => None,
        });
        let mut grants: Vec<_> = grants.collect();
        grants.sort_by_key(|(token, _)| *token);
        for index in (1..grants.len()).rev() {
            grants[index - 1].1 = std::cmp::min_by_key(grants[index - 1].1, grants[index].1, |(returned, _)| *returned);
        }
        Grants(grants)
    }

    /// The smallest token above this one.
    pub(super) fn token_after(&self, token: u64) -> Option<u64> {
        self.0.get(self.0.partition_point(|(other, _)| *other <= token)).map(|(next, _)| *next)
    }

    /// The grant that returned first among those with a greater token.
    pub(super) fn first_above(&self, token: u64) -> Option<(u64, &'a Operation)> {
        self.0.get(self.0.partition_point(|(other, _)| *other <= token)).map(|(_, first)| *first)
    }
}
