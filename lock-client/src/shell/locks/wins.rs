//! Counts how often a client's callers have won a lock, for [`super::pending_tries`].

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use lock_protocol::Mode;

/// The win counts for one lock. The totals wrap around, so they only show that something has changed.
#[derive(Debug, Default)]
pub(super) struct Wins {
    shared: AtomicU32,
    exclusive: AtomicU32,
    runs: AtomicU32,
    /// Runs that have not ended.
    active_runs: AtomicU32,
}

impl Wins {
    pub(super) fn count(&self, mode: Mode) {
        match mode {
            Mode::Shared => self.shared.fetch_add(1, SeqCst),
            Mode::Exclusive => self.exclusive.fetch_add(1, SeqCst),
        };
    }

    /// The total number of wins that conflict with this mode.
    pub(super) fn conflicting_with(&self, mode: Mode) -> u32 {
        let exclusive = self.exclusive.load(SeqCst);
        match mode {
            Mode::Shared => exclusive,
            Mode::Exclusive => exclusive.wrapping_add(self.shared.load(SeqCst)),
        }
    }

    pub(super) fn begin_run(&self) {
        // A job that reads the new total must also see the run as active.
        self.active_runs.fetch_add(1, SeqCst);
        self.runs.fetch_add(1, SeqCst);
    }

    pub(super) fn end_run(&self) {
        self.active_runs.fetch_sub(1, SeqCst);
    }

    /// The total number of runs that have begun.
    pub(super) fn runs(&self) -> u32 {
        self.runs.load(SeqCst)
    }

    pub(super) fn has_active_run(&self) -> bool {
        self.active_runs.load(SeqCst) > 0
    }
}
