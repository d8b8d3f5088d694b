//! The async client.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lock_client::{LockName, Mode, PermitSize, WatchedLock};
use tokio::sync::watch::Receiver;

use crate::engine::{self, Held, ProcessLocal, Purpose, Session, Sessions, Wait, WaitLimits};
use crate::guard::Guards;
use crate::hook::HookId;
use crate::listener::CurrentUse;
use crate::request::{Plan, RequestOptions, Target};
use crate::sql::Examination;
use crate::{Async, Builder, Claim, Error, ErrorKind, Form, Guard, Request, State, Watch, nesting};

/// How long a close waits for the listener at most.
const LISTENER_WAIT_MAX: Duration = Duration::from_secs(1);

/// A client for the lock service. Create one per process; clones are cheap and share the session.
///
/// The session ends when the last clone and the last guard are dropped, and that drop waits up to 50 ms for the
/// cluster. Call [`Client::close`] if you use a revoke hook, or if other tasks are still working under the client's
/// locks.
#[derive(Clone)]
pub struct Client(Arc<ProcessLocal<Inner>>);

struct Inner {
    sessions: Arc<Sessions>,
    /// The first session, which is usually the only one. Threads reach its cache without sharing a mutex.
    first_session: OnceLock<Arc<Session>>,
    hook: Option<HookId>,
    /// Closes once the listener has received its last event. `None` if there is no listener.
    listener_done: Option<Receiver<()>>,
    is_strict: bool,
}

impl Client {
    /// Creates a client from the `LOCK_` environment variables. It connects on first use.
    ///
    /// # Errors
    /// Fails if a variable is invalid or a TLS file cannot be read.
    pub fn new() -> Result<Self, Error> {
        Client::builder().build()
    }

    /// Returns a client builder.
    pub fn builder() -> Builder {
        Builder::new()
    }

    pub(crate) fn of(
        sessions: Sessions,
        hook: Option<HookId>,
        listening: Option<Receiver<()>>,
        is_strict: bool,
    ) -> Self {
        Client(Arc::new(ProcessLocal::new(Inner {
            sessions: Arc::new(sessions),
            first_session: OnceLock::new(),
            hook,
            listener_done: listening,
            is_strict,
        })))
    }

    #[inline]
    fn inner(&self) -> Result<&Inner, Error> {
        self.0.get().ok_or_else(|| {
            Error::new(
                ErrorKind::Closed,
                "the client belongs to the parent process; create a new client after the fork",
            )
        })
    }

    #[inline]
    pub(crate) fn sessions(&self) -> Result<&Arc<Sessions>, Error> {
        Ok(&self.inner()?.sessions)
    }

    pub(crate) fn guard<F: Form>(&self, held: Held, allows_no_table: bool) -> Guard<F> {
        Guard::held(held, Examination::of(self.inner().is_ok_and(|inner| inner.is_strict), allows_no_table))
    }

    /// For calls that can wait for the revoke hook.
    pub(crate) fn sessions_outside_hook(&self) -> Result<&Arc<Sessions>, Error> {
        let inner = self.inner()?;
        if inner.hook.is_some_and(HookId::is_running) { Err(Error::in_hook()) } else { Ok(&inner.sessions) }
    }

    /// Opens the session now, so that your application can fail at startup if the cluster is unreachable.
    ///
    /// # Errors
    /// Fails if no primary opens a session within the connect timeout.
    pub async fn connect(&self) -> Result<(), Error> {
        self.sessions()?.connect().await
    }

    /// Acquires a lock, a lock set or a permit. If the session is lost while waiting, the call continues in a new
    /// session. Dropping the future cancels the request.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use plumeria::{Lock, LockSet, Semaphore};
    /// # async fn example(client: plumeria::Client) -> Result<(), plumeria::Error> {
    /// let order = client.lock("orders/42").await?;
    /// let rates = client.lock(Lock::shared("rates").timeout(Duration::from_secs(5))).await?;
    /// let accounts = client.lock(LockSet::new(["accounts/7", "accounts/3"])).await?;
    /// let permit = client.lock(Semaphore::new("encode", 4)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// After a timeout, [`Error::is_in_use`] and [`Error::is_unavailable`] distinguish a busy lock from an outage.
    pub async fn lock<R: Request>(&self, request: R) -> Result<R::Guard<Async>, Error> {
        let plan = request.plan();
        if let Some(guard) = self.acquire_cached(&plan) {
            return Ok(Guards::of_one(guard));
        }
        let wait = Wait::of(plan.options.timeout);
        // Boxing keeps the future small for the cached-lock case.
        let Some((inner, name, mode)) = self.plain_lock(&plan) else {
            return Box::pin(self.acquire(plan, Purpose::Guard, wait)).await.map(Guards::of_all);
        };
        let guard = Box::pin(inner.sessions.acquire_plain(name, mode, plan.options.cache, wait)).await?;
        Ok(Guards::of_one(Guard::plain(guard, Examination::of(inner.is_strict, plan.options.allows_no_table))))
    }

    /// Like [`Client::lock`], but returns `None` if the lock is in use. The request's timeout is ignored.
    ///
    /// # Errors
    /// If no primary reports whether the lock is in use, the error [counts as unavailable](Error::is_unavailable).
    pub async fn try_lock<R: Request>(&self, request: R) -> Result<Option<R::Guard<Async>>, Error> {
        self.try_acquire(request.plan()).await
    }

    /// Claims a lock parked by [`Guard::transfer`], ahead of all waiters and with a new token.
    ///
    /// Use this for jobs that must start at most once, and [`Lock::ticket`](crate::Lock::ticket) for all others. To run
    /// a critical section, or set a timeout or maximum hold time, pass a [`Claim`] to [`Client::with_lock`] or
    /// [`Client::lock`].
    ///
    /// A client without a session waits up to an hour for a primary. If the call times out or you drop the future, the
    /// ticket may be spent, in which case the client releases the lock.
    ///
    /// # Errors
    /// A ticket works only once; see [`Error::is_spent`]. Returns [`ErrorKind::Invalid`] if the ticket is corrupt or
    /// belongs to another cluster.
    pub async fn claim(&self, ticket: impl AsRef<str>) -> Result<Guard, Error> {
        self.lock(Claim::new(ticket)).await
    }

    /// Frees a lock parked by [`Guard::transfer`]. Returns false if the ticket was already used or has expired. This
    /// does not stop a queued job.
    ///
    /// # Errors
    /// Fails if the ticket is corrupt or belongs to another cluster, or if no primary responds.
    pub async fn cancel_ticket(&self, ticket: impl AsRef<str>) -> Result<bool, Error> {
        let ticket = ticket.as_ref().parse().map_err(Error::invalid)?;
        self.sessions_outside_hook()?.cancel_ticket(&ticket).await
    }

    /// Runs a closure under a lock, a lock set or a permit, and releases it afterwards. [`Client::close`] waits for the
    /// closure.
    ///
    /// Losing the lock does not interrupt the closure, so it must watch its guard. If the session survives the loss,
    /// the lock remains held until the closure finishes. If the guard is suspended at that point, the call waits to
    /// confirm it, whatever the closure returned.
    ///
    /// ```no_run
    /// # async fn ship(token: u64) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(client: plumeria::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.with_lock("orders/42", async |guard| ship(guard.token()).await).await??;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the lock was not acquired, or was lost before the closure finished. In the latter case, an
    /// [`ErrorKind::Lost`] error replaces the closure's result.
    pub async fn with_lock<R: Request, T>(
        &self,
        request: R,
        block: impl AsyncFnOnce(&R::Guard<Async>) -> T,
    ) -> Result<T, Error> {
        let plan = request.plan();
        let sessions = self.sessions()?;
        let guards: R::Guard<Async> = match self.acquire_cached(&plan).and_then(|guard| guard.for_section(sessions)) {
            Some(guard) => Guards::of_one(guard),
            None => {
                Guards::of_all(Box::pin(self.acquire(plan, Purpose::Section, Wait::of(plan.options.timeout))).await?)
            }
        };
        // With this order, a cancelled critical section ends only after its guards are dropped.
        let _running = sessions.enter_section()?;
        let guards = guards;
        let result = nesting::poll(guards.guards(), block(&guards)).await;
        if !plan.options.grace.is_zero() {
            Box::pin(guards.confirm_end()).await?;
        }
        guards.release().await.map(|()| result)
    }

    /// Returns a lock's holders and waiters, with their values.
    ///
    /// # Errors
    /// Fails if the name is invalid, no primary responds, or the access rules deny the query.
    pub async fn inspect(&self, name: impl AsRef<str>) -> Result<WatchedLock, Error> {
        let name = LockName::new(name).map_err(Error::invalid)?;
        self.sessions()?.inspect(&name).await.map_err(|error| error.with_name_prefix(&name))
    }

    /// Returns a semaphore's holders and waiters.
    ///
    /// # Errors
    /// See [`Client::inspect`].
    pub async fn inspect_semaphore(&self, name: impl AsRef<str>) -> Result<crate::SemaphoreEntry, Error> {
        let name = LockName::new(name).map_err(Error::invalid)?;
        self.sessions()?.inspect_semaphore(&name).await.map_err(|error| error.with_name_prefix(&name))
    }

    /// Returns the value published by a lock's first holder.
    ///
    /// # Errors
    /// See [`Client::inspect`].
    pub async fn value(&self, name: impl AsRef<str>) -> Result<Option<String>, Error> {
        Ok(crate::watch::value_of(&self.inspect(name).await?))
    }

    /// Watches the lock with exactly this name.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub fn watch(&self, name: impl Into<String>) -> Result<Watch, Error> {
        Watch::new(self.sessions()?, name.into(), false)
    }

    /// Watches all locks whose names begin with `prefix`.
    ///
    /// # Errors
    /// Fails if the client was inherited through `fork()`.
    pub fn watch_prefix(&self, prefix: impl Into<String>) -> Result<Watch, Error> {
        Watch::new(self.sessions()?, prefix.into(), true)
    }

    /// Returns the connection state without waiting, for health checks.
    pub fn state(&self) -> State {
        self.sessions().map_or(State::Closed, |sessions| sessions.state())
    }

    /// Returns the pending calls and active acquisitions, for metrics. They are recorded only if the client has a
    /// [listener](Builder::listener).
    pub fn current_uses(&self) -> Vec<CurrentUse> {
        self.sessions().map(|sessions| sessions.current_uses().all()).unwrap_or_default()
    }

    /// Invalidates all guards, waits for running critical sections, runs the revoke hook and releases all locks. Later
    /// calls fail.
    ///
    /// The wait is limited to one lease or 15 s, whichever is shorter, and any locks still in use remain held until the
    /// lease expires. For that reason, do not call this inside a critical section.
    ///
    /// # Errors
    /// Fails if no primary confirms the close, or if the hook fails. In the latter case, you can call `close` again.
    pub async fn close(&self) -> Result<(), Error> {
        let sessions = self.sessions_outside_hook()?;
        let listening = self.inner()?.listener_done.clone().and_then(|ended| Some((ended, sessions.timer().ok()?)));
        let closed = sessions.close().await;
        if let Some((mut ended, timer)) = listening {
            timer.within(LISTENER_WAIT_MAX, ended.changed()).await;
        }
        closed
    }

    /// Acquires a single lock if it is cached and free.
    ///
    /// Returns `None` if the client has a listener, because this path reports no event.
    #[inline]
    pub(crate) fn acquire_cached<F: Form>(&self, plan: &Plan<'_>) -> Option<Guard<F>> {
        let (inner, name, mode) = self.plain_lock(plan)?;
        let acquire =
            |session: &Session| session.client_for_cache_option(plan.options.cache).acquire_if_cached(name, mode);

        // The first session is usually the only one, and reaching it needs no mutex.
        let first = inner.first_session.get();
        let mut guard = first.and_then(|first| acquire(first));
        if guard.is_none() {
            // The first session may have been replaced, or may not be stored in `inner.first` yet.
            let current = inner.sessions.current()?;
            let is_already_tried = first.is_some_and(|first| Arc::ptr_eq(first, &current));
            if is_already_tried {
                return None;
            }
            inner.first_session.get_or_init(|| Arc::clone(&current));
            guard = acquire(&current);
        }
        guard.map(|guard| Guard::plain(guard, Examination::of(inner.is_strict, plan.options.allows_no_table)))
    }

    /// The request's only lock, if acquiring it needs no [`Held`].
    #[inline]
    fn plain_lock<'a>(&self, plan: &Plan<'a>) -> Option<(&Inner, &'a str, Mode)> {
        let (Target::Lock(name, mode), None, Duration::ZERO) = (plan.what, plan.options.max_hold, plan.options.grace)
        else {
            return None;
        };
        let inner = self
            .0
            .get()
            .filter(|inner| inner.listener_done.is_none() && !inner.hook.is_some_and(HookId::is_running))?;
        Some((inner, name, mode))
    }

    pub(crate) async fn try_acquire<F: Form, G: Guards<F>>(&self, plan: Plan<'_>) -> Result<Option<G>, Error> {
        if let Some(guard) = self.acquire_cached(&plan) {
            return Ok(Some(G::of_one(guard)));
        }
        match Box::pin(self.acquire(plan, Purpose::Guard, Wait::Try)).await {
            Err(error) if error.is_in_use() => Ok(None),
            guards => guards.map(G::of_all).map(Some),
        }
    }

    pub(crate) async fn acquire<F: Form>(
        &self,
        plan: Plan<'_>,
        mut purpose: Purpose,
        wait: Wait,
    ) -> Result<Vec<Guard<F>>, Error> {
        let RequestOptions { cache, max_hold, grace, allows_no_table, .. } = plan.options;
        let guard = |held| self.guard(held, allows_no_table);
        let sessions = self.sessions_outside_hook()?;
        let limits = WaitLimits::new(wait, engine::outage_grace(grace)?);
        let mut ticket = None;
        let locks = match plan.what {
            Target::Lock(name, mode) => vec![(LockName::new(name).map_err(Error::invalid)?, mode)],
            Target::Set(names) => engine::Request::set(names)?,
            Target::Claim(Claim { ticket: parsed, fallback: Some((name, mode)), .. }) => {
                ticket = Some(parsed.as_ref().map_err(Error::invalid)?);
                vec![(LockName::new(name).map_err(Error::invalid)?, *mode)]
            }
            Target::Claim(Claim { ticket, .. }) => {
                let ticket = ticket.as_ref().map_err(Error::invalid)?;
                if purpose == Purpose::Section {
                    purpose = nesting::purpose(sessions, [ticket.name()]);
                }
                // Boxing keeps the future small for an ordinary lock.
                return Ok(vec![guard(Box::pin(sessions.claim(ticket, None, max_hold, purpose, limits)).await?)]);
            }
            Target::Permit { name, limit, weight } => {
                let name = LockName::new(name).map_err(Error::invalid)?;
                let size =
                    PermitSize::new(limit, weight).map_err(|error| Error::invalid(error).with_name_prefix(&name))?;
                let permit = Box::pin(sessions.acquire_permit(&name, size, max_hold, limits)).await;
                return Ok(vec![guard(sessions.with_holder(permit, engine::Awaited::Permit(&name), wait).await?)]);
            }
        };
        if purpose == Purpose::Section {
            purpose = nesting::purpose(sessions, locks.iter().map(|(name, _)| name));
        }
        let request = engine::Request { locks, cache, max_hold };
        let held = sessions.acquire(&request, ticket, purpose, limits).await;
        let held = sessions.with_holder(held, engine::Awaited::Locks(&request.locks), wait).await?;
        Ok(held.into_iter().map(guard).collect())
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}
