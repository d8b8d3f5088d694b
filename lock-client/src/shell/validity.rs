//! How long a guard, a permit or a revoke hook may rely on its grant (L28).

use std::fmt;
use std::time::Duration;

use crate::core::session_events::Stage;
use crate::shell::lease::Lease;
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::{AtomicBool, Ordering};

/// How long a use is valid from now on. Zero if it is invalid.
///
/// `term` is the lease term of the use. A revoke hook has none, because it may run in any term.
/// `is_granted` returns whether the grant still exists. It gets the boot time in ns at which the result
/// ends, so that it can record a promise.
///
/// The order of the steps matters:
///
/// 1. The deadline comes first. A forced release and the end of a term are recorded before the lease is
///    extended. So such a use never reports the new deadline.
/// 2. The term is checked again after the promise. A close ends the term before it looks for promises.
///    So it finds each promise that this function reports.
#[inline]
pub(crate) fn time_left(lease: &Lease, term: Option<u64>, is_granted: impl FnOnce(u64) -> bool) -> Duration {
    let (left, until_ns) = lease.left_and_deadline();
    let is_current = || term.is_none_or(|term| term == lease.term());
    if !left.is_zero() && is_current() && is_granted(until_ns) && is_current() { left } else { Duration::ZERO }
}

/// Keeps a guard or permit invalid after it was first found to be invalid.
#[derive(Debug)]
pub(crate) struct Validity {
    has_ended: AtomicBool,
}

impl Validity {
    #[inline]
    pub(crate) fn new() -> Self {
        Validity { has_ended: const { AtomicBool::new(false) } }
    }

    /// The result of `time_left`, or zero if an earlier result was zero.
    #[inline]
    pub(crate) fn check(&self, time_left: impl FnOnce() -> Duration) -> Duration {
        if self.has_ended.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        let left = time_left();
        if left.is_zero() {
            self.has_ended.store(true, Ordering::Relaxed);
        }
        left
    }
}

/// Resolves when `is_valid` returns false.
pub(crate) async fn lost(lease: &Lease, is_valid: impl Fn() -> bool) {
    let invalid = async {
        lease.until(|| !is_valid()).await;
        Ok(())
    };
    // In a forked process the use is invalid, too.
    lease.origin.confine((), invalid).await.ok();
}

/// Why a guard or permit is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// The lease ran out before it was renewed.
    LeaseEnded,
    /// The cluster has ended the session or was replaced, or the program has abandoned the session.
    SessionLost,
    /// The program has closed the client.
    Closed,
    /// An operator has taken the lock or permit by force.
    Forced,
    /// This process has inherited it through `fork()`.
    Inherited,
}

impl Loss {
    /// The cause for a use that is invalid. `shared` is `None` if its session was dropped.
    pub(crate) fn of(lease: &Lease, shared: Option<&Shared>, is_forced: impl FnOnce() -> bool) -> Self {
        match shared.map_or(Stage::Closed, Shared::stage) {
            _ if lease.origin.is_forked() => Loss::Inherited,
            _ if is_forced() => Loss::Forced,
            _ if shared.is_some_and(Shared::is_abandoned) => Loss::SessionLost,
            Stage::Open => Loss::LeaseEnded,
            Stage::Lost => Loss::SessionLost,
            Stage::Closing | Stage::Leaving | Stage::Closed => Loss::Closed,
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Loss::LeaseEnded => "the lease ran out before it was renewed",
            Loss::SessionLost => "the session is lost",
            Loss::Closed => "the client is closed",
            Loss::Forced => "an operator took it by force",
            Loss::Inherited => "it belongs to the process that forked this one",
        })
    }
}
