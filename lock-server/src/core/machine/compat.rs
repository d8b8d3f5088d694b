//! Deprecated names. They were released, so they stay.

use super::{Machine, RetainedCounts};

/// An alias of [`RetainedCounts`].
#[deprecated = "use RetainedCounts"]
pub type KeptCounts = RetainedCounts;

impl Machine {
    /// An alias of [`Machine::retained_counts`].
    #[deprecated = "use retained_counts"]
    pub fn kept_counts(&self) -> RetainedCounts {
        self.retained_counts()
    }
}
