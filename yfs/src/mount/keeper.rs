//! Keeps a mount alive over several sessions.
//!
//! A session ends if the mount was cut off from the lock service for longer than its lease, or if
//! the store refused one of its changes. The mount then drops its caches, reports the files with
//! lost changes, and opens a new session.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_client::{ConnectError, LockClient, LockGuard, Mode, RecoveryError, Tls};
use rustix::io::Errno;
use tokio::sync::{Notify, watch};
use wire::{Endpoint, Expected, Hello, Role};

use super::handles::Handles;
use super::held::INTERRUPTED;
use super::kernel_cache::KernelCache;
use super::session::Session;
use crate::client::copies::Copies;
use crate::client::primary::{StoreClient, StoreError};
use crate::model::change::{Command, Done, Join, Place};
use crate::model::inode::{Ino, Time};
use crate::model::limits::OPERATION_TIMEOUT;

/// Longest wait for a lock server's first answer.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a failed attempt to open a session.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Interval in which the mount asks the store's members for their state.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Pause before an interrupted operation runs again.
const REPEAT_PAUSE: Duration = Duration::from_millis(10);

/// Settings of a mount.
#[derive(Clone, Debug)]
pub(crate) struct MountSettings {
    /// Addresses of the lock servers.
    pub(crate) locks: Vec<Endpoint>,
    /// Addresses of the store's members.
    pub(crate) store: Vec<Endpoint>,
    /// Certificates for the lock servers.
    pub(crate) locks_tls: Option<Tls>,
    /// Certificates for the store.
    pub(crate) store_tls: Option<Tls>,
    pub(crate) lease: Duration,
    pub(crate) place: Place,
}

/// Why no session was opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("no store was given")]
    NoStore,
    #[error("the store: {0}")]
    Store(#[from] StoreError),
    #[error("the lock servers: {0}")]
    Locks(#[from] ConnectError),
    #[error("{0}")]
    NoMember(String),
    #[error("the store has {0} members; name all of them in --store")]
    FewMembers(u64),
    #[error("the lock servers: none of them answered; the last said: {0}")]
    NoLocks(String),
}

/// The last session.
#[derive(Clone, Debug, Default)]
struct Current {
    session: Option<Arc<Session>>,
    /// The session has not ended.
    is_usable: bool,
}

impl Current {
    fn usable(&self) -> Option<&Arc<Session>> {
        self.session.as_ref().filter(|_| self.is_usable)
    }
}

/// A mount.
#[derive(Debug)]
pub(crate) struct Mount {
    settings: MountSettings,
    store: Arc<StoreClient>,
    copies: Arc<Copies>,
    pub(crate) kernel: Arc<KernelCache>,
    current: watch::Sender<Current>,
    pub(crate) handles: Arc<Handles>,
}

impl Mount {
    /// Opens the first session.
    pub(crate) async fn start(settings: MountSettings) -> Result<Arc<Self>, OpenError> {
        let store = StoreClient::new(settings.store.clone(), settings.store_tls.clone()).ok_or(OpenError::NoStore)?;
        let copies = Arc::new(Copies::new(&settings.store, settings.store_tls.clone()));
        let found = copies.refresh().await.map_err(OpenError::NoMember)?;
        let members = found.iter().map(|status| status.members).max().unwrap_or_default();
        if members > copies.len() as u64 {
            return Err(OpenError::FewMembers(members));
        }
        let (kernel, current, handles) = (Arc::default(), watch::Sender::default(), Arc::default());
        let mount = Arc::new(Mount { settings, store: Arc::new(store), copies, kernel, current, handles });
        let lost = Arc::new(Notify::new());
        let session = mount.open(&lost).await?;
        drop(tokio::spawn(Arc::clone(&mount).keep(session, lost)));
        Ok(mount)
    }

    /// Runs an operation, for at most [`OPERATION_TIMEOUT`].
    pub(crate) async fn run<T, F>(&self, operation: impl Fn(Arc<Session>) -> F) -> Result<T, Errno>
    where
        F: Future<Output = Result<T, Errno>>,
    {
        tokio::select! {
            biased;
            result = self.run_unlimited(operation) => result,
            // An operation that does not wait needs no timer.
            () = async { tokio::time::sleep(OPERATION_TIMEOUT).await } => {
                tracing::warn!("an operation has failed, because it took longer than {OPERATION_TIMEOUT:?}");
                Err(Errno::IO)
            }
        }
    }

    /// Runs an operation in the present session. If it ends with [`INTERRUPTED`], it runs again.
    pub(crate) async fn run_unlimited<T, F>(&self, operation: impl Fn(Arc<Session>) -> F) -> Result<T, Errno>
    where
        F: Future<Output = Result<T, Errno>>,
    {
        let mut interrupted: Option<Instant> = None;
        loop {
            match operation(self.session().await?).await {
                Err(INTERRUPTED) if interrupted.get_or_insert_with(Instant::now).elapsed() < OPERATION_TIMEOUT => {}
                Err(INTERRUPTED) => return Err(Errno::IO),
                result => return result,
            }
            tokio::time::sleep(REPEAT_PAUSE).await;
        }
    }

    /// The present session. Waits for a new one if the last has ended.
    async fn session(&self) -> Result<Arc<Session>, Errno> {
        if let Some(session) = self.current.borrow().usable() {
            return Ok(Arc::clone(session));
        }
        let mut current = self.current.subscribe();
        let opened =
            tokio::time::timeout(OPERATION_TIMEOUT, current.wait_for(|current| current.usable().is_some())).await;
        opened.ok().and_then(Result::ok).and_then(|current| current.usable().cloned()).ok_or(Errno::IO)
    }

    /// A program has closed a file. Returns whether no other program has it open. This also works
    /// between two sessions, because the next one takes over the open files.
    pub(crate) fn close(&self, ino: Ino) -> bool {
        self.current.borrow().session.as_ref().is_none_or(|session| session.close(ino))
    }

    /// Writes everything to the store and ends the session. Call it after the file system was
    /// unmounted.
    pub(crate) async fn stop(&self) -> Result<(), String> {
        let Current { session: Some(session), is_usable: true } = self.current.send_replace(Current::default()) else {
            return Ok(());
        };
        session.log.flush_all().await.map_err(|_| "the store has refused the last changes".to_owned())?;
        session.locks.close().await.map_err(|error| error.to_string())?;
        self.store.execute(&session.removal()).await.map(drop).map_err(|error| error.to_string())
    }

    async fn keep(self: Arc<Self>, mut session: Arc<Session>, mut lost: Arc<Notify>) {
        loop {
            let before = self.current.borrow().session.clone();
            // `close` reads this value, so it waits until the open files have been taken over.
            self.current.send_modify(|current| {
                if let Some(before) = &before {
                    session.adopt_open(before);
                }
                *current = Current { session: Some(Arc::clone(&session)), is_usable: true };
            });
            drop(before);
            self.kernel.resume();
            let write = async {
                session.log.write(&self.store, &self.copies).await;
                session.log.failed().await
            };
            let reason = tokio::select! {
                never = self.refresh(&session) => match never {},
                () = lost.notified() => "the lock service has ended the session".to_owned(),
                reason = write => reason,
            };
            self.current.send_modify(|current| current.is_usable = false);
            self.kernel.suspend();
            tracing::error!("this mount has lost its session ({reason})");
            session.log.end();
            // `abandon_now` lets another mount recover the session at once.
            drop(session.locks.abandon_now().await);
            drop(self.store.execute(&session.removal()).await);
            session = loop {
                lost = Arc::new(Notify::new());
                match self.open(&lost).await {
                    Ok(session) => break session,
                    Err(error) => tracing::warn!("the file system is not available: {error}"),
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            };
            tracing::info!("the file system is available again");
        }
    }

    /// Updates the free and the used space regularly. Also holds an exclusive lock, so that the session
    /// is recovered if this mount dies.
    async fn refresh(&self, session: &Session) -> Infallible {
        let mut sign: Option<LockGuard> = None;
        loop {
            // The lock service lets a dead session be recovered only if that session has an exclusive lock.
            if sign.as_ref().is_none_or(|sign| !sign.is_valid()) {
                let name = format!("{}/mount-{}", session.prefix, session.mount.0);
                sign = session.locks.acquire_timeout(name, Mode::Exclusive, OPERATION_TIMEOUT).await.ok();
            }
            tokio::time::sleep(REFRESH_INTERVAL).await;
            let found = self.copies.refresh().await.unwrap_or_default();
            if let Some(primary) = found.into_iter().find(|status| status.is_primary) {
                session.log.set_used(primary.used);
            }
        }
    }

    async fn open(&self, lost: &Arc<Notify>) -> Result<Arc<Session>, OpenError> {
        let MountSettings { locks, locks_tls: tls, lease, place, .. } = &self.settings;
        let prefix = format!("yfs-{:08x}", self.store.cluster().await? >> 96);
        let lock_cluster = lock_cluster(locks, tls.as_ref()).await?;
        let store = Arc::clone(&self.store);
        let recover = move |session: u64| {
            let store = Arc::clone(&store);
            async move {
                let remove = Command::Remove { locks: lock_cluster, session };
                store.execute(&remove).await.map(drop).map_err(RecoveryError::new)
            }
        };
        let mut builder = LockClient::builder(locks.iter().map(ToString::to_string))
            .name(format!("yfs {}", place.directory))
            .lease(*lease)
            .recovery_group(&prefix, move |dead| recover(dead.session.0));
        if let Some(tls) = tls {
            builder = builder.tls(tls.clone());
        }
        let client = builder.connect().await?;
        let notify = Arc::clone(lost);
        client.on_lost(move || notify.notify_one());
        let session = client.session().0;
        let join = Join { locks: lock_cluster, session, place: place.clone(), time: Time::now() };
        let Done::Joined(mount) = self.store.execute(&Command::Join(join)).await? else {
            return Err(OpenError::Store(StoreError::NoPrimary("the store gave an unknown answer".into())));
        };
        let session = Arc::new(Session::new(
            Arc::clone(&self.store),
            Arc::clone(&self.copies),
            Arc::clone(&self.kernel),
            Arc::clone(&self.handles),
            client,
            mount,
            prefix,
            lock_cluster,
        ));
        let weak = Arc::downgrade(&session);
        session.locks.on_revoke(move |revocation| {
            let session = weak.upgrade();
            async move {
                match session {
                    Some(session) => session.give_up(&revocation).await,
                    None => Ok(()),
                }
            }
        });
        Ok(session)
    }
}

/// The id of the lock servers' cluster.
async fn lock_cluster(endpoints: &[Endpoint], tls: Option<&Tls>) -> Result<u128, OpenError> {
    let mut last = "no lock server was given".to_owned();
    for endpoint in endpoints {
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        let tls = tls.map(|tls| (tls, Expected::AnyMember));
        match wire::dial_with(tls, endpoint, &hello, DIAL_TIMEOUT).await {
            Ok((_, cluster, _)) if cluster != 0 => return Ok(cluster),
            Ok(_) => last = format!("{endpoint}: the cluster does not exist yet"),
            Err(error) => last = format!("{endpoint}: {error}"),
        }
    }
    Err(OpenError::NoLocks(last))
}
