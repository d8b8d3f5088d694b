//! Timers for members whose replica thread writes the store itself.
//!
//! In the modes that keep the log in memory, that thread also flushes the control record to disk, and sends nothing
//! while it does. With a slow disk, the other members would mistake this for a failure, and each reaction would flush
//! another control record. The time that a member may stay silent therefore scales with the duration of these flushes.

use crate::{Micros, Timing};

/// Ratio of the allowed silence to a flush. One round may flush a view and a mirror record.
const SILENCE_IN_FLUSHES: u64 = 3;
/// Longest flush that counts, in µs.
const FLUSH_MAX: Micros = 4_000_000;

/// The flushes that have blocked the replica thread.
#[derive(Default)]
pub(super) struct BlockingFlushes {
    /// The timers from the settings. `None` before the first flush.
    configured: Option<Timing>,
    /// Duration of the last flush in µs.
    last: Micros,
}

impl BlockingFlushes {
    /// Records a flush, and returns the timers that replace `current`. A single slow flush changes nothing.
    pub(super) fn on_flush(&mut self, took: Micros, current: Timing) -> Timing {
        let configured = *self.configured.get_or_insert(current);
        let usual = took.min(std::mem::replace(&mut self.last, took)).min(FLUSH_MAX);
        let more = (SILENCE_IN_FLUSHES * usual).saturating_sub(configured.suspect);
        Timing { suspect: configured.suspect + more, step_down: configured.step_down + more, ..configured }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowed_silence_grows_only_while_successive_flushes_are_slow() {
        let mut flushes = BlockingFlushes::default();
        let mut timing = Timing::default();
        let suspect_ms = [5, 900, 5, 500, 600, 60_000, 60_000, 5].map(|flush_ms| {
            timing = flushes.on_flush(flush_ms * 1000, timing);
            timing.suspect / 1000
        });
        assert_eq!(suspect_ms, [250, 250, 250, 250, 1_500, 1_800, 12_000, 250]);
    }
}
