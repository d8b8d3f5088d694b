//! The client, and the handle to a single lock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{LockName, Mode, SessionId};
use tokio::sync::watch;
use wire::Tls;

use crate::api::connect::Builder;
use crate::core::cache::acquisitions::CacheMode;
use crate::error::{AcquireError, CloseError};
use crate::shell::background::Background;
use crate::shell::clerk::Link;
use crate::shell::locks::acquire::{Acquire, TableEntryGuard};
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::parts::SessionParts;
use crate::shell::shared::Shared;
use crate::shell::state::SessionState;

/// Maximum number of locks that [`LockClient::locks`] returns.
pub const LOCKS_MAX: usize = 1_000_000;

/// A session with the lock service, together with its lock cache. Clones are cheap and share the session.
///
/// The client runs one thread to renew the session, and a second if it has hooks. Its futures work with any
/// executor. Many clients can share one connection and its thread; see [`Builder::share_connection`].
///
/// # Drop
///
/// The session ends when the last clone and the last guard are dropped. That drop blocks for up to 50 ms
/// until the server confirms, so the process can exit right away without leaving locks behind.
/// [`LockClient::close`] reports errors and waits longer: up to one lease for the flushes, and another for
/// the server.
///
/// Nothing is dropped if the process is killed by a signal such as Ctrl-C, calls [`std::process::exit`],
/// keeps the client in a `static`, or exits while another thread is using a lock. In those cases, locks
/// remain held until the lease expires.
///
/// # Fork
///
/// The session belongs to the process that opened it. In a forked child, inherited guards are invalid, and
/// calls on an inherited client, lock handle or watch fail immediately, as if the session were lost.
/// Dropping them does nothing. Use [`LockClient::is_inherited`] to detect this case. The child can connect
/// its own client.
#[derive(Clone)]
pub struct LockClient {
    handle: Arc<ClientHandle>,
    pub(super) cache_mode: CacheMode,
}

struct ClientHandle {
    parts: Arc<SessionParts>,
    link: Arc<Link>,
    /// Keeps the timers of waiting callers valid.
    runtime: Arc<Background>,
    /// Closes when the clerk has let go of the session.
    clerk_done: watch::Receiver<()>,
}

impl Drop for ClientHandle {
    fn drop(&mut self) {
        let SessionParts { shared, locks, .. } = &*self.parts;
        if shared.lease.origin.is_forked() {
            std::mem::forget((Arc::clone(&self.parts), Arc::clone(&self.link), Arc::clone(&self.runtime)));
            // Dropping the last receiver would lock a mutex.
            std::mem::forget(self.clerk_done.clone());
        } else if !shared.is_over() {
            shared.lease.set_orphaned();
            locks.context.drop_wait.begin();
            let parts = Arc::clone(&self.parts);
            drop(shared.handle.spawn(async move { parts.close_when_unused().await }));
            locks.context.drop_wait.wait();
        }
    }
}

impl LockClient {
    /// Returns a client builder. Each endpoint is `HOST:PORT` or `unix:PATH`. One reachable member is enough
    /// for the client to find the primary.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Builder {
        Builder::new(endpoints.into_iter().map(Into::into).collect())
    }

    pub(crate) fn new(
        parts: Arc<SessionParts>,
        runtime: Arc<Background>,
        link: Arc<Link>,
        served: watch::Receiver<()>,
    ) -> Self {
        LockClient {
            handle: Arc::new(ClientHandle { parts, link, runtime, clerk_done: served }),
            cache_mode: CacheMode::Explicit,
        }
    }

    /// Returns a clone whose acquire calls and lock handles use this cache mode. The default is
    /// [`CacheMode::Explicit`]. [`Builder::no_cache`] disables caching in every mode.
    #[must_use]
    pub fn with_cache_mode(&self, cache_mode: CacheMode) -> Self {
        LockClient { handle: Arc::clone(&self.handle), cache_mode }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.parts().shared
    }

    pub(crate) fn parts(&self) -> &Arc<SessionParts> {
        &self.handle.parts
    }

    pub(super) fn tls(&self) -> Option<&Tls> {
        self.handle.link.cluster.tls.as_ref()
    }

    pub(super) fn link(&self) -> &Arc<Link> {
        &self.handle.link
    }

    /// Returns a handle to a lock, which speeds up repeated acquisitions.
    ///
    /// # Errors
    /// Fails if the name is not a valid lock name.
    pub fn lock(&self, name: impl AsRef<str>) -> Result<Lock, AcquireError> {
        Ok(Lock { local: self.local(name.as_ref())?, client: self.clone() })
    }

    pub(super) fn local(&self, name: &str) -> Result<Arc<LocalLock>, AcquireError> {
        if self.is_inherited() {
            return Err(AcquireError::SessionLost);
        }
        Ok(self.parts().locks.table.local(name)?)
    }

    pub(crate) fn wanted(&self, name: &str) -> Result<TableEntryGuard<'_>, AcquireError> {
        Ok(TableEntryGuard::new(&self.parts().locks, self.local(name)?))
    }

    #[inline]
    pub(super) fn request<'a>(&'a self, local: &'a Arc<LocalLock>, mode: Mode) -> Acquire<'a> {
        Acquire { locks: &self.parts().locks, local, mode, cache_mode: self.cache_mode }
    }

    /// Acquires a lock, waiting indefinitely. Dropping the future cancels the request.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire(&self, name: impl AsRef<str>, mode: Mode) -> Result<LockGuard, AcquireError> {
        let wanted = self.wanted(name.as_ref())?;
        self.request(wanted.local(), mode).unlimited().await
    }

    /// Acquires the lock if it is free, or returns `None` if it is in use.
    ///
    /// A lock that another client has merely cached counts as free, and is handed over. If its holder does not respond,
    /// the call returns `None` after [`crate::TRY_WAIT`].
    ///
    /// # Errors
    /// See [`AcquireError`]. `Timeout` means that no primary could report whether the lock is in use. This
    /// takes up to about 6 s, or longer if the cluster has been responding slowly.
    pub async fn try_acquire(&self, name: impl AsRef<str>, mode: Mode) -> Result<Option<LockGuard>, AcquireError> {
        let wanted = self.wanted(name.as_ref())?;
        self.request(wanted.local(), mode).attempt().await
    }

    /// Acquires the lock if it is cached and free, without waiting or contacting the server. Use it as a fast path
    /// before another acquire call.
    pub fn acquire_if_cached(&self, name: impl AsRef<str>, mode: Mode) -> Option<LockGuard> {
        if self.is_inherited() {
            return None;
        }
        LockGuard::cached(&self.parts().locks.table.find(name.as_ref())?, mode, self.cache_mode)
    }

    /// Acquires a lock, waiting at most `timeout`.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire_timeout(
        &self,
        name: impl AsRef<str>,
        mode: Mode,
        timeout: Duration,
    ) -> Result<LockGuard, AcquireError> {
        let wanted = self.wanted(name.as_ref())?;
        self.request(wanted.local(), mode).within(timeout).await
    }

    /// Invalidates all guards, flushes all locks and ends the session, which frees its locks.
    ///
    /// Drop your guards first. If you called [`LockGuard::valid_for`] on a guard, this waits until the guard
    /// is dropped or the reported time has passed.
    ///
    /// # Errors
    /// See [`CloseError`]. After `Unflushed`, the session still exists and you can call `close` again.
    pub async fn close(&self) -> Result<(), CloseError> {
        self.end(self.parts().close()).await
    }

    /// Starts a graceful close. All guards and permits become invalid, and all acquire calls fail. The
    /// client keeps renewing the lease, and does not flush or release a lock until its guards are dropped.
    ///
    /// Once your work has stopped, call [`LockClient::close`] or [`LockClient::close_unused`].
    pub fn begin_close(&self) {
        if !self.is_inherited() {
            self.parts().interrupt();
        }
    }

    /// Like [`LockClient::close`], but abandons locks and permits that still have a guard, as a crash would.
    /// No hook runs for them, and they remain held for the lease plus the lock delay.
    ///
    /// # Errors
    /// See [`LockClient::close`].
    pub async fn close_unused(&self) -> Result<(), CloseError> {
        self.end(self.parts().close_unused()).await
    }

    /// Ends the session and waits for the clerk, so that the client's last descriptors are closed when the last handle
    /// is dropped, rather than later by another thread (C9).
    async fn end(&self, ending: impl Future<Output = Result<(), CloseError>>) -> Result<(), CloseError> {
        let ended = async {
            let result = ending.await;
            if self.shared().is_over() {
                // Nothing is ever sent on the channel, so this returns when it closes.
                self.handle.clerk_done.clone().changed().await.ok();
            }
            result
        };
        self.shared().run_unless_forked(CloseError::SessionLost, ended).await
    }

    /// Abandons the session as a crash would: nothing is flushed, and the locks are freed when the lease
    /// expires.
    pub fn abandon(&self) {
        if !self.is_inherited() {
            self.parts().abandon();
        }
    }

    /// Like [`LockClient::abandon`], but the server expires the session immediately, which also starts the
    /// lock delay and recovery. All guards are invalidated before the request is sent. The call waits only
    /// for guards and running hooks that have called `valid_for`, until they finish or the reported time has
    /// passed.
    ///
    /// # Errors
    /// Fails if no primary confirms the request. The locks are then freed when the lease expires.
    pub async fn abandon_now(&self) -> Result<(), CloseError> {
        self.end(self.parts().abandon_now()).await
    }

    /// Returns the session and connection state, without contacting a server.
    pub fn state(&self) -> SessionState {
        self.shared().state()
    }

    /// Returns the session ID, as shown by `lockctl inspect`.
    pub fn session(&self) -> SessionId {
        self.shared().session_id()
    }

    /// Returns the lease granted by the server.
    pub fn lease(&self) -> Duration {
        self.shared().lease_length()
    }

    /// Returns whether the client was inherited through `fork()`, and is therefore unusable. Makes no system
    /// call.
    #[inline]
    pub fn is_inherited(&self) -> bool {
        self.shared().lease.origin.is_forked()
    }
}

impl fmt::Debug for LockClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockClient").field("session", &self.session()).finish_non_exhaustive()
    }
}

/// A handle to a lock that you acquire frequently.
#[derive(Clone)]
pub struct Lock {
    local: Arc<LocalLock>,
    client: LockClient,
}

impl Lock {
    /// Like [`LockClient::acquire`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire(&self, mode: Mode) -> Result<LockGuard, AcquireError> {
        self.client.request(&self.local, mode).unlimited().await
    }

    /// Like [`LockClient::try_acquire`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn try_acquire(&self, mode: Mode) -> Result<Option<LockGuard>, AcquireError> {
        self.client.request(&self.local, mode).attempt().await
    }

    /// Like [`LockClient::acquire_timeout`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire_timeout(&self, mode: Mode, timeout: Duration) -> Result<LockGuard, AcquireError> {
        self.client.request(&self.local, mode).within(timeout).await
    }

    /// Like [`LockClient::acquire_if_cached`], but from then on the client always caches this lock, within the limits
    /// of [`Builder::cache`].
    #[inline]
    pub fn acquire_cached(&self, mode: Mode) -> Option<LockGuard> {
        self.local.pin();
        LockGuard::cached(&self.local, mode, self.client.cache_mode)
    }

    /// Returns the lock's name.
    pub fn name(&self) -> &LockName {
        self.local.name()
    }

    /// See [`LockClient::is_inherited`].
    #[inline]
    pub fn is_inherited(&self) -> bool {
        self.local.is_inherited()
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("name", self.name()).finish_non_exhaustive()
    }
}
