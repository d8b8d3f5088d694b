//! The [`wire::REVISION`] of each other member, and the one that this member's log and state need.
//!
//! **A member exchanges no messages with an outdated one**, whose revision is below the needed one or below
//! [`wire::REVISION_MIN`], so an outdated member never receives an op that it does not know. To the protocol, it looks
//! like a member that is down: it acknowledges nothing, votes for nothing, and stays a learner if it is new.
//!
//! The needed revision is raised before a message with the new op is queued, and a link records the other member's
//! revision before it sends anything. Each side then checks the other's value.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::MemberId;
use crate::shell::handle::Handle;

/// What this member knows about revisions.
#[derive(Default)]
pub(crate) struct Revisions {
    /// It never decreases while the process is running.
    needed: watch::Sender<u32>,
    /// The revision of each other member that answers.
    members: Mutex<BTreeMap<MemberId, u32>>,
}

impl Revisions {
    /// Raises the needed revision to at least this one.
    pub(crate) fn require(&self, revision: u32) {
        if revision > *self.needed.borrow() {
            self.needed.send_replace(revision);
        }
    }

    /// Waits until a member with this revision would be outdated.
    pub(super) async fn wait_until_outdated(&self, revision: u32) {
        drop(self.needed.subscribe().wait_for(|needed| *needed > revision).await);
    }

    pub(super) fn on_answered(&self, member: MemberId, revision: u32) {
        self.members.lock().insert(member, revision);
    }

    pub(super) fn on_gone(&self, member: MemberId) {
        self.members.lock().remove(&member);
    }

    pub(super) fn current(&self, member: MemberId) -> Option<u32> {
        self.members.lock().get(&member).copied()
    }

    fn is_usable(&self, member: MemberId) -> bool {
        self.current(member).is_some_and(|found| found >= self.needed())
    }

    fn needed(&self) -> u32 {
        wire::REVISION_MIN.max(*self.needed.borrow())
    }

    /// A one-line message for the operator if the member is outdated.
    pub(super) fn why_outdated(&self, member: MemberId) -> Option<String> {
        let found = self.current(member)?;
        let needed = self.needed();
        (found < needed).then(|| {
            format!(
                "ignoring member {member}, because its version is too old (revision {found}, needed {needed}); \
                 upgrade it to 0.2.0 first"
            )
        })
    }
}

impl Handle {
    /// Whether this member is exchanging messages with another one, which implies that it is not outdated.
    pub fn is_connected_to(&self, member: MemberId) -> bool {
        self.revisions().is_usable(member)
    }

    /// A one-line message for the operator if another member is excluded because its version is too old. See
    /// [`crate::Application::needed_revision`].
    pub fn why_outdated(&self, member: MemberId) -> Option<String> {
        self.revisions().why_outdated(member)
    }

    fn revisions(&self) -> &Revisions {
        &self.shared.incoming.context.revisions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_answers_with_an_old_revision_is_not_usable() {
        let revisions = Revisions::default();
        let member = MemberId(2);
        assert!(!revisions.is_usable(member));
        revisions.on_answered(member, wire::REVISION_MIN - 1);
        assert!(!revisions.is_usable(member));
        revisions.on_answered(member, wire::REVISION_MIN);
        assert!(revisions.is_usable(member));
    }
}
