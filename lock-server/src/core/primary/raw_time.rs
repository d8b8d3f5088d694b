//! Readings of the clock that measures service time.

use std::time::Duration;

/// A reading in ns since an arbitrary start. Only comparable with readings from the same process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RawTime(u64);

impl RawTime {
    /// Creates a reading from ns since the arbitrary start.
    pub const fn from_ns(ns: u64) -> Self {
        RawTime(ns)
    }

    /// Returns the time since an earlier reading, or 0 if that reading is later.
    pub fn since(self, earlier: RawTime) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}
