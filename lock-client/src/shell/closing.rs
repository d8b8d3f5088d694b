//! How a client closes its session: it flushes the locks, asks the server to end the session, and
//! then ends it on this side.

use std::sync::Arc;

use futures::future::select;
use lock_protocol::{Refusal, SessionEnd};

use crate::api::error::{AcquireError, CloseError, QueryError};
use crate::core::cache::CachedLock;
use crate::core::session_events::{self, Locks, Stage};
use crate::shell::local_lock::Reply;
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::Ordering;

/// How the client asks the server to end the session.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    pub(super) message: Option<SessionEnd>,
    /// The last answer of a server that did not end the session.
    pub(super) refusal: Option<Refusal>,
}

fn has_stale_users(cache: &CachedLock<Reply>) -> bool {
    cache.stale_until_ns().is_some()
}

impl Shared {
    /// Flushes everything, then ends the session at the server.
    pub(crate) async fn close(&self) -> Result<(), CloseError> {
        if let Stage::Closed = self.flush_all().await? {
            return Ok(());
        }
        self.end_flushed().await
    }

    /// Ends the session at the server. There must be nothing left to flush.
    async fn end_flushed(&self) -> Result<(), CloseError> {
        self.leave_server(self.recoverer.is_required().then_some(SessionEnd::Flushed)).await
    }

    /// Ends guards and waiters, flushes nothing, and lets the server end the session as if its
    /// lease had expired.
    pub(crate) async fn abandon_now(&self) -> Result<(), CloseError> {
        self.stage.fetch_max(Stage::Closing as u8, Ordering::SeqCst);
        match self.stage() {
            Stage::Closed => return Ok(()),
            Stage::Lost => return Err(CloseError::SessionLost),
            Stage::Open | Stage::Closing | Stage::Leaving => {}
        }
        self.end_locks(|locks| session_events::begin_close(locks, false));
        self.until_no_lock(has_stale_users).await;
        self.leave_server(Some(SessionEnd::Abandoned)).await
    }

    /// Lets the clerk ask the primary to end the session, then ends it on this side.
    async fn leave_server(&self, message: Option<SessionEnd>) -> Result<(), CloseError> {
        *self.leaving.lock() = Leaving { message, refusal: None };
        self.stage.fetch_max(Stage::Leaving as u8, Ordering::SeqCst);
        self.work.notify_one();
        let lease = self.session.lock().lease();
        let is_ended = self.within(lease, self.ended()).await.is_some();
        let is_lost = self.ending() == Some(AcquireError::SessionLost);
        let refusal = self.leaving.lock().refusal.take();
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
        self.stage.fetch_max(Stage::Closing as u8, Ordering::SeqCst);
        match self.stage() {
            Stage::Closed => return Ok(Stage::Closed),
            Stage::Lost => return Err(CloseError::SessionLost),
            Stage::Open | Stage::Closing | Stage::Leaving => {}
        }
        session_events::begin_close(self, self.releaser.has_revoke_hook());
        // This takes at most one lease, because the guards are invalid and get no new promise.
        self.until_no_lock(has_stale_users).await;
        let lease = self.session.lock().lease();
        if self.within(lease, self.until_no_lock(CachedLock::is_flushing)).await.is_none() {
            let unflushed = self.unflushed();
            if let Some(first) = unflushed.first().cloned() {
                return Err(CloseError::Unflushed { count: unflushed.len(), first });
            }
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
                    let mut stepped = std::pin::pin!(Arc::clone(&self.stepped).notified_owned());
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

    fn unflushed(&self) -> Vec<String> {
        let flushing = self.table.locals().into_iter().filter(|local| local.look(|cache| cache.is_flushing()));
        flushing.map(|local| local.name().to_string()).collect()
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
        let look = self.session.lock().lease() / 10;
        for local in self.table.locals() {
            while local.look(|cache| cache.is_wanted()) {
                let mut changed = std::pin::pin!(Arc::clone(&self.lease.changed).notified_owned());
                changed.as_mut().enable();
                self.drop_wait.in_use(&local);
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
        self.drop_wait.wait();
    }
}
