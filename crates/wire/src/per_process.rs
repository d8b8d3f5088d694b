//! State that a forked child does not share with its parent.
//!
//! A child only inherits the thread that called `fork`, and would wait forever for a mutex that another thread held at
//! that moment. Each process therefore creates its own copy of all mutable state in this crate.

use std::sync::{Mutex, MutexGuard, PoisonError};

use once_cell::race::OnceBox;

/// One value for each process in a chain of forks. Unlike `OnceLock`, `OnceBox` never waits for
/// another thread.
pub(crate) struct PerProcess<T>(OnceBox<Generation<T>>);

struct Generation<T> {
    process: u32,
    value: T,
    child: OnceBox<Generation<T>>,
}

impl<T> PerProcess<T> {
    pub(crate) const fn new() -> Self {
        PerProcess(OnceBox::new())
    }

    /// Returns this process's value, creating it if necessary.
    pub(crate) fn get(&self, make: impl Fn() -> T) -> &T {
        self.of_process(std::process::id(), make)
    }

    /// Only the end of the chain can belong to this process, because an ancestor may have had the same id.
    fn of_process(&self, process: u32, make: impl Fn() -> T) -> &T {
        let mut next = &self.0;
        loop {
            let generation =
                next.get_or_init(|| Box::new(Generation { process, value: make(), child: OnceBox::new() }));
            if generation.process == process && generation.child.get().is_none() {
                return &generation.value;
            }
            next = &generation.child;
        }
    }
}

/// Locks a standard mutex. `parking_lot` mutexes are unsuitable because they share wait queues, which a fork copies.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forked_child_does_not_wait_for_a_mutex_of_its_ancestors() {
        let state = PerProcess::new();
        let mut held = Vec::new();
        // The last process reuses the id of an ancestor that has exited.
        for process in [1, 2, 3, 1] {
            let own = state.of_process(process, || Mutex::new(()));
            held.push(own.try_lock().expect("it is new"));
            assert!(std::ptr::eq(own, state.of_process(process, || Mutex::new(()))));
        }
    }
}
