//! Limits the tests that put load on real servers to one per core.
//!
//! More tests run in parallel than there are cores, because most tests spend their time waiting. On an overloaded
//! machine, members would suspect each other, and a test would see unexpected views.

use std::sync::{Condvar, Mutex, PoisonError};

/// Number of turns currently taken in this process.
static TAKEN: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// Permission to use a core, which lasts until this is dropped.
#[derive(Debug)]
pub struct Turn(());

impl Turn {
    /// Waits until a core is free. The caller must not already hold a turn.
    pub fn wait() -> Turn {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let taken = TAKEN.lock().and_then(|taken| ENDED.wait_while(taken, |taken| *taken >= cores));
        *taken.unwrap_or_else(PoisonError::into_inner) += 1;
        Turn(())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *TAKEN.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        ENDED.notify_one();
    }
}
