//! Counts the waiters and holders that an op examines, for tests that bound this number.

#[cfg(test)]
use std::cell::Cell;

#[cfg(test)]
thread_local! {
    static COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Called for each waiter or holder examined. Does nothing in a normal build.
#[inline(always)]
pub(super) fn step() {
    #[cfg(test)]
    COUNT.set(COUNT.get() + 1);
}

/// The number of steps that this work takes.
#[cfg(test)]
pub(super) fn count_steps(work: impl FnOnce()) -> u64 {
    let before = COUNT.get();
    work();
    COUNT.get() - before
}
