//! Keeps a mount alive across sessions.
//!
//! A session ends if the mount is cut off from the lock service for longer than its lease, if the store rejects one of
//! its changes, or if the mount cannot use the store and is blocking other mounts. The mount then drops its caches,
//! opens a new session, and replays its log; see `replay.rs`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::select_ok;
use lock_client::{AcquireError, Builder, ConnectError, LockClient, LockGuard, Mode, RecoveryError, Tls};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use wire::{Endpoint, Expected, Hello, Role};

use super::file_locks::Owners;
use super::handles::Handles;
use super::isolation;
use super::kernel_cache::KernelCache;
use super::losses::{Losses, OnLoss};
use super::open_files::OpenFiles;
use super::page_cache::PageCache;
use super::predecessors::LockList;
use super::releases::Releases;
use super::session::Session;
use super::taking_back::Suspended;
use crate::client::copies::Copies;
use crate::client::credentials::Credentials;
use crate::client::primary::{StoreClient, StoreError};
use crate::client::slow_traffic::SlowTraffic;
use crate::model::change::{Command, Done, Join, Place};
use crate::model::inode::Time;
use crate::model::limits::{OPERATION_TIMEOUT, REFRESH_INTERVAL};

/// Timeout for a lock server's first response. All servers are queried concurrently.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed attempt to open a session.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often the mount looks for inodes that are no longer in use.
const EXPIRE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping mount waits for the store to remove it. After that, it leaves the removal to another mount.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping mount may spend tidying files.
const TIDYING_TIMEOUT: Duration = Duration::from_secs(5);

/// A mount's settings.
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
    pub(crate) credentials: Option<Credentials>,
    pub(crate) lease: Duration,
    /// How long an operation may wait, if this exceeds [`OPERATION_TIMEOUT`].
    pub(crate) outage_grace: Duration,
    pub(crate) on_loss: OnLoss,
    pub(crate) place: Place,
}

impl MountSettings {
    /// Returns the settings for a lock client.
    pub(super) fn lock_client(&self) -> Builder {
        let builder = LockClient::builder(self.locks.iter().map(ToString::to_string));
        let builder = builder.name(format!("yfs {}", self.place.directory)).lease(self.lease);
        self.locks_tls.iter().fold(builder, |builder, tls| builder.tls(tls.clone()))
    }
}

/// Why a session could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("no store addresses; pass --store or set YFS_STORE")]
    NoStore,
    #[error("{0}")]
    Store(#[from] StoreError),
    #[error("cannot use the lock servers: {0}")]
    Locks(#[from] ConnectError),
    #[error("cannot use the lock servers: {0}")]
    Sign(#[from] AcquireError),
    #[error("{0}")]
    NoMember(String),
    #[error("{0}")]
    Bucket(String),
    /// Retrying cannot succeed.
    #[error("{0}")]
    BucketSettings(String),
    #[error("the store was restored or recreated, and now contains a different file system; unmount and mount again")]
    OtherStore,
    #[error("too few store addresses were given; list all {0} members in --store or /etc/fstab")]
    FewMembers(u64),
    #[error("cannot reach any lock server ({0}); check that the servers are running and their addresses are correct")]
    NoLocks(String),
}

/// A mount.
#[derive(Debug)]
pub(crate) struct Mount {
    pub(super) settings: MountSettings,
    pub(super) store: Arc<StoreClient>,
    pub(super) copies: Arc<Copies>,
    pub(crate) kernel: Arc<KernelCache>,
    pub(crate) pages: Arc<PageCache>,
    pub(super) handles: Arc<Handles>,
    pub(super) open_files: Arc<OpenFiles>,
    pub(super) losses: Arc<Losses>,
    pub(super) lock_owners: Arc<Mutex<Owners>>,
    /// Lock this before `lock_owners`.
    pub(super) lock_list: Mutex<LockList>,
    pub(super) releases: Releases,
    /// The files that the next active session has to reclaim.
    pub(super) suspended: Mutex<Option<Suspended>>,
    /// The session whose log holds the changes that the store may be missing. It may have ended.
    pub(super) latest_session: Mutex<Option<Arc<Session>>>,
    /// Set when the mount is about to stop, so that operations get no grace period.
    pub(super) is_stopping: AtomicBool,
    /// Set if the store now holds a different file system, so that operations do not wait for the next session.
    pub(super) has_other_store: AtomicBool,
    /// Set once the final flush has started, after which no session may become active.
    is_closed: AtomicBool,
    /// The current session, or `None` between sessions and during a replay.
    pub(super) current: watch::Sender<Option<Arc<Session>>>,
    /// When an operation last timed out.
    pub(super) last_timeout_at: Mutex<Option<Instant>>,
    /// The progress of other mounts on slow links, as observed while waiting for inodes.
    pub(super) other_links: SlowTraffic,
    /// The task that writes the log and opens new sessions.
    keeper: OnceLock<AbortHandle>,
    /// The store's cluster id in the first session.
    cluster: OnceLock<u128>,
}

/// A new session.
struct NewSession {
    session: Arc<Session>,
    /// An exclusive lock, without which the lock service would not let this session be recovered if it died.
    recovery_lock: LockGuard,
    /// Notified when the lock service ends the session.
    session_lost: Arc<Notify>,
}

impl Mount {
    /// Opens the first session.
    pub(crate) async fn start(settings: MountSettings) -> Result<Arc<Self>, OpenError> {
        let store = StoreClient::new(settings.store.clone(), settings.store_tls.clone()).ok_or(OpenError::NoStore)?;
        let copies = Arc::new(Copies::new(&settings.store, settings.store_tls.clone()).sharing_link_with(&store));
        let found = copies.refresh().await.map_err(OpenError::NoMember)?;
        let members = found.iter().map(|(status, _)| status.member_count).max().unwrap_or_default();
        if members > copies.members().len() as u64 {
            return Err(OpenError::FewMembers(members));
        }
        let kernel = Arc::<KernelCache>::default();
        let handles = Arc::<Handles>::default();
        let losses = Losses::new(Arc::clone(&handles), settings.on_loss, settings.place.directory.clone());
        let mount = Arc::new(Mount {
            settings,
            store: Arc::new(store),
            copies,
            open_files: Arc::new(OpenFiles::new(Arc::clone(&kernel))),
            kernel,
            pages: Arc::default(),
            handles,
            losses: Arc::new(losses),
            lock_owners: Arc::default(),
            lock_list: Mutex::default(),
            suspended: Mutex::default(),
            latest_session: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            has_other_store: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            current: watch::Sender::default(),
            releases: Releases::default(),
            last_timeout_at: Mutex::default(),
            other_links: SlowTraffic::default(),
            keeper: OnceLock::new(),
            cluster: OnceLock::new(),
        });
        let opened = mount.open().await?;
        mount.keeper.get_or_init(|| tokio::spawn(Arc::clone(&mount).run_sessions(opened)).abort_handle());
        drop(tokio::spawn(Arc::clone(&mount).warn_if_replays_unsupported()));
        Ok(mount)
    }

    /// Writes everything to the store and ends the session. Call this after the file system has been unmounted.
    pub(crate) async fn stop(&self) -> Result<(), String> {
        self.end_grace();
        self.lock_list.lock().close();
        self.wait_for_store().await;
        let closed = self.close_session().await;
        if closed.is_err() {
            self.report_changes_lost("the mount was stopped");
        }
        closed.and(if self.losses.has_loss_since_stopping() {
            Err("see the mount's log for the affected files".into())
        } else {
            Ok(())
        })
    }

    /// Waits until the store has all changes, or until they are lost. This can take several sessions.
    async fn wait_for_store(&self) {
        let mut current = self.current.subscribe();
        loop {
            let latest = self.latest_session.lock().as_ref().filter(|session| session.log.has_changes()).cloned();
            let Some(session) = latest else { return };
            if session.log.flush_all().await.is_ok() || current.changed().await.is_err() {
                return;
            }
        }
    }

    /// Flushes the log, removes the mount from the store, and ends the lock service session. No session becomes active
    /// afterwards. Fails if the store may be missing changes.
    async fn close_session(&self) -> Result<(), String> {
        // The lock on `current` orders this with the check in `serve`.
        self.is_closed.store(true, Ordering::Relaxed);
        self.current.send_replace(None);
        let latest = self.latest_session.lock().clone();
        let Some(session) = latest else { return Ok(()) };
        if session.log.is_ended() && !session.log.has_changes() {
            return Ok(());
        }

        self.open_files.set_log(None);
        let flushed = session.log.flush_all().await;
        // Tidying only moves data, so nothing is lost if it times out.
        timeout(TIDYING_TIMEOUT, session.tidy_all().boxed()).await.unwrap_or_default();
        // The keeper writes the log, so it has to keep running until this point.
        if let Some(keeper) = self.keeper.get() {
            keeper.abort();
        }

        // No other mount recovers a closed session, so only close it if the store has removed the mount.
        let is_removed =
            matches!(timeout(REMOVAL_TIMEOUT, self.store.execute(&session.removal_command())).await, Ok(Ok(_)));
        // The usual hook would wait for the log, which no task is writing any more.
        session.locks.on_revoke(async |_| Ok(()));
        let has_closed = if is_removed { session.locks.close().await.is_ok() } else { false };
        if !has_closed {
            tracing::warn!(
                "cannot release this mount's locks because the servers are not responding; another mount will release \
                 them automatically"
            );
            drop(session.locks.abandon_now().await);
        }

        // An operation that was waiting for a lock may have made a change after the flush.
        let has_lost_changes = flushed.is_err() || session.log.has_application_changes();
        if has_lost_changes {
            return Err("the mount lost its session before they were saved".to_owned());
        }
        Ok(())
    }

    /// Runs a session's background tasks until it ends, and then repeats with a new session. Never returns.
    async fn run_sessions(self: Arc<Self>, mut opened: NewSession) {
        loop {
            let NewSession { session, recovery_lock, session_lost: lost } = opened;
            let reason = tokio::select! {
                never = self.refresh(&session, recovery_lock) => match never {},
                never = self.serve(&session).boxed() => match never {},
                never = self.expire_unused_inodes() => match never {},
                never = isolation::signal_waits(&session, &self.settings, &self.other_links).boxed() => match never {},
                never = isolation::signal_slow_link(&session).boxed() => match never {},
                () = isolation::blocks_others(&session, &self.settings).boxed() => {
                    "the store was unreachable while other mounts were waiting for this mount's files".to_owned()
                }
                () = lost.notified() => "the lease expired, or an operator ended the session".to_owned(),
                () = session.log.write(&self.store, &self.copies) => session.log.wait_for_failure().await,
                reason = session.log.wait_for_failure() => reason,
            };

            self.current.send_replace(None);
            self.kernel.suspend();
            tracing::error!("this mount has lost its session ({reason}); reconnecting automatically");
            session.log.fail(reason);
            // `abandon_now` lets another mount recover the session immediately.
            drop(session.locks.abandon_now().await);
            drop(self.store.execute(&session.removal_command()).await);

            opened = self.reopen(&session).await;
        }
    }

    /// Opens the session that follows `ended`, retrying until it succeeds.
    async fn reopen(&self, ended: &Session) -> NewSession {
        loop {
            match self.open().await {
                Ok(opened) => {
                    self.has_other_store.store(false, Ordering::Relaxed);
                    return opened;
                }
                Err(error) => {
                    tracing::warn!("the file system is not available, retrying: {error}");
                    if matches!(error, OpenError::OtherStore) {
                        self.report_changes_lost("the store was restored or recreated");
                        self.mark_locks_lost(ended);
                        self.has_other_store.store(true, Ordering::Relaxed);
                        // This wakes `wait_for_store`.
                        self.current.send_replace(None);
                    }
                }
            }
            sleep(RETRY_PAUSE).await;
            // The store's members may have changed.
            drop(self.copies.refresh().await);
        }
    }

    /// Replays the previous session's changes, and then lets operations use this one.
    async fn serve(&self, session: &Arc<Session>) -> ! {
        let is_first = self.latest_session.lock().is_none();
        self.take_over(session).await;
        // A lock acquired by this session would be newer than those of the replayed records.
        if session.log.flush_all().await.is_err() {
            std::future::pending::<()>().await;
        }
        self.reclaim_files(session).await;
        self.pages.begin_drop_all();
        let serves = self.current.send_if_modified(|current| {
            *current = (!self.is_closed.load(Ordering::Relaxed)).then(|| Arc::clone(session));
            current.is_some()
        });
        if !serves {
            std::future::pending::<()>().await;
        }
        self.kernel.resume();
        if !is_first {
            tracing::info!("the file system is available again");
        }
        session.tidy_in_background().await
    }

    /// Periodically updates the free and used space, and keeps [`NewSession::recovery_lock`] held.
    async fn refresh(&self, session: &Session, recovery_lock: LockGuard) -> ! {
        let name = recovery_lock.name().clone();
        let mut recovery_lock = Some(recovery_lock);
        loop {
            sleep(REFRESH_INTERVAL).await;
            recovery_lock = recovery_lock.filter(LockGuard::is_valid);
            if recovery_lock.is_none() {
                recovery_lock =
                    session.locks.acquire_timeout(name.as_str(), Mode::Exclusive, OPERATION_TIMEOUT).await.ok();
            }
            let found = self.copies.refresh().await.unwrap_or_default();
            self.store.set_members(self.copies.members());
            if let Some((primary, _)) = found.into_iter().find(|(status, _)| status.is_primary) {
                session.log.set_used(primary.used);
            }
        }
    }

    async fn expire_unused_inodes(&self) -> ! {
        loop {
            sleep(EXPIRE_INTERVAL).await;
            self.open_files.expire();
        }
    }

    /// Opens a session with the lock service, and adds it to the store as a new mount. The session is not active yet.
    async fn open(&self) -> Result<NewSession, OpenError> {
        let MountSettings { locks, locks_tls: tls, place, .. } = &self.settings;
        // `copies`, the client for file data, tracks the store's members, which may have changed.
        self.store.set_members(self.copies.members());
        let cluster = self.store.cluster().await?;
        // The store must stay the same, because the kernel still has inode numbers from the first file system.
        let first_cluster = *self.cluster.get_or_init(|| cluster);
        if cluster != first_cluster {
            return Err(OpenError::OtherStore);
        }
        // Several file systems can share a lock service, so lock names include part of the store's id.
        let prefix = format!("yfs-{:08x}", cluster >> 96);

        // A store can keep its file data in an object storage bucket instead of on its members.
        let has_bucket =
            self.copies.use_bucket(self.settings.credentials.as_ref()).map_err(OpenError::BucketSettings)?;
        // The bucket is only checked at startup, because later sessions must be able to open while it is down.
        let is_first_session = self.keeper.get().is_none();
        if is_first_session {
            self.copies.check_bucket().await.map_err(OpenError::Bucket)?;
        }

        let lock_cluster = lock_cluster(locks, tls.as_ref()).await?;
        let client = self.recovering_client(&prefix, lock_cluster).connect().await?;
        let lost = Arc::new(Notify::new());
        let notify = Arc::clone(&lost);
        client.on_lost(move || notify.notify_one());
        let session = client.session().0;
        // Other mounts only recover a dead session if it holds an exclusive lock, which `recovery_lock` ensures.
        // Acquire it before joining, or a crash could leave the mount in the store forever.
        let recovery_lock =
            client.acquire_timeout(format!("{prefix}/session-{session}"), Mode::Exclusive, OPERATION_TIMEOUT).await?;

        let join = Join { lock_cluster, session, place: place.clone(), time: Time::now() };
        // A store with a bucket rejects a plain `Join`, which keeps out versions that cannot use the bucket.
        let join = if has_bucket { Command::JoinWithBucket(join) } else { Command::Join(join) };
        let mount = match self.store.execute(&join).await {
            Ok(Done::Joined(mount)) => mount,
            Err(refused @ StoreError::Rejected(_)) => return Err(refused.into()),
            other => {
                // Unlike after a rejection, the store may have added the mount. Abandoning the session lets another
                // mount remove it immediately. If that call fails, the lease expiring has the same effect.
                drop(client.abandon_now().await);
                return Err(match other {
                    Err(error) => error.into(),
                    Ok(_) => StoreError::NoPrimary("unexpected response".into()).into(),
                });
            }
        };
        if !self.copies.has_database() {
            // A new store gets its database with its first command, which may have been this join. If this request
            // fails, `Mount::refresh` retries it later.
            drop(self.copies.refresh().await);
        }

        let session = Arc::new(Session::new(self, client, mount, prefix, lock_cluster));
        set_hooks(&session);
        Ok(NewSession { session, recovery_lock, session_lost: lost })
    }

    /// Returns the settings for a lock client that recovers other mounts' dead sessions, by removing each dead mount
    /// from the store before the lock service frees its exclusive locks (Y3).
    fn recovering_client(&self, group: &str, lock_cluster: u128) -> Builder {
        let store = Arc::clone(&self.store);
        self.settings.lock_client().recovery_group(group, move |dead| {
            let store = Arc::clone(&store);
            let remove = Command::Remove { lock_cluster, session: dead.session.0 };
            async move { store.execute(&remove).await.map(drop).map_err(RecoveryError::new) }
        })
    }
}

/// Installs hooks that record whether the lease has expired, and that store an inode's changes before another mount
/// gets its lock.
fn set_hooks(session: &Arc<Session>) {
    let [suspended, resumed] = [(); 2].map(|()| Arc::clone(&session.is_suspended));
    session.locks.on_suspend(move || suspended.store(true, Ordering::Relaxed));
    session.locks.on_resume(move || resumed.store(false, Ordering::Relaxed));
    let weak = Arc::downgrade(session);
    session.locks.on_revoke(move |revocation| {
        let session = weak.upgrade();
        async move {
            match session {
                Some(session) => session.give_up(&revocation).await,
                None => Ok(()),
            }
        }
    });
}

/// Returns the lock cluster's id.
async fn lock_cluster(endpoints: &[Endpoint], tls: Option<&Tls>) -> Result<u128, OpenError> {
    if endpoints.is_empty() {
        return Err(OpenError::NoLocks("no addresses were given".into()));
    }
    let ask = async |endpoint: &Endpoint| {
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        match wire::dial(tls.map(|tls| (tls, Expected::AnyMember)), endpoint, &hello, DIAL_TIMEOUT).await {
            Ok((_, 0, _)) => {
                Err(format!("{endpoint}: the cluster has not been created yet; run 'lockctl init' if it is new"))
            }
            Ok((_, cluster, _)) => Ok(cluster),
            Err(error) => Err(format!("{endpoint}: {error}")),
        }
    };
    let asked: Vec<_> = endpoints.iter().map(|endpoint| Box::pin(ask(endpoint))).collect();
    select_ok(asked).await.map(|(cluster, _)| cluster).map_err(OpenError::NoLocks)
}
