//! Prevents a fork in the middle of a TLS handshake's computation.
//!
//! AWS-LC guards its random number generator with process-wide locks. If another thread holds one during a fork, the
//! child hangs in its own first handshake, or on exit. To prevent this, **a fork waits until no thread is inside
//! [`without_fork`]**.
//!
//! The gate uses only atomics, because the child could not safely unlock a mutex for which other threads were waiting.
//!
//! A thread that has performed a handshake also takes one of those locks briefly when it exits, which the gate cannot
//! cover.

use std::ffi::c_int;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::sleep;
use std::time::Duration;

const PAUSE: Duration = Duration::from_micros(100);

static HAS_HANDLERS: AtomicBool = AtomicBool::new(false);
/// Number of threads that are inside the gate, or are about to find it closed.
static THREADS_IN_GATE: AtomicUsize = AtomicUsize::new(0);
/// Number of forks that have closed the gate.
static FORKS: AtomicUsize = AtomicUsize::new(0);

#[expect(unsafe_code, reason = "there is no safe call for it")]
// SAFETY: This is the POSIX signature, and the handlers only use atomics and sleep.
unsafe extern "C" {
    safe fn pthread_atfork(prepare: extern "C" fn(), parent: extern "C" fn(), child: extern "C" fn()) -> c_int;
}

/// Runs a short piece of work during which the process must not fork. The work must not call this function again.
pub(crate) fn without_fork<T>(work: impl FnOnce() -> T) -> T {
    // Two threads may both register the handlers, which is harmless. What matters is that neither starts its work
    // without them.
    if !HAS_HANDLERS.load(SeqCst) {
        assert_eq!(pthread_atfork(close, open_in_parent, open_in_child), 0, "there is no memory for a fork handler");
        HAS_HANDLERS.store(true, SeqCst);
    }
    let _inside = loop {
        let inside = GateGuard::new();
        if FORKS.load(SeqCst) == 0 {
            break inside;
        }
        drop(inside);
        sleep(PAUSE);
    };
    work()
}

struct GateGuard;

impl GateGuard {
    fn new() -> Self {
        THREADS_IN_GATE.fetch_add(1, SeqCst);
        GateGuard
    }
}

impl Drop for GateGuard {
    fn drop(&mut self) {
        THREADS_IN_GATE.fetch_sub(1, SeqCst);
    }
}

extern "C" fn close() {
    FORKS.fetch_add(1, SeqCst);
    while THREADS_IN_GATE.load(SeqCst) > 0 {
        sleep(PAUSE);
    }
}

extern "C" fn open_in_parent() {
    FORKS.fetch_sub(1, SeqCst);
}

extern "C" fn open_in_child() {
    THREADS_IN_GATE.store(0, SeqCst);
    FORKS.store(0, SeqCst);
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::Command;
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn a_fork_waits_for_the_work_and_then_lets_further_work_run() {
        let has_begun = Barrier::new(2);
        let has_ended = AtomicBool::new(false);
        std::thread::scope(|threads| {
            threads.spawn(|| {
                without_fork(|| {
                    has_begun.wait();
                    sleep(Duration::from_millis(200));
                    has_ended.store(true, SeqCst);
                });
            });
            has_begun.wait();
            // Setting a user id makes the standard library fork instead of calling posix_spawn.
            let status = Command::new("true").uid(rustix::process::getuid().as_raw()).status();
            assert!(status.expect("it starts").success());
            assert!(has_ended.load(SeqCst));
        });
        without_fork(|| ());
    }
}
