//! Waiting until a release has left the process (C2).
//!
//! If the connection is free, the releasing thread has already written the release itself. Otherwise the clerk thread
//! writes it, and on a busy host that thread can wait a long time for a core. It also holds a release back while
//! several submissions are unanswered.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_protocol::RequestNumber;

use crate::api::blocking::block_until;
use crate::shell::locks::guard::LockGuard;
use crate::shell::shared::Shared;
use crate::shell::sync::until;

/// How long to wait for a release to be written. This is far longer than the scheduling delays on a busy host.
const WAIT_MAX: Duration = Duration::from_secs(1);

impl LockGuard {
    /// Like dropping the guard, but lets you wait until the release is written to the socket. After that, the lock is
    /// freed even if the process is killed.
    #[inline]
    pub fn finish(self) -> Releasing {
        Releasing::new(self.end(true))
    }

    /// Like [`LockGuard::finish`], but frees the lock like [`LockGuard::release`].
    pub fn finish_uncached(self) -> Releasing {
        Releasing::new(self.end(false))
    }
}

/// A release that has yet to be written to the socket; see [`LockGuard::finish`]. Dropping this value does not cancel
/// the release.
///
/// Waiting times out 1 s after the guard is released. After such a timeout, no release waits until the primary responds
/// again. There is also no wait if the lock stays cached, a revoke hook must run first, or the client is disconnected.
#[derive(Debug, Default)]
pub struct Releasing(Option<Unwritten>);

#[derive(Debug)]
struct Unwritten {
    shared: Arc<Shared>,
    release: RequestNumber,
    deadline: Instant,
}

impl Releasing {
    #[inline]
    pub(crate) fn new(release: Option<(Arc<Shared>, RequestNumber)>) -> Self {
        Releasing(release.map(|(shared, release)| Unwritten { shared, release, deadline: Instant::now() + WAIT_MAX }))
    }

    /// Returns whether waiting would finish immediately.
    #[inline]
    pub fn is_done(&self) -> bool {
        self.0.as_ref().is_none_or(Unwritten::is_done)
    }

    /// Blocks the thread until the release is written.
    #[inline]
    pub fn wait(self) {
        if let Some(unwritten) = self.0.filter(|unwritten| !unwritten.is_done()) {
            block_until(Some(unwritten.deadline), unwritten.until_done());
            unwritten.after_wait();
        }
    }

    /// Waits until the release is written. Works with any executor.
    pub async fn written(self) {
        if let Some(unwritten) = self.0.filter(|unwritten| !unwritten.is_done()) {
            let shared = &unwritten.shared;
            let left = unwritten.deadline.saturating_duration_since(Instant::now());
            shared
                .run_unless_forked((), async { shared.within(left, unwritten.until_done()).await.ok_or(()) })
                .await
                .ok();
            unwritten.after_wait();
        }
    }
}

impl Unwritten {
    fn is_done(&self) -> bool {
        let shared = &self.shared;
        shared.lease.origin.is_forked()
            || shared.is_over()
            || shared.calls.is_disconnected()
            || !shared.outbox.lock().is_worth_waiting(self.release)
            || Instant::now() >= self.deadline
    }

    async fn until_done(&self) {
        tokio::select! {
            biased;
            () = until(&self.shared.written, || self.is_done()) => {}
            () = self.shared.calls.until_disconnected() => {}
            () = self.shared.until_ended() => {}
        }
    }

    fn after_wait(&self) {
        if Instant::now() >= self.deadline && !self.shared.lease.origin.is_forked() {
            self.shared.outbox.lock().on_wait_expired(self.release);
        }
    }
}
