//! Which stores the current view lists, and when each member was last heard from.

use std::collections::BTreeMap;

use crate::{Incarnation, MemberId, Micros, View};

/// Signs of life from the other members.
#[derive(Clone, Debug, Default)]
pub(super) struct Contacts {
    /// When each member last sent a message under its listed incarnation.
    last_heard_at: BTreeMap<MemberId, Micros>,
    /// The listed incarnation of each member, and since when this member has known that it is
    /// listed.
    listed: BTreeMap<MemberId, (Incarnation, Micros)>,
}

impl Contacts {
    /// Records the stores that a newly entered view lists. A store that is listed for the first time has not been heard
    /// from yet.
    pub(super) fn enter(&mut self, now: Micros, view: &View) {
        let before = std::mem::take(&mut self.listed);
        for slot in &view.slots {
            let known = before.get(&slot.member).filter(|(incarnation, _)| *incarnation == slot.incarnation);
            self.listed.insert(slot.member, known.copied().unwrap_or((slot.incarnation, now)));
        }
        let listed = &self.listed;
        self.last_heard_at.retain(|member, _| listed.contains_key(member) && listed.get(member) == before.get(member));
    }

    pub(super) fn record_contact(&mut self, now: Micros, member: MemberId) {
        self.last_heard_at.insert(member, now);
    }

    pub(super) fn heard_at(&self, member: MemberId) -> Option<Micros> {
        self.last_heard_at.get(&member).copied()
    }

    /// When the member was last heard from, or when it was listed if that is later.
    pub(super) fn last_sign(&self, member: MemberId) -> Option<Micros> {
        self.heard_at(member).max(self.listed.get(&member).map(|(_, since)| *since))
    }

    /// Treats all of these members as listed and heard from at `now`.
    #[cfg(any(test, feature = "model"))]
    pub(super) fn forget_time(&mut self, now: Micros, members: Vec<MemberId>) {
        for (_, since) in self.listed.values_mut() {
            *since = now;
        }
        self.last_heard_at = members.into_iter().map(|member| (member, now)).collect();
    }
}
