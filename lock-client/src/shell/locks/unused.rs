//! Guards that the library holds for itself, which do not make a lock "in use" (L45).

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;

/// While this mark exists, the client does not report the lock as in use, so other clients' try-acquires wait for it.
///
/// It covers a guard that the application has given up or does not have yet, such as while checking whether a job is
/// due. Drop it after that guard, or when the application gets the guard.
#[derive(Debug)]
pub struct Unused(Arc<LocalLock>);

impl Unused {
    /// Marks this guard's lock.
    pub fn of(guard: &LockGuard) -> Self {
        Unused::new(&guard.local)
    }

    pub(crate) fn new(local: &Arc<LocalLock>) -> Self {
        local.unused_guards.fetch_add(1, SeqCst);
        Unused(Arc::clone(local))
    }
}

impl Drop for Unused {
    fn drop(&mut self) {
        self.0.unused_guards.fetch_sub(1, SeqCst);
    }
}
