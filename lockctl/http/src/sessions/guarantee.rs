//! Tracks how long responses have guaranteed a lock to be valid, and which requests may end that guarantee.
//!
//! **A request cannot end a guarantee that was made after it was sent.** A session's requests can overtake each other,
//! for example when a caller gives up on a slow request and sends the next one on another connection. The fencing token
//! cannot tell them apart, because a session that asks for a lock again gets the same token, so callers number their
//! requests.
//!
//! The sequence number is sent in the `Lock-Sequence` header. Without it, the service falls back on weaker measures: it
//! does not execute a request whose connection has already closed, and it delays a release that may be older than a
//! repeated acquire. A release that was held up in a proxy can then still end a later hold. The caller finds out at its
//! next renewal, when the lock is missing from `held`.

use std::time::Duration;

/// What the service knows about a request's position among the other requests of its session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sent {
    /// The caller's sequence number. Later requests have higher numbers.
    pub(crate) sequence: Option<u64>,
    /// When the service accepted the request's connection. This also identifies the connection.
    pub(crate) connected_at: Duration,
}

impl Sent {
    /// Whether the sequence numbers prove that this request was sent before another one.
    pub(super) fn is_before(self, other: Option<u64>) -> bool {
        matches!((self.sequence, other), (Some(own), Some(other)) if own < other)
    }
}

/// When a release was sent, relative to the requests whose responses guaranteed its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// After all of them, as far as the service can tell. The release takes effect immediately.
    Last,
    /// Before the latest acquire. The release does nothing.
    BeforeAcquire,
    /// Before a renewal. The release takes effect when the guarantee expires.
    BeforeRenewal,
    /// The release has no sequence number and may be older than a repeated acquire. It takes effect when the guarantee
    /// expires, and the lock is reported as lost.
    Unknown,
}

/// What the responses so far have said about one grant.
#[derive(Debug, Default)]
pub(super) struct Guarantee {
    /// The latest time until which any response has declared the lock valid.
    pub(super) until: Duration,
    /// Highest sequence number of an acquire that returned the lock.
    acquire_sequence: Option<u64>,
    /// Highest sequence number of any request whose response listed the lock as held.
    newest_sequence: Option<u64>,
    /// Highest sequence number of a request that changed the lock, for example its value.
    change_sequence: Option<u64>,
    /// The latest acquire that found the lock already held, and the time of its response.
    repeated_acquire: Option<(Sent, Duration)>,
    /// The first request whose response reported the lock as lost.
    loss_report: Option<Sent>,
}

impl Guarantee {
    /// Records that a response declares the lock valid until this time.
    pub(super) fn extend(&mut self, sent: Sent, until: Duration) {
        self.until = self.until.max(until);
        self.newest_sequence = self.newest_sequence.max(sent.sequence);
    }

    /// Records that an acquire returns the lock. Call this before [`Guarantee::extend`].
    pub(super) fn on_acquire(&mut self, sent: Sent, now: Duration) {
        self.acquire_sequence = self.acquire_sequence.max(sent.sequence);
        if !self.until.is_zero() {
            self.repeated_acquire = Some((sent, now));
        }
    }

    /// Records that a request wants to change the lock. Returns false if a later acquire or change has overtaken it.
    pub(super) fn on_change(&mut self, sent: Sent) -> bool {
        self.change_sequence = self.change_sequence.max(sent.sequence);
        !sent.is_before(self.acquire_sequence.max(self.change_sequence))
    }

    pub(super) fn on_loss_reported(&mut self, sent: Sent) {
        self.loss_report.get_or_insert(sent);
    }

    /// Whether a response had reported the loss before the caller sent this request.
    pub(super) fn was_loss_reported(&self, sent: Sent) -> bool {
        self.loss_report.is_some_and(|report| !sent.is_before(report.sequence))
    }

    /// Returns when a release was sent, relative to the requests whose responses guaranteed the lock.
    pub(super) fn order_of(&self, release: Sent) -> Order {
        if release.is_before(self.acquire_sequence) {
            return Order::BeforeAcquire;
        }
        if release.is_before(self.newest_sequence) {
            return Order::BeforeRenewal;
        }

        // The release can only belong to an earlier acquisition of the same grant if an acquire was repeated.
        let Some((acquire, answered_at)) = self.repeated_acquire else { return Order::Last };

        // Sequence numbers were compared above. Requests on one connection keep their order, and a later connection
        // carries only later requests.
        let are_both_numbered = release.sequence.is_some() && acquire.sequence.is_some();
        let is_same_connection = release.connected_at == acquire.connected_at;
        let is_later_connection = release.connected_at > answered_at;
        if are_both_numbered || is_same_connection || is_later_connection { Order::Last } else { Order::Unknown }
    }
}
