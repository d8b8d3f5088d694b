//! The queue in which clients wait for their TLS handshake.
//!
//! A handshake costs as much as 15 renewals, and clients can arrive much faster than a member can welcome them. The
//! member must then keep the leases of its current clients, and spend the rest of its time on handshakes that succeed:
//!
//! - **Only two handshakes begin in each turn of the runtime**, so the calls on open connections go first.
//! - **The newest caller is next.** In a long queue, the oldest callers are about to give up, and would leave before
//!   they have got any use out of their handshake.
//! - **A caller that has gone costs no handshake.** It leaves the queue at once, and the queue checks again right
//!   before the cryptography.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::connection::Socket;

/// Most handshakes that begin before other tasks run.
const STARTS_AT_ONCE: usize = 2;

/// The handshakes of one listener.
#[doc(hidden)]
#[derive(Debug)]
pub struct HandshakeQueue {
    /// Callers take the lanes in turn. Each lane has one permit, which passes to its newest waiter.
    lanes: [Notify; STARTS_AT_ONCE],
    /// The arrival time of each caller whose handshake has not finished. Later callers have greater keys.
    arrivals: Mutex<BTreeMap<usize, Instant>>,
}

/// A caller whose handshake is queued or running.
pub(crate) struct Waiting<'a> {
    key: usize,
    queue: &'a HandshakeQueue,
}

/// The permit of a lane. Dropping it passes it on.
pub(crate) struct Permit<'a>(&'a Notify);

impl Default for HandshakeQueue {
    fn default() -> Self {
        let queue = HandshakeQueue { lanes: Default::default(), arrivals: Mutex::default() };
        queue.lanes.iter().for_each(Notify::notify_last);
        queue
    }
}

impl HandshakeQueue {
    /// Counts a caller for [`HandshakeQueue::longest_wait`] until the result is dropped. The limit on connections
    /// bounds the queue.
    pub(crate) fn arrive(&self) -> Waiting<'_> {
        let mut arrivals = self.arrivals();
        let key = arrivals.keys().next_back().map_or(0, |last| last.wrapping_add(1));
        arrivals.insert(key, Instant::now());
        Waiting { key, queue: self }
    }

    /// The age of the oldest handshake that is queued or running, or zero without one.
    pub fn longest_wait(&self) -> Duration {
        self.arrivals().values().next().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn arrivals(&self) -> MutexGuard<'_, BTreeMap<usize, Instant>> {
        self.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting<'_> {
    /// Waits until the handshake on this socket may begin. Returns false if the caller has gone.
    pub(crate) async fn turn_of(&self, socket: &Socket) -> bool {
        tokio::select! {
            biased;
            // A caller at the bottom of the queue may never get its turn, and must not keep its file descriptor.
            () = socket.ended() => false,
            // The runtime may not have noticed the end yet.
            () = self.turn() => !socket.has_ended(),
        }
    }

    async fn turn(&self) {
        let _permit = Permit::of(&self.queue.lanes[self.key % STARTS_AT_ONCE]).await;
        // Other tasks run while the caller has the permit. On a member that lacks CPU time, that takes long.
        tokio::task::yield_now().await;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.queue.arrivals().remove(&self.key);
    }
}

impl<'a> Permit<'a> {
    /// If this future is dropped just as the permit arrives, [`Notify`] passes the permit to the next waiter.
    async fn of(lane: &'a Notify) -> Self {
        lane.notified().await;
        Permit(lane)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.notify_last();
    }
}

#[cfg(test)]
impl HandshakeQueue {
    /// Keeps all callers waiting until the result is dropped.
    pub(crate) async fn block(&self) -> Vec<Permit<'_>> {
        futures::future::join_all(self.lanes.iter().map(Permit::of)).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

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
    async fn the_newest_callers_go_first_and_all_get_their_turn() {
        let (queue, order) = (HandshakeQueue::default(), RefCell::new(Vec::new()));
        let blocked = queue.block().await;
        let caller = async |number: usize| {
            let waiting = queue.arrive();
            waiting.turn().await;
            order.borrow_mut().push(number / STARTS_AT_ONCE);
        };
        tokio::join!(biased; join_all((0..8).map(caller)), async { drop(blocked) });
        assert_eq!(*order.borrow(), [3, 3, 2, 2, 1, 1, 0, 0]);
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
        let _blocked = queue.block().await;
        let waiting = queue.arrive();
        assert!(!tokio::join!(waiting.turn_of(&socket), async { drop(caller) }).0);
    }

    #[tokio::test]
    async fn a_caller_that_leaves_just_as_the_permit_arrives_passes_it_on() {
        let queue = HandshakeQueue::default();
        let blocked = queue.block().await;
        let callers: Vec<Waiting<'_>> = (0..=STARTS_AT_ONCE).map(|_| queue.arrive()).collect();
        let (mut older, mut newer) = (Box::pin(callers[0].turn()), Box::pin(callers[STARTS_AT_ONCE].turn()));
        assert_eq!((older.as_mut().now_or_never(), newer.as_mut().now_or_never()), (None, None));
        drop(blocked);
        drop(newer);
        older.await;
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
