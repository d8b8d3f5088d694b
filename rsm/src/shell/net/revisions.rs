//! The [`wire::REVISION`] of each other member, and the one that this member's log and state need.
//!
//! **A member exchanges no messages with an outdated one**, whose revision is below the needed one
//! or below [`wire::REVISION_MIN`]. So an outdated member never gets an op that it does not know. To the
//! protocol it is a member that is down: it acknowledges nothing, votes for nothing, and stays a learner if it is new.
//!
//! The needed revision rises before a message with the new op is queued, and a link notes the other
//! member's revision before it sends anything. Each of the two then checks the other value.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::shell::handle::Handle;
use crate::{Identity, MemberId, View};

/// What this member knows about revisions.
#[derive(Default)]
pub(crate) struct Revisions {
    /// It never falls while the process runs.
    needed: watch::Sender<u32>,
    members: Mutex<BTreeMap<MemberId, Seen>>,
    /// The members with which this process has created the cluster.
    founders: OnceLock<Vec<MemberId>>,
}

/// The revisions of one other member.
#[derive(Clone, Copy)]
struct Seen {
    /// At the first connection of this process.
    first: u32,
    /// `None` while the member does not answer.
    current: Option<u32>,
}

impl Revisions {
    /// Raises the needed revision to at least this one.
    pub(crate) fn require(&self, revision: u32) {
        if revision > *self.needed.borrow() {
            self.needed.send_replace(revision);
        }
    }

    /// Returns when a member of this revision is outdated.
    pub(super) async fn exceeded(&self, revision: u32) {
        drop(self.needed.subscribe().wait_for(|needed| *needed > revision).await);
    }

    pub(super) fn on_answered(&self, member: MemberId, revision: u32) {
        self.members.lock().entry(member).or_insert(Seen { first: revision, current: None }).current = Some(revision);
    }

    pub(super) fn on_gone(&self, member: MemberId) {
        self.members.lock().entry(member).and_modify(|seen| seen.current = None);
    }

    /// Notes the first view that this store learns. It lists the store only after a bootstrap,
    /// because any other store needs a view before it can ask to be listed.
    pub(crate) fn on_first_view(&self, view: &View, own: Identity) {
        if view.lists(own.member, own.incarnation) {
            let others = view.slots.iter().map(|slot| slot.member).filter(|member| *member != own.member);
            self.founders.get_or_init(|| others.collect());
        }
    }

    /// See [`crate::ViewStart::founding_revision`].
    pub(super) fn lowest_since_founding(&self) -> Option<u32> {
        self.founders.get().map(|_| self.members.lock().values().map(|seen| seen.first).fold(wire::REVISION, u32::min))
    }

    pub(super) fn current(&self, member: MemberId) -> Option<u32> {
        self.members.lock().get(&member)?.current
    }

    /// If the member is outdated, one line for the operator.
    pub(super) fn why_outdated(&self, member: MemberId) -> Option<String> {
        let (found, needed) = (self.current(member)?, wire::REVISION_MIN.max(*self.needed.borrow()));
        (found < needed).then(|| {
            format!(
                "member {member} does not count, because its version lacks features of this cluster (revision {found}, \
                 needed {needed}): upgrade it"
            )
        })
    }
}

impl Handle {
    /// [`wire::REVISION`] of another member's version. 0 if this member is not connected to it.
    pub fn revision_of(&self, member: MemberId) -> u32 {
        self.revisions().current(member).unwrap_or(0)
    }

    /// One line for the operator if another member is excluded because its version is too old. See
    /// [`crate::Application::needed_revision`].
    pub fn why_outdated(&self, member: MemberId) -> Option<String> {
        self.revisions().why_outdated(member)
    }

    /// The lowest [`wire::REVISION`] among the members that created the cluster. `None` unless this
    /// process was one of them and has been connected to all others.
    pub fn founding_revision(&self) -> Option<u32> {
        let (founders, members) = (self.revisions().founders.get()?, self.revisions().members.lock());
        founders.iter().try_fold(wire::REVISION, |lowest, member| Some(lowest.min(members.get(member)?.first)))
    }

    fn revisions(&self) -> &Revisions {
        &self.shared.incoming.context.revisions
    }
}
