//! Atomic updates to several objects.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::cache::{LockedObject, check_locks};
use crate::error::Error;
use crate::format::{Changes, Object};
use crate::journal::Journal;

/// A set of locked objects, with changes that [`Transaction::commit`] applies atomically. Dropping it
/// discards the changes and unlocks the objects. Accessing any other object returns
/// [`Error::NotLocked`].
#[derive(Debug)]
#[must_use = "a transaction changes nothing until it is committed"]
pub struct Transaction {
    locked: BTreeMap<String, LockedObject>,
    changes: Changes,
    journal: Journal,
}

impl Transaction {
    pub(crate) fn new(journal: Journal, locked: BTreeMap<String, LockedObject>) -> Self {
        Transaction { locked, changes: Changes::new(), journal }
    }

    /// Returns an object's value, including this transaction's changes, or `None` if it does not exist.
    pub fn get(&self, name: impl AsRef<str>) -> Result<Option<Bytes>, Error> {
        let name = name.as_ref();
        Ok(self.changes.get(name).unwrap_or(self.original(name)?).value.clone())
    }

    /// Creates an object or replaces its value.
    pub fn put(&mut self, name: impl AsRef<str>, value: impl Into<Bytes>) -> Result<(), Error> {
        self.change(name.as_ref(), Some(value.into()))
    }

    /// Deletes an object if it exists.
    pub fn delete(&mut self, name: impl AsRef<str>) -> Result<(), Error> {
        self.change(name.as_ref(), None)
    }

    fn change(&mut self, name: &str, value: Option<Bytes>) -> Result<(), Error> {
        let original = self.original(name)?;
        if value == original.value {
            self.changes.remove(name);
        } else {
            let version = original.version + 1;
            self.changes.insert(name.to_owned(), Object { version, value });
        }
        Ok(())
    }

    fn original(&self, name: &str) -> Result<&Object, Error> {
        self.locked.get(name).map(|locked| &locked.object).ok_or_else(|| Error::NotLocked(name.to_owned()))
    }

    /// Applies all changes in a single write to storage, and returns once they are durable. A client
    /// writes its commits one at a time. Dropping the future does not cancel a commit that has started.
    /// Any error other than [`Error::Uncertain`] means that nothing was changed.
    pub async fn commit(self) -> Result<(), Error> {
        let Transaction { locked, changes, journal } = self;
        if changes.is_empty() {
            return check_locks(&locked);
        }
        let runtime = journal.runtime.clone();
        let commit = runtime.spawn(async move { journal.cache.commit(&locked, changes).await });
        commit.await.unwrap_or_else(|_| Err(Error::Uncertain(Box::new(Error::Ended))))
    }
}
