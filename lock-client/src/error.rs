//! The errors that the client returns. Each states its cause.

use std::fmt;
use std::io;
use std::time::Duration;

use lock_protocol::{LockSetError, NameError, Ticket, TicketError, ValueError};
use wire::balancer::{NO_OWN_PORT, may_be_own_port};
use wire::{EndpointError, readable};

use crate::fork;
pub use wire::route::{Cause, Tried};

/// Lists each distinct answer once, after the servers that gave it.
pub(crate) fn list(tried: &[Tried]) -> String {
    let mut answers: Vec<(&str, Vec<String>)> = Vec::new();
    for Tried { endpoint, answer, .. } in tried {
        match answers.iter_mut().find(|(known, _)| known == answer) {
            Some((_, endpoints)) => endpoints.push(endpoint.to_string()),
            None => answers.push((answer, vec![endpoint.to_string()])),
        }
    }
    let line = |(answer, endpoints): (&str, Vec<String>)| format!("{}: {answer}", endpoints.join(", "));
    let remedy = may_be_own_port(tried.iter().map(|tried| &*tried.answer)).then(|| NO_OWN_PORT.to_owned());
    answers.into_iter().map(line).chain(remedy).collect::<Vec<_>>().join("; ")
}

/// Describes a failed search for a primary. It mentions the time only if a longer search might have helped.
fn describe_search(waited: Duration, tried: &[Tried]) -> String {
    if is_outage(tried) {
        format!("no primary was available within {}; {}", readable(waited), list(tried))
    } else {
        format!("cannot connect to the cluster: {}", list(tried))
    }
}

/// Why a forked child cannot connect through its parent's background thread.
pub(crate) const FORKED: &str =
    "cannot use a connection that was created before fork(); create a new one in the child process";

fn describe_thread_failure(error: &io::Error) -> String {
    match error.to_string() {
        cause if cause == FORKED => cause,
        cause => format!("the client's background thread could not be started: {cause}; check the process's limits"),
    }
}

/// See [`ConnectError::is_outage`].
fn is_outage(tried: &[Tried]) -> bool {
    let count = |cause| tried.iter().filter(|tried| tried.cause == cause).count();
    // The remaining members can run the cluster if only a minority is outdated.
    let is_outdated = count(Cause::Outdated) > tried.len() / 2;
    !is_outdated && count(Cause::TlsMismatch) == 0 && count(Cause::DataLost) == 0
}

/// Why a member cannot be reached; see [`crate::check_connection`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionFault {
    /// The member accepts only TLS, and the client has no certificate.
    #[error("the server accepts only TLS, but this client has no certificate")]
    CertificateMissing,
    /// One side rejected the other's certificate, or the member does not speak TLS.
    #[error("{0}")]
    Tls(String),
    /// The member's version is too old for this client.
    #[error("{0}")]
    Outdated(String),
    /// The endpoint is invalid, or the member is down, unresponsive or refusing connections.
    #[error("{0}")]
    Other(String),
}

/// Why a session could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// An endpoint is not `HOST:PORT` or `unix:PATH`.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The list of endpoints is empty.
    #[error("no endpoint was given; specify the address of at least one server")]
    NoEndpoint,
    /// No server opened the session.
    #[error("{}", describe_search(*waited, tried))]
    NoPrimary {
        /// How long the client searched.
        waited: Duration,
        /// The last response from each server tried.
        tried: Vec<Tried>,
    },
    /// A server rejected the request itself.
    #[error("{0}")]
    Refused(Tried),
    /// The recovery group's name is invalid.
    #[error("invalid recovery group: {0}")]
    Group(NameError),
    /// The client's threads could not be started.
    #[error("{}", describe_thread_failure(.0))]
    Thread(#[from] io::Error),
    /// The client's thread exited before responding. This is a bug.
    #[error("the client's background thread exited; this is a bug, so report it with the log and create a new client")]
    ThreadEnded,
}

impl ConnectError {
    /// Returns whether the cause may be an outage, in which case a retry may succeed. This is false if a
    /// server rejected the request or a certificate, only one side speaks TLS, most servers are too old, or the
    /// cluster has lost data.
    pub fn is_outage(&self) -> bool {
        matches!(self, ConnectError::NoPrimary { tried, .. } if is_outage(tried))
    }
}

/// Why a lock was not acquired.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcquireError {
    /// The lock remained in use, or no primary responded. See [`AcquireError::is_unavailable`].
    #[error("the lock was not acquired within {}: {reason}", readable(*waited))]
    Timeout {
        /// How long the client waited.
        waited: Duration,
        /// The cause, as far as the client knows.
        reason: &'static str,
    },
    /// The server terminated the session and all its locks are lost, or the client was inherited through
    /// `fork()`. Reconnect to continue.
    #[error("the session and all its locks are lost; create a new client{}", fork::hint())]
    SessionLost,
    /// The client was closed or abandoned.
    #[error("the client is closed")]
    Closed,
    /// The name is not a valid lock name.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The lock set is empty or too large.
    #[error(transparent)]
    Set(#[from] LockSetError),
    /// A server or client limit was reached.
    #[error("limit reached: {0}")]
    Limit(String),
    /// The server's access rules do not allow this client to acquire the lock.
    #[error("{0}")]
    Denied(String),
}

/// The reason given in an [`AcquireError::Timeout`] if the server or a local user reported the lock in use.
pub(crate) const IN_USE: &str = "it is in use; retry later, or increase the timeout";

impl AcquireError {
    /// Returns whether this timeout was caused by an outage or an unanswered request, in which case the
    /// lock may be free. Any other timeout means that the lock was in use.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, AcquireError::Timeout { reason, .. } if *reason != IN_USE)
    }
}

/// Why a query failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// No primary responded in time.
    #[error(
        "no primary answered within {}{}",
        readable(*waited),
        last.as_ref().map(|last| format!("; last answer: {last}")).unwrap_or_default()
    )]
    NoPrimary {
        /// How long the client tried.
        waited: Duration,
        /// The last response or error.
        last: Option<String>,
    },
    /// The server rejected the query, or the member could not be queried.
    #[error("{0}")]
    Refused(String),
    /// The server's access rules do not allow this client to make the query.
    #[error("{0}")]
    Denied(String),
    /// The name is not a valid lock name.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The session is lost, or the client is closed or was inherited through `fork()`.
    #[error("the client is closed or has lost its session{}", fork::hint())]
    Closed,
}

/// Why a value was not published.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The value is too long.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// The lock is lost.
    #[error("the lock is no longer held{}", fork::hint())]
    NotHeld,
    /// A cluster limit was reached.
    #[error("limit reached: {0}")]
    Limit(String),
    /// The request failed. If the primary did not respond, it may still have published the value.
    #[error(transparent)]
    Query(#[from] QueryError),
}

/// Why a transfer failed to return a ticket. Error messages never include the ticket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The duration is out of range, or the lock is shared or belongs to a lock set or recovery group.
    #[error("{0}")]
    Invalid(&'static str),
    /// The lock was lost before the transfer.
    #[error("the lock was lost before its transfer{}", fork::hint())]
    NotHeld,
    /// The cluster does not allow transfers, for example because it has not enabled them.
    #[error("{0}")]
    Denied(String),
    /// A quota or cluster limit was reached.
    #[error("limit reached: {0}")]
    Limit(String),
    /// The client could not send the request in time.
    #[error(
        "the lock was not transferred, because the cluster was unreachable or the revoke hook did not succeed in time"
    )]
    Unsent,
    /// The request went unanswered. If the lock was parked, the same client can claim it back; another
    /// client's claim could arrive before the transfer does.
    #[error(
        "no primary responded, so the transfer may or may not have happened; claim the ticket in this error to get \
        the lock back"
    )]
    Unknown(Ticket),
}

/// Why a claim failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// The ticket is corrupt, or belongs to another cluster.
    #[error(transparent)]
    Ticket(#[from] TicketError),
    /// The lock is not parked under this ticket.
    #[error("the ticket was already used, has expired, or was cancelled by an operator")]
    Spent,
    /// The claim failed with an acquire error. If it hit a limit or was denied, the ticket stays valid.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
}

/// Why a session was not closed cleanly.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseError {
    /// The server had already terminated the session and all its locks are lost, or the client was
    /// inherited through `fork()`.
    #[error("the session was lost before it could be closed{}", fork::hint())]
    SessionLost,
    /// The revoke hook did not succeed for some locks, which the session still holds. Retry the close, or
    /// abandon the session.
    #[error("cannot close the client until the revoke hook succeeds for '{first}' ({count} pending); call close again")]
    Unflushed {
        /// The number of unflushed locks.
        count: usize,
        /// Name of one of them.
        first: String,
    },
    /// No primary confirmed the end of the session, so the locks remain held until the lease expires. If
    /// `close` returned this error, everything was flushed.
    #[error("the session may still be open ({0}); its locks will be freed when its lease expires")]
    Unconfirmed(QueryError),
}

/// Why a recovery hook failed. The server then asks another member of the recovery group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RecoveryError(pub String);

impl RecoveryError {
    /// Creates the error from any displayable error or message.
    pub fn new(reason: impl fmt::Display) -> Self {
        RecoveryError(reason.to_string())
    }
}

/// Why a revoke hook failed. The session keeps the lock and retries the hook after a delay.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FlushError(pub String);

impl FlushError {
    /// Creates the error from any displayable error or message.
    pub fn new(reason: impl fmt::Display) -> Self {
        FlushError(reason.to_string())
    }
}
