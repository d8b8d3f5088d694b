//! What the replica thread does for the application: its events, its own commands, and its revision.

use std::sync::atomic::Ordering;

use tokio::sync::oneshot;

use super::ReplicaThread;
use crate::shell::net::clocks::time_of_day_us;
use crate::shell::storage::format::MARKED_REVISION_MIN;
use crate::shell::storage::store::RecordStore;
use crate::{Input, Record};

/// Shortest time between two calls of [`crate::Application::clock_command`], in µs.
const ASK_INTERVAL_US: u64 = 100_000;

impl<S: RecordStore> ReplicaThread<S> {
    pub(super) fn tell_application(&mut self, serving: Option<bool>, executed_ops: u64) {
        let application = self.replica.machine_mut();
        // The stop comes first, even if the replica stopped and started to serve in one round.
        if serving.is_some() && self.state.serving {
            self.state.serving = false;
            application.stopped_serving();
        }
        if executed_ops > 0 && self.state.serving {
            application.executed();
        }
        if serving == Some(true) {
            self.state.serving = true;
            tracing::info!(view = self.state.view, "serving as primary");
            application.serving();
        }
    }

    /// Submits [`crate::Application::first_command`] if this view has had no command yet, and otherwise
    /// [`crate::Application::clock_command`] if it is due. A primary that serves accepts each urgent command,
    /// and logs it before all later commands.
    pub(super) fn submit_own_command(&mut self) {
        let Some(number) = self.replica.served_view() else { return };
        // The time of day, because the monotonic clock stands still while a virtual machine is suspended.
        let (is_first, now_us) = (number > self.state.opened_view, time_of_day_us());
        if !is_first && now_us.abs_diff(self.state.asked_at_us) < ASK_INTERVAL_US {
            return;
        }
        (self.state.opened_view, self.state.asked_at_us) = (number, now_us);
        let Some(start) = self.replica.view().map(|view| self.links.view_start(view)) else { return };
        let application = self.replica.machine();
        let command = match is_first {
            true => application.first_command(&start),
            false => application.clock_command(start.majority_time_us),
        };
        if let Some(command) = command {
            let tag = self.state.waiters.one(oneshot::channel().0);
            self.step(Input::Submit { tag, command, urgent: true });
        }
    }

    /// Passes [`crate::Application::defers_bootstrap`] to a replica without a view.
    pub(super) fn follow_bootstrap_consent(&mut self) {
        if self.state.view == 0 {
            self.replica.defer_bootstrap(self.replica.machine().defers_bootstrap());
        }
    }

    /// Keeps older programs away from the state and from new entries, before these are sent or stored.
    pub(super) fn require_revision(&self, records: &[Record]) {
        let entries = records.iter().filter_map(|record| match record {
            Record::Append(entry) => Some(entry),
            _ => None,
        });
        let revision = self.replica.machine().needed_revision(entries);
        self.links.revisions().require(revision);
        self.inbox.needed_revision.fetch_max(revision, Ordering::SeqCst);
    }

    /// Asks for a snapshot if the state has reached a revision that the control record cannot name. Older
    /// programs refuse that snapshot, whereas they would skip the ops in the log.
    pub(super) fn mark_revision_by_snapshot(&mut self) {
        let revision = self.replica.machine().state_revision();
        if revision > self.state.snapshot_revision
            && revision < MARKED_REVISION_MIN
            && self.replica.want_snapshot().is_some()
        {
            self.state.snapshot_revision = revision;
        }
    }
}
