//! Tracks which of a session's requests are transfers or claims, and how far each transfer has progressed (C13).
//!
//! This is stored in the session rather than in its locks, so that a lock needs no memory for it.

use std::collections::BTreeMap;

use lock_protocol::{Command, FencingToken, LockName, Outcome, Request, RequestNumber, TicketUse};

/// A lock's name and the token of its grant.
pub(crate) type GrantKey = (LockName, FencingToken);

/// The progress of a transfer.
#[derive(Debug)]
pub(crate) enum Transfer {
    /// The guard has ended. The release of its grant will be the transfer.
    Planned(TicketUse),
    /// The request is in the outbox.
    Requested(RequestNumber),
    Answered(Outcome),
}

/// The part of the outbox that tracks transfers and claims.
#[derive(Debug, Default)]
pub(crate) struct Tickets {
    /// The unanswered transfers and claims. A request without an entry here is a plain release or acquire.
    pub(super) unanswered_requests: BTreeMap<RequestNumber, TicketUse>,
    /// The transfers that a caller is waiting for.
    pub(super) transfers: BTreeMap<GrantKey, Transfer>,
}

impl Tickets {
    /// This grant's transfer, if it has not been requested yet.
    pub(super) fn planned(&self, name: &LockName, token: FencingToken) -> Option<TicketUse> {
        if self.transfers.is_empty() {
            return None;
        }
        match self.transfers.get(&(name.clone(), token))? {
            Transfer::Planned(transfer) => Some(*transfer),
            Transfer::Requested(_) | Transfer::Answered(_) => None,
        }
    }

    /// The transfers and claims among these requests.
    pub(super) fn of(&self, requests: &[Request]) -> Vec<(RequestNumber, TicketUse)> {
        requests
            .iter()
            .filter_map(|request| Some((request.number, *self.unanswered_requests.get(&request.number)?)))
            .collect()
    }

    /// Returns whether the request was a transfer or a claim.
    pub(super) fn on_outcome(&mut self, request: &Request, outcome: &Outcome) -> bool {
        let has_ticket = self.unanswered_requests.remove(&request.number).is_some();
        if has_ticket
            && let Command::Release { name, token, .. } = &request.command
            && let Some(transfer) = self.transfers.get_mut(&(name.clone(), *token))
        {
            *transfer = Transfer::Answered(outcome.clone());
        }
        has_ticket
    }

    pub(crate) fn is_answered(&self, grant: &GrantKey) -> bool {
        matches!(self.transfers.get(grant), Some(Transfer::Answered(_)))
    }

    /// Whether a caller is waiting for the answer to a transfer.
    pub(crate) fn is_transferring(&self) -> bool {
        self.transfers.keys().any(|grant| !self.is_answered(grant))
    }
}
