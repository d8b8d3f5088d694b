//! Encodes the requests of clients as commands for the replica.

use lock_protocol::{Refusal, SUBMISSION_MAX_REQUESTS, Submission};
use rsm::limits::COMMAND_MAX_BYTES;

use crate::core::machine::Op;

/// Checks that a submission is not too large.
///
/// # Errors
/// It has too many requests.
pub fn bounded(submission: &Submission) -> Result<(), Refusal> {
    match submission.requests.len() <= SUBMISSION_MAX_REQUESTS {
        true => Ok(()),
        false => Err(Refusal::Invalid(format!("a submission has at most {SUBMISSION_MAX_REQUESTS} requests"))),
    }
}

/// The commands of a submission, in order.
///
/// # Errors
/// It has too many requests.
pub fn commands(submission: Submission) -> Result<Vec<Vec<u8>>, Refusal> {
    bounded(&submission)?;
    let Submission { session, floor, requests } = submission;
    Ok(requests.into_iter().map(|request| Op::Request { session, floor, request }.encode()).collect())
}

/// The op as a command.
///
/// # Errors
/// It is too large.
pub fn command(op: &Op) -> Result<Vec<u8>, Refusal> {
    within_limit(op.encode())
}

/// Refuses an encoded op that is too large.
pub(crate) fn within_limit(command: Vec<u8>) -> Result<Vec<u8>, Refusal> {
    match command.len() <= COMMAND_MAX_BYTES {
        true => Ok(command),
        false => Err(Refusal::Invalid(format!("a request has at most {COMMAND_MAX_BYTES} bytes"))),
    }
}
