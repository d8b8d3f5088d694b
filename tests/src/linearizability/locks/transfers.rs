//! Checks locks that are transferred from one process to another (L40).
//!
//! A ticket must work at most once, and nobody else may be granted the lock before the first claim or the deadline.
//!
//! The sender's and the claimer's guards are ordinary operations in the history. Tokens determine the order of grants,
//! so the ticket rules need no search. A ticket is identified by the sender's token.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::certain::CertainViolation;
use super::operation::History;
use super::promises::Grants;

/// A successful transfer whose parked lock was not ended by an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// Token of the sender's grant.
    pub from: u64,
    /// The time just before the call, plus the time allowed for the claim.
    pub until: u64,
}

/// An attempt to use a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Token of the sender's grant.
    pub from: u64,
    /// Time of the call.
    pub called: u64,
    /// The token of the claimer's guard, or `None` if it received no guard. Such an attempt may still have spent the
    /// ticket.
    pub token: Option<u64>,
}

pub(super) fn check_transfers(history: &History) -> Result<(), CertainViolation> {
    for (lock, operations) in history.locks() {
        let wrong = |from, fault| Err(CertainViolation::Ticket { lock: lock.to_owned(), from, fault });
        let grants = Grants::new(&operations, |_| true);
        let mut used = BTreeSet::new();
        let mut first_call = BTreeMap::new();
        for &Claim { from, called, token } in history.claims.get(lock).into_iter().flatten() {
            first_call.entry(from).and_modify(|first| *first = called.min(*first)).or_insert(called);
            let Some(token) = token else { continue };
            if !used.insert(from) {
                return wrong(from, "was claimed twice");
            }
            if token <= from || grants.token_after(from).is_some_and(|next| next < token) {
                return wrong(from, "did not give the next grant");
            }
        }
        for &Transfer { from, until } in history.transfers.get(lock).into_iter().flatten() {
            let end = first_call.get(&from).map_or(until, |called| until.min(*called));
            if grants.first_above(from).is_some_and(|(returned, _)| returned < end) {
                return wrong(from, "did not keep other clients out");
            }
        }
    }
    Ok(())
}
