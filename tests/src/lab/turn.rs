//! Limits the tests that put load on real servers to one for each core.
//!
//! More tests than cores run at a time, because most tests wait. Members on an overloaded machine
//! would suspect each other, and a test would find views that it does not expect.

use std::sync::{Condvar, Mutex, PoisonError};

/// Number of turns in this process.
static TAKEN: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// Permission to use a core, until it is dropped.
#[derive(Debug)]
pub struct Turn(());

impl Turn {
    /// Waits until a core is free. The caller must not have a turn already.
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
