//! The limit on connections with sessions.
//!
//! A connection takes a *seat* when it opens or attaches its first session, and keeps it until it closes or another
//! member becomes the active primary. Only an open can be rejected, so a client that has a session always gets back in.
//! A new primary also keeps a seat free for each session that has not reconnected yet.
//!
//! The limit is not checked at the hello, because at that point a member cannot tell new clients from operators and
//! reconnecting clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use lock_protocol::Refusal;
use lock_protocol::phrases::CONNECTIONS;
use parking_lot::Mutex;

/// How long a new primary keeps seats free for existing sessions.
pub(crate) const RECONNECT_WINDOW: Duration = Duration::from_secs(5);
/// How many connections a new primary can take over per millisecond, with time left for other work.
const CONNECTIONS_PER_MS: usize = 6;
/// The same with TLS, where the handshake is most of the work.
const TLS_CONNECTIONS_PER_MS: usize = 2;

/// This member's seats.
#[derive(Debug)]
pub(crate) struct Seats {
    capacity: usize,
    taken: AtomicUsize,
    /// Keeps two network threads from both taking the last seat.
    admission_lock: Mutex<()>,
    /// Number of sessions that the open connections have attached.
    attached_sessions: AtomicUsize,
}

/// One connection's seat, which may not have been taken yet.
#[derive(Debug)]
pub(crate) struct Seat {
    seats: Arc<Seats>,
    is_taken: AtomicBool,
    /// Number of opens that were not rejected.
    opens: AtomicUsize,
    attached_sessions: AtomicUsize,
}

impl Seats {
    /// Allows at most `wanted` seats, and at most seven eighths of the connections that the process can have. The rest
    /// are for reconnecting clients, operators and rejections.
    pub(crate) fn new(wanted: Option<usize>, connections: usize) -> Arc<Self> {
        let possible = connections - connections / 8;
        if let Some(wanted) = wanted.filter(|wanted| *wanted > possible) {
            tracing::warn!(
                "max-connections is {wanted}, but the limit on open files allows only {possible}; raise \
                 the limit on open files (LimitNOFILE or ulimit -n)"
            );
        }
        let most = wanted.map_or(possible, |wanted| wanted.min(possible));
        Arc::new(Seats {
            capacity: most,
            admission_lock: Mutex::new(()),
            taken: AtomicUsize::new(0),
            attached_sessions: AtomicUsize::new(0),
        })
    }

    pub(crate) fn seat(self: &Arc<Self>) -> Seat {
        Seat {
            seats: Arc::clone(self),
            is_taken: AtomicBool::new(false),
            opens: AtomicUsize::new(0),
            attached_sessions: AtomicUsize::new(0),
        }
    }

    /// Whether the next connection would get no seat.
    pub(crate) fn is_full(&self) -> bool {
        self.taken.load(Relaxed) >= self.capacity
    }

    /// The resource's name, usage and limit.
    pub(crate) fn resource(&self) -> (&'static str, usize, usize) {
        ("seats", self.taken.load(Relaxed), self.capacity)
    }

    /// See [`lock_protocol::Load::spread_ms`].
    pub(crate) fn spread_ms(&self, has_tls: bool) -> u32 {
        let per_ms = if has_tls { TLS_CONNECTIONS_PER_MS } else { CONNECTIONS_PER_MS };
        u32::try_from(self.taken.load(Relaxed) / per_ms).unwrap_or(u32::MAX)
    }
}

impl Seat {
    pub(crate) fn is_taken(&self) -> bool {
        self.is_taken.load(Relaxed)
    }

    /// Takes the seat for a new session. `earlier` is the number of sessions that may reconnect.
    ///
    /// # Errors
    /// Fails if all seats are taken, or are being kept for sessions that have not reconnected yet.
    pub(crate) fn take_for_open(&self, earlier: usize) -> Result<(), Refusal> {
        let Seats { capacity: most, taken, attached_sessions: attached, admission_lock: admitting } = &*self.seats;
        let _alone = admitting.lock();
        if self.is_taken.load(Relaxed) {
            self.opens.fetch_add(1, Relaxed);
            return Ok(());
        }
        if self.seats.is_full() {
            return Err(Refusal::Invalid(format!(
                "{CONNECTIONS}of {most} client connections; share connections, or raise max-connections and the \
                 limit on open files"
            )));
        }
        if taken.load(Relaxed) + earlier.saturating_sub(attached.load(Relaxed)) >= *most {
            return Err(Refusal::Busy("the primary is new, and serves the existing sessions first".into()));
        }
        self.opens.fetch_add(1, Relaxed);
        self.take_for(0);
        Ok(())
    }

    /// Called when an open is rejected after [`Seat::take_for_open`]. A connection without a session gives its seat
    /// back.
    pub(crate) fn on_open_rejected(&self) {
        if self.opens.fetch_sub(1, Relaxed) == 1 && self.attached_sessions.load(Relaxed) == 0 {
            self.seats.taken.fetch_sub(self.is_taken.swap(false, Relaxed).into(), Relaxed);
        }
    }

    /// Takes the seat for this number of existing sessions, even beyond the limit.
    pub(crate) fn take_for(&self, sessions: usize) {
        if !self.is_taken.swap(true, Relaxed) {
            self.seats.taken.fetch_add(1, Relaxed);
        }
        self.attached_sessions.fetch_add(sessions, Relaxed);
        self.seats.attached_sessions.fetch_add(sessions, Relaxed);
    }

    /// Frees the seat, because the connection's sessions have gone.
    pub(crate) fn release(&self) {
        self.seats.taken.fetch_sub(self.is_taken.swap(false, Relaxed).into(), Relaxed);
        self.seats.attached_sessions.fetch_sub(self.attached_sessions.swap(0, Relaxed), Relaxed);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::error_spec::assert_listed;

    #[test]
    fn at_the_limit_only_new_connections_with_new_sessions_are_refused() {
        let seats = Seats::new(Some(2), 1000);
        let [first, second, third] = [(); 3].map(|()| seats.seat());
        assert_eq!((first.take_for_open(0), second.take_for_open(0)), (Ok(()), Ok(())));
        assert_listed("limit", third.take_for_open(0));
        assert_eq!(first.take_for_open(0), Ok(()), "a further session on a connection");
        third.take_for(1);
        drop((first, second));
        assert_eq!(seats.seat().take_for_open(0), Ok(()));
    }

    #[test]
    fn a_new_primary_reserves_seats_for_sessions_that_have_not_reconnected() {
        let seats = Seats::new(Some(3), 1000);
        let shared = seats.seat();
        let new = seats.seat();
        assert_listed("other", new.take_for_open(10));
        shared.take_for(9);
        assert_eq!(new.take_for_open(10), Ok(()));
        assert_matches!(seats.seat().take_for_open(10), Err(Refusal::Busy(_)), "the last seat is kept");
    }

    #[test]
    fn clients_with_tls_spread_their_reconnects_over_a_longer_time() {
        let seats = Seats::new(None, 1000);
        let taken: Vec<Seat> = (0..600).map(|_| seats.seat()).collect();
        for seat in &taken {
            seat.take_for(1);
        }
        assert_eq!((seats.spread_ms(false), seats.spread_ms(true)), (100, 300));
    }

    #[test]
    fn the_limit_is_derived_from_the_file_descriptor_limit() {
        assert_eq!((Seats::new(None, 800).capacity, Seats::new(Some(5000), 800).capacity), (700, 700));
    }
}
