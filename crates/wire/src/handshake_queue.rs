//! The queue in which clients wait for their TLS handshake.
//!
//! Thousands of handshakes that run together all finish late. Their clients then dial again, and the requests on open
//! connections wait behind all of them. These rules prevent that:
//!
//! - **A handshake begins only when it has a place.** Its timeout begins then, too.
//! - **A caller that has gone costs no handshake.**
//! - **A slow or silent caller keeps its place only briefly**, so it cannot stop the queue.

use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// Most handshakes under way. With round trips of 100 ms, this allows 2,500 per second.
const PLACES: usize = 256;
/// After this time, a handshake continues without its place.
const PLACE_TIME: Duration = Duration::from_millis(500);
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
    places: Semaphore,
    starts: Semaphore,
}

/// The right to make a handshake.
pub(crate) struct Place<'a>(SemaphorePermit<'a>);

impl Default for HandshakeQueue {
    fn default() -> Self {
        HandshakeQueue { places: Semaphore::new(PLACES), starts: Semaphore::new(STARTS_AT_ONCE) }
    }
}

impl HandshakeQueue {
    /// Waits for a place. Returns `None` if the caller has gone. The limit on connections bounds the queue.
    pub(crate) async fn place(&self, has_gone: impl Fn() -> bool) -> Option<Place<'_>> {
        loop {
            let place = timeout(WAIT_MAX, self.places.acquire()).await;
            if has_gone() {
                return None;
            }
            if let Ok(place) = place {
                let _start = self.starts.acquire().await;
                tokio::task::yield_now().await;
                return place.ok().map(Place);
            }
        }
    }
}

impl Place<'_> {
    /// Keeps the place during the handshake, for at most [`PLACE_TIME`].
    pub(crate) async fn during<T>(self, handshake: impl Future<Output = T>) -> T {
        let mut handshake = std::pin::pin!(handshake);
        let early = timeout(PLACE_TIME, &mut handshake).await;
        drop(self.0);
        match early {
            Ok(result) => result,
            Err(_) => handshake.await,
        }
    }
}

#[cfg(test)]
impl HandshakeQueue {
    /// Takes all free places.
    pub(crate) fn fill(&self) -> Vec<Place<'_>> {
        std::iter::from_fn(|| self.places.try_acquire().ok().map(Place)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_callers_delay_the_next_one_for_half_a_second() {
        let (queue, began) = (HandshakeQueue::default(), Instant::now());
        let silent = join_all(queue.fill().into_iter().map(|place| place.during(std::future::pending::<()>())));
        tokio::select! {
            _ = silent => unreachable!("they never end"),
            place = queue.place(|| false) => assert!(place.is_some()),
        }
        assert_eq!(began.elapsed(), PLACE_TIME);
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
                place.during(sleep(PLACE_TIME)).await;
                if Instant::now() < leaves {
                    return;
                }
            }
        };
        join_all((0..CALLERS).map(caller)).await;
        assert_eq!(begun.get(), CALLERS);
    }
}
