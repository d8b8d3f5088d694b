//! Waits for a condition. Each function panics at its deadline, with `what` in the message.

use std::time::{Duration, Instant};

use crate::DEADLINE;

/// Waits up to [`DEADLINE`] for the condition to hold.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        tokio::time::sleep(poll_interval(began, DEADLINE, what)).await;
    }
}

/// Like [`until_some`], for a condition that makes calls.
pub async fn until_async(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    until_some(what, async || holds().await.then_some(())).await;
}

/// Repeats the search until it finds a value. Its calls can run into a failover, so it gets twice the [`DEADLINE`].
pub async fn until_some<T>(what: &str, mut search: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        match search().await {
            Some(found) => return found,
            None => tokio::time::sleep(poll_interval(began, 2 * DEADLINE, what)).await,
        }
    }
}

/// Blocks the thread for up to `deadline`, until the condition holds.
pub fn block_until(deadline: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        std::thread::sleep(poll_interval(began, deadline, what));
    }
}

/// Waits up to [`DEADLINE`] for the future, and returns its result.
pub async fn with_deadline<F: Future>(what: &str, future: F) -> F::Output {
    tokio::time::timeout(DEADLINE, future).await.unwrap_or_else(|_| panic!("not within {DEADLINE:?}: {what}"))
}

/// Time until the next check. It grows, because checking can take CPU time away from whatever the test is waiting for.
fn poll_interval(began: Instant, deadline: Duration, what: &str) -> Duration {
    assert!(began.elapsed() < deadline, "not within {deadline:?}: {what}");
    (began.elapsed() / 20).clamp(Duration::from_micros(200), Duration::from_millis(50))
}
