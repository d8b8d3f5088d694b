//! Keeps a client's callers in order while a try-acquire asks its first question (L45).
//!
//! During that question, the try-acquire is not yet in the lock's local queue, so later callers wait until it has
//! either failed or joined the queue.

use std::sync::OnceLock;

use tokio::sync::{RwLock, RwLockReadGuard};

/// The first questions about one lock. Try-acquires take a fair read-write lock as readers, so they can ask
/// concurrently, while other callers pass through it as writers. It exists only for locks that have seen a try-acquire.
#[derive(Debug, Default)]
pub(super) struct FirstQuestions(OnceLock<Box<RwLock<()>>>);

impl FirstQuestions {
    /// Returns `None` if an earlier caller still has to join the queue.
    pub(super) fn begin(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.0.get_or_init(Box::default).try_read().ok()
    }

    /// Waits for the questions that are in progress. Callers continue in the order in which they called.
    pub(super) async fn wait(&self) {
        if let Some(order) = self.0.get() {
            drop(Box::pin(order.write()).await);
        }
    }
}
