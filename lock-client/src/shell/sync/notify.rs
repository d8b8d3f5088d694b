//! tokio's `Notify`, with a scheduling point of the checker before each operation.
//!
//! A wake-up is lost if a thread reads the state before it starts to wait, or if the notification
//! comes before the change of the state. Without these scheduling points no schedule would contain
//! the two steps in that order.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub(crate) struct Notify {
    inner: Arc<tokio::sync::Notify>,
    /// Each read of it is a scheduling point.
    point: AtomicBool,
}

/// Like tokio's type of the same name.
#[derive(Debug)]
pub(crate) struct OwnedNotified {
    inner: Pin<Box<tokio::sync::futures::OwnedNotified>>,
    notify: Arc<Notify>,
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

    pub(crate) fn notified_owned(self: Arc<Self>) -> OwnedNotified {
        self.schedule();
        OwnedNotified { inner: Box::pin(Arc::clone(&self.inner).notified_owned()), notify: self }
    }

    fn schedule(&self) {
        self.point.load(Ordering::SeqCst);
    }
}

impl OwnedNotified {
    pub(crate) fn enable(mut self: Pin<&mut Self>) -> bool {
        self.notify.schedule();
        self.inner.as_mut().enable()
    }
}

impl Future for OwnedNotified {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.notify.schedule();
        self.inner.as_mut().poll(context)
    }
}
