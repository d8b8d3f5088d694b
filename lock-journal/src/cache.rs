//! A client's object cache, and its write ordering: log entry first, then objects, then the lock.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use lock_client::{FencingToken, LockClient, LockGuard, Mode};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::error::Error;
use crate::format::{Changes, Entry, Object, encode};
use crate::log::{Log, TRANSACTION_MAX_BYTES};
use crate::objects;
use crate::storage::in_parallel;

/// Log size, in entries and bytes, at which the client starts writing its objects in the background.
const LOG_FLUSH_THRESHOLD: (usize, usize) = (128, 16 << 20);
/// Log size, in entries and bytes, at which commits wait for those writes. This bounds the work of a replay.
const LOG_STALL_THRESHOLD: (usize, usize) = (1024, 64 << 20);
/// How long the request to end the session may delay returning an error.
const ABANDON_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Cache {
    pub(crate) client: LockClient,
    pub(crate) log: Log,
    /// Wakes the task that calls [`Cache::flush_if_long`].
    pub(crate) log_is_long: Notify,
    /// Locked during an append.
    tail: tokio::sync::Mutex<Tail>,
    state: Mutex<State>,
}

/// The end of the client's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tail {
    /// Number of the next entry.
    Open(u64),
    /// An append has started but not succeeded. Only a replay may free the exclusive locks (J2).
    Broken,
    Closed,
}

#[derive(Debug, Default)]
struct State {
    /// Cached objects, each with the grant under which it was read. The revoke hook evicts them, so their number is
    /// bounded by the lock client's cache.
    objects: HashMap<String, (FencingToken, Object)>,
    /// Versions that are only in the log.
    unwritten: Changes,
    /// Size in bytes of each entry that has not been trimmed.
    entry_bytes: BTreeMap<u64, usize>,
    /// Sum of `entry_bytes`.
    log_bytes: usize,
}

impl State {
    fn object(&self, name: &str, guard: &LockGuard) -> Option<&Object> {
        self.objects.get(name).filter(|(token, _)| *token == guard.token()).map(|(_, object)| object)
    }

    fn log_reaches(&self, (entries, bytes): (usize, usize)) -> bool {
        self.entry_bytes.len() >= entries || self.log_bytes >= bytes
    }
}

/// A locked object, with its state at the time it was locked.
#[derive(Debug)]
pub(crate) struct LockedObject {
    pub(crate) guard: LockGuard,
    pub(crate) object: Object,
}

/// Checks that a transaction has not lost any of its locks.
pub(crate) fn check_locks(locked: &BTreeMap<String, LockedObject>) -> Result<(), Error> {
    if locked.values().all(|locked| locked.guard.is_valid()) { Ok(()) } else { Err(Error::LockLost) }
}

impl Cache {
    pub(crate) fn new(client: LockClient, log: Log) -> Self {
        Cache { client, log, log_is_long: Notify::new(), tail: Tail::Open(1).into(), state: Mutex::default() }
    }

    /// Returns an object from the cache or from storage. The result can only be trusted if the guard is still valid
    /// afterwards (J7).
    pub(crate) async fn get(&self, name: &str, guard: &LockGuard) -> Result<Object, Error> {
        if let Some(object) = self.state.lock().object(name, guard) {
            return Ok(object.clone());
        }
        // An earlier grant may have left an unwritten version, if an operator forced its release.
        self.write_object(name).await?;
        let loaded = objects::load(&self.log.storage, name).await?;
        let mut state = self.state.lock();
        if guard.is_valid() && state.object(name, guard).is_none() {
            state.objects.insert(name.to_owned(), (guard.token(), loaded.clone()));
        }
        Ok(loaded)
    }

    /// Appends a transaction to the log, and then updates the cache (J1).
    pub(crate) async fn commit(&self, locked: &BTreeMap<String, LockedObject>, changes: Changes) -> Result<(), Error> {
        let mut tail = self.tail.lock().await;
        let Tail::Open(number) = *tail else { return Err(Error::Ended) };
        let entry = Entry { number, changes };
        let file = encode(&entry);
        if file.len() > TRANSACTION_MAX_BYTES {
            return Err(Error::TooLarge(file.len()));
        }
        if self.state.lock().log_reaches(LOG_STALL_THRESHOLD) {
            self.flush().await?;
        }
        // If a guard becomes invalid after this check, the revoke hook waits for the append.
        check_locks(locked)?;
        *tail = Tail::Broken;
        if let Err(error) = self.log.append(number, file.clone()).await {
            return Err(self.abandon(error).await);
        }
        let mut state = self.state.lock();
        for (name, object) in entry.changes {
            state.objects.insert(name.clone(), (locked[&name].guard.token(), object.clone()));
            state.unwritten.insert(name, object);
        }
        state.entry_bytes.insert(number, file.len());
        state.log_bytes += file.len();
        if state.log_reaches(LOG_FLUSH_THRESHOLD) {
            self.log_is_long.notify_one();
        }
        *tail = Tail::Open(number + 1);
        Ok(())
    }

    /// Prepares for an object's lock to be released or downgraded (J2).
    pub(crate) async fn before_revoke(&self, name: &str, from: Mode) -> Result<(), Error> {
        // The lock client does not wait for a commit whose guard has become invalid.
        if from == Mode::Exclusive && *self.tail.lock().await == Tail::Broken {
            return Err(Error::Ended);
        }
        self.write_object(name).await
    }

    pub(crate) fn evict(&self, name: &str) {
        self.state.lock().objects.remove(name);
    }

    async fn write_object(&self, name: &str) -> Result<(), Error> {
        let Some(object) = self.state.lock().unwritten.get(name).cloned() else { return Ok(()) };
        let written = object.version;
        objects::store(&self.log.storage, name, object).await?;
        let mut state = self.state.lock();
        if state.unwritten.get(name).is_some_and(|newest| newest.version == written) {
            state.unwritten.remove(name);
        }
        Ok(())
    }

    /// Writes the objects of all entries. Returns the first and last entry numbers covered.
    async fn write_objects(&self) -> Result<Option<(u64, u64)>, Error> {
        let (names, numbers) = {
            let state = self.state.lock();
            let first = state.entry_bytes.keys().next().copied();
            let last = state.entry_bytes.keys().next_back().copied();
            (state.unwritten.keys().cloned().collect::<Vec<_>>(), first.zip(last))
        };
        in_parallel(names.iter().map(|name| self.write_object(name)).collect()).await?;
        Ok(numbers)
    }

    /// Writes all objects, and trims the log to its newest entry (J5).
    pub(crate) async fn flush(&self) -> Result<(), Error> {
        let Some((first, last)) = self.write_objects().await? else { return Ok(()) };
        if !self.log.trim(first..last).await? {
            return Err(self.abandon(Error::Ended).await);
        }
        let mut state = self.state.lock();
        state.entry_bytes = state.entry_bytes.split_off(&last);
        state.log_bytes = state.entry_bytes.values().sum();
        Ok(())
    }

    pub(crate) async fn flush_if_long(&self) -> Result<(), Error> {
        if self.state.lock().log_reaches(LOG_FLUSH_THRESHOLD) { self.flush().await } else { Ok(()) }
    }

    /// Writes all objects, deletes the log, and ends the session.
    pub(crate) async fn close(&self) -> Result<(), Error> {
        {
            let mut tail = self.tail.lock().await;
            let Tail::Open(_) = *tail else { return Err(Error::Ended) };
            *tail = Tail::Closed;
        }
        let closed = async {
            if let Some((first, last)) = self.write_objects().await? {
                self.log.delete(first..=last).await?;
            }
            self.log.unregister().await?;
            Ok(self.client.close().await?)
        };
        let Err(error) = closed.await else { return Ok(()) };
        Err(self.abandon(error).await)
    }

    /// Ends the session as if the client had crashed, so that another client replays the log. Returns the cause.
    async fn abandon(&self, cause: Error) -> Error {
        // If there is no response, the session expires with its lease.
        drop(tokio::time::timeout(ABANDON_WAIT, self.client.abandon_now()).await);
        self.client.abandon();
        cause
    }
}
