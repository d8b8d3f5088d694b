//! Runs this crate's futures on the calling thread, without an async runtime.
//!
//! ```no_run
//! use lock_client::blocking::block_on;
//! use lock_client::{LockClient, Mode};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let client = block_on(LockClient::builder(["10.0.0.1:7101"]).connect())?;
//! let guard = block_on(client.acquire("orders/42", Mode::Exclusive))?;
//! # drop(guard);
//! # Ok(()) }
//! ```

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Instant;

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Returns a waker that unparks the calling thread.
pub fn thread_waker() -> Waker {
    Waker::from(Arc::new(Unpark(std::thread::current())))
}

/// Blocks the thread until the future is ready. On a runtime's thread, that also blocks its other tasks.
pub fn block_on<F: Future>(future: F) -> F::Output {
    block_until(None, future).expect("the wait has no deadline")
}

/// Like [`block_on`], but returns `None` at the deadline.
pub fn block_until<F: Future>(deadline: Option<Instant>, future: F) -> Option<F::Output> {
    // Within a task, tokio's channels stop being ready after a number of operations, until the task yields. This call
    // cannot yield, so its operations must not count towards that budget.
    let mut future = std::pin::pin!(tokio::task::coop::unconstrained(future));
    // A cached lock is ready immediately, and needs no waker.
    if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        return Some(output);
    }
    let waker = thread_waker();
    let mut context = Context::from_waker(&waker);
    loop {
        // If the unpark comes before the park, the park returns immediately.
        match (future.as_mut().poll(&mut context), deadline) {
            (Poll::Ready(output), _) => return Some(output),
            (Poll::Pending, None) => std::thread::park(),
            (Poll::Pending, Some(deadline)) => {
                std::thread::park_timeout(deadline.checked_duration_since(Instant::now())?)
            }
        }
    }
}
