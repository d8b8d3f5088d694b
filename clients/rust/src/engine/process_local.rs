//! Values that a forked child must leave alone (B1).

/// A value that can only be used by the process that created it. A forked child cannot access it, and leaks it, because
/// dropping it could lock a mutex that one of the parent's threads held during the fork.
#[derive(Debug)]
pub struct ProcessLocal<T> {
    /// `None` only while being dropped.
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
        // `detected_fork` reports a fork only once, so call it on a copy.
        if self.origin.clone().detected_fork() { None } else { self.value.as_ref() }
    }

    /// Like [`ProcessLocal::get`].
    pub fn get_mut(&mut self) -> Option<&mut T> {
        if self.origin.clone().detected_fork() { None } else { self.value.as_mut() }
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.get().is_none() {
            std::mem::forget(self.value.take());
        }
    }
}
