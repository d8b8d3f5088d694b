//! The journal's error type.

use lock_client::{AcquireError, CloseError, ConnectError, QueryError};
use object_store::path::Path;

/// A journal error. If a commit fails with anything but [`Error::Uncertain`], nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The journal was closed, or its session is lost. All confirmed transactions are safe.
    #[error("the journal was closed or lost its session; reopen it to continue (committed transactions are safe)")]
    Ended,
    /// Writing a log entry failed, so the transaction was applied either completely or not at all. The journal is now
    /// closed. Reopen it and read one of the objects to find out which.
    #[error(
        "the transaction may or may not have been committed ({0}); reopen the journal and check whether the \
         transaction's objects have changed"
    )]
    Uncertain(Box<Error>),
    /// The lease expired during the transaction, or an operator forced the release of one of its locks.
    #[error("the transaction lost a lock before it committed, so nothing was changed; retry it")]
    LockLost,
    /// The transaction has not locked the requested object.
    #[error("object {0:?} is not part of this transaction; add it to the names that you pass to Journal::transaction")]
    NotLocked(String),
    /// The journal or object name is empty or too long.
    #[error("the name {} must be 1 to 255 bytes long after escaping, not {bytes} (each byte other than a-z, 0-9, '-' \
             and '_' is escaped as three bytes)", wire::input::quoted(.name))]
    Name {
        /// The rejected name.
        name: String,
        /// Its length in storage, where any byte other than `a-z`, `0-9`, `-` and `_` takes up three.
        bytes: usize,
    },
    /// The transaction's log entry is too large. Contains its size in bytes.
    #[error(
        "the transaction is too large ({0} bytes, but the limit is {max} MiB); split it into smaller ones",
        max = crate::TRANSACTION_MAX_BYTES >> 20
    )]
    TooLarge(usize),
    /// The named storage ignores or rejects create-if-absent.
    #[error(
        "{0} does not support create-if-absent, so a paused client could corrupt the journal; use storage that \
         supports conditional writes"
    )]
    Unsupported(String),
    /// The named bucket retains deleted files. See [`Journal::open_versioned`](crate::Journal::open_versioned).
    #[error(
        "{0} retains deleted files, which slows down or breaks listings; use a bucket without versioning, or see the \
         documentation of Journal::open_versioned"
    )]
    Versioned(String),
    /// A file has a bad checksum or an unknown format.
    #[error(
        "the file {0} is damaged or has an unknown format; restore it from a backup, or upgrade lock-journal if a \
         newer version wrote it"
    )]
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
    #[error("cannot list the journal's clients: {0}")]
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
