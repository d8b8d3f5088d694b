//! Keeps an op out of the log until all members know it (L36).
//!
//! A member that does not know an op would stop. The first op of a revision records in the state that
//! all members have that revision. From then on it does not matter whether a member is connected.
//! `rsm` excludes a member that later appears with an older revision.
//!
//! A cluster whose first members all have this version has no earlier one to go back to, so it
//! records the revision at once.

use std::time::{Duration, Instant};

use lock_protocol::{PERMIT_REVISION, Refusal, TEAM_REVISION};
use rsm::{Handle, MemberId};
use tokio::sync::watch;

use super::Edge;
use super::service::Service;
use crate::core::machine::{Machine, Op};
use crate::shell::application::Pulse;

/// How long the first use waits for a member to connect.
const CONNECT_WAIT: Duration = Duration::from_secs(1);

/// Records the revision of a new cluster, so that it outlasts the processes that created the cluster.
pub(crate) async fn enable_in_new_cluster(handle: Handle, mut pulse: watch::Receiver<Pulse>) {
    while pulse.wait_for(|pulse| pulse.serving.is_some() && pulse.revision < TEAM_REVISION).await.is_ok() {
        if handle.founding_revision() >= Some(TEAM_REVISION)
            && handle.submit(Op::EnableTeams.encode(), true).await.is_ok()
        {
            return;
        }
        if pulse.changed().await.is_err() {
            return;
        }
    }
}

/// See [`rsm::Application::revision_of_command`].
pub(crate) fn revision_of_command(machine: &Machine, command: &[u8]) -> u32 {
    if machine.needed_revision() >= TEAM_REVISION {
        return TEAM_REVISION;
    }
    match Op::decode(command) {
        Ok(op) if op.needs_teams() => TEAM_REVISION,
        Ok(op) if op.needs_permits() => PERMIT_REVISION,
        other => u32::from(matches!(other, Ok(Op::Publish(_)))),
    }
}

impl Edge {
    /// Whether the cluster began with this revision or has had an op of it, so that such an op prevents
    /// no downgrade.
    pub(super) fn uses_revision(&self, revision: u32) -> bool {
        self.pulse.borrow().revision >= revision || self.handle.founding_revision() >= Some(revision)
    }

    /// Whether an op of this revision may enter the log now.
    pub(super) fn allows_revision(&self, revision: u32) -> bool {
        self.uses_revision(revision) || (self.refusal_now().is_none() && self.member_before(revision).is_none())
    }

    /// A member that has an older revision than this, or is not connected.
    fn member_before(&self, revision: u32) -> Option<MemberId> {
        let status = self.handle.status();
        let slots = status.view.iter().flat_map(|view| &view.slots);
        let mut others = slots.map(|slot| slot.member).filter(|&member| member != self.handle.member());
        others.find(|&member| self.handle.revision_of(member) < revision)
    }
}

impl Service {
    /// Returns [`Refusal::Invalid`] if a member may not know the ops of this revision. `features` names
    /// them for people, in the plural.
    pub(super) async fn check_revision(&self, revision: u32, features: &str) -> Result<(), Refusal> {
        if self.edge.uses_revision(revision) {
            return Ok(());
        }
        // A member that was replaced as primary may not know that the revision is in use.
        self.confirm_primary().await?;
        let deadline = Instant::now() + CONNECT_WAIT;
        while !self.edge.uses_revision(revision)
            && let Some(member) = self.edge.member_before(revision)
        {
            if Instant::now() >= deadline {
                return Err(Refusal::Invalid(format!(
                    "{features} can first be used when all members know them: member {member} has an older version, \
                     or is not connected"
                )));
            }
            tokio::time::sleep(CONNECT_WAIT / 20).await;
        }
        Ok(())
    }

    /// Like [`Edge::allows_revision`], but returns false only if this member is still the primary.
    pub(super) async fn may_use_revision(&self, revision: u32) -> Result<bool, Refusal> {
        if !self.edge.uses_revision(revision) {
            self.confirm_primary().await?;
        }
        Ok(self.edge.allows_revision(revision))
    }
}
