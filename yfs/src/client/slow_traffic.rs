//! Distinguishes a slow link from a dead one.
//!
//! **Time during which the bytes of a request or response are still arriving does not count as silence.** The evidence
//! comes from `model/receipts.rs`. Messages that arrive all at once provide no evidence.
//!
//! **A store that only rejects requests does not keep a wait alive.** `primary.rs` probes a member before it retries a
//! slow request, and `member.rs` ignores uploads to a member that rejected the last one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long a link counts as slow after its last progress. This covers several retransmissions.
const RECENT: Duration = Duration::from_secs(10);

/// When part of a slow message last arrived. Clones share this value.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlowTraffic(Arc<Mutex<Option<Instant>>>);

impl SlowTraffic {
    pub(crate) fn on_progress(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    /// Time since the last progress, or the maximum duration if there was none.
    pub(crate) fn idle_for(&self) -> Duration {
        self.0.lock().map_or(Duration::MAX, |last| last.elapsed())
    }

    pub(crate) fn is_recent(&self) -> bool {
        self.idle_for() < RECENT
    }
}
