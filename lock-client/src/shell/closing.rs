//! How a client closes its session: it flushes the locks, asks the server to end the session, and
//! then ends it on this side.
//!
//! The end of a session sets the stage first, and then visits every lock. A waiter is added while
//! the mutex of its lock is held, and the stage is read then. So either the waiter sees the stage,
//! or the visit finds the waiter.

use std::sync::Arc;

use futures::future::select;
use lock_protocol::{Refusal, SessionEnd};
use tokio::sync::watch;

use crate::core::cache::CachedLock;
use crate::core::session_events::{self, Stage};
use crate::core::shared_session::{Ending, LockTable};
use crate::error::{AcquireError, CloseError, QueryError};
use crate::shell::drop_wait::DropWait;
use crate::shell::locks::local_lock::Reply;
use crate::shell::shared::Shared;
use crate::shell::sync::Mutex;
use crate::shell::sync::atomic::{AtomicBool, AtomicU8, Ordering};

/// How far the end of the session has come.
#[derive(Debug)]
pub(crate) struct Closing {
    /// Number of the [`Stage`].
    pub(super) stage: AtomicU8,
    pub(super) leaving: Mutex<Leaving>,
    /// Becomes true when the session has ended and its locks know that.
    pub(super) over: watch::Sender<bool>,
    /// The program has ended the session as if it had expired.
    is_abandoned: AtomicBool,
    pub(crate) drop_wait: DropWait,
}

impl Closing {
    pub(super) fn new() -> Self {
        let (stage, leaving) = (AtomicU8::new(Stage::Open as u8), Mutex::new(Leaving::default()));
        Closing {
            stage,
            leaving,
            over: watch::Sender::new(false),
            is_abandoned: AtomicBool::new(false),
            drop_wait: DropWait::new(),
        }
    }
}

/// How the client asks the server to end the session.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    pub(super) message: Option<SessionEnd>,
    /// The last answer of a server that did not end the session.
    pub(super) refusal: Option<Refusal>,
}

fn has_stale_users(cache: &CachedLock<Reply>) -> bool {
    cache.stale_until_ns().is_some() || cache.is_kept_for_block()
}

impl Shared {
    /// Why no lock can be acquired. `None` while the session is in use.
    pub(crate) fn ending(&self) -> Option<AcquireError> {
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

    /// Ends the session on this side, with its guards and waiters. The clerk stops renewing it.
    pub(crate) fn end(&self, stage: Stage) {
        // A session ends once. A later loss does not change how it ended.
        let end = |before: u8| (before < Stage::Closed as u8).then(|| Stage::of(before).ended_as(stage) as u8);
        let Ok(before) = self.closing.stage.fetch_update(Ordering::SeqCst, Ordering::SeqCst, end) else { return };
        // First, because the rest takes time in proportion to the cache.
        self.closing.drop_wait.end();
        let stage = Stage::of(before).ended_as(stage);
        self.end_locks(|locks| session_events::end(locks, stage));
        self.recoverer.end();
        self.releaser.end();
        self.closing.over.send_replace(true);
        self.signals.work.notify_one();
    }

    /// Ends the locks with `end`, and then stops the running hooks. The notification must come
    /// last: a hook's task that checks its lock before the lock has ended would not check again.
    fn end_locks(&self, end: impl FnOnce(&Shared)) {
        end(self);
        self.wake_permits();
        self.lease.changed.notify_waiters();
    }

    /// Waits until the session has ended.
    pub(crate) async fn ended(&self) {
        // The channel cannot close before, because `self` has its sender.
        drop(self.closing.over.subscribe().wait_for(|over| *over).await.map(|over| *over));
    }

    /// Flushes everything, then ends the session at the server.
    pub(crate) async fn close(&self) -> Result<(), CloseError> {
        if let Stage::Closed = self.flush_all().await? {
            return Ok(());
        }
        self.end_flushed().await
    }

    /// Ends guards and waiters, but keeps each lock while it has a guard (C5).
    pub(crate) fn interrupt(&self) {
        if self.closing.stage.fetch_max(Stage::Closing as u8, Ordering::SeqCst) == Stage::Open as u8 {
            session_events::interrupt(self);
            self.wake_permits();
        }
    }

    /// Flushes and releases the locks without a guard. If other locks or permits remain, the session
    /// ends only on this side, so that its lease and its lock delay apply (C5).
    pub(crate) async fn close_unused(&self) -> Result<(), CloseError> {
        self.interrupt();
        let is_in_use = self.has_permit_users() || self.table.locals().iter().any(|local| local.look(has_stale_users));
        if self.is_over() || !is_in_use {
            return self.close().await;
        }
        self.step_all(CachedLock::uncache);
        let released = async {
            self.until_no_lock(|cache| !cache.is_wanted() && !cache.is_unknown()).await;
            self.until_permits_released().await;
        };
        let waited = self.lease_length();
        let is_released = self.within(waited, released).await.is_some();
        if !is_released {
            self.check_flushed()?;
        }
        self.end(Stage::Closed);
        match self.stage() {
            Stage::Lost => Err(CloseError::SessionLost),
            _ if is_released => Ok(()),
            _ => Err(CloseError::Unconfirmed(QueryError::NoPrimary { waited, last: None })),
        }
    }

    /// Ends the session at the server. There must be nothing left to flush.
    async fn end_flushed(&self) -> Result<(), CloseError> {
        self.leave_server(self.recoverer.is_required().then_some(SessionEnd::Flushed)).await
    }

    /// Ends the session on this side only.
    pub(crate) fn abandon(&self) {
        self.note_abandoned();
        self.end(Stage::Closed);
    }

    fn note_abandoned(&self) {
        self.closing.is_abandoned.fetch_or(self.stage() == Stage::Open, Ordering::SeqCst);
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.closing.is_abandoned.load(Ordering::SeqCst)
    }

    /// Ends guards and waiters, flushes nothing, and lets the server end the session as if its
    /// lease had expired.
    pub(crate) async fn abandon_now(&self) -> Result<(), CloseError> {
        self.note_abandoned();
        self.closing.stage.fetch_max(Stage::Closing as u8, Ordering::SeqCst);
        match self.stage() {
            Stage::Closed => return Ok(()),
            Stage::Lost => return Err(CloseError::SessionLost),
            Stage::Open | Stage::Closing | Stage::Leaving => {}
        }
        self.end_locks(|locks| session_events::begin_close(locks, false));
        self.until_no_lock(has_stale_users).await;
        self.until_permits_unused().await;
        self.leave_server(Some(SessionEnd::Abandoned)).await
    }

    /// Lets the clerk ask the primary to end the session, then ends it on this side.
    async fn leave_server(&self, message: Option<SessionEnd>) -> Result<(), CloseError> {
        *self.closing.leaving.lock() = Leaving { message, refusal: None };
        self.closing.stage.fetch_max(Stage::Leaving as u8, Ordering::SeqCst);
        self.signals.work.notify_one();
        let lease = self.lease_length();
        let is_ended = self.within(lease, self.ended()).await.is_some();
        let is_lost = self.ending() == Some(AcquireError::SessionLost);
        let refusal = self.closing.leaving.lock().refusal.take();
        self.end(Stage::Closed);
        match refusal {
            _ if is_lost => Err(CloseError::SessionLost),
            Some(Refusal::Invalid(reason)) => Err(CloseError::Unconfirmed(QueryError::Refused(reason))),
            Some(Refusal::Denied(reason)) => Err(CloseError::Unconfirmed(QueryError::Denied(reason))),
            _ if is_ended => Ok(()),
            refusal => {
                let last = refusal.map(|refusal| refusal.to_string());
                Err(CloseError::Unconfirmed(QueryError::NoPrimary { waited: lease, last }))
            }
        }
    }

    /// Ends guards and waiters, and waits until everything is flushed. Returns the stage of the
    /// session, which is `Closed` if it has ended already.
    pub(crate) async fn flush_all(&self) -> Result<Stage, CloseError> {
        self.closing.stage.fetch_max(Stage::Closing as u8, Ordering::SeqCst);
        match self.stage() {
            Stage::Closed => return Ok(Stage::Closed),
            Stage::Lost => return Err(CloseError::SessionLost),
            Stage::Open | Stage::Closing | Stage::Leaving => {}
        }
        session_events::begin_close(self, self.releaser.has_revoke_hook());
        self.wake_permits();
        // This takes at most one lease, because the guards are invalid and get no new promise.
        self.until_no_lock(has_stale_users).await;
        self.until_permits_unused().await;
        let lease = self.lease_length();
        if self.within(lease, self.until_no_lock(CachedLock::is_flushing)).await.is_none() {
            self.check_flushed()?;
        }
        Ok(self.stage())
    }

    /// Waits until `is_busy` is false for every lock, or the session has ended.
    async fn until_no_lock(&self, is_busy: fn(&CachedLock<Reply>) -> bool) {
        // An unanswered downgrade can lead to another flush later, so the outer loop checks all locks
        // again.
        while self.table.locals().iter().any(|local| local.look(is_busy)) {
            for local in self.table.locals() {
                while local.look(is_busy) {
                    let mut stepped = std::pin::pin!(Arc::clone(&self.signals.stepped).notified_owned());
                    stepped.as_mut().enable();
                    if self.is_over() {
                        return;
                    }
                    if local.look(is_busy) {
                        stepped.await;
                    }
                }
            }
        }
    }

    /// Returns an error if the revoke hook of a lock has not succeeded yet.
    fn check_flushed(&self) -> Result<(), CloseError> {
        let mut flushing = self.table.locals().into_iter().filter(|local| local.look(CachedLock::is_flushing));
        match flushing.next() {
            Some(first) => Err(CloseError::Unflushed { count: 1 + flushing.count(), first: first.name().to_string() }),
            None => Ok(()),
        }
    }

    /// Ends the session of a client without handles as soon as its last guard is dropped.
    pub(crate) async fn close_when_unused(&self) {
        self.unused().await;
        // Without a hook there is nothing to flush, and the program may be about to exit.
        let closed = if self.releaser.has_revoke_hook() { self.close().await } else { self.end_flushed().await };
        if let Err(error) = closed {
            tracing::warn!(%error, "the session of a dropped client was not closed in order");
            self.end(Stage::Closed);
        }
    }

    /// Waits until no local user has a lock or waits for one. The client has no handles, so a lock
    /// that is not in use stays unused. It is enough to check each lock once.
    pub(crate) async fn unused(&self) {
        let look = self.lease_length() / 10;
        for local in self.table.locals() {
            while local.look(|cache| cache.is_wanted()) {
                let mut changed = std::pin::pin!(Arc::clone(&self.lease.changed).notified_owned());
                changed.as_mut().enable();
                self.closing.drop_wait.in_use(&local);
                if self.is_over() {
                    return;
                }
                if local.look(|cache| cache.is_wanted()) {
                    let look = std::pin::pin!(self.sleep(look));
                    select(changed, look).await;
                }
            }
        }
    }

    /// A local user of a client without handles has dropped its guard or stopped waiting.
    #[cold]
    pub(crate) fn on_unused_lock(&self) {
        self.lease.changed.notify_waiters();
        self.closing.drop_wait.wait();
    }
}

impl Ending for Shared {
    fn stage(&self) -> Stage {
        Stage::of(self.closing.stage.load(Ordering::SeqCst))
    }

    fn close_message(&self) -> Option<SessionEnd> {
        self.closing.leaving.lock().message
    }

    fn on_close_refused(&self, refusal: Refusal) {
        self.closing.leaving.lock().refusal = Some(refusal);
    }

    fn end(&self, stage: Stage) {
        self.end(stage);
    }
}
