//! The client, and the handle of one lock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{LockName, Mode, SessionId};
use tokio::sync::watch;
use wire::Tls;

use crate::api::connect::Builder;
use crate::core::cache::uses::CacheMode;
use crate::error::{AcquireError, CloseError};
use crate::shell::background::Background;
use crate::shell::clerk::Link;
use crate::shell::locks::acquire::{Acquire, Wanted};
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::parts::SessionParts;
use crate::shell::shared::Shared;
use crate::shell::state::SessionState;

/// Most locks that [`LockClient::locks`] returns.
pub const LOCKS_MAX: usize = 1_000_000;

/// A session with the lock service, and the cache of its locks. Clones are cheap and share the
/// session.
///
/// The client has a thread that renews the session, and another one if it has hooks. Its futures run
/// under any executor. Many clients can share one connection and its thread, see
/// [`Builder::share_connection`].
///
/// # Drop
///
/// The session ends when the last clone and the last guard are dropped. That drop blocks until the
/// server has confirmed the end, at most 50 ms, so that a program can exit right after it and leave
/// no lock behind. Nothing is dropped if a signal such as Ctrl-C ends the program, or if the
/// program calls [`std::process::exit`], keeps the client in a `static`, or exits while another
/// thread uses a lock. Then the locks stay taken until the lease ends. [`LockClient::close`] waits
/// longer and reports errors: it gives the flushes and then the server up to one lease each.
///
/// # Fork
///
/// The session stays with the process that opened it. In a child of `fork()`, inherited guards are
/// invalid, and calls on an inherited client, lock handle or watch fail at once as if the session
/// were lost. Dropping them does nothing. [`LockClient::is_inherited`] tells this case apart. The
/// child can connect a client of its own.
#[derive(Clone)]
pub struct LockClient {
    handle: Arc<ClientHandle>,
    pub(super) cache_mode: CacheMode,
}

struct ClientHandle {
    parts: Arc<SessionParts>,
    link: Arc<Link>,
    /// Keeps the timers of waiting users valid.
    runtime: Arc<Background>,
    /// Closes when the clerk has let go of the session.
    served: watch::Receiver<()>,
}

impl Drop for ClientHandle {
    fn drop(&mut self) {
        let SessionParts { shared, locks, .. } = &*self.parts;
        if shared.lease.origin.is_forked() {
            std::mem::forget((Arc::clone(&self.parts), Arc::clone(&self.link), Arc::clone(&self.runtime)));
            // The drop of the last receiver would lock a mutex.
            std::mem::forget(self.served.clone());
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
    /// Starts the configuration of a client. An endpoint is `HOST:PORT` or `unix:PATH`. One
    /// reachable member is enough for the client to find the primary.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Builder {
        Builder::new(endpoints.into_iter().map(Into::into).collect())
    }

    pub(crate) fn new(
        parts: Arc<SessionParts>,
        runtime: Arc<Background>,
        link: Arc<Link>,
        served: watch::Receiver<()>,
    ) -> Self {
        LockClient { handle: Arc::new(ClientHandle { parts, link, runtime, served }), cache_mode: CacheMode::Explicit }
    }

    /// Returns a clone whose acquires and lock handles have this cache mode. A new client has
    /// [`CacheMode::Explicit`]. After [`Builder::no_cache`], no mode keeps a lock cached.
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

    /// Returns a handle of one lock, which makes repeated acquires faster.
    ///
    /// # Errors
    /// The name is not a valid lock name.
    pub fn lock(&self, name: impl AsRef<str>) -> Result<Lock, AcquireError> {
        Ok(Lock { local: self.local(name.as_ref())?, client: self.clone() })
    }

    pub(super) fn local(&self, name: &str) -> Result<Arc<LocalLock>, AcquireError> {
        if self.is_inherited() {
            return Err(AcquireError::SessionLost);
        }
        Ok(self.parts().locks.table.local(name)?)
    }

    pub(super) fn wanted(&self, name: &str) -> Result<Wanted<'_>, AcquireError> {
        Ok(Wanted::new(&self.parts().locks, self.local(name)?))
    }

    #[inline]
    fn request<'a>(&'a self, local: &'a Arc<LocalLock>, mode: Mode) -> Acquire<'a> {
        Acquire { locks: &self.parts().locks, local, mode, cache_mode: self.cache_mode }
    }

    /// Acquires a lock, and waits without a limit. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire(&self, name: impl AsRef<str>, mode: Mode) -> Result<LockGuard, AcquireError> {
        let wanted = self.wanted(name.as_ref())?;
        self.request(wanted.local(), mode).unlimited().await
    }

    /// Acquires the lock if it is free. Returns `None` if somebody is using it.
    ///
    /// A lock that another client only caches is free: it arrives within [`crate::TRY_WAIT`] after
    /// the server's report.
    ///
    /// # Errors
    /// See [`AcquireError`]. `Timeout` means that no primary could report whether the lock is in
    /// use. This takes at most about 6 s, or longer if the cluster has been answering slowly.
    pub async fn try_acquire(&self, name: impl AsRef<str>, mode: Mode) -> Result<Option<LockGuard>, AcquireError> {
        let wanted = self.wanted(name.as_ref())?;
        self.request(wanted.local(), mode).attempt().await
    }

    /// Like [`LockClient::try_acquire`], but returns `None` at once if another user of this client has
    /// the lock in a conflicting mode. `try_acquire` gives that user [`crate::TRY_WAIT`] to finish.
    ///
    /// # Errors
    /// See [`LockClient::try_acquire`].
    pub async fn try_acquire_fast(&self, name: impl AsRef<str>, mode: Mode) -> Result<Option<LockGuard>, AcquireError> {
        let wanted = self.wanted(name.as_ref())?;
        self.request(wanted.local(), mode).attempt_fast().await
    }

    /// Acquires the lock if this client has it cached and free. Never asks the server and never
    /// waits. From this call on, the client always keeps this lock after its use, within the limits of
    /// [`Builder::cache`].
    pub fn acquire_cached(&self, name: impl AsRef<str>, mode: Mode) -> Option<LockGuard> {
        let local = self.local(name.as_ref()).ok()?;
        local.pin();
        LockGuard::cached(&local, mode, self.cache_mode)
    }

    /// Like [`LockClient::acquire_cached`], but leaves it to the client whether it keeps the lock. Use it as
    /// the fast path before another acquire.
    pub fn acquire_if_cached(&self, name: impl AsRef<str>, mode: Mode) -> Option<LockGuard> {
        if self.is_inherited() {
            return None;
        }
        LockGuard::cached(&self.parts().locks.table.find(name.as_ref())?, mode, self.cache_mode)
    }

    /// Acquires a lock, and waits at most `timeout`.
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

    /// Invalidates all guards, flushes all locks and ends the session. Its locks are then free.
    ///
    /// Drop the guards first. If a guard has reported a time with [`LockGuard::valid_for`], this
    /// function waits until the guard is dropped or that time has passed.
    ///
    /// # Errors
    /// See [`CloseError`]. After `Unflushed` the session still exists, and `close` can be called
    /// again.
    pub async fn close(&self) -> Result<(), CloseError> {
        self.end(self.parts().close()).await
    }

    /// The first step of a close that waits for running work. All guards and permits become invalid,
    /// and all acquires fail. The client keeps renewing the lease, and it neither flushes nor releases
    /// a lock before its guards are dropped.
    ///
    /// Then wait for the work to stop, and call [`LockClient::close`] or [`LockClient::close_unused`].
    pub fn begin_close(&self) {
        if !self.is_inherited() {
            self.parts().interrupt();
        }
    }

    /// Like [`LockClient::close`], but leaves the locks and permits that still have a guard as a crash
    /// would. No hook runs for them, and they stay taken for the lease and the lock delay.
    ///
    /// # Errors
    /// See [`LockClient::close`].
    pub async fn close_unused(&self) -> Result<(), CloseError> {
        self.end(self.parts().close_unused()).await
    }

    /// Ends the session, and waits for the clerk. So the drop of the last handle closes the client's last
    /// descriptors, and no thread does that later (C9).
    async fn end(&self, ending: impl Future<Output = Result<(), CloseError>>) -> Result<(), CloseError> {
        let ended = async {
            let result = ending.await;
            if self.shared().is_over() {
                // The channel has no messages, so this returns when it is closed.
                self.handle.served.clone().changed().await.ok();
            }
            result
        };
        self.shared().confine(CloseError::SessionLost, ended).await
    }

    /// Ends the session like a crash: nothing is flushed, and the locks are free when the lease
    /// ends.
    pub fn abandon(&self) {
        if !self.is_inherited() {
            self.parts().abandon();
        }
    }

    /// Like [`LockClient::abandon`], but the server ends the session at once. The lock delay and
    /// the recovery that follow an expiry also begin at once. All guards are invalid before the
    /// server is asked. This function waits only for guards and running hooks that have reported a time
    /// with `valid_for`, until they have ended or that time has passed.
    ///
    /// # Errors
    /// No primary confirmed the end. The locks are free when the lease ends.
    pub async fn abandon_now(&self) -> Result<(), CloseError> {
        self.end(self.parts().abandon_now()).await
    }

    /// State of the session and its connection. This asks no server.
    pub fn state(&self) -> SessionState {
        self.shared().state()
    }

    /// Id of the session, as `lockctl inspect` shows it.
    pub fn session(&self) -> SessionId {
        self.shared().session_id()
    }

    /// Lease that the server granted.
    pub fn lease(&self) -> Duration {
        self.shared().lease_length()
    }

    /// Whether this process has inherited the client through `fork()`, and so cannot use it. This
    /// makes no system call.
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

/// Handle of one lock, for programs that acquire the same lock often.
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

    /// Like [`LockClient::try_acquire_fast`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn try_acquire_fast(&self, mode: Mode) -> Result<Option<LockGuard>, AcquireError> {
        self.client.request(&self.local, mode).attempt_fast().await
    }

    /// Like [`LockClient::acquire_timeout`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire_timeout(&self, mode: Mode, timeout: Duration) -> Result<LockGuard, AcquireError> {
        self.client.request(&self.local, mode).within(timeout).await
    }

    /// Like [`LockClient::acquire_cached`].
    #[inline]
    pub fn acquire_cached(&self, mode: Mode) -> Option<LockGuard> {
        self.local.pin();
        LockGuard::cached(&self.local, mode, self.client.cache_mode)
    }

    /// Like [`LockClient::acquire_if_cached`].
    #[inline]
    pub fn acquire_if_cached(&self, mode: Mode) -> Option<LockGuard> {
        LockGuard::cached(&self.local, mode, self.client.cache_mode)
    }

    /// Name of the lock.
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
