//! The clock that measures service time. It is the server's only code that depends on the operating system.
//!
//! Time daemons do not adjust this clock, so service time never runs faster than the hardware's clock. It stands still
//! while the machine sleeps. That only delays the end of a lease, because the clocks of the clients count sleep.

use std::time::Duration;

use crate::core::primary::RawTime;

impl RawTime {
    pub(crate) fn now() -> Self {
        RawTime::from_ns(u64::try_from(raw_time().as_nanos()).unwrap_or(u64::MAX))
    }
}

#[cfg(all(target_os = "linux", not(plumeria_portable)))]
fn raw_time() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    clock_gettime(ClockId::MonotonicRaw).try_into().unwrap_or_default()
}

/// On macOS, the standard library reads CLOCK_UPTIME_RAW.
#[cfg(any(plumeria_portable, not(target_os = "linux")))]
fn raw_time() -> Duration {
    use std::sync::LazyLock;
    use std::time::Instant;
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}
