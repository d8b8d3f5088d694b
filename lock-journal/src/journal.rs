//! A journal client: opening, hooks and closing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use lock_client::{AcquireError, Builder, FlushError, LockGuard, LockName, Mode, RecoveryError, Revocation};
use object_store::ObjectStore;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::cache::{Cache, LockedObject};
use crate::error::Error;
use crate::format::escape;
use crate::log::Log;
use crate::probe::{Versioning, probe};
use crate::replay::{recover, replay};
use crate::storage::{Storage, in_parallel};
use crate::transaction::Transaction;

/// A journal client, with its own session, log and cache. Clones are cheap and share all three.
///
/// The journal must be opened in a Tokio runtime, which then performs its writes. While that runtime is
/// blocked, other clients have to wait for this client's locks.
///
/// Dropping the last clone closes the journal in the background. Exiting before that completes is
/// equivalent to a crash: changed objects stay locked until the lease expires.
#[derive(Clone, Debug)]
pub struct Journal {
    pub(crate) cache: Arc<Cache>,
    pub(crate) runtime: Handle,
    /// Prefix of the objects' lock names.
    prefix: Arc<str>,
    /// Dropping this tells the background task to close the journal.
    _in_use: Arc<oneshot::Sender<()>>,
}

impl Journal {
    /// Opens or creates the named journal, and replays any logs left by dead clients.
    ///
    /// The name is used as the journal's directory in storage, and as the prefix for its locks and
    /// recovery group. `locks` configures the session; any recovery group set on it is replaced.
    pub async fn open(locks: Builder, store: Arc<dyn ObjectStore>, name: &str) -> Result<Journal, Error> {
        Journal::start(locks, store, name, Versioning::Reject).await
    }

    /// Like [`Journal::open`], but accepts a versioned bucket.
    ///
    /// Every write leaves a delete marker in such a bucket. Use this only if a lifecycle rule removes old
    /// versions and their markers, and the server's listings are complete however many markers there are.
    /// SeaweedFS 4.18 returns incomplete listings, which makes objects appear to be missing.
    pub async fn open_versioned(locks: Builder, store: Arc<dyn ObjectStore>, name: &str) -> Result<Journal, Error> {
        Journal::start(locks, store, name, Versioning::Accept).await
    }

    async fn start(
        locks: Builder,
        store: Arc<dyn ObjectStore>,
        name: &str,
        versioning: Versioning,
    ) -> Result<Journal, Error> {
        let runtime = Handle::current();
        let mut storage = Storage::new(store, name)?;
        probe(&storage, versioning).await?;
        let name = format!("{name}/{:08x}", storage.id().await?);
        // The hooks run their work on this one runtime, because it owns the connections to the bucket.
        let of_hook = storage.clone();
        let on = runtime.clone();
        let locks = locks.recovery_group(&name, move |dead| {
            let recovery = on.spawn(recover(of_hook.clone(), dead.session));
            async { recovery.await.map_err(RecoveryError::new)?.map_err(RecoveryError::new) }
        });
        let client = locks.connect().await?;
        let log = Log::new(&storage, client.session());
        let cache = Arc::new(Cache::new(client, log));
        let prefix: Arc<str> = format!("{name}/objects/").into();
        let weak = Arc::downgrade(&cache);
        let of_hook = Arc::clone(&prefix);
        let on = runtime.clone();
        cache.client.on_revoke(move |revocation| revoke(weak.clone(), Arc::clone(&of_hook), on.clone(), revocation));

        let presence = match join(&cache, &format!("{name}/logs/")).await {
            Ok(presence) => presence,
            Err(error) => {
                // If the log stayed registered it would be sealed, and seals are never deleted.
                drop(cache.close().await);
                return Err(error);
            }
        };
        let (in_use, dropped) = oneshot::channel();
        drop(runtime.spawn(maintain(Arc::clone(&cache), presence, dropped)));
        Ok(Journal { cache, runtime, prefix, _in_use: Arc::new(in_use) })
    }

    /// Locks these objects exclusively and reads them. They need not exist.
    ///
    /// The call waits indefinitely for the locks, and dropping the future is safe. Locks are acquired in
    /// name order, so transactions cannot deadlock. However, a task with an open transaction must not
    /// start another or call [`Journal::read`].
    pub async fn transaction(&self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Transaction, Error> {
        let names = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
        Ok(Transaction::new(self.clone(), self.lock(&names, Mode::Exclusive).await?))
    }

    /// Returns an object's value, or `None` if it does not exist. Reading a cached object sends no
    /// request. Many clients can cache an object as long as none changes it.
    pub async fn read(&self, name: impl AsRef<str>) -> Result<Option<Bytes>, Error> {
        Ok(self.read_all([name]).await?.pop().flatten())
    }

    /// Like [`Journal::read`], but returns a consistent snapshot of several objects, in the order of
    /// `names`.
    pub async fn read_all(
        &self,
        names: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let names: Vec<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
        let locked = self.lock(&names.iter().cloned().collect(), Mode::Shared).await?;
        Ok(names.iter().map(|name| locked[name].object.value.clone()).collect())
    }

    /// Acquires the locks one by one, because a lock set would first release the cached locks and evict their objects.
    async fn lock(&self, names: &BTreeSet<String>, mode: Mode) -> Result<BTreeMap<String, LockedObject>, Error> {
        let lock_name = |name: &String| {
            escape(name)?;
            Ok(LockName::new(format!("{}{name}", self.prefix)).map_err(AcquireError::from)?)
        };
        let locks = names.iter().map(lock_name).collect::<Result<Vec<_>, Error>>()?;
        // We only loop if a lock was lost, and the next iteration waits until the lease is renewed.
        loop {
            let mut guards = Vec::new();
            for lock in &locks {
                guards.push(self.cache.client.acquire(lock.as_str(), mode).await?);
            }
            let reads = names.iter().zip(&guards).map(|(name, guard)| self.cache.get(name, guard)).collect();
            let objects = in_parallel(reads).await;
            if guards.iter().all(LockGuard::is_valid) {
                let locked = guards.into_iter().zip(objects?).map(|(guard, object)| LockedObject { guard, object });
                return Ok(names.iter().cloned().zip(locked).collect());
            }
        }
    }

    /// Writes all changed objects and trims the log. The objects stay cached. Commits are durable even
    /// without this call.
    pub async fn flush(&self) -> Result<(), Error> {
        self.cache.flush().await
    }

    /// Writes all changed objects, releases the locks and deletes the log. All clones are closed even if
    /// this fails, in which case another client replays the log.
    pub async fn close(&self) -> Result<(), Error> {
        let cache = Arc::clone(&self.cache);
        self.runtime.spawn(async move { cache.close().await }).await.unwrap_or(Err(Error::Ended))
    }
}

/// Registers the client's log, and replays any unknown logs (J6). Returns the guard for the presence lock, which shows
/// other clients that the log has an owner. It is a shared lock, so it is freed when the session ends.
async fn join(cache: &Cache, prefix: &str) -> Result<LockGuard, Error> {
    let presence = cache.client.acquire(format!("{prefix}{}", cache.log.name), Mode::Shared).await?;
    cache.log.register().await?;
    // Listing first ensures that the owner of each listed log acquired its lock before the query.
    let logs = Log::registered(&cache.log.storage).await?;
    let locks = cache.client.locks(prefix).await?;
    let known: BTreeSet<&str> = locks.iter().filter_map(|lock| lock.name.as_str().strip_prefix(prefix)).collect();
    for log in logs.iter().filter(|log| !known.contains(log.name.as_str())) {
        replay(log).await?;
    }
    Ok(presence)
}

/// The revoke hook.
async fn revoke(cache: Weak<Cache>, prefix: Arc<str>, runtime: Handle, lock: Revocation) -> Result<(), FlushError> {
    let Some(name) = lock.name.as_str().strip_prefix(&*prefix) else { return Ok(()) };
    let cache = cache.upgrade().ok_or_else(|| FlushError::new(Error::Ended))?;
    let of_task = Arc::clone(&cache);
    let object = name.to_owned();
    let from = lock.from;
    let written = runtime.spawn(async move { of_task.before_revoke(&object, from).await });
    written.await.map_err(FlushError::new)?.map_err(FlushError::new)?;
    if lock.to.is_none() {
        cache.evict(name);
    }
    Ok(())
}

/// The background task: keeps the log short and the presence lock in use, and closes a dropped journal.
async fn maintain(cache: Arc<Cache>, mut presence: LockGuard, mut dropped: oneshot::Receiver<()>) {
    loop {
        tokio::select! {
            _ = &mut dropped => break,
            () = cache.log_is_long.notified() => {
                if let Err(error) = cache.flush_if_long().await {
                    tracing::warn!(%error, "cannot trim the journal's log; the next commit will try again");
                }
            }
            () = presence.lost() => {
                let name = presence.name().clone();
                drop(presence);
                let Ok(guard) = cache.client.acquire(name.as_str(), Mode::Shared).await else { return };
                presence = guard;
            }
        }
    }
    match cache.close().await {
        Ok(()) | Err(Error::Ended) => {}
        Err(error) => {
            tracing::warn!(
                %error,
                "the journal was dropped and could not be closed cleanly; committed transactions are safe, and \
                 another client will finish the cleanup"
            )
        }
    }
}
