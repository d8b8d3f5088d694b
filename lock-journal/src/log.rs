//! The files of one client's log.
//!
//! A log is named `SESSION-RANDOM`. Different clusters can use the same session ids, so the random part tells their
//! logs apart. The file `open/SESSION-RANDOM` registers the log until it is closed or replayed. The entries and the
//! seal are stored as `logs/SESSION-RANDOM/NUMBER`.

use std::ops::Range;

use bytes::Bytes;
use lock_client::SessionId;
use object_store::path::Path;

use crate::error::Error;
use crate::format::SEAL;
use crate::storage::{Storage, numbered_path};

/// Maximum size of a transaction's log entry, which contains the changed objects' names and values.
pub const TRANSACTION_MAX_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) storage: Storage,
    pub(crate) name: String,
    pub(crate) directory: Path,
}

impl Log {
    pub(crate) fn new(storage: &Storage, session: SessionId) -> Self {
        Log::named(storage, format!("{session}-{:016x}", rand::random::<u64>()))
    }

    fn named(storage: &Storage, name: String) -> Self {
        let directory = storage.path(["logs", &name]);
        Log { storage: storage.clone(), name, directory }
    }

    /// Returns the logs that are neither closed nor replayed.
    pub(crate) async fn registered(storage: &Storage) -> Result<Vec<Log>, Error> {
        let names = storage.list(&storage.path(["open"])).await?;
        Ok(names.into_iter().map(|name| Log::named(storage, name)).collect())
    }

    fn registration_path(&self) -> Path {
        self.storage.path(["open", &self.name])
    }

    pub(crate) async fn register(&self) -> Result<(), Error> {
        self.storage.create(&self.registration_path(), Bytes::new()).await.map(drop)
    }

    pub(crate) async fn unregister(&self) -> Result<(), Error> {
        self.storage.delete(vec![self.registration_path()]).await
    }

    /// The file that exists while a client replays the log (J5).
    pub(crate) fn closing_path(&self) -> Path {
        self.directory.clone().join("closing")
    }

    pub(crate) fn entry(&self, number: u64) -> Path {
        numbered_path(&self.directory, number)
    }

    /// Creates the owner's next entry. If this returns [`Error::Ended`], no replay has seen the entry or ever will.
    pub(crate) async fn append(&self, number: u64, entry: Bytes) -> Result<(), Error> {
        let uncertain = |error| Error::Uncertain(Box::new(error));
        let found = self.storage.create(&self.entry(number), entry.clone()).await.map_err(uncertain)?;
        if found == entry {
            return Ok(());
        }
        if found != SEAL {
            return Err(uncertain(Error::Damaged(self.entry(number))));
        }
        // If this seal is not the last file, a slow replay has put it in place of an entry that was already replayed.
        // That entry came from an earlier attempt by this call.
        let is_last = self.storage.file_numbers(&self.directory).await.map_err(uncertain)?.pop() == Some(number);
        Err(if is_last { Error::Ended } else { uncertain(Error::Ended) })
    }

    /// Deletes entries whose objects have been written. The entry `numbers.end` must already exist (J5). Returns false,
    /// and deletes nothing, if another client is sealing the log.
    pub(crate) async fn trim(&self, numbers: Range<u64>) -> Result<bool, Error> {
        if self.storage.read(&self.closing_path()).await?.is_some() {
            return Ok(false);
        }
        self.delete(numbers).await.map(|()| true)
    }

    pub(crate) async fn delete(&self, numbers: impl IntoIterator<Item = u64>) -> Result<(), Error> {
        self.storage.delete(numbers.into_iter().map(|number| self.entry(number)).collect()).await
    }
}
