//! The validity that responses have guaranteed for one lock, and which requests may end that guarantee.
//!
//! **A request cannot end a guarantee that was made after it was sent.** Requests of one session can
//! overtake each other, for example when a caller gives up on a slow request and sends the next one
//! on another connection. The fencing token cannot tell them apart, because a session that asks for
//! a lock again gets the same token. So callers number their requests.
//!
//! The number is in the header `Lock-Sequence`. Without it, the service has only weaker measures. It does
//! not execute a request whose connection is already closed, and it delays a release that may be older
//! than a repeated acquire. A release that a proxy has delayed can then still end a later hold. The
//! caller notices this at its next renewal, where `held` lacks the lock.

use std::time::Duration;

/// What the service knows about the position of a request among those of its session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sent {
    /// The caller's sequence number. Later requests have greater numbers.
    pub(crate) sequence: Option<u64>,
    /// Time at which the service accepted the request's connection. It also identifies the
    /// connection.
    pub(crate) connected_at: Duration,
}

impl Sent {
    /// Whether the sequence numbers prove that this request was sent before another one.
    pub(super) fn is_before(self, other: Option<u64>) -> bool {
        matches!((self.sequence, other), (Some(own), Some(other)) if own < other)
    }
}

/// When a release was sent, compared with the requests whose answers guaranteed its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// After all of them, as far as the service can know. The release takes effect at once.
    Last,
    /// Before the latest acquire. The release does nothing.
    BeforeAcquire,
    /// Before a renewal. The release takes effect when the guarantee is over.
    BeforeRenewal,
    /// The release has no number and may be older than a repeated acquire. It takes effect when the
    /// guarantee is over, and the lock is reported as lost.
    Unknown,
}

/// The answers about one grant.
#[derive(Debug, Default)]
pub(super) struct Guarantee {
    /// Latest time until which an answer has declared the lock valid.
    pub(super) until: Duration,
    /// Greatest number of an acquire that returned the lock.
    acquire: Option<u64>,
    /// Greatest number of any request whose answer listed the lock as held.
    newest: Option<u64>,
    /// Greatest number of a request that changed the lock, for example its value.
    change: Option<u64>,
    /// Latest acquire that found the lock held already, with the time of its answer.
    repeated: Option<(Sent, Duration)>,
    /// First request whose answer reported the loss of the lock.
    loss_report: Option<Sent>,
}

impl Guarantee {
    /// An answer declares the lock valid until this time.
    pub(super) fn extend(&mut self, sent: Sent, until: Duration) {
        self.until = self.until.max(until);
        self.newest = self.newest.max(sent.sequence);
    }

    /// An acquire returns the lock. Call it before [`Guarantee::extend`].
    pub(super) fn on_acquire(&mut self, sent: Sent, now: Duration) {
        self.acquire = self.acquire.max(sent.sequence);
        if !self.until.is_zero() {
            self.repeated = Some((sent, now));
        }
    }

    /// A request wants to change the lock. Returns false if a later acquire or change has overtaken it.
    pub(super) fn on_change(&mut self, sent: Sent) -> bool {
        self.change = self.change.max(sent.sequence);
        !sent.is_before(self.acquire.max(self.change))
    }

    pub(super) fn on_loss_reported(&mut self, sent: Sent) {
        self.loss_report.get_or_insert(sent);
    }

    /// Whether an answer has reported the loss before the caller sent this request.
    pub(super) fn knows_loss(&self, sent: Sent) -> bool {
        self.loss_report.is_some_and(|report| !sent.is_before(report.sequence))
    }

    /// Returns when a release was sent, compared with the requests whose answers have guaranteed the lock.
    pub(super) fn order_of(&self, release: Sent) -> Order {
        if release.is_before(self.acquire) {
            return Order::BeforeAcquire;
        }
        if release.is_before(self.newest) {
            return Order::BeforeRenewal;
        }

        // Only after a repeated acquire can the release belong to an earlier use of the same grant.
        let Some((acquire, answered_at)) = self.repeated else { return Order::Last };

        // Numbers were compared above. Requests on one connection keep their order, and a later connection has only
        // later requests.
        let are_both_numbered = release.sequence.is_some() && acquire.sequence.is_some();
        let is_same_connection = release.connected_at == acquire.connected_at;
        let is_later_connection = release.connected_at > answered_at;
        if are_both_numbered || is_same_connection || is_later_connection { Order::Last } else { Order::Unknown }
    }
}
