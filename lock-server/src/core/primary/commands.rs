//! Encodes client requests as commands for the replica.

use std::collections::BTreeMap;

use lock_protocol::{
    Command, Mode, Refusal, Request, RequestNumber, SUBMISSION_MAX_REQUESTS, SessionId, Submission, TicketUse,
};
use rsm::limits::COMMAND_MAX_BYTES;

use crate::core::machine::Op;

/// Checks that a submission is not too large.
///
/// # Errors
/// Fails if it has too many requests.
pub fn check_size(submission: &Submission) -> Result<(), Refusal> {
    if submission.requests.len() > SUBMISSION_MAX_REQUESTS {
        return Err(Refusal::Invalid(format!("a submission can contain at most {SUBMISSION_MAX_REQUESTS} requests")));
    }
    Ok(())
}

/// The commands of a submission, in order.
///
/// # Errors
/// Fails if it has too many requests.
pub fn commands(submission: Submission) -> Result<Vec<Vec<u8>>, Refusal> {
    check_size(&submission)?;
    let Submission { session, floor, requests } = submission;
    Ok(requests.into_iter().map(|request| Op::Request { session, floor, request }.encode()).collect())
}

/// The transfers and claims in a submission.
#[derive(Debug, Default)]
pub struct Tickets(BTreeMap<RequestNumber, TicketUse>);

impl Tickets {
    /// Pairs each ticket use with its request.
    ///
    /// # Errors
    /// Fails if a use has no request of its own with the right command. Without this check, a transfer could free its
    /// lock.
    pub fn new(requests: &[Request], uses: &[(RequestNumber, TicketUse)]) -> Result<Tickets, Refusal> {
        let fits = |(number, ticket): &&(RequestNumber, TicketUse)| {
            let command = requests.iter().find(|request| request.number == *number).map(|request| &request.command);
            matches!(
                (ticket, command),
                (TicketUse::Transfer { .. }, Some(Command::Release { .. }))
                    | (TicketUse::Claim { .. }, Some(Command::Acquire { mode: Mode::Exclusive, .. }))
            )
        };
        let fitting: BTreeMap<_, _> = uses.iter().take(requests.len()).filter(fits).copied().collect();
        if fitting.len() != uses.len() {
            return Err(Refusal::Invalid(
                "a transfer must accompany a release request, and a claim must accompany an exclusive acquire request"
                    .into(),
            ));
        }
        Ok(Tickets(fitting))
    }

    /// The op for a transfer or claim, which contains only the hash of the secret. `None` for any other request.
    pub fn op(&self, session: SessionId, floor: RequestNumber, request: &Request, quota: Option<u64>) -> Option<Op> {
        match (*self.0.get(&request.number)?, request.clone()) {
            (TicketUse::Transfer { secret, within_ms }, request) => {
                Some(Op::Transfer { session, floor, request, digest: secret.digest(), within_ms, quota })
            }
            (TicketUse::Claim { secret }, request) => {
                Some(Op::Claim { session, floor, request, digest: secret.digest(), quota })
            }
            _ => None,
        }
    }
}

/// Encodes the op as a command.
///
/// # Errors
/// Fails if it is too large.
pub fn command(op: &Op) -> Result<Vec<u8>, Refusal> {
    within_limit(op.encode())
}

/// Rejects an encoded op that is too large.
pub(crate) fn within_limit(command: Vec<u8>) -> Result<Vec<u8>, Refusal> {
    if command.len() > COMMAND_MAX_BYTES {
        return Err(Refusal::Invalid(format!("a request must be at most {COMMAND_MAX_BYTES} bytes long")));
    }
    Ok(command)
}
