//! Tracks which critical sections enclose the calling code. A section inside a stale critical section must not wait for
//! it (C11).

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;

use lock_client::LockName;
use lock_client::library::LockId;

use crate::engine::{Purpose, Sessions};
use crate::{Form, Guard};

thread_local! {
    /// The locks of the critical sections that this thread is running or polling, outermost first. A section that runs
    /// in another thread-local's destructor may find it already destroyed.
    static ENCLOSING: RefCell<Vec<LockId>> = const { RefCell::new(Vec::new()) };
}

/// The purpose of a new critical section under these locks.
pub(crate) fn purpose<'a>(sessions: &Sessions, names: impl IntoIterator<Item = &'a LockName>) -> Purpose {
    let enclosing = ENCLOSING.try_with(|locks| locks.borrow().clone()).unwrap_or_default();
    let mut blocked = names.into_iter().flat_map(|name| sessions.with_running_sections(name));
    Purpose::section(!enclosing.is_empty() && blocked.any(|lock| enclosing.contains(&lock.id())))
}

/// Runs the code of a critical section.
#[inline]
pub(crate) fn run<F: Form, T>(guards: &[Guard<F>], section: impl FnOnce() -> T) -> T {
    let _outer = ENCLOSING.try_with(|locks| {
        let outer = RestoreEnclosing(locks.borrow().len());
        locks.borrow_mut().extend(guards.iter().filter_map(Guard::lock_id));
        outer
    });
    section()
}

/// Like [`run`], for each poll of a future.
pub(crate) async fn poll<T>(guards: &[Guard], section: impl Future<Output = T>) -> T {
    let mut section = pin!(section);
    poll_fn(|context| run(guards, || section.as_mut().poll(context))).await
}

/// Restores the list of enclosing locks to this length, even after a panic.
struct RestoreEnclosing(usize);

impl Drop for RestoreEnclosing {
    #[inline]
    fn drop(&mut self) {
        ENCLOSING.with_borrow_mut(|locks| locks.truncate(self.0));
    }
}
