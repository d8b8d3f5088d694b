//! Errors of the journal's functions.

use lock_client::{AcquireError, CloseError, ConnectError, QueryError};
use object_store::path::Path;

/// Why a call failed. A commit that returns any error but [`Error::Uncertain`] has changed nothing.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The journal was closed, or its session is lost. All confirmed transactions are safe.
    #[error("the journal is closed or has lost its session: open it again")]
    Ended,
    /// The write of a log entry failed. The transaction has happened completely or not at all. The
    /// journal has ended. Open it again and read an object of the transaction.
    #[error("the transaction may or may not have happened, open the journal again to find out: {0}")]
    Uncertain(Box<Error>),
    /// The lease ended during the transaction, or an operator took one of its locks.
    #[error("the transaction has lost a lock and changed nothing: start it again")]
    LockLost,
    /// The transaction was asked for an object that it has not locked.
    #[error("the transaction has not locked {0:?}: name all objects when you start it")]
    NotLocked(String),
    /// The name of the journal or of an object is empty or too long.
    #[error("the name {name:?} must take 1 to 255 bytes in the storage, and takes {bytes}")]
    Name {
        /// The name that was refused.
        name: String,
        /// Its length in the storage. Each byte other than `a-z`, `0-9`, `-` and `_` takes three.
        bytes: usize,
    },
    /// The log entry of the transaction would have this many bytes.
    #[error("a transaction has at most {max} bytes, this one has {0}", max = crate::TRANSACTION_MAX_BYTES)]
    TooLarge(usize),
    /// The storage with this name ignores or refuses create-if-absent.
    #[error("{0} cannot create a file only if it is absent, so a paused client could damage the data")]
    Unsupported(String),
    /// The bucket with this name keeps deleted files. See [`Journal::open_versioned`](crate::Journal::open_versioned).
    #[error(
        "{0} keeps deleted files, which slows down or breaks its listings: use a bucket without versioning, or read about Journal::open_versioned"
    )]
    Versioned(String),
    /// A file has a wrong checksum or an unknown format.
    #[error("the file {0} is damaged or has an unknown format")]
    Damaged(Path),
    /// A request to the storage failed.
    #[error(transparent)]
    Storage(#[from] object_store::Error),
    /// No session was opened.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The lock service refused a lock or its name.
    #[error(transparent)]
    Lock(AcquireError),
    /// The lock service did not list the journal's clients.
    #[error("the clients of the journal could not be listed: {0}")]
    Query(#[from] QueryError),
    /// The session was not closed in order. All confirmed transactions are safe.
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
