//! Keeps an op out of the log until all members know it (L36).
//!
//! A member that does not know an op would stop. The first op of a revision records in the state that
//! all members have that revision. From then on it does not matter whether a member is connected.

use std::time::{Duration, Instant};

use lock_protocol::Refusal;
use rsm::MemberId;

use super::Edge;
use super::service::Service;

/// How long the first use waits for a member to connect.
const CONNECT_WAIT: Duration = Duration::from_secs(1);

impl Edge {
    /// Whether the log has had an op of this revision, so that another one prevents no downgrade.
    pub(super) fn uses_revision(&self, revision: u32) -> bool {
        self.pulse.borrow().revision >= revision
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
