//! Former names, for programs that were written for an earlier release.

use crate::medium::Medium;
use crate::sim::SimDisk;
use crate::{Store, StoreContents};

/// Former name of [`StoreContents`].
#[deprecated(note = "renamed to `StoreContents`")]
pub type Recovery = StoreContents;
/// Former name of [`crate::FlushMarkMode`]. Programs can use its variants under this name, too.
#[doc(hidden)]
pub use crate::FlushMarkMode as Witness;

impl<M: Medium> Store<M> {
    #[deprecated(note = "renamed to `log_bytes`")]
    #[doc(hidden)]
    pub fn ring_bytes(&self) -> u64 {
        self.log_bytes()
    }
}

impl SimDisk {
    #[deprecated(note = "renamed to `clear_failures`")]
    #[doc(hidden)]
    pub fn mend(&self) -> bool {
        self.clear_failures()
    }
}
