//! Finds the connections that clients keep only in case of a failover, so that a full member can close them.
//!
//! A connection is spare if it has no seat, no call in flight, and has had no call for [`IDLE_MIN`]. Closing one costs
//! its client at most a handshake. A former primary's connections become spare too, because they give back their seats
//! when another member takes over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, AbortRegistration};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::seats::Seat;

/// A connection that is younger than this, or has had a call within this time, is probably about to get another.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// Pause after a search that found too few. Without it, every new connection to a full primary would search all the
/// others.
const SEARCH_PAUSE: Duration = Duration::from_millis(100);

/// All of this member's client connections.
#[derive(Default)]
pub(crate) struct Spares(Mutex<State>);

#[derive(Default)]
struct State {
    /// Later connections have higher keys.
    connections: BTreeMap<u64, Entry>,
    /// Number of connections that have been told to close, but have not closed yet.
    closing_count: usize,
    paused_until: Option<Instant>,
}

struct Entry {
    seat: Arc<Seat>,
    calls: Arc<Calls>,
    close: AbortHandle,
}

/// Keeps a connection listed until this is dropped.
pub(crate) struct Registration<'a> {
    spares: &'a Spares,
    key: u64,
    calls: Arc<Calls>,
}

/// The number of calls in flight on a connection, and when the last one completed.
struct Calls(Mutex<(usize, Instant)>);

/// Counts a call as in flight until this is dropped.
pub(crate) struct InFlightGuard(Arc<Calls>);

impl Spares {
    /// Lists a connection. Serve it in an `Abortable` with the returned registration.
    pub(crate) fn register(&self, seat: Arc<Seat>) -> (Registration<'_>, AbortRegistration) {
        let (close, registration) = AbortHandle::new_pair();
        let calls = Arc::new(Calls(Mutex::new((0, Instant::now()))));
        let connections = &mut self.0.lock().connections;
        let key = connections.last_key_value().map_or(0, |(last, _)| last + 1);
        connections.insert(key, Entry { seat, calls: Arc::clone(&calls), close });
        (Registration { spares: self, key, calls }, registration)
    }

    /// Closes up to this number of spare connections, and returns how many.
    pub(crate) fn close(&self, most: usize) -> usize {
        let mut state = self.0.lock();
        let now = Instant::now();
        // The caller still counts the connections that are closing, so it would ask for their room again.
        if state.closing_count > 0 || state.paused_until.is_some_and(|until| now < until) {
            return 0;
        }

        let mut closed = 0;
        for entry in state.connections.values().filter(|entry| entry.is_spare(now)).take(most) {
            entry.close.abort();
            closed += 1;
        }
        state.closing_count = closed;
        if closed < most {
            state.paused_until = Some(now + SEARCH_PAUSE);
        }
        closed
    }

    /// Takes back all seats whenever another member becomes the active primary, until this member shuts down. A client
    /// that attaches here again then counts as reconnecting.
    pub(crate) async fn follow_primary(self: Arc<Self>, handle: rsm::Handle) {
        let mut primary = handle.last_serving_primary();
        while primary.changed().await.is_ok() {
            if *primary.borrow_and_update() != Some(handle.member()) {
                for entry in self.0.lock().connections.values() {
                    entry.seat.release();
                }
            }
        }
    }
}

impl Entry {
    fn is_spare(&self, now: Instant) -> bool {
        let (under_way, last_ended) = *self.calls.0.lock();
        !self.seat.is_taken() && under_way == 0 && now - last_ended >= IDLE_MIN
    }
}

impl Registration<'_> {
    pub(crate) fn begin_call(&self) -> InFlightGuard {
        let (under_way, _) = &mut *self.calls.0.lock();
        *under_way += 1;
        InFlightGuard(Arc::clone(&self.calls))
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut state = self.spares.0.lock();
        if state.connections.remove(&self.key).is_some_and(|entry| entry.close.is_aborted()) {
            state.closing_count -= 1;
        }
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let (under_way, last_ended) = &mut *self.0.0.lock();
        *under_way -= 1;
        *last_ended = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::shell::edge::limits::seats::Seats;

    #[tokio::test(start_paused = true)]
    async fn only_an_idle_connection_without_a_seat_is_closed() {
        let spares = Spares::default();
        let seats = Seats::new(None, 1000);
        let seat = Arc::new(seats.seat());
        seat.take_for(1);
        let seated = spares.register(seat);
        let [waiting, used, idle] = [(); 3].map(|()| spares.register(Arc::new(seats.seat())));
        let _call = waiting.0.begin_call();
        advance(IDLE_MIN).await;
        drop(used.0.begin_call());
        let new = spares.register(Arc::new(seats.seat()));

        assert_eq!(spares.close(5), 1);
        let are_closed =
            [&seated, &waiting, &used, &new, &idle].map(|(_, registration)| registration.handle().is_aborted());
        assert_eq!(are_closed, [false, false, false, false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn no_more_connections_are_closed_until_the_previous_ones_are_gone() {
        let spares = Spares::default();
        let seats = Seats::new(None, 1000);
        let [first, _second] = [(); 2].map(|()| spares.register(Arc::new(seats.seat())));
        advance(IDLE_MIN).await;
        assert_eq!([spares.close(1), spares.close(1)], [1, 0]);
        drop(first);
        assert_eq!(spares.close(1), 1);
    }
}
