//! The sessions of one client in one process, one after the other.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use lock_client::{AcquireError, LockClient};
use tokio::sync::watch;

use crate::engine::revocations::RevokeHook;
use crate::engine::timer::Timer;
use crate::engine::{Error, ErrorKind, Mutex, Revocations, Settings, Wait};

/// One attempt to open a session. All callers that need a session meanwhile share its result.
type Attempt = Shared<BoxFuture<'static, Result<LockClient, Error>>>;

enum Stage {
    /// The next call opens a session.
    Idle,
    Opening(Attempt),
    Open(LockClient),
}

pub(crate) struct Sessions {
    settings: Arc<Settings>,
    stage: Mutex<Stage>,
    /// True when the program has begun to close the client. No session is opened after that.
    is_closed: watch::Sender<bool>,
    /// `None` without a hook, and after the close, which ends the queue.
    hook: Mutex<Option<RevokeHook>>,
    pub(crate) revocations: Revocations,
    timer: Mutex<Option<Arc<Timer>>>,
}

impl Sessions {
    pub(crate) fn new(settings: Arc<Settings>) -> Self {
        let (hook, revocations) = RevokeHook::new();
        Sessions {
            hook: Mutex::new(settings.has_revoke_hook.then_some(hook)),
            settings,
            stage: Mutex::new(Stage::Idle),
            is_closed: watch::Sender::new(false),
            revocations,
            timer: Mutex::new(None),
        }
    }

    /// Calls `use_it` if a session is open.
    pub(crate) fn with_open<T>(&self, use_it: impl FnOnce(&LockClient) -> Option<T>) -> Option<T> {
        match &*self.stage.lock() {
            Stage::Open(session) => use_it(session),
            Stage::Idle | Stage::Opening(_) => None,
        }
    }

    /// Returns the open session, or opens a new one.
    pub(crate) async fn open(&self) -> Result<LockClient, Error> {
        let attempt = {
            let mut stage = self.stage.lock();
            self.check_not_closed()?;
            match &*stage {
                Stage::Open(session) => return Ok(session.clone()),
                // An attempt can fail after its callers have left. Its error may be long out of date.
                Stage::Opening(attempt) if !has_failed(attempt) => attempt.clone(),
                Stage::Idle | Stage::Opening(_) => {
                    let attempt = self.attempt()?;
                    *stage = Stage::Opening(attempt.clone());
                    attempt
                }
            }
        };
        let mut is_closed = self.is_closed.subscribe();
        let session = tokio::select! {
            session = attempt.clone() => session?,
            _ = is_closed.wait_for(|is_closed| *is_closed) => return Err(Error::closed()),
        };
        let mut stage = self.stage.lock();
        self.check_not_closed()?;
        if matches!(&*stage, Stage::Opening(current) if current.ptr_eq(&attempt)) {
            *stage = Stage::Open(session.clone());
        }
        Ok(session)
    }

    pub(crate) fn check_not_closed(&self) -> Result<(), Error> {
        if *self.is_closed.borrow() { Err(Error::closed()) } else { Ok(()) }
    }

    fn attempt(&self) -> Result<Attempt, Error> {
        let (builder, hook) = (self.settings.builder()?, self.hook.lock().clone());
        let attempt = async move {
            let session = builder.connect().await?;
            if let Some(hook) = hook {
                hook.set_for(&session);
            }
            Ok(session)
        };
        Ok(attempt.boxed().shared())
    }

    /// Calls `call` with the current session, and again with a new one if that session has ended.
    pub(crate) async fn call<T, F>(&self, call: impl Fn(LockClient) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.call_within(Wait::Unlimited, Instant::now(), call).await
    }

    /// Like [`Sessions::call`], but a wait that began at `started` also limits the search for a primary.
    pub(crate) async fn call_within<T, F>(
        &self,
        wait: Wait,
        started: Instant,
        call: impl Fn(LockClient) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            let session = match wait {
                Wait::AtMost(limit) => self.open_within(limit, started).await?,
                Wait::Unlimited | Wait::Try => self.open().await?,
            };
            match call(session.clone()).await {
                Err(error) if is_end_of_session(&error) => {
                    self.check_not_closed()?;
                    self.forget(&session);
                }
                result => return result,
            }
        }
    }

    async fn open_within(&self, limit: Duration, started: Instant) -> Result<LockClient, Error> {
        if let Some(session) = self.with_open(|session| Some(session.clone())) {
            return Ok(session);
        }
        let opened = self.timer()?.within(limit.saturating_sub(started.elapsed()), self.open()).await;
        opened.ok_or(AcquireError::Timeout { waited: limit, reason: "no primary has opened a session yet" })?
    }

    /// Lets the next call open a new session, unless another caller has done that already.
    pub(crate) fn forget(&self, ended: &LockClient) {
        let mut stage = self.stage.lock();
        let is_current = matches!(&*stage, Stage::Open(session) if session.session() == ended.session());
        if is_current && self.check_not_closed().is_ok() {
            *stage = Stage::Idle;
        }
    }

    /// Takes the current session away. A later call opens a new one, unless the client is closed.
    pub(crate) fn take(&self) -> Option<LockClient> {
        let stage = std::mem::replace(&mut *self.stage.lock(), Stage::Idle);
        match stage {
            Stage::Open(session) => Some(session),
            Stage::Idle | Stage::Opening(_) => None,
        }
    }

    /// Opens no further session, and returns the current one.
    pub(crate) fn begin_close(&self) -> Option<LockClient> {
        self.is_closed.send_replace(true);
        *self.hook.lock() = None;
        self.with_open(|session| Some(session.clone()))
    }

    /// Starts the timer's thread at its first use.
    pub(crate) fn timer(&self) -> Result<Arc<Timer>, Error> {
        let mut timer = self.timer.lock();
        let started = timer.clone().map_or_else(|| Timer::start().map(Arc::new), Ok)?;
        Ok(Arc::clone(timer.insert(started)))
    }
}

fn has_failed(attempt: &Attempt) -> bool {
    matches!(attempt.clone().now_or_never(), Some(Err(_)))
}

pub(crate) fn is_end_of_session(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::Lost | ErrorKind::Closed)
}
