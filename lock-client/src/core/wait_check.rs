//! Decides when a session compares its queued acquires with the server's (L11).
//!
//! Invariant: a version counts as checked only if its list contained every acquire that the client regarded as queued.
//! If a resent acquire or its answer is lost, the next renewal therefore starts another check.

use lock_protocol::{SessionWaits, WaitsVersion};

use crate::core::queued::QueuedAcquires;

/// The checks for one session on one connection.
#[derive(Debug, Default)]
pub(crate) struct WaitCheck {
    checked_version: Option<WaitsVersion>,
    is_due: bool,
    /// A request for the list is unanswered.
    is_list_requested: bool,
}

impl WaitCheck {
    /// Starts with a check, because notices are lost along with a connection.
    pub(crate) fn new(queued: &QueuedAcquires) -> Self {
        let mut check = WaitCheck::default();
        check.on_notices_lost(queued);
        check
    }

    /// Called when notices may have been lost.
    pub(crate) fn on_notices_lost(&mut self, queued: &QueuedAcquires) {
        self.is_due = !queued.is_empty();
    }

    /// Handles the version that a renewal reported.
    pub(crate) fn on_version(&mut self, version: WaitsVersion, queued: &QueuedAcquires) {
        self.is_due |= self.checked_version != Some(version) && !self.is_list_requested && !queued.is_empty();
    }

    /// Whether to ask for the list now.
    pub(crate) fn should_request_list(&mut self) -> bool {
        let asks = !self.is_list_requested && std::mem::take(&mut self.is_due);
        self.is_list_requested |= asks;
        asks
    }

    /// Resends the acquires that are missing from the list.
    pub(crate) fn on_listed(&mut self, waits: &SessionWaits, queued: &mut QueuedAcquires) {
        queued.resend_if(|number| waits.lacks(number));
        self.is_list_requested = false;
        self.checked_version = (!queued.has_due()).then_some(waits.version);
    }

    /// Called when the server has rejected the request for the list.
    pub(crate) fn on_refused(&mut self) {
        self.is_list_requested = false;
        self.is_due = true;
    }
}
