//! Mutexes, atomics and notifications from the standard library and tokio.
//!
//! This crate's unit tests use shuttle instead, which decides at each operation which thread runs next.
//!
//! The client does not use parking_lot, because all of its mutexes share one table of waiting threads, so a new client
//! in a forked process could wait for one of the parent's threads.

#[cfg(test)]
mod notify;

#[cfg(not(test))]
use std::sync::Mutex as Inner;
use std::sync::PoisonError;
#[cfg(not(test))]
pub(crate) use std::sync::{MutexGuard, atomic};

#[cfg(test)]
pub(crate) use notify::Notify;
#[cfg(test)]
use shuttle::sync::Mutex as Inner;
#[cfg(test)]
pub(crate) use shuttle::sync::{MutexGuard, atomic};
#[cfg(not(test))]
pub(crate) use tokio::sync::Notify;

/// A mutex that stays usable after its holder panics.
#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(Inner<T>);

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Self {
        Mutex(Inner::new(value))
    }

    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        unpoisoned(self.0.lock())
    }
}

/// Ignores poisoning from a thread that panicked while holding a lock.
#[inline]
pub(crate) fn unpoisoned<T>(locked: Result<T, PoisonError<T>>) -> T {
    locked.unwrap_or_else(PoisonError::into_inner)
}

/// Waits until the condition holds. It is checked again after each `notify_waiters`.
pub(crate) async fn until(changed: &Notify, mut holds: impl FnMut() -> bool) {
    loop {
        // This receives all notifications from here on, even before its first poll.
        let notified = changed.notified();
        if holds() {
            return;
        }
        notified.await;
    }
}
