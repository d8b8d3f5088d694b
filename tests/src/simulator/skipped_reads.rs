//! Reads of the entries that a member skipped at startup.
//!
//! A real member reads them on a helper thread, so here the store can release, overwrite or lose them between the
//! request and the read, and between the read and its report.

use nvm_log::SkippedFrames;
use rsm::Input;
use rsm::storage::read_skipped;

use super::invariants::{Check, Run};
use super::world::{Event, World};

/// Delay before the read, and again before its report, in µs.
const DELAY_US: (u64, u64) = (100, 200_000);

impl World {
    /// Handles the core's request for its skipped entries. Only the first request has any effect.
    pub(crate) fn begin_skipped_read(&mut self, index: usize, run: Run, is_for_repair: bool) {
        let Some(skipped) = self.members[index].store.take_skipped() else { return };
        self.invariants.counters.add("skipped entries read for a repair", u64::from(is_for_repair));
        let delay = self.media_dice.log_uniform(DELAY_US);
        self.schedule(delay, Event::ReadSkipped(index, run, Box::new(skipped)));
    }

    pub(crate) fn on_read_skipped(&mut self, index: usize, run: Run, skipped: &SkippedFrames) -> Check {
        if !self.is_running(index, run) {
            return Ok(());
        }
        let entries = read_skipped(skipped, &self.members[index].store.disk().media().store);
        self.invariants.counters.hit("skipped entries read");
        for entry in &entries {
            self.invariants.ledger.note_entry(&entry.clone().into())?;
        }
        let delay = self.media_dice.log_uniform(DELAY_US);
        self.schedule(delay, Event::Input(index, run, Input::SkippedRead { entries }));
        Ok(())
    }
}
