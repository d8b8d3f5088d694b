//! Former names, which keep working.

use crate::{ForcedGrant, PendingRecovery, RetainedLocks};

/// Former name of [`QueryAnswer`]. Programs can use its variants under this name, too.
#[doc(hidden)]
pub use crate::query::QueryAnswer as Answer;
/// Former name of [`ForcedGrant`].
#[deprecated(note = "renamed to `ForcedGrant`")]
pub type ForcedTenure = ForcedGrant;
/// Former name of [`RetainedLocks`].
#[deprecated(note = "renamed to `RetainedLocks`")]
pub type KeptLocks = RetainedLocks;
/// Former name of [`PendingRecovery`].
#[deprecated(note = "renamed to `PendingRecovery`")]
pub type Recovering = PendingRecovery;
