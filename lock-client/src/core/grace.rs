//! An acquisition's outage grace period, and the outages that it is compared with (C14).
//!
//! An *outage* lasts from the expiry of a session's lease until its next renewal. An acquisition with a grace period is
//! suspended during that time. **It becomes valid again only if its grant never ended.** The proof is the same as for a
//! lock that stays cached through an outage:
//!
//! - A primary never renews a session that has expired or been evicted (L7, L38).
//! - The answer to a renewal includes all forced releases, and the client applies them first (L23).
//! - The client itself keeps the grant, because the acquisition still counts: see `cache/suspension.rs`.
//!
//! An outage begins at the deadline in boot time, even if a jump in wall-clock time expired the lease earlier. As a
//! result, all of an acquisition's guarantees have expired by the time its grace period is over (L28).

use std::time::Duration;

/// Minimum non-zero grace period that the libraries and `lockctl` accept.
pub const OUTAGE_GRACE_MIN: Duration = Duration::from_secs(1);
/// Maximum grace period.
pub const OUTAGE_GRACE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The longest outage that an acquisition survives, in ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grace(u32);

impl Grace {
    /// The acquisition is lost when the lease runs out.
    pub const NONE: Grace = Grace(0);

    /// Rounds up to whole milliseconds, and caps the result at [`OUTAGE_GRACE_MAX`].
    pub(crate) fn new(grace: Duration) -> Self {
        Grace(grace.min(OUTAGE_GRACE_MAX).as_nanos().div_ceil(1_000_000) as u32)
    }

    /// Whether this is [`Grace::NONE`].
    #[inline]
    pub fn is_none(self) -> bool {
        self == Grace::NONE
    }

    fn ns(self) -> u64 {
        u64::from(self.0) * 1_000_000
    }
}

/// The outages of one session.
#[derive(Debug, Default)]
pub(crate) struct Outages {
    /// For each past outage, the lease term that it ended and its length in ns. An outage replaces earlier ones that
    /// were no longer than it, so the list stays short and needs no limit.
    past: Vec<(u64, u64)>,
    /// The lease term that the current outage ended, and the boot time at which the outage began, in ns.
    current: Option<(u64, u64)>,
    has_ended: bool,
}

impl Outages {
    /// Records that the lease has run out in this term. `deadline_ns` is its expiry in boot time.
    pub(crate) fn on_suspended(&mut self, term: u64, deadline_ns: u64) {
        self.current.get_or_insert((term, deadline_ns));
    }

    /// Records that the lease is in force again as of boot time `now_ns`.
    pub(crate) fn on_resumed(&mut self, now_ns: u64) {
        let Some((term, began_ns)) = self.current.take() else { return };
        let length_ns = now_ns.saturating_sub(began_ns);
        self.past.retain(|(_, earlier_ns)| *earlier_ns > length_ns);
        self.past.push((term, length_ns));
    }

    /// Records that the session is lost or has begun to close. No grace period outlasts that.
    pub(crate) fn on_ended(&mut self) {
        self.has_ended = true;
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether an outage since the lease term `began` has lasted as long as the grace period.
    pub(crate) fn has_outlasted(&self, began: u64, grace: Grace, now_ns: u64) -> bool {
        let current = self.current.map(|(term, began_ns)| (term, now_ns.saturating_sub(began_ns)));
        self.past.iter().chain(&current).any(|(term, length_ns)| began <= *term && *length_ns >= grace.ns())
    }

    /// The boot time at which the current outage outlasts this grace period, in ns.
    pub(crate) fn end_of_grace_ns(&self, grace: Grace) -> Option<u64> {
        self.current.map(|(_, began_ns)| began_ns.saturating_add(grace.ns()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn c14_a_grace_period_restarts_for_each_outage_and_ignores_outages_before_the_acquisition() {
        let mut outages = Outages::default();
        for (term, length_ms) in [(0, 2), (1, 9), (2, 4), (3, 4)] {
            outages.on_suspended(term, term * 100 * MS);
            outages.on_resumed((term * 100 + length_ms) * MS);
        }
        let has_outlasted = |(began, grace_ms)| outages.has_outlasted(began, Grace(grace_ms), u64::MAX);
        assert_eq!([(0, 9), (1, 9), (3, 4)].map(has_outlasted), [true; 3]);
        assert_eq!([(0, 10), (2, 5), (4, 1)].map(has_outlasted), [false; 3]);
        assert_eq!(outages.past.len(), 2);
    }
}
