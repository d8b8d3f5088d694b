//! A mutex that works in a forked child. parking_lot shares its wait queues between all mutexes of
//! a process, and a thread of the parent may have locked one of these queues.

use std::sync::{MutexGuard, PoisonError};

/// The mutex of the standard library, without poisoning.
#[derive(Debug, Default)]
pub struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    /// Makes an unlocked mutex.
    pub fn new(value: T) -> Self {
        Mutex(std::sync::Mutex::new(value))
    }

    /// Waits until the mutex is free, and locks it.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
