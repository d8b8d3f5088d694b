//! One error type for all calls.

use std::fmt;
use std::time::Duration;

use lock_client::{
    AcquireError, Cause, ClaimError, CloseError, ClusterIdentity, ConnectError, Holder, LockName, OnceError,
    PERIOD_MAX, PeriodError, PublishError, QueryError, RefusalClass, Ticket, TransferError, out_of_range,
};
use wire::readable;

const OUTAGE_REMEDY: &str = "; set outage_grace to wait out outages";
const MAX_HOLD_REMEDY: &str = "; increase max_hold if the work needs longer";
const CONNECT_REMEDY: &str = "check that the cluster is running, and that the endpoints (LOCK_ENDPOINTS) are correct";
/// Phrases that identify a cause with its own remedy, which [`CONNECT_REMEDY`] would contradict or repeat.
const OWN_REMEDIES: [&str; 6] =
    ["'lockctl init'", "'lockctl usage'", "(forward-listen)", "certificate", "; check ", "please report"];

/// The category of an error, for deciding how to handle it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// An argument or environment variable is invalid.
    Invalid,
    /// The lock was not acquired within the timeout. [`Error::is_in_use`] and [`Error::is_unavailable`] say why.
    Timeout,
    /// No primary responded.
    Unavailable,
    /// The access rules deny the call.
    Denied,
    /// A cluster or client limit was reached.
    Limit,
    /// The lock is lost.
    Lost,
    /// The client is closed.
    Closed,
    /// Any other failure.
    Other,
}

/// Why a lock or permit is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// The application released it.
    Released,
    /// Its maximum hold time has elapsed.
    MaxHold,
    /// It was inherited from the parent process through `fork()`.
    Forked,
    /// The application closed the client.
    Closed,
    /// The cluster terminated the session.
    SessionLost,
    /// The lease expired before a primary renewed it. With a grace period, either the guard is suspended, the grace
    /// period is over, or the application saw the guard invalid and has not confirmed it.
    LeaseEnded,
    /// An operator forced its release.
    Forced,
    /// The application started transferring it.
    Transferred,
}

impl Loss {
    /// Returns the name in snake case.
    pub fn as_str(self) -> &'static str {
        self.code_and_description().0
    }

    fn code_and_description(self) -> (&'static str, &'static str) {
        match self {
            Loss::Released => ("released", "it was released"),
            Loss::MaxHold => ("max_hold", "its maximum hold time has expired"),
            Loss::Forked => ("forked", "it belongs to the parent process, and locks are not inherited across a fork"),
            Loss::Closed => ("closed", "the client is closed"),
            Loss::SessionLost => ("session_lost", "its session expired or was terminated"),
            Loss::LeaseEnded => ("lease_ended", "its lease expired before it could be renewed"),
            Loss::Forced => ("forced", "an operator released it by force"),
            Loss::Transferred => ("transferred", "it was handed over with a transfer ticket"),
        }
    }
}

impl From<lock_client::Loss> for Loss {
    fn from(loss: lock_client::Loss) -> Self {
        match loss {
            lock_client::Loss::LeaseEnded => Loss::LeaseEnded,
            lock_client::Loss::Closed => Loss::Closed,
            lock_client::Loss::Forced => Loss::Forced,
            lock_client::Loss::Inherited => Loss::Forked,
            _ => Loss::SessionLost,
        }
    }
}

/// The error returned by a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    message: String,
    name: Option<LockName>,
    /// Whether an error of another kind also counts as [`ErrorKind::Unavailable`].
    is_outage: bool,
    loss: Option<Loss>,
    is_spent: bool,
    /// Whether a search for a primary failed for a transient reason.
    pub(super) may_pass: bool,
    /// Whether the search found that the cluster has lost data (C4).
    pub(super) is_data_lost: bool,
    /// Its `Debug` hides the secret.
    ticket: Option<Box<Ticket>>,
    holder: Option<Box<Holder>>,
}

impl Error {
    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the message that `Display` prints.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the name of the lock, semaphore or job, or the first name in a lock set.
    pub fn name(&self) -> Option<&str> {
        self.name.as_ref().map(LockName::as_str)
    }

    /// Returns whether the call timed out waiting for the lock, whatever the cause.
    pub fn is_timeout(&self) -> bool {
        self.kind == ErrorKind::Timeout
    }

    /// Returns whether a request went unanswered. A timeout during an outage matches both this and `is_timeout`. This
    /// is also true if a [limit](ErrorKind::Limit) kept the primary busy until the timeout.
    pub fn is_unavailable(&self) -> bool {
        self.kind == ErrorKind::Unavailable || self.is_outage
    }

    pub(super) fn is_session_ended(&self) -> bool {
        matches!(self.kind, ErrorKind::Lost | ErrorKind::Closed)
    }

    /// Returns whether the call timed out because a server or local holder reported the lock in use.
    pub fn is_in_use(&self) -> bool {
        self.is_timeout() && !self.is_outage
    }

    /// Returns another client that held the lock or a permit just after a timeout, if the caller may list it. A
    /// try-acquire never reports one.
    pub fn holder(&self) -> Option<&Holder> {
        self.holder.as_deref()
    }

    /// Returns why the lock is invalid, for an [`ErrorKind::Lost`] error.
    pub fn loss(&self) -> Option<Loss> {
        self.loss
    }

    /// Returns whether a claim failed because its ticket was used, expired, or was cancelled by an operator.
    pub fn is_spent(&self) -> bool {
        self.is_spent
    }

    /// Returns the ticket of an unanswered transfer. If the lock was parked, the same client can claim it back.
    pub fn ticket(&self) -> Option<String> {
        self.ticket.as_ref().map(ToString::to_string)
    }

    /// Creates an error from the text of any error or message.
    #[doc(hidden)]
    pub fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Error {
            kind,
            message: message.to_string(),
            name: None,
            is_outage: false,
            loss: None,
            is_spent: false,
            may_pass: false,
            is_data_lost: false,
            ticket: None,
            holder: None,
        }
    }

    /// An argument or environment variable is invalid.
    #[doc(hidden)]
    pub fn invalid(message: impl fmt::Display) -> Self {
        Error::new(ErrorKind::Invalid, message)
    }

    /// The `length` and `offset` given for a job's period are invalid.
    #[doc(hidden)]
    pub fn invalid_period(error: PeriodError, length: Duration, offset: Duration) -> Self {
        Error::invalid(match error {
            PeriodError::Length => out_of_range("the period", length, Duration::from_millis(1), PERIOD_MAX),
            PeriodError::Offset => format!("{error} ({}), not {}", readable(length), readable(offset)),
            _ => error.to_string(),
        })
    }

    /// A revoke hook called its own client, so the call could end up waiting for that hook.
    #[doc(hidden)]
    pub fn in_hook() -> Self {
        Error::invalid(
            "a revoke hook must not acquire locks with its own client or close it, because that can deadlock",
        )
    }

    pub(crate) fn timeout(waited: Duration, reason: &'static str, is_outage: bool) -> Self {
        Error { is_outage, ..Error::new(ErrorKind::Timeout, AcquireError::Timeout { waited, reason }) }
    }

    /// The error for an acquisition without an outage grace period, or for a loss that was not caused by the lease.
    pub(crate) fn lost(name: &LockName, is_permit: bool, loss: Loss) -> Self {
        let remedy = match loss {
            Loss::LeaseEnded => OUTAGE_REMEDY,
            Loss::MaxHold => MAX_HOLD_REMEDY,
            _ => "",
        };
        Error::invalid_acquisition(
            name,
            is_permit,
            loss,
            format_args!("is lost: {}{remedy}", loss.code_and_description().1),
        )
    }

    /// The error for an acquisition that has lasted longer than `max_hold`.
    pub(super) fn held_too_long(name: &LockName, is_permit: bool, max_hold: Duration) -> Self {
        let state = format!("is lost: its maximum hold time of {} has expired{MAX_HOLD_REMEDY}", readable(max_hold));
        Error::invalid_acquisition(name, is_permit, Loss::MaxHold, state)
    }

    /// Adds advice on what to check when the client cannot open a session, unless a cause in the message has its own
    /// remedy.
    pub(super) fn with_connect_remedy(self) -> Self {
        let has_remedy = OWN_REMEDIES.iter().any(|words| self.message.contains(words));
        if has_remedy { self } else { self.followed_by(CONNECT_REMEDY) }
    }

    /// Appends a clause to the message.
    pub(super) fn followed_by(self, clause: impl fmt::Display) -> Self {
        Error { message: format!("{self}; {clause}"), ..self }
    }

    pub(super) fn held_by(self, holder: Holder) -> Self {
        Error { holder: Some(Box::new(holder)), ..self }
    }

    /// Adds the last rejection that the client received, if any, to the error for an acquisition whose lease has
    /// expired.
    pub(crate) fn with_last_rejection(self, cluster: Option<&ClusterIdentity>) -> Self {
        if self.loss == Some(Loss::LeaseEnded)
            && let Some(refusal) = cluster.and_then(ClusterIdentity::last_refusal)
        {
            return self.followed_by(refusal);
        }
        self
    }

    /// `state` is the part of the message that follows the name.
    pub(super) fn invalid_acquisition(name: &LockName, is_permit: bool, loss: Loss, state: impl fmt::Display) -> Self {
        let message = format!("the {} '{name}' {state}", if is_permit { "permit for" } else { "lock" });
        Error { name: Some(name.clone()), loss: Some(loss), ..Error::new(ErrorKind::Lost, message) }
    }

    /// A call inside a fenced transaction would have to wait for the end of an outage.
    #[doc(hidden)]
    pub fn in_transaction(name: &LockName) -> Self {
        let message = "the lock is suspended by an outage, and waiting for it inside a fenced transaction would \
            block the next holder; call confirm() before or after the transaction instead";
        Error::new(ErrorKind::Unavailable, message).with_name_prefix(name)
    }

    pub(crate) fn closed() -> Self {
        AcquireError::Closed.into()
    }

    /// Prefixes the message with the name of a lock, semaphore or job.
    pub(crate) fn with_name_prefix(self, name: &LockName) -> Self {
        self.with_set_prefix(name, 0)
    }

    /// Prefixes the message with the first name in a lock set and the number of other names.
    pub(crate) fn with_set_prefix(self, first: &LockName, others: usize) -> Self {
        let others = if others == 0 { String::new() } else { format!(" and {others} more") };
        Error { message: format!("'{first}'{others}: {self}"), name: Some(first.clone()), ..self }
    }

    /// Changes the kind if the cause is a limit. Members report most limits only in the text of a generic rejection.
    fn into_limit_if(self, is_limit: bool) -> Self {
        if !is_limit {
            return self;
        }
        Error { kind: ErrorKind::Limit, is_outage: self.is_unavailable(), ..self }
    }

    pub(crate) fn with_message(self, message: impl fmt::Display) -> Self {
        Error { message: message.to_string(), ..self }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

impl From<ConnectError> for Error {
    fn from(error: ConnectError) -> Self {
        let kind = match error {
            ConnectError::Endpoint(_) | ConnectError::NoEndpoint | ConnectError::Group(_) => ErrorKind::Invalid,
            ConnectError::NoPrimary { .. } => ErrorKind::Unavailable,
            ConnectError::Refused(_) => ErrorKind::Denied,
            ConnectError::Thread(_) | ConnectError::ThreadEnded => ErrorKind::Other,
        };
        let is_limit = match &error {
            ConnectError::NoPrimary { tried, .. } => {
                tried.iter().any(|it| RefusalClass::of(&it.answer) == RefusalClass::Limit)
            }
            ConnectError::Refused(tried) => RefusalClass::of(&tried.answer) == RefusalClass::Limit,
            _ => false,
        };
        let is_data_lost = matches!(&error, ConnectError::NoPrimary { tried, .. } if tried.iter().any(|it| it.cause == Cause::DataLost));
        let is_outage = error.is_outage();
        let error = Error::new(kind, error).into_limit_if(is_limit);
        let error = Error { may_pass: is_outage && error.kind == ErrorKind::Unavailable, is_data_lost, ..error };
        if error.may_pass { error.with_connect_remedy() } else { error }
    }
}

impl From<AcquireError> for Error {
    fn from(error: AcquireError) -> Self {
        let kind = match error {
            AcquireError::Timeout { waited, reason } => return Error::timeout(waited, reason, error.is_unavailable()),
            AcquireError::SessionLost => ErrorKind::Lost,
            AcquireError::Closed => ErrorKind::Closed,
            AcquireError::Name(_) | AcquireError::Set(_) => ErrorKind::Invalid,
            AcquireError::Limit(_) => ErrorKind::Limit,
            AcquireError::Denied(_) => ErrorKind::Denied,
        };
        Error::new(kind, error)
    }
}

impl From<QueryError> for Error {
    fn from(error: QueryError) -> Self {
        let kind = match error {
            QueryError::NoPrimary { .. } => ErrorKind::Unavailable,
            QueryError::Refused(_) => ErrorKind::Other,
            QueryError::Denied(_) => ErrorKind::Denied,
            QueryError::Name(_) => ErrorKind::Invalid,
            QueryError::Closed => ErrorKind::Closed,
        };
        let is_limit = match &error {
            QueryError::NoPrimary { last: Some(answer), .. } | QueryError::Refused(answer) => {
                RefusalClass::of(answer) == RefusalClass::Limit
            }
            _ => false,
        };
        Error::new(kind, error).into_limit_if(is_limit)
    }
}

impl From<PublishError> for Error {
    fn from(error: PublishError) -> Self {
        let kind = match error {
            PublishError::Value(_) => ErrorKind::Invalid,
            PublishError::NotHeld | PublishError::Query(QueryError::Closed) => ErrorKind::Lost,
            PublishError::Limit(_) => ErrorKind::Limit,
            PublishError::Query(error) => return error.into(),
            _ => ErrorKind::Other,
        };
        Error::new(kind, error)
    }
}

impl From<TransferError> for Error {
    fn from(error: TransferError) -> Self {
        let (kind, ticket) = match &error {
            TransferError::Invalid(_) => (ErrorKind::Invalid, None),
            TransferError::NotHeld => (ErrorKind::Lost, None),
            TransferError::Denied(_) => (ErrorKind::Denied, None),
            TransferError::Limit(_) => (ErrorKind::Limit, None),
            TransferError::Unsent => (ErrorKind::Unavailable, None),
            TransferError::Unknown(ticket) => (ErrorKind::Unavailable, Some(Box::new(ticket.clone()))),
            _ => (ErrorKind::Other, None),
        };
        Error { ticket, ..Error::new(kind, error) }
    }
}

impl From<ClaimError> for Error {
    fn from(error: ClaimError) -> Self {
        match error {
            ClaimError::Ticket(error) => Error::invalid(error),
            ClaimError::Acquire(error) => error.into(),
            error => Error { is_spent: error == ClaimError::Spent, ..Error::new(ErrorKind::Other, error) },
        }
    }
}

impl From<OnceError> for Error {
    fn from(error: OnceError) -> Self {
        let kind = match error {
            OnceError::NotHeld | OnceError::Query(QueryError::Closed) => ErrorKind::Lost,
            OnceError::Limit(_) => ErrorKind::Limit,
            OnceError::Acquire(error) => return error.into(),
            OnceError::Query(error) => return error.into(),
            _ => ErrorKind::Other,
        };
        Error::new(kind, error)
    }
}

impl From<CloseError> for Error {
    fn from(error: CloseError) -> Self {
        let kind = match error {
            CloseError::SessionLost => ErrorKind::Lost,
            CloseError::Unflushed { .. } => ErrorKind::Other,
            CloseError::Unconfirmed(_) => ErrorKind::Unavailable,
        };
        Error::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use lock_client::{Refusal, Tried};

    use super::*;

    #[test]
    fn each_rejection_has_its_specified_class() {
        let lines = include_str!("../../../../spec/errors.txt").lines();
        let examples: Vec<&str> = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        assert!(!examples.is_empty());
        for line in examples {
            let [class, variant, text] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
            let tried = |answer| Tried::new("localhost:1".parse().expect("an address"), answer);
            let refused = || ConnectError::Refused(tried(text.into()));
            let repeated = |refusal: Refusal| {
                let waited = Duration::ZERO;
                let answer = refusal.to_string();
                let open = ConnectError::NoPrimary { waited, tried: vec![tried(answer.clone())] };
                (open, QueryError::NoPrimary { waited, last: Some(answer) })
            };
            let ((open, query), kinds) = match variant {
                "Invalid" => ((refused(), QueryError::Refused(text.into())), [ErrorKind::Denied, ErrorKind::Other]),
                "Denied" => ((refused(), QueryError::Denied(text.into())), [ErrorKind::Denied; 2]),
                "Busy" => (repeated(Refusal::Busy(text.into())), [ErrorKind::Unavailable; 2]),
                "NotPrimary" => {
                    (repeated(Refusal::NotPrimary { hint: Some(text.into()) }), [ErrorKind::Unavailable; 2])
                }
                _ => panic!("{line}"),
            };
            let kinds = if class == "limit" { [ErrorKind::Limit; 2] } else { kinds };
            let open = Error::from(open);
            let query = Error::from(query);
            assert_eq!([open.kind, query.kind], kinds, "{line}");
            assert_eq!(open.may_pass, open.kind == ErrorKind::Unavailable, "{line}");
        }
    }
}
