//! Keeps the callers of a client in order while a try asks its first question (L45).
//!
//! During that question, the try is not in the lock's local queue yet. Later callers therefore wait until it has failed
//! or joined the queue.

use std::sync::OnceLock;

use tokio::sync::{RwLock, RwLockReadGuard};

/// The first questions about one lock. Tries are readers of a fair lock, so they can ask at the same time, and other
/// callers pass it as writers. It exists only for locks that are tried.
#[derive(Debug, Default)]
pub(super) struct FirstQuestions(OnceLock<Box<RwLock<()>>>);

impl FirstQuestions {
    /// Returns `None` if an earlier caller still has to join the queue.
    pub(super) fn begin(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.0.get_or_init(Box::default).try_read().ok()
    }

    /// Waits for the questions that have begun. Callers continue in the order of their calls.
    pub(super) async fn wait(&self) {
        if let Some(order) = self.0.get() {
            drop(Box::pin(order.write()).await);
        }
    }
}
