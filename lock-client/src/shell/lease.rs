//! Tells guards and locks whether the lease is in force.
//!
//! A **lease term** ends when the lease runs out, and when the session is closed or lost. A guard belongs to the lease
//! term in which it was created, and dies with that term. A guard with an outage grace period survives as long as
//! [`Outages`] contains no outage that is too long for it (C14).
//!
//! The order of the atomic accesses matters. At the end of a term, the writer clears the deadline and then increments
//! the term. The deadline is extended later.
//!
//! - [`Lease::live_term`] loads the term before the deadline, so it never returns a new term on the strength of an old
//!   deadline.
//! - [`time_left`](crate::shell::validity::time_left) loads the deadline before the term, so an extended deadline never
//!   makes a guard from an old term valid.
//! - [`Outages`] learns that a term has ended before the term is incremented, and that the outage has ended before the
//!   deadline is extended, so a guard whose grace period is over never reports the new deadline.
//!
//! If a jump in wall-clock time uses up the lease, guards become invalid immediately. The clerk ends the lease term the
//! next time it reads the clocks, within a tenth of the lease. If the wall clock is set back before that, the guards
//! become valid again. This is harmless, because the lease did not run out in boot time.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::core::grace::{Grace, Outages};
use crate::fork::Origin;
use crate::shell::clock::{Clock, Clocks};
use crate::shell::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use crate::shell::sync::{Notify, unpoisoned, until};

/// How often a task that is waiting for the lease to change reads the clocks.
pub(crate) const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The deadline of a lease that has ended for good. Like 0, it is earlier than every clock reading.
const ENDED_NS: u64 = 1;

/// The lease's state, which all of the client's threads read.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    pub(crate) clock: Clock,
    /// The lease is in force only in this process.
    pub(crate) origin: Origin,
    /// Boot time, in ns. 0 while the lease is not in force, and [`ENDED_NS`] once the session is over.
    deadline_ns: AtomicU64,
    /// The deadline that was in force when the lease last ended, as a boot time in ns. It is in the future if the lease
    /// ended because the wall clock jumped ahead.
    lapsed_deadline_ns: AtomicU64,
    term: AtomicU64,
    /// The lease term that a lock joins at its next acquisition. During a close it lags behind `term`, so that no lock
    /// serves a user in the new term before it is closed.
    lock_term: AtomicU64,
    /// Whether the client is closing its locks. If the lease runs out and is renewed in the meantime, the locks must
    /// not join the new term, or they would serve users while the revoke hooks run.
    closing: AtomicBool,
    /// [`Clocks::lead_ns`] at the start of the lease, in ns.
    lead_ns: AtomicI64,
    /// No other mutex is taken while this one is held.
    outages: Mutex<Outages>,
    /// Whether the application has dropped its last handle to the client. If so, the session ends with the last guard.
    orphaned: AtomicBool,
    /// Whether the cluster has ended the session, or the application has abandoned it. A guard can outlive the
    /// session's state.
    pub(super) is_session_lost: AtomicBool,
    /// Notified when a lease term ends, when the lease is in force again, and when a grant is forcibly released or ends
    /// with its session. If the client is orphaned, it is also notified when a guard is dropped.
    pub(crate) changed: Notify,
}

impl Lease {
    pub(crate) fn new(clock: Clock) -> Self {
        Lease { clock, ..Lease::default() }
    }

    /// Extends the lease to `deadline_ns`. Returns true if the old deadline had passed but the lease term has not
    /// ended. In that case, a user may have found the lease expired, and may be waiting for a lock that is free. Does
    /// nothing after [`Lease::end`].
    pub(crate) fn extend(&self, deadline_ns: u64, lead_ns: i64) -> bool {
        self.lead_ns.store(lead_ns, Ordering::Release);
        if self.deadline_ns.load(Ordering::SeqCst) == 0 {
            let mut outages = self.outages();
            outages.on_resumed(self.clock.boot_ns());
        }
        let Ok(before_ns) = self.set_deadline(deadline_ns) else { return false };
        if before_ns == 0 {
            self.changed.notify_waiters();
        }
        before_ns != 0 && before_ns <= self.clock.boot_ns()
    }

    #[inline]
    fn deadline_ns(&self) -> u64 {
        if self.origin.is_forked() { ENDED_NS } else { self.deadline_ns.load(Ordering::Acquire) }
    }

    /// Returns the old deadline, or an error if the lease has ended for good.
    fn set_deadline(&self, deadline_ns: u64) -> Result<u64, u64> {
        let next = |before_ns| (before_ns != ENDED_NS).then_some(deadline_ns);
        self.deadline_ns.try_update(Ordering::SeqCst, Ordering::SeqCst, next)
    }

    /// Ends the lease for good, and returns the new lease term. A late answer to a keep-alive must not create a guard
    /// in this term, because the locks are being closed.
    pub(crate) fn end(&self) -> u64 {
        self.deadline_ns.store(ENDED_NS, Ordering::SeqCst);
        self.outages().on_ended();
        self.end_term()
    }

    /// Ends the lease, invalidates all guards, and returns the new lease term. Locks serve no user until
    /// [`Lease::extend`].
    pub(crate) fn end_term(&self) -> u64 {
        // An error means that the lease has ended for good.
        if let Ok(deadline_ns) = self.set_deadline(0) {
            self.lapsed_deadline_ns.fetch_max(deadline_ns, Ordering::SeqCst);
            let term = self.term();
            self.outages().on_suspended(term, deadline_ns);
        }
        let term = self.term.fetch_add(1, Ordering::SeqCst) + 1;
        if !self.closing.load(Ordering::SeqCst) {
            self.lock_term.fetch_max(term, Ordering::SeqCst);
        }
        self.changed.notify_waiters();
        term
    }

    /// Invalidates all guards, and returns the new lease term. The lease stays in force so that hooks can flush during
    /// a close. Call [`Lease::on_locks_closed`] once every lock is closed.
    pub(crate) fn end_guards(&self) -> u64 {
        self.closing.store(true, Ordering::SeqCst);
        self.outages().on_ended();
        let term = self.term.fetch_add(1, Ordering::SeqCst) + 1;
        self.changed.notify_waiters();
        term
    }

    /// Called once every lock is closed, so that none serves a user in the new lease term.
    pub(crate) fn on_locks_closed(&self) {
        self.closing.store(false, Ordering::SeqCst);
        self.lock_term.fetch_max(self.term(), Ordering::SeqCst);
    }

    #[inline]
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    fn outages(&self) -> MutexGuard<'_, Outages> {
        unpoisoned(self.outages.lock())
    }

    /// Whether an acquisition that began in lease term `began` is lost as of lease term `term`.
    #[inline]
    pub(crate) fn has_lost(&self, began: u64, grace: Grace, term: u64) -> bool {
        began < term && (grace.is_none() || self.origin.is_forked() || self.has_grace_expired(began, grace))
    }

    fn has_grace_expired(&self, began: u64, grace: Grace) -> bool {
        let outages = self.outages();
        outages.has_ended() || outages.has_outlasted(began, grace, self.clock.boot_ns())
    }

    /// Whether an outage since the lease term `began` has lasted as long as the grace period.
    pub(crate) fn has_outlasted(&self, began: u64, grace: Grace) -> bool {
        // The clock is read while the mutex is held, so that the result never flips back.
        let outages = self.outages();
        outages.has_outlasted(began, grace, self.clock.boot_ns())
    }

    /// The boot time at which the current outage outlasts this grace period, in ns.
    pub(crate) fn end_of_grace_ns(&self, grace: Grace) -> Option<u64> {
        self.outages().end_of_grace_ns(grace)
    }

    pub(crate) fn lapsed_deadline_ns(&self) -> u64 {
        self.lapsed_deadline_ns.load(Ordering::SeqCst)
    }

    #[inline]
    pub(crate) fn lock_term(&self) -> u64 {
        self.lock_term.load(Ordering::Acquire)
    }

    /// The lease term and the boot time in ns, if the lease is in force. This is on the fast path, so it does not check
    /// wall-clock time.
    #[inline]
    pub(crate) fn live_term(&self) -> Option<(u64, u64)> {
        let term = self.term();
        let now_ns = self.clock.boot_ns();
        (now_ns < self.deadline_ns()).then_some((term, now_ns))
    }

    /// How much longer the lease is in force, or zero if it is not.
    pub(crate) fn time_left(&self) -> Duration {
        self.left_and_deadline().0
    }

    /// [`Lease::time_left`], and the boot time at which the lease expires, in ns.
    pub(crate) fn left_and_deadline(&self) -> (Duration, u64) {
        let deadline_ns = self.deadline_ns();
        (time_left(deadline_ns, self.lead_ns.load(Ordering::Acquire), self.clock.now()), deadline_ns)
    }

    /// Waits until the condition holds. It is checked after each notification of `changed`.
    pub(crate) async fn until(&self, holds: impl Fn() -> bool) {
        until(&self.changed, holds).await;
    }

    /// Waits until the lease is not in force.
    pub(crate) async fn until_lapsed(&self) {
        loop {
            let changed = self.changed.notified();
            let left = self.time_left();
            if left.is_zero() {
                return;
            }
            // tokio's clock stops while the machine is suspended.
            drop(tokio::time::timeout(left.min(CLOCK_POLL_INTERVAL), changed).await);
        }
    }

    pub(crate) fn set_orphaned(&self) {
        self.orphaned.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_orphaned(&self) -> bool {
        self.orphaned.load(Ordering::Acquire)
    }
}

/// How much longer the lease is in force. A `deadline_ns` of 0 means that it is not in force.
fn time_left(deadline_ns: u64, lead_ns: i64, now: Clocks) -> Duration {
    Duration::from_nanos(deadline_ns.saturating_sub(now.boot_ns).saturating_sub(now.forward_jump_ns(lead_ns)))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Lease {
        pub(crate) fn valid_for(&self, term: u64) -> Duration {
            crate::shell::validity::time_left(self, Some((term, Grace::NONE)), |_| true)
        }
    }

    #[test]
    fn a_guard_from_an_earlier_term_stays_invalid_when_the_lease_is_extended_again() {
        shuttle::check_random(
            || {
                let second_ns = 1_000_000_000;
                let lease = Lease::new(Clock::simulated(Clocks { boot_ns: second_ns, real_ns: 0 }));
                lease.extend(2 * second_ns, i64::MAX);
                let (term, _) = lease.live_term().expect("in force");
                assert!(lease.valid_for(term) > Duration::ZERO);
                lease.end_term();
                assert!(lease.live_term().is_none());
                assert!(!lease.extend(2 * second_ns, i64::MAX));
                assert_eq!(lease.valid_for(term), Duration::ZERO);
                assert!(lease.valid_for(term + 1) > Duration::ZERO);
            },
            1,
        );
    }

    #[test]
    fn a_lease_that_has_ended_for_good_is_not_extended_by_a_late_answer() {
        shuttle::check_random(
            || {
                let lease = Lease::new(Clock::simulated(Clocks { boot_ns: 1_000, real_ns: 0 }));
                lease.extend(2_000, i64::MAX);
                let term = lease.end();
                assert!(!lease.extend(3_000, i64::MAX));
                assert!(lease.live_term().is_none());
                assert_eq!(lease.valid_for(term), Duration::ZERO);
                lease.end_term();
                assert!(!lease.extend(3_000, i64::MAX));
                assert!(lease.live_term().is_none());
            },
            1,
        );
    }

    #[test]
    fn locks_do_not_join_a_term_that_begins_during_a_close() {
        shuttle::check_random(
            || {
                let lease = Lease::new(Clock::simulated(Clocks { boot_ns: 1_000, real_ns: 0 }));
                lease.extend(2_000, i64::MAX);
                let before = lease.lock_term();
                lease.end_guards();
                lease.end_term();
                lease.extend(3_000, i64::MAX);
                assert_eq!(lease.lock_term(), before);
                lease.on_locks_closed();
                assert_eq!(lease.lock_term(), lease.term());
            },
            1,
        );
    }

    #[test]
    fn a_lease_that_is_extended_after_its_deadline_reports_that_waiters_may_have_missed_it() {
        shuttle::check_random(
            || {
                let now_ns = 1_000_000_000;
                let lease = Lease::new(Clock::simulated(Clocks { boot_ns: now_ns, real_ns: 0 }));
                assert!(!lease.extend(now_ns, i64::MAX));
                assert!(lease.extend(now_ns + 60_000_000_000, i64::MAX));
                assert!(!lease.extend(now_ns + 60_000_000_000, i64::MAX));
            },
            1,
        );
    }

    #[test]
    fn l9_a_wall_clock_jump_shortens_the_remaining_time() {
        let now = Clocks { boot_ns: 1_000, real_ns: 5_000 };
        let left_ns = [4_100, 4_000, 3_900, 2_000].map(|lead_ns| time_left(2_000, lead_ns, now).as_nanos());
        assert_eq!(left_ns, [1_000, 1_000, 900, 0]);
    }
}
