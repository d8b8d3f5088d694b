//! The drop of a client's last handle or guard waits a moment for the session to end at the server.
//!
//! A program may end right after that drop, and its clerk's thread with it. If the server has not
//! heard of the session's end by then, the locks stay taken until the lease ends. So the thread
//! that drops the last use of a client blocks until the server has confirmed the end, at most
//! [`WAIT_MAX_MS`].
//!
//! The clerk's thread checks one lock after the other, and records the first one that is in use.
//! While that lock is in use, other drops return at once: the client still has a user, whose drop
//! will wait.

use std::cell::Cell as ThreadCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use crate::shell::sync::unpoisoned;

/// Longest wait of one drop. A server confirms the end within about a millisecond, and later if the
/// machine is busy or the network is slow. The limit also bounds what a silent server, a slow flush
/// hook or a very large cache can cost the thread, which may run an async executor.
static WAIT_MAX_MS: AtomicU64 = AtomicU64::new(50);

/// Sets the longest wait of a drop for the whole process, so that a test does not depend on the machine's speed.
pub fn set_drop_wait(limit: Duration) {
    WAIT_MAX_MS.store(u64::try_from(limit.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
}

#[derive(Default)]
enum Progress {
    /// The client has handles.
    #[default]
    NotBegun,
    /// The clerk's thread looks for locks in use, or asks the server to end the session.
    Ending,
    /// A local user has a lock, as long as this function returns true.
    InUse(Box<dyn Fn() -> bool + Send>),
    Ended,
}

/// How far the end of a client without handles has come.
#[derive(Default)]
pub(crate) struct DropWait {
    progress: Mutex<Progress>,
    changed: Condvar,
}

impl DropWait {
    /// The last handle is being dropped.
    pub(crate) fn begin(&self) {
        let mut progress = unpoisoned(self.progress.lock());
        if matches!(*progress, Progress::NotBegun) {
            *progress = Progress::Ending;
        }
    }

    /// The end waits for the local user of a lock.
    pub(crate) fn in_use(&self, is_used: impl Fn() -> bool + Send + 'static) {
        let mut progress = unpoisoned(self.progress.lock());
        if matches!(*progress, Progress::Ending | Progress::InUse(_)) {
            *progress = Progress::InUse(Box::new(is_used));
            self.changed.notify_all();
        }
    }

    /// The session has ended: every drop returns at once.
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

/// Marks this thread as a clerk's thread. [`DropWait::wait`] does not block it, because the clerk
/// itself has to end the session.
pub(crate) fn mark_clerk() {
    IS_CLERK.set(true);
}
