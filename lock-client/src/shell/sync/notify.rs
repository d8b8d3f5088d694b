//! tokio's `Notify`, with a scheduling point for the checker before each operation.
//!
//! A wake-up is lost if a thread reads the state before it starts to wait, or if the notification comes before the
//! state change. Without these scheduling points, no schedule would contain the two steps in that order.

use super::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub(crate) struct Notify {
    inner: tokio::sync::Notify,
    /// Every read of this is a scheduling point.
    scheduling_point: AtomicBool,
}

impl Notify {
    pub(crate) fn notify_waiters(&self) {
        self.schedule();
        self.inner.notify_waiters();
    }

    pub(crate) fn notify_one(&self) {
        self.schedule();
        self.inner.notify_one();
    }

    pub(crate) fn notified(&self) -> tokio::sync::futures::Notified<'_> {
        self.schedule();
        self.inner.notified()
    }

    fn schedule(&self) {
        self.scheduling_point.load(Ordering::SeqCst);
    }
}
