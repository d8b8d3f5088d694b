//! What a member reports about itself. No protocol decision depends on it.

use std::collections::BTreeMap;

use super::Replica;
use super::normal::has_room;
use super::roles::Role;
use crate::{StateMachine, Status, View, Viewstamp};

impl Status {
    /// Whether the view lists this member's store as in sync. It does not while the store is new, is copying the state,
    /// or belongs to a learner.
    pub fn is_in_sync(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.is_in_sync(self.identity.member, self.identity.incarnation))
    }

    /// Whether the log has room for client commands. If not, a primary rejects them.
    pub fn has_room(&self) -> bool {
        has_room(self.log_bytes, self.log_capacity_bytes)
    }
}

impl<M: StateMachine> Replica<M> {
    /// The member's status.
    pub fn status(&self) -> Status {
        Status { view: self.view().cloned(), ..self.status_without_view() }
    }

    /// Updates a status, and returns whether it changed. The view is copied only if it differs, because this runs many
    /// times a second.
    pub fn update_status(&self, status: &mut Status) -> bool {
        let is_same_view = status.view.as_ref() == self.view();
        let view = if is_same_view { status.view.take() } else { self.view().cloned() };
        status.view = None;
        let next = self.status_without_view();
        let has_changed = !is_same_view || *status != next;
        *status = Status { view, ..next };
        has_changed
    }

    /// The number of the view, if this member is its primary and accepts commands.
    pub(crate) fn served_view(&self) -> Option<u64> {
        matches!(&self.role, Role::Primary(primary) if primary.is_serving).then(|| self.view_number())
    }

    /// Whether the committed log has moved past this entry without containing it. An entry that a snapshot covers does
    /// not count as lost. Also true if the members have decided conflicting views.
    pub(crate) fn has_lost(&self, entry: Viewstamp) -> bool {
        self.has_met_fork || (self.log.commit() >= entry && self.log.base().op <= entry.op && !self.log.contains(entry))
    }

    fn status_without_view(&self) -> Status {
        let acknowledged = match &self.role {
            Role::Primary(primary) => {
                primary.progress.iter().map(|(member, progress)| (*member, progress.acked.op)).collect()
            }
            _ => BTreeMap::new(),
        };
        let waits_for = self.waits_for();
        Status {
            identity: self.identity,
            view: None,
            serving: waits_for.is_none(),
            is_primary: matches!(self.role, Role::Primary(_)),
            is_leaving: matches!(self.role, Role::Leaving(_)),
            executed_op: self.state.executed().op,
            state_hash: self.state.hash(),
            commit_op: self.log.commit().op,
            last: self.log.last(),
            log_bytes: self.log.bytes(),
            log_capacity_bytes: self.settings.log_capacity_bytes,
            acknowledged,
            waits_for,
        }
    }

    /// What the member is waiting for, in one line, or `None` while it is working normally.
    fn waits_for(&self) -> Option<String> {
        match &self.role {
            Role::Bootstrapping(bootstrap) => Some(self.bootstrap_wait_reason(bootstrap)),
            Role::Outsider { rejection_reason: refused, .. } => Some(match refused {
                Some(reason) => format!("waiting to join: {reason}"),
                None => {
                    "the data directory is new; waiting for the primary to accept this member. If at least half of \
                     the members have lost their data, restore the cluster from a backup or a surviving member"
                        .into()
                }
            }),
            Role::Leaving(leaving) => Some(leaving.waits_for(self.view().map_or(1, View::majority))),
            Role::Retired { .. } => {
                Some("no longer the primary after restarting or stepping down; waiting for the next election".into())
            }
            Role::Primary(primary) => primary.waits_for(self.view().map_or(1, View::majority)),
            Role::Backup(backup) => match backup.health {
                Some(health) if health.serving && !backup.is_suspicious() => None,
                Some(_) if !backup.is_suspicious() => Some("the primary is not active yet".into()),
                _ => Some("cannot reach a healthy primary".into()),
            },
        }
    }
}
