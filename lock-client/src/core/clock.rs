//! The two clocks with which a lease is measured.

use std::time::Duration;

use crate::core::session::nanoseconds;

/// Both clocks at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// CLOCK_BOOTTIME, ns. It also counts the time for which the machine was suspended.
    pub boot_ns: u64,
    /// CLOCK_REALTIME, ns. If a virtual machine is stopped and resumed, this clock advances by more
    /// than the boot time.
    pub real_ns: u64,
}

impl Clocks {
    /// The lead: real time minus boot time, ns. Only the difference between two leads has a
    /// meaning.
    pub fn lead_ns(&self) -> i64 {
        self.real_ns.wrapping_sub(self.boot_ns).cast_signed()
    }

    /// How far real time has stepped forward since it had this lead, ns. 0 after a step back.
    pub(crate) fn step_ns(&self, lead_ns: i64) -> u64 {
        u64::try_from(self.lead_ns().saturating_sub(lead_ns)).unwrap_or(0)
    }
}

/// The time that is `delay` later than `time_ns`, ns.
pub(crate) fn after(time_ns: u64, delay: Duration) -> u64 {
    time_ns.saturating_add(nanoseconds(delay))
}
