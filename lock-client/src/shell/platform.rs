//! Operating-system-specific code. The client runs on every Unix system.
//!
//! `--cfg plumeria_portable` selects the fallback clock on Linux and Apple systems too.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::core::session::nanoseconds;

#[cfg(any(plumeria_portable, not(any(target_os = "linux", target_os = "android", target_vendor = "apple"))))]
pub(crate) use portable::boot_ns;
#[cfg(all(not(plumeria_portable), any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
pub(crate) use system::boot_ns;

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Time since 1970, in ns. It comes from the C library, so that tools such as libfaketime can change it.
#[inline]
pub(crate) fn wall_clock_ns() -> u64 {
    nanoseconds(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

#[cfg(all(not(plumeria_portable), any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
mod system {
    use rustix::time::{ClockId, clock_gettime};

    /// The clock that keeps counting while the machine is suspended.
    #[cfg(target_vendor = "apple")]
    const SINCE_BOOT: ClockId = ClockId::Monotonic;
    #[cfg(not(target_vendor = "apple"))]
    const SINCE_BOOT: ClockId = ClockId::Boottime;

    /// Time since boot, in ns.
    #[inline]
    pub(crate) fn boot_ns() -> u64 {
        let time = clock_gettime(SINCE_BOOT);
        time.tv_sec.cast_unsigned().wrapping_mul(1_000_000_000).wrapping_add(time.tv_nsec.cast_unsigned())
    }
}

/// The standard library's clock may stand still while the machine is suspended. The lease then expires because
/// wall-clock time runs ahead of this clock (L9).
#[cfg(any(test, plumeria_portable, not(any(target_os = "linux", target_os = "android", target_vendor = "apple"))))]
mod portable {
    use std::sync::LazyLock;
    use std::time::Instant;

    static START: LazyLock<Instant> = LazyLock::new(Instant::now);

    /// Time since the first call, in ns.
    #[inline]
    pub(crate) fn boot_ns() -> u64 {
        super::nanoseconds(START.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_fallback_clock_runs_like_the_system_clock() {
        let before = (boot_ns(), portable::boot_ns());
        std::thread::sleep(Duration::from_millis(20));
        let portable_ns = portable::boot_ns() - before.1;
        let system_ns = boot_ns() - before.0;
        assert!(portable_ns >= 20_000_000 && portable_ns <= system_ns, "{portable_ns} of {system_ns}");
    }
}
