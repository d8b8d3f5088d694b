//! One error type for all calls, with a kind for each exception class of a library.

use std::fmt;

use lock_client::{AcquireError, CloseError, ConnectError, LockName, OnceError, PublishError, QueryError};

/// What the caller can do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// An argument or a variable is wrong.
    Invalid,
    /// The lock was not acquired within the timeout.
    Timeout,
    /// No primary answered.
    Unavailable,
    /// The access rules do not allow the call.
    Denied,
    /// A limit of the cluster or the client is reached.
    Limit,
    /// The lock is lost.
    Lost,
    /// The client is closed.
    Closed,
    /// Any other failure.
    Other,
}

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// Selects the exception class.
    pub kind: ErrorKind,
    /// Names the cause.
    pub message: String,
}

impl Error {
    /// Takes the text of any error or message.
    pub fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Error { kind, message: message.to_string() }
    }

    /// An argument or a variable is wrong.
    pub fn invalid(message: impl fmt::Display) -> Self {
        Error::new(ErrorKind::Invalid, message)
    }

    /// Begins the message with the name of a lock, semaphore or job.
    pub(crate) fn about(self, name: &LockName) -> Self {
        Error::new(self.kind, format!("'{name}': {self}"))
    }

    pub(crate) fn closed() -> Self {
        AcquireError::Closed.into()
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
        Error::new(kind, error)
    }
}

impl From<AcquireError> for Error {
    fn from(error: AcquireError) -> Self {
        let kind = match error {
            AcquireError::Timeout { .. } => ErrorKind::Timeout,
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
        Error::new(kind, error)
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
