//! The queue in which clients wait for their TLS handshake.
//!
//! Thousands of handshakes that run together all finish late. Their clients then dial again, and the requests on open
//! connections wait behind all of them. These rules prevent that:
//!
//! - **A handshake begins only when it has a place.** Its timeout begins then, too.
//! - **A caller that has gone costs no handshake.** The queue checks that after its last wait, right before the
//!   cryptography.
//! - **A slow or silent caller keeps its place only briefly**, so it cannot stop the queue.
//! - **Fewer handshakes begin while most of them finish late.** The callers then lack CPU time, and further handshakes
//!   would delay their renewals and end in timeouts. Only callers with a valid certificate count.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

/// Most handshakes under way. With round trips of 100 ms, this allows 2,500 per second.
const PLACES: usize = 256;
/// After this time, a handshake continues without its place.
const PLACE_TIME: Duration = Duration::from_millis(500);
/// Most places that one handshake takes. So at least 64 handshakes begin per second.
const WIDTH_MAX: u32 = 8;
/// Most handshakes that begin before other tasks run. One costs as much as 15 renewals, and the clients that
/// have returned must keep their leases. So a turn of the runtime answers many more renewals than this.
const STARTS_AT_ONCE: usize = 2;
/// A caller that has waited for this time goes to the end of the queue. New clients give up after 7.5 to 10 s, so a
/// longer queue would serve only callers that leave before their welcome.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The handshakes of one listener.
#[doc(hidden)]
#[derive(Debug)]
pub struct HandshakeQueue {
    /// The first caller has this permit while it waits for its places.
    front: Semaphore,
    places: Semaphore,
    /// Places that the next handshake takes. Each late handshake adds one, and each other one removes one.
    width: AtomicU32,
    starts: Semaphore,
    /// The arrival time of each caller whose handshake has not finished. Later callers have greater keys.
    arrivals: Mutex<BTreeMap<u64, Instant>>,
}

/// Counts a caller as waiting until it is dropped.
pub(crate) struct Waiting<'a>(u64, &'a HandshakeQueue);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.1.arrivals().remove(&self.0);
    }
}

/// The right to make a handshake: one or more of the [`PLACES`] that limit how many run at the same time.
pub(crate) struct Place<'a>(SemaphorePermit<'a>, &'a HandshakeQueue);

impl Default for HandshakeQueue {
    fn default() -> Self {
        HandshakeQueue {
            front: Semaphore::new(1),
            width: AtomicU32::new(1),
            places: Semaphore::new(PLACES),
            starts: Semaphore::new(STARTS_AT_ONCE),
            arrivals: Mutex::default(),
        }
    }
}

impl HandshakeQueue {
    /// Waits for a place. Returns `None` if the caller has gone. The limit on connections bounds the queue.
    pub(crate) async fn place(&self, has_gone: impl Fn() -> bool) -> Option<Place<'_>> {
        loop {
            let turn = timeout(WAIT_MAX, self.turn()).await;
            if has_gone() {
                return None;
            }
            if let Ok(place) = turn {
                return place;
            }
        }
    }

    /// The age of the oldest handshake that is queued or running, or zero without one.
    pub fn longest_wait(&self) -> Duration {
        self.arrivals().values().next().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn arrivals(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a caller for [`HandshakeQueue::longest_wait`] until the result is dropped.
    pub(crate) fn arrive(&self) -> Waiting<'_> {
        let mut arrivals = self.arrivals();
        let key = arrivals.keys().next_back().map_or(0, |last| last + 1);
        arrivals.insert(key, Instant::now());
        Waiting(key, self)
    }

    /// Waits until a handshake may begin.
    async fn turn(&self) -> Option<Place<'_>> {
        let places = {
            // The caller reads the width only at the front of the queue, so that the value is current.
            let _front = self.front.acquire().await;
            self.places.acquire_many(self.width.load(Relaxed)).await.ok()?
        };
        // Each caller keeps this permit while other tasks run, which enforces `STARTS_AT_ONCE`. On a member that lacks
        // CPU time, this is the long wait.
        let _start = self.starts.acquire().await;
        tokio::task::yield_now().await;
        Some(Place(places, self))
    }
}

impl Place<'_> {
    /// Keeps the place during the handshake, for at most [`PLACE_TIME`].
    pub(crate) async fn during<T>(self, handshake: impl Future<Output = T>, is_success: fn(&T) -> bool) -> T {
        let (mut handshake, began) = (std::pin::pin!(handshake), Instant::now());
        let early = timeout(PLACE_TIME, &mut handshake).await;
        let Place(places, queue) = self;
        drop(places);
        let result = match early {
            Ok(result) => result,
            Err(_) => handshake.await,
        };

        // Anybody can make a handshake that fails, so only successful ones may slow the queue.
        if is_success(&result) {
            // A race between threads loses at most one step.
            let width = queue.width.load(Relaxed);
            let width = if began.elapsed() > PLACE_TIME { width + 1 } else { width - 1 };
            queue.width.store(width.clamp(1, WIDTH_MAX), Relaxed);
        }
        result
    }
}

#[cfg(test)]
impl HandshakeQueue {
    /// Takes all free places.
    pub(crate) fn fill(&self) -> Vec<Place<'_>> {
        std::iter::from_fn(|| self.places.try_acquire().ok().map(|places| Place(places, self))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_callers_delay_the_next_one_for_half_a_second() {
        let (queue, began) = (HandshakeQueue::default(), Instant::now());
        let silent =
            join_all(queue.fill().into_iter().map(|place| place.during(std::future::pending::<()>(), |()| false)));
        tokio::select! {
            _ = silent => unreachable!("they never end"),
            place = queue.place(|| false) => assert!(place.is_some()),
        }
        assert_eq!(began.elapsed(), PLACE_TIME);
    }

    /// There are places for all, so the callers wait only for their turns of the runtime.
    #[tokio::test(start_paused = true)]
    async fn no_handshake_starts_for_a_caller_that_leaves_while_others_start_theirs() {
        let (queue, begun) = (HandshakeQueue::default(), Cell::new(0));
        let caller = async |_| {
            if queue.place(|| begun.get() >= 5).await.is_some() {
                begun.set(begun.get() + 1);
            }
        };
        join_all((0..20).map(caller)).await;
        assert_eq!(begun.get(), 5);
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

    /// The callers share a host that makes 200 handshakes per second.
    #[tokio::test(start_paused = true)]
    async fn callers_that_lack_cpu_time_all_finish_within_the_timeout_and_keep_their_host_busy() {
        let (queue, host, began) = (HandshakeQueue::default(), Semaphore::new(1), Instant::now());
        let caller = async |_| {
            let work = async {
                let _cpu = host.acquire().await;
                sleep(Duration::from_millis(5)).await;
            };
            let place = queue.place(|| false).await.expect("a place");
            place.during(timeout(crate::HELLO_TIMEOUT, work), Result::is_ok).await
        };
        assert!(join_all((0..4_000).map(caller)).await.iter().all(Result::is_ok));
        assert_eq!(began.elapsed(), Duration::from_secs(20));
    }

    /// The queue serves 512 callers per second. Each caller dials again after 7.5 s.
    #[tokio::test(start_paused = true)]
    async fn a_queue_that_is_longer_than_the_patience_of_its_callers_wastes_no_handshake() {
        const CALLERS: usize = 60 * PLACES;
        let (queue, begun) = (HandshakeQueue::default(), Cell::new(0));
        let caller = async |number: usize| {
            sleep(Duration::from_millis(number as u64)).await;
            loop {
                let leaves = Instant::now() + Duration::from_millis(7_500);
                let Some(place) = queue.place(|| Instant::now() >= leaves).await else { continue };
                begun.set(begun.get() + 1);
                place.during(sleep(PLACE_TIME), |()| true).await;
                if Instant::now() < leaves {
                    return;
                }
            }
        };
        join_all((0..CALLERS).map(caller)).await;
        assert_eq!(begun.get(), CALLERS);
    }
}
