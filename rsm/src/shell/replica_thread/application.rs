//! What the replica thread does for the application: its events, its first command, and its revision.

use std::sync::atomic::Ordering;

use tokio::sync::oneshot;

use super::ReplicaThread;
use crate::shell::storage::format::MARKED_REVISION_MIN;
use crate::shell::storage::store::RecordStore;
use crate::{Input, Record};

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

    /// Submits [`crate::Application::first_command`] if this view has had no command yet. A primary that
    /// serves accepts each urgent command, and logs it before all later commands.
    pub(super) fn submit_first_command(&mut self) {
        let Some(number) = self.replica.served_view().filter(|view| *view > self.state.opened_view) else { return };
        self.state.opened_view = number;
        let start = self.replica.view().map(|view| self.links.view_start(view));
        if let Some(command) = start.and_then(|start| self.replica.machine().first_command(&start)) {
            let tag = self.state.waiters.one(oneshot::channel().0);
            self.step(Input::Submit { tag, command, urgent: true });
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
