//! The shell around [`Revoker`], which passes it events and carries out its actions.
//!
//! As in the yfs labs, an RPC handler never waits for a call to a client, because replicas and clients that wait for
//! each other's handlers would deadlock.

use std::sync::Arc;
use std::time::Duration;

use rsm::Handle;
use tokio::runtime;

use crate::core::primary::{Action, Call, Revoker, RevokerEvent, read_pages};
use crate::shell::application::LockApplication;
use crate::shell::callbacks::Callbacks;
use crate::shell::duty::Duty;
use crate::shell::outlet::Outlet;

/// The revoker, and what it needs to read the lock table and to call clients.
pub(crate) struct RevokerDuty {
    pub(crate) core: Revoker,
    pub(crate) handle: Handle,
    pub(crate) runtime: runtime::Handle,
    pub(crate) callbacks: Arc<Callbacks>,
    /// Receives call completions.
    pub(crate) outlet: Outlet<RevokerEvent>,
}

impl Duty for RevokerDuty {
    type Event = RevokerEvent;

    fn on_event(&mut self, now: Duration, event: RevokerEvent) {
        self.core.on_event(now, event);
    }

    fn on_lost(&mut self, now: Duration) {
        self.core.on_event(now, RevokerEvent::Lost);
    }

    fn act(&mut self, now: Duration) -> bool {
        let Some(action) = self.core.next_action(now) else { return false };
        match action {
            Action::WakeClients => self.callbacks.on_stopped_serving(),
            Action::Call(call) => self.call(call),
            Action::Derive { after, limit } => {
                let look = move |application: &mut LockApplication| {
                    application.machine().outstanding_revokes(after.as_ref(), limit)
                };
                self.core.on_derived(now, self.runtime.block_on(self.handle.visit(look)));
            }
            Action::ReadPages(wanted) => {
                let asked = wanted.clone();
                let look = move |application: &mut LockApplication| read_pages(application.machine(), &asked);
                // `None` if the replica thread is too busy, or the member is shutting down.
                self.core.on_pages_read(now, wanted, self.runtime.block_on(self.handle.visit(look)));
            }
        }
        true
    }

    fn due(&self) -> Option<Duration> {
        self.core.due()
    }
}

impl RevokerDuty {
    fn call(&mut self, call: Call) {
        let outlet = self.outlet.clone();
        let Call { session, number, notices } = call;
        let ended = move |_| outlet.send_best_effort(RevokerEvent::CallEnded(session, number));
        if !self.callbacks.notify(session, notices, ended) {
            self.core.not_connected(session);
        }
    }
}
