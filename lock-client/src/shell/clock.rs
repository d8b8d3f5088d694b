//! Where a client reads its clocks: from the machine, or from a simulator.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use crate::core::clock::Clocks;
use crate::shell::platform;

/// One client's clocks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Clock(Option<Arc<Simulated>>);

/// Simulated clocks. They use the standard library's atomics, so that the concurrency checker in the thread tests does
/// not switch threads when a clock is read.
#[derive(Debug)]
struct Simulated {
    boot_ns: AtomicU64,
    real_ns: AtomicU64,
}

impl Clock {
    /// Clocks that stand still until they are set.
    pub(crate) fn simulated(now: Clocks) -> Self {
        let boot_ns = AtomicU64::new(now.boot_ns);
        let real_ns = AtomicU64::new(now.real_ns);
        Clock(Some(Arc::new(Simulated { boot_ns, real_ns })))
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.0.is_some()
    }

    /// Sets simulated clocks. The machine's clocks are not changed.
    pub(crate) fn set(&self, now: Clocks) {
        if let Some(simulated) = &self.0 {
            simulated.boot_ns.store(now.boot_ns, Ordering::Relaxed);
            simulated.real_ns.store(now.real_ns, Ordering::Relaxed);
        }
    }

    pub(crate) fn now(&self) -> Clocks {
        match &self.0 {
            None => Clocks::now(),
            Some(simulated) => {
                let real_ns = simulated.real_ns.load(Ordering::Relaxed);
                Clocks { boot_ns: simulated.boot_ns.load(Ordering::Relaxed), real_ns }
            }
        }
    }

    /// CLOCK_BOOTTIME, in ns. Reading it takes tens of nanoseconds, and needs no system call if the kernel supports
    /// that.
    #[inline]
    pub(crate) fn boot_ns(&self) -> u64 {
        match &self.0 {
            None => platform::boot_ns(),
            Some(simulated) => simulated.boot_ns.load(Ordering::Relaxed),
        }
    }
}

impl Clocks {
    /// The machine's clocks.
    pub(crate) fn now() -> Self {
        Clocks { boot_ns: platform::boot_ns(), real_ns: platform::wall_clock_ns() }
    }
}
