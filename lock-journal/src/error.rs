//! Errors of the journal's functions.

use lock_client::{AcquireError, CloseError, ConnectError, QueryError};
use object_store::path::Path;

/// A journal error. If a commit fails with anything but [`Error::Uncertain`], nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The journal was closed, or its session is lost. All confirmed transactions are safe.
    #[error("the journal is closed or has lost its session: open it again")]
    Ended,
    /// Writing a log entry failed, so the transaction was applied either completely or not at all. The journal is now
    /// closed. Reopen it and read one of the objects to find out which.
    #[error("the transaction may or may not have happened, open the journal again to find out: {0}")]
    Uncertain(Box<Error>),
    /// The lease expired during the transaction, or an operator forced the release of one of its locks.
    #[error("the transaction has lost a lock and changed nothing: start it again")]
    LockLost,
    /// The transaction has not locked the requested object.
    #[error("the transaction has not locked {0:?}: name all objects when you start it")]
    NotLocked(String),
    /// The journal or object name is empty or too long.
    #[error("the name {name:?} must take 1 to 255 bytes in the storage, and takes {bytes}")]
    Name {
        /// The rejected name.
        name: String,
        /// Its length in storage, where any byte other than `a-z`, `0-9`, `-` and `_` takes up three.
        bytes: usize,
    },
    /// The transaction's log entry is too large. Contains its size in bytes.
    #[error("a transaction has at most {max} bytes, this one has {0}", max = crate::TRANSACTION_MAX_BYTES)]
    TooLarge(usize),
    /// The named storage ignores or rejects create-if-absent.
    #[error("{0} cannot create a file only if it is absent, so a paused client could damage the data")]
    Unsupported(String),
    /// The named bucket retains deleted files. See [`Journal::open_versioned`](crate::Journal::open_versioned).
    #[error(
        "{0} keeps deleted files, which slows down or breaks its listings: use a bucket without versioning, or read about Journal::open_versioned"
    )]
    Versioned(String),
    /// A file has a bad checksum or an unknown format.
    #[error("the file {0} is damaged or has an unknown format")]
    Damaged(Path),
    /// A storage request failed.
    #[error(transparent)]
    Storage(#[from] object_store::Error),
    /// A session could not be opened.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The lock service rejected a lock request or its name.
    #[error(transparent)]
    Lock(AcquireError),
    /// The lock service failed to list the journal's clients.
    #[error("the clients of the journal could not be listed: {0}")]
    Query(#[from] QueryError),
    /// The session was not closed cleanly. All confirmed transactions are safe.
    #[error(transparent)]
    Close(#[from] CloseError),
}

impl From<AcquireError> for Error {
    fn from(error: AcquireError) -> Self {
        match error {
            AcquireError::SessionLost | AcquireError::Closed => Error::Ended,
            error => Error::Lock(error),
        }
    }
}
