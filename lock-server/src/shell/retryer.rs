//! The shell around [`Retryer`], which passes it events and makes its calls.

use std::sync::Arc;
use std::time::Duration;

use crate::core::primary::{Call, Retryer, RetryerEvent};
use crate::shell::callbacks::Callbacks;
use crate::shell::duty::Duty;
use crate::shell::outlet::Outlet;

/// The retryer, and what it needs to call clients.
pub(crate) struct RetryerDuty {
    pub(crate) core: Retryer,
    pub(crate) callbacks: Arc<Callbacks>,
    /// Receives call completions.
    pub(crate) outlet: Outlet<RetryerEvent>,
}

impl Duty for RetryerDuty {
    type Event = RetryerEvent;

    fn on_event(&mut self, now: Duration, event: RetryerEvent) {
        self.core.on_event(now, event);
    }

    /// Nothing to do, because clients check for their grants on their own.
    fn on_lost(&mut self, _: Duration) {}

    fn act(&mut self, now: Duration) -> bool {
        let Some(Call { session, number, notices }) = self.core.next_call(now) else { return false };
        let outlet = self.outlet.clone();
        let ended =
            move |acknowledged| outlet.send_best_effort(RetryerEvent::CallEnded { session, number, acknowledged });
        if !self.callbacks.notify(session, notices, ended) {
            self.core.not_connected(now, session);
        }
        true
    }

    fn due(&self) -> Option<Duration> {
        self.core.due()
    }
}
