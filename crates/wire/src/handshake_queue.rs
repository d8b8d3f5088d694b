//! The queue in which clients wait for their TLS handshake.
//!
//! A handshake costs as much as 15 renewals, and clients can arrive much faster than a member can accept them. The
//! member must then keep renewing its current clients' leases, and spend the rest of its time on handshakes that will
//! succeed:
//!
//! - **Only two handshakes start per turn of the runtime**, so calls on open connections go first.
//! - **A caller that has disconnected costs no handshake.** The queue checks for this after its last wait, right before
//!   the cryptography.
//! - **A handshake only starts if the caller is not about to give up**; see [`WAIT_MAX`].
//!
//! Serving the newest caller first would favour the speculative second dials of clients that are already connected.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// Maximum number of handshakes started before yielding to other tasks.
const STARTS_PER_YIELD_MAX: usize = 2;
/// A caller that has waited this long moves to the back of the queue. Clients give up after 7.5 to 10 s, so a longer
/// queue would only serve callers that leave before their welcome arrives.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The handshake queue of one listener.
#[derive(Debug)]
pub struct HandshakeQueue {
    start_permits: Semaphore,
    /// Arrival time of each caller whose handshake has not finished. Later callers have higher keys.
    arrivals: Mutex<BTreeMap<u64, Instant>>,
}

/// A caller whose handshake is queued or running.
pub(crate) struct QueuedCaller<'a> {
    key: u64,
    queue: &'a HandshakeQueue,
}

impl Default for HandshakeQueue {
    fn default() -> Self {
        HandshakeQueue { start_permits: Semaphore::new(STARTS_PER_YIELD_MAX), arrivals: Mutex::default() }
    }
}

impl HandshakeQueue {
    /// Includes a caller in [`HandshakeQueue::longest_wait`] until the result is dropped. The connection limit bounds
    /// the queue.
    pub(crate) fn arrive(&self) -> QueuedCaller<'_> {
        let mut arrivals = self.arrivals();
        let key = arrivals.keys().next_back().map_or(0, |last| last + 1);
        arrivals.insert(key, Instant::now());
        QueuedCaller { key, queue: self }
    }

    /// The age of the oldest handshake that is queued or running, or zero if there is none.
    pub fn longest_wait(&self) -> Duration {
        self.arrivals().values().next().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn arrivals(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QueuedCaller<'_> {
    /// Waits until the caller's handshake may start. Returns false if the caller has disconnected.
    pub(crate) async fn wait_for_turn(&self, has_gone: impl Fn() -> bool) -> bool {
        loop {
            let turn = async {
                let _permit = self.queue.start_permits.acquire().await;
                // Let other tasks run while the caller holds the permit. On a member that is short of CPU time, this
                // takes a while.
                tokio::task::yield_now().await;
            };
            let is_its_turn = timeout(WAIT_MAX, turn).await.is_ok();
            if has_gone() {
                return false;
            }
            if is_its_turn {
                return true;
            }
        }
    }
}

impl Drop for QueuedCaller<'_> {
    fn drop(&mut self) {
        self.queue.arrivals().remove(&self.key);
    }
}

#[cfg(test)]
impl HandshakeQueue {
    /// Keeps all callers waiting until the result is dropped.
    pub(crate) fn block(&self) -> impl Sized {
        self.start_permits.try_acquire_many(STARTS_PER_YIELD_MAX as u32).expect("no caller has a permit")
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_after_every_two_handshakes() {
        let queue = HandshakeQueue::default();
        let begun = Cell::new(0);
        let caller = async |_| {
            queue.arrive().wait_for_turn(|| false).await;
            begun.set(begun.get() + 1);
        };
        let other_task = async {
            while begun.get() < 20 {
                let before = begun.get();
                tokio::task::yield_now().await;
                assert!(begun.get() - before <= STARTS_PER_YIELD_MAX);
            }
        };
        tokio::join!(biased; join_all((0..20).map(caller)), other_task);
    }

    #[tokio::test]
    async fn no_handshake_starts_for_a_caller_that_disconnects_while_others_start_theirs() {
        let queue = HandshakeQueue::default();
        let begun = Cell::new(0);
        let caller = async |_| {
            if queue.arrive().wait_for_turn(|| begun.get() >= 5).await {
                begun.set(begun.get() + 1);
            }
        };
        join_all((0..20).map(caller)).await;
        assert_eq!(begun.get(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_has_waited_for_five_seconds_lets_later_ones_go_first() {
        let queue = HandshakeQueue::default();
        let served = RefCell::new(Vec::new());
        let blocked = queue.block();
        let caller = async |arrives_s: u64| {
            sleep(Duration::from_secs(arrives_s)).await;
            queue.arrive().wait_for_turn(|| false).await;
            served.borrow_mut().push(arrives_s);
        };
        let unblock = async {
            sleep(Duration::from_secs(6)).await;
            drop(blocked);
        };
        tokio::join!(join_all([0, 2, 3].map(caller)), unblock);
        assert_eq!(served.borrow().last(), Some(&0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_disconnected_caller_is_removed_from_a_stalled_queue() {
        let queue = HandshakeQueue::default();
        let _blocked = queue.block();
        assert!(!queue.arrive().wait_for_turn(|| true).await);
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_wait_is_measured_from_the_oldest_waiting_caller() {
        let queue = HandshakeQueue::default();
        let first = queue.arrive();
        sleep(Duration::from_secs(2)).await;
        let second = queue.arrive();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(queue.longest_wait(), Duration::from_secs(3));
        drop(first);
        assert_eq!(queue.longest_wait(), Duration::from_secs(1));
        drop(second);
        assert_eq!(queue.longest_wait(), Duration::ZERO);
    }
}
