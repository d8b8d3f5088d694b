//! A client that outlives its sessions and survives `fork()`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lock_client::{AcquireError, CloseError, LockClient, LockGuard, LockName, Mode, WatchedLock};

use crate::sessions::Sessions;
use crate::{Error, ErrorKind, Held, Mutex, ProcessLocal, Revocations, Settings, Watch};

/// What a program asks for.
#[derive(Clone, Debug)]
pub struct Request {
    /// At least one lock. Several locks are acquired in one step.
    pub locks: Vec<(LockName, Mode)>,
    /// Whether the session keeps the locks cached after their use.
    pub cache: bool,
    /// Longest use of the locks.
    pub max_hold: Option<Duration>,
}

/// How long an acquire waits for a lock that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Until the lock is granted.
    Unlimited,
    /// At most this time, including the search for a primary.
    AtMost(Duration),
    /// Only until it is known that the lock is in use. This is possible for a single lock only.
    Try,
}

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
    fn sessions(&self) -> Arc<Sessions> {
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
        let guard = self.sessions.lock().get()?.with_open(|session| session.acquire_cached(name.as_str(), *mode))?;
        Some(Held::new(guard, request.cache))
    }

    /// Acquires the locks, ordered by name. If the session is lost meanwhile, the wait goes on in
    /// a new session. Dropping the future leaves the queue.
    ///
    /// The error has the kind `Timeout` if the wait has ended, and after a try only if the lock is
    /// in use.
    pub fn acquire(&self, request: Request, wait: Wait) -> impl Future<Output = Result<Vec<Held>, Error>> + use<> {
        let (sessions, started) = (self.sessions(), Instant::now());
        async move {
            loop {
                let session = match wait {
                    Wait::AtMost(limit) => open_within(&sessions, limit, started).await?,
                    Wait::Unlimited | Wait::Try => sessions.open().await?,
                };
                match acquire(&session, &request.locks, wait, started).await {
                    Ok(Some(guards)) => {
                        return guards.into_iter().map(|guard| hold(&sessions, &session, guard, &request)).collect();
                    }
                    Ok(None) => return Err(Error::new(ErrorKind::Timeout, "the lock is in use")),
                    Err(AcquireError::SessionLost | AcquireError::Closed) => {
                        sessions.check_not_closed()?;
                        sessions.forget(&session);
                    }
                    Err(error @ AcquireError::Timeout { .. }) if wait == Wait::Try => {
                        return Err(Error::new(ErrorKind::Unavailable, error));
                    }
                    Err(error) => return Err(error.into()),
                }
            }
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

async fn open_within(sessions: &Sessions, limit: Duration, started: Instant) -> Result<LockClient, Error> {
    if let Some(session) = sessions.with_open(|session| Some(session.clone())) {
        return Ok(session);
    }
    let opened = sessions.timer()?.within(limit.saturating_sub(started.elapsed()), sessions.open()).await;
    opened.ok_or(AcquireError::Timeout { waited: limit, reason: "no primary has opened a session yet" })?
}

/// Returns `None` if a try found the lock in use.
async fn acquire(
    session: &LockClient,
    locks: &[(LockName, Mode)],
    wait: Wait,
    started: Instant,
) -> Result<Option<Vec<LockGuard>>, AcquireError> {
    let locks: Vec<_> = locks.iter().map(|(name, mode)| (name.as_str(), *mode)).collect();
    let acquired = match (locks.as_slice(), wait) {
        ([(name, mode)], Wait::Try) => {
            return Ok(session.try_acquire_fast(name, *mode).await?.map(|guard| vec![guard]));
        }
        ([(name, mode)], Wait::Unlimited) => session.acquire(name, *mode).await.map(|guard| vec![guard]),
        ([(name, mode)], Wait::AtMost(limit)) => {
            let left = limit.saturating_sub(started.elapsed());
            session.acquire_timeout(name, *mode, left).await.map(|guard| vec![guard])
        }
        (_, Wait::Unlimited) => session.acquire_all(&locks).await,
        (_, Wait::AtMost(limit)) => session.acquire_all_timeout(&locks, limit.saturating_sub(started.elapsed())).await,
        (_, Wait::Try) => unreachable!("a library tries only single locks"),
    };
    acquired.map(Some).map_err(|error| match (error, wait) {
        (AcquireError::Timeout { reason, .. }, Wait::AtMost(waited)) => AcquireError::Timeout { waited, reason },
        (error, _) => error,
    })
}

fn hold(sessions: &Sessions, session: &LockClient, guard: LockGuard, request: &Request) -> Result<Held, Error> {
    let mut held = Held::new(guard, request.cache);
    if let Some(max_hold) = request.max_hold {
        held.limit(max_hold, session.lease(), sessions.timer()?);
    }
    Ok(held)
}
