//! A client that outlives its sessions and survives `fork()`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use lock_client::{CloseError, LockClient, LockGuard, LockName, Mode, WatchedLock};

use crate::engine::guard::Guard;
use crate::engine::sessions::Sessions;
use crate::engine::{Error, ErrorKind, Held, Mutex, ProcessLocal, Request, Revocations, Settings, Wait, Watch};

/// A client. The other language must not fork while it is inside a method of this type.
pub struct Client {
    settings: Arc<Settings>,
    /// Only threads of the other language lock this mutex, so it is free in a forked child.
    sessions: Mutex<ProcessLocal<Arc<Sessions>>>,
    /// Stays set in a forked child.
    is_closed: AtomicBool,
}

impl Client {
    /// Makes a client without a session or a thread.
    pub fn new(settings: Settings) -> Self {
        let settings = Arc::new(settings);
        let sessions = Mutex::new(ProcessLocal::new(Arc::new(Sessions::new(Arc::clone(&settings)))));
        Client { settings, sessions, is_closed: AtomicBool::new(false) }
    }

    /// The sessions of this process (B1).
    pub(crate) fn sessions(&self) -> Arc<Sessions> {
        let mut local = self.sessions.lock();
        if let Some(sessions) = local.get() {
            return Arc::clone(sessions);
        }
        let sessions = Arc::new(Sessions::new(Arc::clone(&self.settings)));
        if self.is_closed.load(Ordering::Relaxed) {
            sessions.begin_close();
        }
        *local = ProcessLocal::new(Arc::clone(&sessions));
        sessions
    }

    /// Opens a session unless one is open.
    pub fn connect(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        let sessions = self.sessions();
        async move { sessions.open().await.map(drop) }
    }

    /// Acquires a single lock if it is cached and free. Never waits.
    pub fn acquire_cached(&self, request: &Request) -> Option<Held> {
        let ([(name, mode)], None) = (request.locks.as_slice(), request.max_hold) else { return None };
        let guard = self.sessions.lock().get()?.with_open(|session| session.acquire_if_cached(name.as_str(), *mode))?;
        Some(Held::new(Guard::Lock(guard), request.cache))
    }

    /// Acquires the locks, ordered by name. If the session is lost meanwhile, the wait goes on in
    /// a new session. Dropping the future leaves the queue.
    ///
    /// The error has the kind `Timeout` if the wait has ended, and after a try only if the lock is
    /// in use.
    pub fn acquire(&self, request: Request, wait: Wait) -> impl Future<Output = Result<Vec<Held>, Error>> + use<> {
        let (sessions, started) = (self.sessions(), Instant::now());
        async move {
            let (sessions, request) = (&sessions, &request);
            let attempt = |session: LockClient| async move {
                let guards = acquire(&session, &request.locks, wait, started).await?;
                let guards = guards.ok_or_else(|| Error::new(ErrorKind::Timeout, "the lock is in use"))?;
                let locks = guards.into_iter().map(|guard| Held::new(Guard::Lock(guard), request.cache));
                locks.map(|held| held.limited(request.max_hold, &session, sessions)).collect()
            };
            sessions.call_within(wait, started, attempt).await.map_err(|error| request.named(error))
        }
    }

    /// Returns the holders and waiters of a lock, with their values.
    pub fn inspect(&self, name: LockName) -> impl Future<Output = Result<WatchedLock, Error>> + use<> {
        let sessions = self.sessions();
        async move {
            let name = &name;
            // A name sorts before all longer names that begin with it.
            let read = |session: LockClient| async move { Ok(session.values_page(name.as_str(), None, 1).await?.0) };
            let first = sessions.call(read).await?.pop().filter(|lock| lock.name == *name);
            Ok(first.unwrap_or_else(|| WatchedLock::free(name.clone())))
        }
    }

    /// Watches one lock, or all locks whose names begin with `name`.
    ///
    /// # Errors
    /// The name of the one lock is not valid.
    pub fn watch(&self, name: String, is_prefix: bool) -> Result<Watch, Error> {
        Watch::new(self.sessions(), name, is_prefix)
    }

    /// The locks of this process that wait for the revoke hook.
    pub fn revocations(&self) -> Revocations {
        self.sessions().revocations.clone()
    }

    /// Flushes all locks and ends the session. Later calls fail. After a failed flush, the session
    /// still exists, and `close` can be called again.
    pub fn close(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.is_closed.store(true, Ordering::Relaxed);
        let sessions = self.sessions();
        let session = sessions.begin_close();
        async move {
            let closed = close(session.as_ref()).await;
            if !matches!(closed, Err(CloseError::Unflushed { .. })) {
                sessions.take();
            }
            Ok(closed?)
        }
    }

    /// Ends the session before the process exits, with or without the revoke hook. A later call
    /// opens a new session.
    pub fn end_session(&self, flush: bool) -> impl Future<Output = Result<(), Error>> + use<> {
        let session = self.sessions().take();
        async move {
            match session {
                Some(session) if !flush => Ok(session.abandon_now().await?),
                session => Ok(close(session.as_ref()).await?),
            }
        }
    }

    /// Lets the session end with its last guard. A later call opens a new session.
    pub fn detach_session(&self) {
        self.sessions().take();
    }
}

/// A lost session is no error here, because it has nothing to give back.
async fn close(session: Option<&LockClient>) -> Result<(), CloseError> {
    let Some(session) = session else { return Ok(()) };
    session.close().await.or_else(|error| if error == CloseError::SessionLost { Ok(()) } else { Err(error) })
}

/// Returns `None` if a try found the lock in use.
async fn acquire(
    session: &LockClient,
    locks: &[(LockName, Mode)],
    wait: Wait,
    started: Instant,
) -> Result<Option<Vec<LockGuard>>, Error> {
    let locks: Vec<_> = locks.iter().map(|(name, mode)| (name.as_str(), *mode)).collect();
    let one = |guard| vec![guard];
    let acquired = match (locks.as_slice(), wait) {
        ([(name, mode)], Wait::Try) => session.try_acquire_fast(name, *mode).await.map(|guard| guard.map(one)),
        ([(name, mode)], Wait::Unlimited) => session.acquire(name, *mode).await.map(one).map(Some),
        ([(name, mode)], Wait::AtMost(limit)) => {
            session.acquire_timeout(name, *mode, limit.saturating_sub(started.elapsed())).await.map(one).map(Some)
        }
        (_, Wait::Unlimited) => session.acquire_all(&locks).await.map(Some),
        (_, Wait::AtMost(limit)) => {
            session.acquire_all_timeout(&locks, limit.saturating_sub(started.elapsed())).await.map(Some)
        }
        (_, Wait::Try) => {
            return Err(Error::invalid("several locks cannot be tried without waiting; use a timeout above 0"));
        }
    };
    acquired.map_err(|error| wait.error(error))
}
