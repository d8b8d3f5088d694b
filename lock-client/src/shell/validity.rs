//! How long a guard, a permit or a revoke hook may rely on its grant (L28).

use std::fmt;
use std::time::Duration;

use crate::core::grace::Grace;
use crate::core::session::nanoseconds;
use crate::core::session_events::Stage;
use crate::shell::lease::{CLOCK_POLL_INTERVAL, Lease};
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::{AtomicBool, Ordering};
use crate::shell::sync::until;

/// How much longer an acquisition is valid, or zero if it is invalid.
///
/// `term` is the acquisition's lease term, with its grace period. A revoke hook has none, because it may run in any
/// term. `is_granted` returns whether the grant still exists. It receives the boot time in ns at which the returned
/// time runs out, so that it can record a guarantee.
///
/// The order of the steps matters:
///
/// 1. The deadline is read first. A forced release and the end of a term are recorded before the lease is extended, so
///    an affected acquisition never reports the new deadline.
/// 2. The term is checked again after the guarantee. A close ends the term before it looks for guarantees, so it finds
///    every guarantee that this function reports.
#[inline]
pub(crate) fn time_left(lease: &Lease, term: Option<(u64, Grace)>, is_granted: impl FnOnce(u64) -> bool) -> Duration {
    let (left, until_ns) = lease.left_and_deadline();
    if left.is_zero() || has_lost_term(lease, term) {
        return Duration::ZERO;
    }
    let has_grant = is_granted(until_ns);
    if !has_grant || has_lost_term(lease, term) {
        return Duration::ZERO;
    }
    left
}

/// Whether an acquisition's lease term has ended and its grace period does not cover that. False for an acquisition
/// without a term.
#[inline]
fn has_lost_term(lease: &Lease, term: Option<(u64, Grace)>) -> bool {
    let Some((term, grace)) = term else { return false };
    lease.has_lost(term, grace, lease.term())
}

/// Keeps a guard or permit invalid once it has been found invalid.
#[derive(Debug)]
pub(crate) struct Validity {
    has_ended: AtomicBool,
}

impl Validity {
    #[inline]
    pub(crate) fn new() -> Self {
        Validity { has_ended: const { AtomicBool::new(false) } }
    }

    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    /// The result of `time_left`, or zero if an earlier result was zero and the acquisition has no grace period.
    #[inline]
    pub(crate) fn check(&self, grace: Grace, time_left: impl FnOnce() -> Duration) -> Duration {
        if self.has_ended.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        let left = time_left();
        if left.is_zero() && grace.is_none() {
            self.end();
        }
        left
    }
}

/// Resolves when `is_valid` returns false.
pub(crate) async fn until_lost(lease: &Lease, is_valid: impl Fn() -> bool) {
    let invalid = async {
        lease.until(|| !is_valid()).await;
        Ok(())
    };
    // In a forked process, the acquisition is invalid too.
    lease.origin.run_unless_forked((), invalid).await.ok();
}

/// Whether a guard or permit can be used (C14).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GuardState {
    Valid,
    Suspended,
    Lost,
}

impl GuardState {
    /// `has_ended` returns whether the lease or the grant has permanently ended for this acquisition.
    pub(crate) fn of(grace: Grace, is_valid: bool, has_ended: impl FnOnce() -> bool) -> Self {
        if is_valid {
            GuardState::Valid
        } else if grace.is_none() || has_ended() {
            GuardState::Lost
        } else {
            GuardState::Suspended
        }
    }

    /// Resolves when the state is `wanted` or lost. Returns whether it is valid. `on_stale` asks the clerk to notify
    /// [`Lease::changed`] at a given boot time, in ns.
    pub(crate) async fn until(
        wanted: GuardState,
        (lease, grace): (&Lease, Grace),
        guard_state: impl Fn() -> GuardState,
        on_stale: impl Fn(u64),
    ) -> bool {
        let mut last = GuardState::Lost;
        let is_reached = || {
            last = guard_state();
            if last == GuardState::Suspended {
                // Without an outage, the clerk has not seen the lease expire, and may never see it.
                on_stale(
                    lease
                        .end_of_grace_ns(grace)
                        .unwrap_or_else(|| lease.clock.boot_ns() + nanoseconds(CLOCK_POLL_INTERVAL)),
                );
            }
            last == wanted || last == GuardState::Lost
        };
        let reached = async {
            until(&lease.changed, is_reached).await;
            Ok(())
        };
        lease.origin.run_unless_forked((), reached).await.is_ok() && last == GuardState::Valid
    }
}

/// Why a guard or permit is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// The lease ran out before it was renewed.
    LeaseEnded,
    /// The cluster terminated the session or was replaced, or the application abandoned the session.
    SessionLost,
    /// The application closed the client.
    Closed,
    /// An operator forced the release of the lock or permit.
    Forced,
    /// It was inherited through `fork()`.
    Inherited,
}

impl Loss {
    /// Why an acquisition is invalid. `shared` is `None` if its session was dropped.
    pub(crate) fn of(lease: &Lease, shared: Option<&Shared>, is_forced: impl FnOnce() -> bool) -> Self {
        let stage = shared.map_or(Stage::Closed, Shared::stage);
        if lease.origin.is_forked() {
            return Loss::Inherited;
        }
        if is_forced() {
            return Loss::Forced;
        }
        if lease.is_session_lost.load(Ordering::SeqCst) {
            return Loss::SessionLost;
        }
        match stage {
            Stage::Open => Loss::LeaseEnded,
            Stage::Lost => Loss::SessionLost,
            Stage::Closing | Stage::Leaving | Stage::Closed => Loss::Closed,
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Loss::LeaseEnded => "the lease expired before it was renewed",
            Loss::SessionLost => "the session is lost",
            Loss::Closed => "the client is closed",
            Loss::Forced => "an operator released the lock by force",
            Loss::Inherited => "the lock belongs to the parent process, and is not inherited across a fork",
        })
    }
}
