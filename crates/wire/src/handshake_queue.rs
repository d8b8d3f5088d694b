//! The queue in which clients wait for their TLS handshake.
//!
//! A handshake costs as much as 15 renewals, and clients can arrive much faster than a member can welcome them. The
//! member must then keep the leases of its current clients, and spend the rest of its time on handshakes that succeed:
//!
//! - **Only two handshakes begin in each turn of the runtime**, so the calls on open connections go first.
//! - **A caller that has gone costs no handshake.** It leaves the queue at once, and the queue checks again right
//!   before the cryptography.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::connection::Socket;

/// Most handshakes that begin before other tasks run.
const STARTS_AT_ONCE: usize = 2;

/// The handshakes of one listener.
#[doc(hidden)]
#[derive(Debug)]
pub struct HandshakeQueue {
    starts: Semaphore,
    /// The arrival time of each caller whose handshake has not finished. Later callers have greater keys.
    arrivals: Mutex<BTreeMap<u64, Instant>>,
}

/// A caller whose handshake is queued or running.
pub(crate) struct Waiting<'a> {
    key: u64,
    queue: &'a HandshakeQueue,
}

impl Default for HandshakeQueue {
    fn default() -> Self {
        HandshakeQueue { starts: Semaphore::new(STARTS_AT_ONCE), arrivals: Mutex::default() }
    }
}

impl HandshakeQueue {
    /// Counts a caller for [`HandshakeQueue::longest_wait`] until the result is dropped. The limit on connections
    /// bounds the queue.
    pub(crate) fn arrive(&self) -> Waiting<'_> {
        let mut arrivals = self.arrivals();
        let key = arrivals.keys().next_back().map_or(0, |last| last + 1);
        arrivals.insert(key, Instant::now());
        Waiting { key, queue: self }
    }

    /// The age of the oldest handshake that is queued or running, or zero without one.
    pub fn longest_wait(&self) -> Duration {
        self.arrivals().values().next().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn arrivals(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting<'_> {
    /// Waits until the handshake on this socket may begin. Returns false if the caller has gone.
    pub(crate) async fn turn_of(&self, socket: &Socket) -> bool {
        tokio::select! {
            biased;
            // Callers can leave much faster than their turns come, and would fill the queue.
            () = socket.ended() => false,
            // The runtime may not have noticed the end yet.
            () = self.turn() => !socket.has_ended(),
        }
    }

    async fn turn(&self) {
        let _permit = self.queue.starts.acquire().await;
        // Other tasks run while the caller has the permit. On a member that lacks CPU time, that takes long.
        tokio::task::yield_now().await;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.queue.arrivals().remove(&self.key);
    }
}

#[cfg(test)]
impl HandshakeQueue {
    /// Keeps all callers waiting until the result is dropped.
    pub(crate) fn block(&self) -> impl Sized {
        self.starts.try_acquire_many(STARTS_AT_ONCE as u32).expect("no caller has a permit")
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::{FutureExt, join_all};
    use tokio::net::UnixStream;
    use tokio::time::sleep;

    use super::*;

    /// The member's end and the caller's end of a connection.
    fn connection() -> (Socket, UnixStream) {
        let (member, caller) = UnixStream::pair().expect("sockets");
        (Socket::Unix(member), caller)
    }

    #[tokio::test]
    async fn other_tasks_run_after_every_two_handshakes() {
        let (queue, begun) = (HandshakeQueue::default(), Cell::new(0));
        let caller = async |_| {
            queue.arrive().turn().await;
            begun.set(begun.get() + 1);
        };
        let other_task = async {
            while begun.get() < 20 {
                let before = begun.get();
                tokio::task::yield_now().await;
                assert!(begun.get() - before <= STARTS_AT_ONCE);
            }
        };
        tokio::join!(biased; join_all((0..20).map(caller)), other_task);
    }

    #[tokio::test]
    async fn no_handshake_starts_for_a_caller_that_leaves_just_before_its_turn() {
        let (queue, (socket, caller)) = (HandshakeQueue::default(), connection());
        let waiting = queue.arrive();
        let mut turn = std::pin::pin!(waiting.turn_of(&socket));
        assert_eq!(turn.as_mut().now_or_never(), None, "it has the permit, and lets other tasks run");
        drop(caller);
        // The runtime has had no chance to report the end of the connection.
        assert_eq!(turn.now_or_never(), Some(false));
    }

    #[tokio::test]
    async fn a_caller_that_leaves_does_not_wait_for_its_turn() {
        let (queue, (socket, caller)) = (HandshakeQueue::default(), connection());
        let _blocked = queue.block();
        let waiting = queue.arrive();
        assert!(!tokio::join!(waiting.turn_of(&socket), async { drop(caller) }).0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_wait_is_that_of_the_earliest_caller_that_still_waits() {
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
