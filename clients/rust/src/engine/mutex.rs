//! A mutex that works in a forked child. parking_lot shares its wait queues among all mutexes in a process, and one of
//! the parent's threads may have locked one of those queues.

use std::sync::{MutexGuard, PoisonError};

/// The standard library's mutex, without poisoning.
#[derive(Debug, Default)]
pub struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub fn new(value: T) -> Self {
        Mutex(std::sync::Mutex::new(value))
    }

    /// Waits until the mutex is free, and locks it.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
