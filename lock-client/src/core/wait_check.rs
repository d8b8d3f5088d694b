//! When a session compares its queued acquires with those of the server (L11).
//!
//! Invariant: a version counts as checked only if its list had every acquire that the client regarded
//! as queued. So if a repeated acquire or its answer is lost, the next renewal starts another check.

use lock_protocol::{SessionWaits, WaitsVersion};

use crate::core::queued::QueuedAcquires;

/// The checks of one session on one connection.
#[derive(Debug, Default)]
pub(crate) struct WaitCheck {
    checked: Option<WaitsVersion>,
    is_due: bool,
    /// A request for the list is unanswered.
    is_asked: bool,
}

impl WaitCheck {
    /// Begins with a check, because notices get lost with a connection.
    pub(crate) fn new(queued: &QueuedAcquires) -> Self {
        let mut check = WaitCheck::default();
        check.on_notices_lost(queued);
        check
    }

    /// Notices may have been lost.
    pub(crate) fn on_notices_lost(&mut self, queued: &QueuedAcquires) {
        self.is_due = !queued.is_empty();
    }

    /// A renewal has reported this version.
    pub(crate) fn on_version(&mut self, version: WaitsVersion, queued: &QueuedAcquires) {
        self.is_due |= self.checked != Some(version) && !self.is_asked && !queued.is_empty();
    }

    /// Whether to ask for the list now.
    pub(crate) fn asks(&mut self) -> bool {
        let asks = !self.is_asked && std::mem::take(&mut self.is_due);
        self.is_asked |= asks;
        asks
    }

    /// Repeats the acquires that the list lacks.
    pub(crate) fn on_listed(&mut self, waits: &SessionWaits, queued: &mut QueuedAcquires) {
        queued.repeat_if(|number| waits.lacks(number));
        self.is_asked = false;
        self.checked = (!queued.has_due()).then_some(waits.version);
    }

    /// The server has refused the request for the list.
    pub(crate) fn on_refused(&mut self) {
        self.is_asked = false;
        self.is_due = true;
    }
}
