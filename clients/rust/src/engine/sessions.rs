//! The successive sessions of one client in one process.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use lock_client::{AcquireError, CloseError, LockClient, SessionState};
use tokio::sync::{Semaphore, watch};
use wire::readable;

use super::holder::LOOKUPS_MAX;
use super::observation::LongWaits;
use super::sections::{Section, Sections};
use super::session::Session;
use super::stale_sections::FormerLocks;
use super::status::Reporter;
use super::timer::Timer;
use super::{CurrentUses, Error, EventKind, Listener, Mutex, Queue, Settings, State};

/// How long a close waits for running critical sections. A shorter lease lowers this limit.
const SECTIONS_WAIT_MAX: Duration = Duration::from_secs(15);

/// Sets the revoke hook of a new session.
pub type Hook = Arc<dyn Fn(&LockClient) + Send + Sync>;

/// One attempt to open a session. All callers that need a session in the meantime share its result.
type Attempt = Shared<BoxFuture<'static, Result<Arc<Session>, Error>>>;

enum Stage {
    /// The next call opens a session.
    Idle,
    Opening(Attempt),
    Open(Arc<Session>),
}

/// A client in one process.
pub struct Sessions {
    pub(super) settings: Arc<Settings>,
    stage: Mutex<Stage>,
    /// Each server's latest reply in the current search for a primary.
    pub(super) answers: watch::Sender<String>,
    /// True once the application has begun to close the client. No session is opened after that.
    is_closed: watch::Sender<bool>,
    /// `None` if there is no hook, or once the client is closed.
    hook: Mutex<Option<Hook>>,
    pub(super) reporter: Reporter,
    pub(super) former_locks: FormerLocks,
    pub(super) sections: Arc<Sections>,
    pub(super) long_waits: Mutex<LongWaits>,
    pub(super) holder_lookups: Semaphore,
    timer: Mutex<Option<Arc<Timer>>>,
}

impl Sessions {
    /// Creates a client, without opening a session or starting a thread.
    pub fn new(settings: Arc<Settings>, hook: Option<Hook>, listener: Listener) -> Self {
        Sessions {
            reporter: Reporter::new(listener, settings.has_listener),
            settings,
            stage: Mutex::new(Stage::Idle),
            answers: watch::Sender::default(),
            is_closed: watch::Sender::new(false),
            hook: Mutex::new(hook),
            former_locks: FormerLocks::default(),
            sections: Arc::default(),
            long_waits: Mutex::default(),
            holder_lookups: Semaphore::new(LOOKUPS_MAX),
            timer: Mutex::new(None),
        }
    }

    /// The events for the application's listener. The queue closes with the client.
    pub fn observed(&self) -> Queue<crate::listener::Event> {
        self.reporter.listener_events().clone()
    }

    /// The waiters and holders. Only a client with a listener records them.
    pub fn current_uses(&self) -> CurrentUses {
        self.reporter.current_uses().clone()
    }

    /// Opens a session if none is open.
    ///
    /// # Errors
    /// Fails if no primary opens a session within the connect timeout, or if the client is closed.
    pub async fn connect(&self) -> Result<(), Error> {
        self.call(|session| async move {
            match session.client.state() {
                SessionState::Lost | SessionState::Closed => Err(AcquireError::SessionLost.into()),
                _ => Ok(()),
            }
        })
        .await
    }

    /// Never waits. If the last attempt to open a session failed, this starts another. Otherwise an application that
    /// gets no work while its health check is failing would stay disconnected.
    pub fn state(&self) -> State {
        let is_opening = matches!(*self.stage.lock(), Stage::Opening(_));
        let session = if is_opening { self.open().now_or_never().and_then(Result::ok) } else { self.current() };
        match session.map(|session| session.client.state()) {
            _ if self.check_not_closed().is_err() => State::Closed,
            Some(SessionState::Connected) => State::Connected,
            Some(SessionState::Lost | SessionState::Closed) => State::Idle,
            None if !is_opening => State::Idle,
            _ => State::Disconnected,
        }
    }

    /// Makes a close wait for the caller (C5).
    #[inline]
    pub(crate) fn enter_section(&self) -> Result<Section<'_>, Error> {
        self.sections.enter().ok_or_else(Error::closed)
    }

    /// The open session.
    pub(crate) fn current(&self) -> Option<Arc<Session>> {
        self.with_open(|session| Some(Arc::clone(session)))
    }

    /// Calls `use_it` if a session is open.
    pub(super) fn with_open<T>(&self, use_it: impl FnOnce(&Arc<Session>) -> Option<T>) -> Option<T> {
        match &*self.stage.lock() {
            Stage::Open(session) => use_it(session),
            Stage::Idle | Stage::Opening(_) => None,
        }
    }

    /// Returns the open session, or opens a new one.
    pub(super) async fn open(&self) -> Result<Arc<Session>, Error> {
        let attempt = {
            let mut stage = self.stage.lock();
            self.check_not_closed()?;
            match &*stage {
                Stage::Open(session) => return Ok(Arc::clone(session)),
                // An attempt can fail after its callers have gone, so its error may be long out of date.
                Stage::Opening(attempt) if !has_failed(attempt) => attempt.clone(),
                Stage::Idle | Stage::Opening(_) => {
                    let attempt = self.attempt()?;
                    *stage = Stage::Opening(attempt.clone());
                    attempt
                }
            }
        };
        let session = self.unless_closed(attempt.clone()).await?.inspect_err(|error| self.report_outage(error))?;
        let mut stage = self.stage.lock();
        self.check_not_closed()?;
        if matches!(&*stage, Stage::Opening(current) if current.ptr_eq(&attempt)) {
            *stage = Stage::Open(Arc::clone(&session));
        }
        Ok(session)
    }

    /// Aborts a wait when the application begins to close the client.
    pub(super) async fn unless_closed<T>(&self, wait: impl Future<Output = T>) -> Result<T, Error> {
        let mut is_closed = self.is_closed.subscribe();
        tokio::select! {
            value = wait => Ok(value),
            _ = is_closed.wait_for(|is_closed| *is_closed) => Err(Error::closed()),
        }
    }

    pub(super) fn report_outage(&self, error: &Error) {
        if error.is_unavailable() {
            self.reporter.report(EventKind::Disconnected, format_args!("cannot open a session: {error}"));
        }
    }

    pub(super) fn check_not_closed(&self) -> Result<(), Error> {
        if *self.is_closed.borrow() { Err(Error::closed()) } else { Ok(()) }
    }

    fn attempt(&self) -> Result<Attempt, Error> {
        self.answers.send_replace(String::new());
        let builder = self.settings.builder()?.report_answers(self.answers.clone());
        let opened = Session::open(builder, self.settings.cache, self.reporter.clone());
        let hook = self.hook.lock().clone();
        let attempt = async move {
            let session = opened.await?;
            if let Some(hook) = hook {
                hook(&session.client);
            }
            Ok(Arc::new(session))
        };
        Ok(attempt.boxed().shared())
    }

    /// Lets the next call open a new session, unless another caller has already done so.
    pub(super) fn forget(&self, ended: &Arc<Session>) {
        let mut stage = self.stage.lock();
        if matches!(&*stage, Stage::Open(session) if Arc::ptr_eq(session, ended)) && self.check_not_closed().is_ok() {
            self.former_locks.add(ended);
            *stage = Stage::Idle;
        }
    }

    /// Removes the current session. A later call opens a new one, unless the client is closed.
    fn take(&self) -> Option<Arc<Session>> {
        let stage = std::mem::replace(&mut *self.stage.lock(), Stage::Idle);
        match stage {
            Stage::Open(session) => Some(session),
            Stage::Idle | Stage::Opening(_) => None,
        }
    }

    /// Prevents any further session from being opened. This is the first step of [`Sessions::close`].
    pub fn refuse_calls(&self) {
        self.is_closed.send_replace(true);
        self.sections.begin_close();
        *self.hook.lock() = None;
    }

    /// Invalidates all guards, waits for running critical sections, flushes all locks and ends the session (C5). Later
    /// calls fail.
    ///
    /// # Errors
    /// If a flush fails, the session still exists, and `close` can be called again.
    pub async fn close(&self) -> Result<(), Error> {
        self.refuse_calls();
        let closed = match self.current() {
            Some(session) => self.close_after_sections(&session).await?,
            None => Ok(()),
        };
        if !matches!(closed, Err(CloseError::Unflushed { .. })) {
            self.take();
            self.timer.lock().take();
            self.reporter.report(EventKind::Closed, "the client is closed");
        }
        ignore_session_lost(closed)
    }

    async fn close_after_sections(&self, session: &Session) -> Result<Result<(), CloseError>, Error> {
        let client = &session.client;
        let sections = &self.sections;
        client.begin_close();
        let limit = client.lease().min(SECTIONS_WAIT_MAX);
        if sections.running() == 0 || self.timer()?.within(limit, sections.all_ended()).await.is_some() {
            return Ok(client.close().await);
        }
        let message = format!(
            "a critical section is still running {} after the client began to close; its lock will be freed when the \
             lease expires",
            readable(limit)
        );
        self.reporter.report(EventKind::Abandoned, message);
        Ok(client.close_unused().await)
    }

    /// Ends the session before the process exits, with or without the revoke hook. It does not wait for
    /// critical sections. A later call opens a new session.
    pub fn end_session(&self, flush: bool) -> impl Future<Output = Result<(), Error>> + use<> {
        let session = self.take();
        async move {
            let Some(session) = session else { return Ok(()) };
            if flush {
                ignore_session_lost(session.client.close().await)
            } else {
                Ok(session.client.abandon_now().await?)
            }
        }
    }

    /// Lets the session end with its last guard. A later call opens a new session.
    pub fn detach_session(&self) {
        self.take();
    }

    /// For test helpers: ends the session as if it had expired. A later call opens a new session.
    ///
    /// # Errors
    /// Fails if no primary confirms that the session has ended.
    pub async fn lose_locks(&self) -> Result<(), Error> {
        let Some(session) = self.take() else { return Ok(()) };
        self.former_locks.add(&session);
        ignore_session_lost(session.lose().await)
    }

    /// Starts the timer thread on first use.
    pub(crate) fn timer(&self) -> Result<Arc<Timer>, Error> {
        let mut timer = self.timer.lock();
        let started = timer.clone().map_or_else(|| Timer::start().map(Arc::new), Ok)?;
        Ok(Arc::clone(timer.insert(started)))
    }
}

/// Ending a session that is already lost is not an error, because it has nothing to give back.
fn ignore_session_lost(ended: Result<(), CloseError>) -> Result<(), Error> {
    ended.or_else(|error| if error == CloseError::SessionLost { Ok(()) } else { Err(error.into()) })
}

fn has_failed(attempt: &Attempt) -> bool {
    matches!(attempt.clone().now_or_never(), Some(Err(_)))
}
