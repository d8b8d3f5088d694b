//! The two clocks used to measure a lease.

use std::time::Duration;

use crate::core::session::nanoseconds;

/// A reading of both clocks at the same moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// CLOCK_BOOTTIME, in ns. It includes any time that the machine spent suspended.
    pub boot_ns: u64,
    /// CLOCK_REALTIME, in ns. If a virtual machine is paused and resumed, this clock advances by more than the boot
    /// time.
    pub real_ns: u64,
}

impl Clocks {
    /// The lead: wall-clock time minus boot time, in ns. Only the difference between two leads is meaningful.
    pub fn lead_ns(&self) -> i64 {
        self.real_ns.wrapping_sub(self.boot_ns).cast_signed()
    }

    /// How far wall-clock time has jumped forward since it had this lead, in ns, or 0 if it jumped back.
    pub(crate) fn forward_jump_ns(&self, lead_ns: i64) -> u64 {
        u64::try_from(self.lead_ns().saturating_sub(lead_ns)).unwrap_or(0)
    }
}

/// The time `delay` after `time_ns`, in ns.
pub(crate) fn after(time_ns: u64, delay: Duration) -> u64 {
    time_ns.saturating_add(nanoseconds(delay))
}
