//! What all parts of a session need: its lease, its stage, and its connection to the primary. It knows nothing about
//! those parts.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{Either, select};
use lock_protocol::{FencingToken, Opened, SessionId};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::core::outbox::Outbox;
use crate::core::session::Session;
use crate::core::session_events::Stage;
use crate::error::{AcquireError, QueryError};
use crate::shell::clock::Clock;
use crate::shell::connection::calls::{CallKind, Calls, QUERY_TIMEOUT};
use crate::shell::connection::cluster::ClusterIdentity;
use crate::shell::connection::line::{Answer, Service};
use crate::shell::inbox::Inbox;
use crate::shell::lease::Lease;
use crate::shell::state::SessionState;
use crate::shell::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use crate::shell::sync::{Mutex, Notify};

/// The state of one session, without its locks, permits and hooks.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The server's answer to the open request. A forked process can read it without a mutex.
    opened: Opened,
    pub(crate) lease: Arc<Lease>,
    pub(crate) session: Mutex<Session>,
    pub(crate) outbox: Mutex<Outbox>,
    /// Notified when a release was written to the socket.
    pub(crate) written: Notify,
    pub(crate) calls: Arc<Calls>,
    pub(super) inbox: Arc<Inbox>,
    is_in_inbox: Arc<AtomicBool>,
    /// The earliest boot time at which a guarantee to stale users expires, in ns, or `u64::MAX` if there is no such
    /// guarantee.
    pub(super) guarantee_end_ns: AtomicU64,
    /// The [`Stage`], as a number.
    stage: AtomicU8,
    /// Becomes true once the session has ended and its locks know it.
    pub(super) over: watch::Sender<bool>,
    /// The clerk's runtime. Its timers also work for callers without a runtime.
    pub(crate) handle: Handle,
    /// Records this session's tokens. A simulated session has no identity.
    pub(crate) identity: OnceLock<ClusterIdentity>,
}

/// The state shared by all of one clerk's sessions.
#[derive(Debug)]
pub(crate) struct ClerkContext {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) calls: Arc<Calls>,
    handle: Handle,
}

impl ClerkContext {
    pub(crate) fn new(handle: Handle, inbox: Inbox) -> Self {
        ClerkContext { inbox: Arc::new(inbox), calls: Arc::new(Calls::new()), handle }
    }
}

impl Shared {
    pub(crate) fn new(session: Session, context: &ClerkContext, clock: Clock) -> Arc<Self> {
        let lease = Arc::new(Lease::new(clock));
        lease.extend(session.deadline_ns(), session.lead_ns());
        Arc::new(Shared {
            opened: session.as_opened(),
            lease,
            session: Mutex::new(session),
            outbox: Mutex::default(),
            written: Notify::default(),
            calls: Arc::clone(&context.calls),
            inbox: Arc::clone(&context.inbox),
            is_in_inbox: Arc::default(),
            guarantee_end_ns: AtomicU64::new(u64::MAX),
            stage: AtomicU8::new(Stage::Open as u8),
            over: watch::Sender::new(false),
            handle: context.handle.clone(),
            identity: OnceLock::new(),
        })
    }

    /// Sends whatever is in the outbox, on this thread if the connection is free. The caller must not hold a mutex.
    pub(crate) fn send(&self) {
        if !self.inbox.try_send(self.session_id()) || self.outbox.lock().needs_sender() {
            self.wake_clerk();
        }
    }

    pub(crate) fn wake_clerk(&self) {
        self.inbox.add(self.session_id(), &self.is_in_inbox);
    }

    /// Records that a lock or permit has stale or suspended users until this boot time, in ns. The clerk settles it at
    /// that time.
    pub(crate) fn on_stale(&self, until_ns: u64) {
        if self.guarantee_end_ns.fetch_min(until_ns, Ordering::SeqCst) > until_ns {
            self.wake_clerk();
        }
    }

    pub(crate) fn stage(&self) -> Stage {
        Stage::of(self.stage.load(Ordering::SeqCst))
    }

    /// Advances to a later stage, and returns the previous one. A session ends only once, so a later loss changes
    /// nothing.
    pub(super) fn advance(&self, stage: Stage) -> Stage {
        let next =
            |before: u8| (!Stage::of(before).is_over()).then(|| before.max(Stage::of(before).final_stage(stage) as u8));
        let before = self.stage.try_update(Ordering::SeqCst, Ordering::SeqCst, next).unwrap_or_else(|before| before);
        self.lease.is_session_lost.fetch_or(self.stage() == Stage::Lost, Ordering::SeqCst);
        Stage::of(before)
    }

    pub(super) fn note_abandoned(&self) {
        self.lease.is_session_lost.fetch_or(self.stage() == Stage::Open, Ordering::SeqCst);
    }

    /// Why no lock can be acquired. `None` while the session is in use.
    pub(crate) fn ending_error(&self) -> Option<AcquireError> {
        match self.stage() {
            Stage::Open => None,
            Stage::Lost => Some(AcquireError::SessionLost),
            Stage::Closing | Stage::Leaving | Stage::Closed => Some(AcquireError::Closed),
        }
    }

    /// Whether the session has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.stage().is_over()
    }

    /// Waits until the session has ended.
    pub(crate) async fn until_ended(&self) {
        // The channel cannot close first, because `self` holds its sender.
        drop(self.over.subscribe().wait_for(|over| *over).await.map(|over| *over));
    }

    pub(crate) fn state(&self) -> SessionState {
        // Read the lease first, because ending a session sets the stage before it ends the lease.
        let is_suspended = self.lease.time_left().is_zero();
        match self.stage() {
            _ if self.lease.origin.is_forked() => SessionState::Lost,
            Stage::Lost => SessionState::Lost,
            Stage::Closed => SessionState::Closed,
            _ if is_suspended => SessionState::Suspended,
            _ if self.calls.is_disconnected() => SessionState::Disconnected,
            Stage::Open | Stage::Closing | Stage::Leaving => SessionState::Connected,
        }
    }

    /// Records a token that a user is about to receive.
    pub(crate) fn on_token(&self, token: FencingToken) {
        if let Some(identity) = self.identity.get() {
            identity.on_token_or_id(token.0);
        }
    }

    pub(crate) fn session_id(&self) -> SessionId {
        self.opened.session
    }

    pub(crate) fn lease_length(&self) -> Duration {
        Duration::from_millis(self.opened.lease_ms)
    }

    /// See [`Origin::run_unless_forked`](crate::fork::Origin::run_unless_forked).
    pub(crate) fn run_unless_forked<T, E>(
        &self,
        forked: E,
        future: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>> {
        self.lease.origin.run_unless_forked(forked, future)
    }

    /// A timer that works with any executor.
    pub(crate) fn sleep(&self, duration: Duration) -> tokio::time::Sleep {
        let _context = self.handle.enter();
        tokio::time::sleep(duration)
    }

    /// Returns the future's result, or `None` after `limit`.
    pub(crate) async fn within<F: Future>(&self, limit: Duration, future: F) -> Option<F::Output> {
        let future = std::pin::pin!(future);
        let sleep = std::pin::pin!(self.sleep(limit));
        match select(future, sleep).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    /// [`Shared::call`] with the limits for a query.
    pub(crate) async fn ask<R, Fut: Answer<R>>(&self, ask: impl Fn(Service) -> Fut) -> Result<R, QueryError> {
        self.call(CallKind::Query, QUERY_TIMEOUT, ask).await
    }

    /// Asks the primary until it answers or time runs out. If the primary changes, the new one is asked.
    pub(crate) async fn call<R, Fut: Answer<R>>(
        &self,
        kind: CallKind,
        limit: Duration,
        ask: impl Fn(Service) -> Fut,
    ) -> Result<R, QueryError> {
        let last = Mutex::new(None);
        let asking = Box::pin(self.calls.retry_until_answered(kind, ask, |pause| self.sleep(pause), &last));
        let limited = async {
            let limit = self.timeout(limit);
            let ended = std::pin::pin!(self.until_ended());
            // Check for the session's end first, because the connection may still serve other sessions.
            match self.within(limit, select(ended, asking)).await {
                Some(Either::Right((answer, _))) => answer,
                Some(Either::Left(_)) => Err(QueryError::Closed),
                None => Err(QueryError::NoPrimary { waited: limit, last: last.lock().clone() }),
            }
        };
        self.run_unless_forked(QueryError::Closed, limited).await
    }

    /// See [`Session::timeout`].
    pub(crate) fn timeout(&self, least: Duration) -> Duration {
        self.session.lock().timeout(least)
    }
}
