//! For each view, a majority of the members listed in the previous view has voted durably, under their listed
//! incarnations. The list only changes after the previous view has been active.

use std::collections::{BTreeMap, BTreeSet};

use paxos::Decree;
use rsm::{Control, Incarnation, MemberId, View};

use super::{Check, Invariants, Violation};
use crate::simulator::trace::brief_view;

/// The durable voters for each view, keyed by its number and hash.
pub(super) type Votes = BTreeMap<(u64, u64), BTreeSet<Incarnation>>;

impl Invariants {
    pub(super) fn note_vote(&mut self, holder: Incarnation, control: &Control) {
        if let Some(vote) = control.config.as_ref().and_then(|config| config.vote.as_ref()) {
            let key = (vote.value.number, Decree::hash(&vote.value));
            self.votes.entry(key).or_default().insert(holder);
        }
    }

    /// Checks the votes for a view. A single voter stores its vote and the decision in one record, so
    /// its vote is not checked.
    pub(super) fn decided_by_votes(&self, parent: &View, view: &View) -> Check {
        let votes = self.votes.get(&(view.number, Decree::hash(view)));
        let has_voted = |incarnation: Incarnation| votes.is_some_and(|votes| votes.contains(&incarnation));
        let count = parent.voters().filter(|slot| has_voted(slot.incarnation)).count();
        if parent.majority() > 1 && count < parent.majority() {
            let detail = format!("{count} votes of {} for {}", brief_view(parent), brief_view(view));
            return Err(Violation::new("a view is decided by a majority of the listed members", detail));
        }
        Ok(())
    }

    pub(super) fn check_list_change(&self, parent: &View, view: &View) -> Check {
        let listed = |view: &View| view.slots.iter().map(|slot| slot.member).collect::<BTreeSet<MemberId>>();
        if listed(parent) == listed(view) || self.primaries.contains_key(&parent.number) {
            return Ok(());
        }
        let detail = format!("{} after {}, which never served", brief_view(view), brief_view(parent));
        Err(Violation::new("the member list changes only after the view before has served", detail))
    }
}
