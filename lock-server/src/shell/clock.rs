//! The clock that measures service time. This is the server's only OS-specific code.
//!
//! Time daemons do not adjust this clock, so service time never runs faster than the hardware clock. It stops while the
//! host is suspended, which only delays lease expiry, because the clients' clocks do count suspended time.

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
