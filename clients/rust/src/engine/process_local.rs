//! Values that a forked child must leave alone (B1).

/// A value that only the process that made it can use. A forked child cannot reach it and leaks
/// it, because its drop could lock a mutex that a thread of the parent held at the fork.
#[derive(Debug)]
pub struct ProcessLocal<T> {
    /// `None` only during the drop.
    value: Option<T>,
    origin: forkguard::Guard,
}

impl<T> ProcessLocal<T> {
    /// Binds a value to the current process.
    pub fn new(value: T) -> Self {
        ProcessLocal { value: Some(value), origin: forkguard::new() }
    }

    /// Returns `None` in a forked child. This makes no system call.
    pub fn get(&self) -> Option<&T> {
        // `detected_fork` reports a fork only once, so it gets a copy.
        self.value.as_ref().filter(|_| !self.origin.clone().detected_fork())
    }

    /// Like [`ProcessLocal::get`].
    pub fn get_mut(&mut self) -> Option<&mut T> {
        self.value.as_mut().filter(|_| !self.origin.clone().detected_fork())
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.get().is_none() {
            std::mem::forget(self.value.take());
        }
    }
}
