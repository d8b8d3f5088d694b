//! The timing of one run, and whether its lease is long enough.
//!
//! ```text
//!   now                        SIGTERM              SIGKILL         deadline    server's deadline
//!    ├──── the command runs ──────┼────── grace ───────┼─ kill margin ──┤ ............... ┤
//! ```
//! The local deadline comes before the moment at which the server may grant the lock to another client. The command's
//! process group gets SIGKILL [`KILL_MARGIN`] before the local deadline, so it is gone by the time another client
//! starts its work (L22). A renewal after SIGTERM does not undo it, and SIGKILL still follows after the grace period.
//! Reaching the maximum hold time triggers the same steps.

use std::time::Duration;

use lock_client::lease_margin;
use wire::readable;

/// Time between SIGKILL and the deadline. On a loaded machine, `lockctl` wakes up late and
/// processes die slowly.
pub(crate) const KILL_MARGIN: Duration = Duration::from_millis(250);
/// Maximum time for a command's processes to stop one after another.
const PAUSING_MAX: Duration = Duration::from_secs(1);
/// Number of renewals that the client sends per lease.
pub(super) const RENEWALS_PER_LEASE: u32 = 5;
/// Number of renewals that must fit in before SIGTERM. With only one, a lost packet would terminate the command.
const RENEWALS_BEFORE_SIGTERM: u32 = 2;
/// With less spare time than this, a failover can terminate the command.
const FAILOVER_MARGIN: Duration = Duration::from_secs(2);

/// The timing of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Schedule {
    pub(super) lease: Duration,
    /// Time between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
    pub(super) linger: Option<Duration>,
    pub(super) max_hold: Duration,
    /// Whether an outage pauses the command instead of terminating it.
    pub(super) pauses: bool,
}

/// The lease leaves no time for the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a lease of {} is too short to give the command {} to exit after SIGTERM, because lockctl needs {} of it for \
     renewals and safety margins; use a longer --lease{}",
    readable(*lease), readable(*grace),
    readable(lease_margin(*lease) + KILL_MARGIN + *lease / RENEWALS_PER_LEASE * RENEWALS_BEFORE_SIGTERM),
    if *grace > *lease / 5 { " or a shorter --grace (to survive an outage, use --outage-grace instead)" } else { "" }
)]
pub(crate) struct LeaseTooShort {
    lease: Duration,
    grace: Duration,
}

impl Schedule {
    /// The default `grace` is a fifth of the lease.
    pub(crate) fn new(lease: Duration, grace: Option<Duration>) -> Result<Self, LeaseTooShort> {
        let grace = grace.unwrap_or(lease / 5);
        let schedule = Schedule { lease, grace, linger: None, max_hold: Duration::MAX, pauses: false };
        match schedule.spare_time() {
            Some(_) => Ok(schedule),
            None => Err(LeaseTooShort { lease, grace }),
        }
    }

    /// Sets the time from the start of the command to SIGTERM.
    pub(crate) fn with_max_hold(self, max_hold: Option<Duration>) -> Self {
        Schedule { max_hold: max_hold.unwrap_or(Duration::MAX), ..self }
    }

    /// Sets the time from the first process's exit to SIGTERM for the others. `None` selects the default from P2.
    pub(crate) fn with_linger(self, linger: Option<Duration>) -> Self {
        Schedule { linger, ..self }
    }

    /// Sets whether an outage pauses the command.
    pub(crate) fn with_pause(self, pauses: bool) -> Self {
        Schedule { pauses, ..self }
    }

    pub(crate) fn pauses(&self) -> bool {
        self.pauses
    }

    /// How long a pause or a resume may take. A pause starts this much earlier than SIGKILL would be sent.
    pub(crate) fn pause_timeout(&self) -> Duration {
        (self.lease / 10).min(PAUSING_MAX)
    }

    /// What remains of the lease after the safety margins, the grace period and two renewals, or `None` if the lease is
    /// too short for them.
    fn spare_time(&self) -> Option<Duration> {
        let before_end =
            self.lease.checked_sub(lease_margin(self.lease))?.checked_sub(self.grace)?.checked_sub(KILL_MARGIN)?;
        before_end.checked_sub(self.lease / RENEWALS_PER_LEASE * RENEWALS_BEFORE_SIGTERM)
    }

    /// Returns a one-line warning if a failover can take longer than the lease allows.
    pub(crate) fn warning(&self) -> Option<String> {
        let spare = self.spare_time().unwrap_or_default();
        (spare < FAILOVER_MARGIN && !self.pauses).then(|| {
            let remedy = if self.grace > self.lease / 5 {
                "a longer --lease or a shorter --grace"
            } else {
                "a --lease of 8s or more"
            };
            let lease = readable(self.lease);
            format!("with a lease of {lease}, the command could be terminated during a cluster failover; use {remedy}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[test]
    fn a_lease_too_short_for_two_renewals_is_rejected_with_a_breakdown() {
        assert!(Schedule::new(ms(834), None).is_ok());
        let error = Schedule::new(ms(832), None).expect_err("too short").to_string();
        assert!(error.contains("832 ms is too short") && error.contains("longer --lease"), "{error}");
        assert!(!error.contains("--grace"), "{error}");
        let error = Schedule::new(ms(15_000), Some(ms(14_000))).expect_err("too short").to_string();
        assert!(error.contains("shorter --grace"), "{error}");
        assert!(Schedule::new(ms(15_000), Some(Duration::MAX)).is_err());
    }

    #[test]
    fn a_lease_shorter_than_a_failover_causes_a_warning() {
        assert!(Schedule::new(ms(7_400), None).expect("long enough").warning().is_some());
        assert_eq!(Schedule::new(ms(8_000), None).expect("long enough").warning(), None);
        assert_eq!(Schedule::new(ms(15_000), None).expect("long enough").warning(), None);
        let warning = Schedule::new(ms(8_000), Some(ms(3_000))).expect("long enough").warning();
        assert!(warning.is_some_and(|line| line.contains("a shorter --grace")));
    }
}
