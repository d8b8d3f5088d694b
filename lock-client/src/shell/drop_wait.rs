//! Dropping a client's last handle or guard waits briefly for the session to end on the server.
//!
//! The process may exit right after that drop, taking the clerk thread with it. If the server has not heard that the
//! session ended by then, the locks stay held until the lease expires. The thread that drops a client's last handle or
//! guard therefore blocks until the server confirms, for at most [`WAIT_MAX_MS`].
//!
//! The clerk thread checks the locks one by one, and records the first one that is in use. While that lock is in use,
//! other drops return immediately, because the client still has a user whose drop will wait.

use std::cell::Cell as ThreadCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use crate::shell::sync::unpoisoned;

/// How long a single drop may wait. A server confirms the end within about a millisecond, or later if the machine is
/// busy or the network is slow. The limit also bounds how long a silent server, a slow flush hook or a very large cache
/// can block the thread, which may be running an async executor.
static WAIT_MAX_MS: AtomicU64 = AtomicU64::new(50);

/// Sets the maximum drop wait for the whole process, so that a test does not depend on the machine's speed.
pub fn set_drop_wait(limit: Duration) {
    WAIT_MAX_MS.store(u64::try_from(limit.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
}

#[derive(Default)]
enum Progress {
    /// The client still has handles.
    #[default]
    NotBegun,
    /// The clerk thread is looking for locks in use, or asking the server to end the session.
    Ending,
    /// A local user holds a lock for as long as this function returns true.
    InUse(Box<dyn Fn() -> bool + Send>),
    Ended,
}

/// Tracks the shutdown of a client that has no handles left.
#[derive(Default)]
pub(crate) struct DropWait {
    progress: Mutex<Progress>,
    changed: Condvar,
}

impl DropWait {
    /// Called when the last handle is being dropped.
    pub(crate) fn begin(&self) {
        let mut progress = unpoisoned(self.progress.lock());
        if matches!(*progress, Progress::NotBegun) {
            *progress = Progress::Ending;
        }
    }

    /// Records that the shutdown is waiting for a lock's local user.
    pub(crate) fn in_use(&self, is_used: impl Fn() -> bool + Send + 'static) {
        let mut progress = unpoisoned(self.progress.lock());
        if matches!(*progress, Progress::Ending | Progress::InUse(_)) {
            *progress = Progress::InUse(Box::new(is_used));
            self.changed.notify_all();
        }
    }

    /// Records that the session has ended, so that every drop returns immediately.
    pub(crate) fn end(&self) {
        *unpoisoned(self.progress.lock()) = Progress::Ended;
        self.changed.notify_all();
    }

    /// Blocks until the session has ended or a lock in use is found, for at most [`WAIT_MAX_MS`].
    pub(crate) fn wait(&self) {
        if IS_CLERK.get() {
            return;
        }
        let deadline = Instant::now() + Duration::from_millis(WAIT_MAX_MS.load(Ordering::Relaxed));
        let mut progress = unpoisoned(self.progress.lock());
        loop {
            match &*progress {
                Progress::NotBegun | Progress::Ended => return,
                Progress::InUse(is_used) if is_used() => return,
                Progress::Ending | Progress::InUse(_) => {}
            }
            let Some(left) = deadline.checked_duration_since(Instant::now()) else { return };
            progress = unpoisoned(self.changed.wait_timeout(progress, left)).0;
        }
    }
}

thread_local! {
    static IS_CLERK: ThreadCell<bool> = const { ThreadCell::new(false) };
}

/// Marks this thread as a clerk thread. [`DropWait::wait`] does not block it, because the clerk itself has to end the
/// session.
pub(crate) fn mark_clerk() {
    IS_CLERK.set(true);
}
