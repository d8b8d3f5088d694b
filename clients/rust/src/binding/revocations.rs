//! The queue through which the host language runs its revoke hook (B4).
//!
//! The session's hook blocks the releaser thread until the host language has answered. If it awaited a future instead,
//! that future could be dropped while the hook in the host language kept running.

use std::future::ready;
use std::sync::{Arc, mpsc as blocking};

use crate::engine::Hook;
use lock_client::{FlushError, LockClient, Revocation};
use tokio::sync::{Mutex, mpsc};

/// A lock that is waiting for the revoke hook. Dropping it counts as a hook failure.
#[derive(Debug)]
pub struct PendingRevocation {
    /// What the hook needs to know.
    pub revocation: Revocation,
    flushed: blocking::Sender<()>,
}

impl PendingRevocation {
    /// Reports that the hook has succeeded.
    pub fn finish(self) {
        // The releaser thread waits until this sender is dropped, so the send cannot fail.
        self.flushed.send(()).ok();
    }
}

/// The receiving end. The queue needs no limit, because each session adds one entry at a time.
#[derive(Clone, Debug)]
pub struct Revocations(Arc<Mutex<mpsc::UnboundedReceiver<PendingRevocation>>>);

impl Revocations {
    /// Waits for the next lock that needs the hook. Returns `None` once the client is closed.
    pub async fn next(self) -> Option<PendingRevocation> {
        self.0.lock().await.recv().await
    }
}

/// Creates a queue, which closes once its hook and all sessions using that hook have been dropped.
pub(super) fn queue() -> (Hook, Revocations) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let hook = move |session: &LockClient| {
        let sender = sender.clone();
        lock_client::library::start_hooks_without_io(session);
        session.on_revoke(move |revocation| {
            let (flushed, answer) = blocking::channel();
            drop(sender.send(PendingRevocation { revocation, flushed }));
            ready(answer.recv().map_err(|_| FlushError::new("the hook failed")))
        });
    };
    (Arc::new(hook), Revocations(Arc::new(Mutex::new(receiver))))
}
