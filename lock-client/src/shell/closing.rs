//! How a client closes its session: it flushes the locks, asks the server to end the session, and then ends it locally.
//!
//! Ending a session sets the stage first, and then visits every lock. A waiter is added, and the stage is read, while
//! its lock's mutex is held. So either the waiter sees the stage, or the visit finds the waiter.

use std::sync::Arc;

use lock_protocol::{Refusal, SessionEnd};

use crate::core::cache::CachedLock;
use crate::core::session_events::{self, Stage};
use crate::core::shared_session::{LockTable, SharedSession};
use crate::error::{AcquireError, CloseError, QueryError};
use crate::shell::locks::local_lock::Reply;
use crate::shell::parts::{Leaving, SessionParts};
use crate::shell::sync::until;

/// Whether a user still relies on the grant even though its guard is invalid.
fn has_stale_users(cache: &CachedLock<Reply>) -> bool {
    cache.stale_until_ns().is_some() || cache.is_kept_for_section()
}

/// Whether the lock has no user or waiter, but the server has not confirmed its release yet.
fn awaits_release(cache: &CachedLock<Reply>) -> bool {
    let is_unused = !cache.is_wanted();
    let is_released = cache.is_unknown();
    is_unused && !is_released
}

impl SessionParts {
    /// Flushes everything, then ends the session on the server.
    pub(crate) async fn close(&self) -> Result<(), CloseError> {
        if let Stage::Closed = self.flush_all().await? {
            return Ok(());
        }
        self.end_flushed().await
    }

    /// Invalidates guards and fails waiters, but keeps each lock while it has a guard (C5).
    pub(crate) fn interrupt(&self) {
        if self.shared.advance(Stage::Closing) == Stage::Open {
            session_events::interrupt(self);
            self.permits.wake_all();
        }
    }

    /// Flushes and releases the locks that have no guard. If other locks or permits remain, the session is only ended
    /// locally, so that its lease and lock delay apply (C5).
    pub(crate) async fn close_unused(&self) -> Result<(), CloseError> {
        self.interrupt();
        // All guards are invalid at this point, so each one that has not been dropped counts as a stale user.
        let is_in_use =
            self.permits.has_users() || self.locks.table.locals().iter().any(|local| local.inspect(has_stale_users));
        if self.shared.is_over() || !is_in_use {
            return self.close().await;
        }

        // Ending the session on the server would also free the locks that are in use, so the client releases the others
        // one by one, and waits for at most one lease.
        self.locks.step_all(CachedLock::uncache);
        let released = async {
            self.until_no_lock_is_busy(awaits_release).await;
            self.permits.until_all_released().await;
        };
        let waited = self.shared.lease_length();
        let is_released = self.shared.within(waited, released).await.is_some();
        // The session survives this error, so that the revoke hook can still succeed.
        if !is_released {
            self.check_flushed()?;
        }

        // A session ends only once. If it was lost during the wait, it keeps that stage.
        self.end(Stage::Closed);
        if self.stage() == Stage::Lost {
            return Err(CloseError::SessionLost);
        }
        if !is_released {
            return Err(CloseError::Unconfirmed(QueryError::NoPrimary { waited, last: None }));
        }
        Ok(())
    }

    /// Ends the session on the server. There must be nothing left to flush.
    async fn end_flushed(&self) -> Result<(), CloseError> {
        self.leave_server(self.recoverer.is_required().then_some(SessionEnd::Flushed)).await
    }

    /// Ends the session locally only.
    pub(crate) fn abandon(&self) {
        self.shared.note_abandoned();
        self.end(Stage::Closed);
    }

    /// Invalidates guards, fails waiters, flushes nothing, and has the server end the session as if its lease had
    /// expired.
    pub(crate) async fn abandon_now(&self) -> Result<(), CloseError> {
        self.shared.note_abandoned();
        self.shared.advance(Stage::Closing);
        match self.stage() {
            Stage::Closed => return Ok(()),
            Stage::Lost => return Err(CloseError::SessionLost),
            Stage::Open | Stage::Closing | Stage::Leaving => {}
        }
        self.end_locks(|locks| session_events::begin_close(locks, false));
        self.until_no_lock_is_busy(has_stale_users).await;
        self.permits.until_unused().await;
        self.leave_server(Some(SessionEnd::Abandoned)).await
    }

    /// Has the clerk ask the primary to end the session, then ends it locally.
    async fn leave_server(&self, message: Option<SessionEnd>) -> Result<(), CloseError> {
        *self.leaving.lock() = Leaving { message, refusal: None };
        self.shared.advance(Stage::Leaving);
        self.shared.wake_clerk();
        let lease = self.shared.lease_length();
        let is_ended = self.shared.within(lease, self.shared.until_ended()).await.is_some();
        let is_lost = self.shared.ending_error() == Some(AcquireError::SessionLost);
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

    /// Invalidates guards, fails waiters, and waits until everything is flushed. Returns the session's stage, which is
    /// `Closed` if it has already ended.
    pub(crate) async fn flush_all(&self) -> Result<Stage, CloseError> {
        self.shared.advance(Stage::Closing);
        match self.stage() {
            Stage::Closed => return Ok(Stage::Closed),
            Stage::Lost => return Err(CloseError::SessionLost),
            Stage::Open | Stage::Closing | Stage::Leaving => {}
        }
        session_events::begin_close(self, self.locks.context.has_revoke_hook());
        self.permits.wake_all();
        // This takes at most one lease, because the guards are invalid and get no new guarantee.
        self.until_no_lock_is_busy(has_stale_users).await;
        self.permits.until_unused().await;
        let lease = self.shared.lease_length();
        if self.shared.within(lease, self.until_no_lock_is_busy(CachedLock::is_flushing)).await.is_none() {
            self.check_flushed()?;
        }
        Ok(self.stage())
    }

    /// Waits until `is_busy` is false for every lock, or the session has ended.
    async fn until_no_lock_is_busy(&self, is_busy: fn(&CachedLock<Reply>) -> bool) {
        // An unanswered downgrade can lead to another flush later, so the outer loop checks all locks
        // again.
        while !self.shared.is_over() && self.locks.table.locals().iter().any(|local| local.inspect(is_busy)) {
            for local in self.locks.table.locals() {
                until(&self.locks.context.stepped, || self.shared.is_over() || !local.inspect(is_busy)).await;
            }
        }
    }

    /// Returns an error if the revoke hook has not yet succeeded for some lock.
    fn check_flushed(&self) -> Result<(), CloseError> {
        let mut flushing = self.locks.table.locals().into_iter().filter(|local| local.inspect(CachedLock::is_flushing));
        match flushing.next() {
            Some(first) => Err(CloseError::Unflushed { count: 1 + flushing.count(), first: first.name().to_string() }),
            None => Ok(()),
        }
    }

    /// Ends the session of a client that has no handles left, as soon as its last guard is dropped.
    pub(crate) async fn close_when_unused(&self) {
        self.until_unused().await;
        let is_done = || self.shared.is_over() || !self.shared.outbox.lock().tickets.is_transferring();
        until(&self.locks.context.stepped, is_done).await;
        // Without a hook there is nothing to flush, and the process may be about to exit.
        let closed = if self.locks.context.has_revoke_hook() { self.close().await } else { self.end_flushed().await };
        if let Err(error) = closed {
            tracing::warn!(%error, "could not close a dropped client's session, so it will expire with its lease");
            self.end(Stage::Closed);
        }
    }

    /// Waits until no local user holds or is waiting for a lock. The client has no handles, so a lock that is not in
    /// use stays unused, and checking each lock once is enough.
    pub(crate) async fn until_unused(&self) {
        let check_interval = self.shared.lease_length() / 10;
        for local in self.locks.table.locals() {
            while local.inspect(CachedLock::is_wanted) {
                let changed = self.shared.lease.changed.notified();
                // While this lock is in use, dropping other guards need not wait for the session to end.
                let used = Arc::clone(&local);
                self.locks.context.drop_wait.in_use(move || used.inspect(CachedLock::is_wanted));
                if self.shared.is_over() {
                    return;
                }

                // The user may have stopped before `changed` began listening.
                if local.inspect(CachedLock::is_wanted) {
                    self.shared.within(check_interval, changed).await;
                }
            }
        }
    }
}
