//! Checks semaphore permits.
//!
//! A semaphore grants permits in token order. A permit with a lower token therefore still counted when another was
//! granted, provided that its holder relied on it after that grant had returned. A permit must fit under its own limit
//! together with all such permits, and must have a different slot from each. Permits whose answer was lost are unknown,
//! which can only hide a violation.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::certain::CertainViolation;

/// A granted permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldPermit {
    /// The holder's session.
    pub session: u64,
    /// The requested limit.
    pub limit: u32,
    /// The requested weight.
    pub weight: u32,
    /// Fencing token.
    pub token: u64,
    /// Slot number.
    pub slot: u32,
    /// Time before the acquire.
    pub called: u64,
    /// Time after the acquire returned.
    pub returned: u64,
    /// The holder relied on the permit until this time: the latest validity deadline that it reported, or the time just
    /// before it dropped the permit, whichever is earlier.
    pub until: u64,
}

/// Checks the permits of one semaphore, in O(n (log n + limit)).
pub(super) fn check_permits(semaphore: &str, permits: &[HeldPermit]) -> Result<(), CertainViolation> {
    let mut by_token = permits.to_vec();
    by_token.sort_by_key(|permit| permit.token);
    // Permits with lower tokens, ordered by when they end. `last_called` is the one that was requested last.
    let mut earlier: BTreeMap<(u64, u64), HeldPermit> = BTreeMap::new();
    let mut previous: Option<HeldPermit> = None;
    let mut last_called: Option<HeldPermit> = None;
    for permit in by_token {
        let fail = |fault, others| Err(CertainViolation::Permit { semaphore: semaphore.into(), fault, permit, others });
        if let Some(other) = previous.filter(|other| other.token == permit.token) {
            return fail("a token twice", vec![other]);
        }
        if let Some(other) = last_called.filter(|other| other.called > permit.returned) {
            return fail("falling tokens", vec![other]);
        }
        let held: Vec<HeldPermit> = earlier.range((permit.returned, u64::MAX)..).map(|(_, other)| *other).collect();
        if held.iter().chain([&permit]).map(|held| u64::from(held.weight)).sum::<u64>() > u64::from(permit.limit) {
            return fail("more than its limit", held);
        }
        if permit.slot >= permit.limit || held.iter().any(|other| other.slot == permit.slot) {
            return fail("a slot that is taken or not below the limit", held);
        }
        earlier.insert((permit.until, permit.token), permit);
        previous = Some(permit);
        last_called = last_called.filter(|other| other.called > permit.called).or(previous);
    }
    Ok(())
}
