//! The rules that a member checks before it acts, in every build.
//!
//! A failed assertion stops the member, and the shell discards the output of that round. So a member
//! whose state has broken a rule neither answers nor acknowledges. Each check uses the facts that the
//! rule names, and not the function of `rules.rs` that made the decision.
//!
//! Each condition follows from this member's own code, whatever its inputs are. A message or a file
//! that contradicts the state is ignored, or is a fault with a reason.

use super::Replica;
use super::roles::Role;
use crate::{Kind, MemberId, SlotState, StateMachine, View, Viewstamp};

#[track_caller]
fn require(holds: bool, rule: &str) {
    assert!(holds || crate::mutant::hides_assertions(), "{rule}");
}

impl<M: StateMachine> Replica<M> {
    /// After each round.
    pub(super) fn assert_state(&self) {
        require(self.log.durable() <= self.log.last(), "S3: only entries of the log are durable");
        require(
            self.is_witness() || self.state.executed() <= self.log.commit(),
            "S9: only committed entries are executed",
        );
        match (&self.role, self.view()) {
            (Role::Primary(primary), view) => {
                let is_named = view.is_some_and(|view| view.primary == self.identity.member);
                require(is_named && self.is_in_sync(), "S5: a primary is named by its view, and is in sync");
                let has_started = primary.barrier().is_some_and(|barrier| barrier <= self.state.executed());
                require(has_started || !primary.is_serving, "S4: a primary serves only after its barrier");
                require(primary.is_serving || primary.tags.is_empty(), "S4: only a serving primary orders commands");
            }
            (Role::Backup(_), _) => require(self.is_listed(), "S2: a backup is listed in its view"),
            _ => {}
        }
    }

    /// Before a primary commits its log up to `upto`.
    pub(super) fn assert_may_commit(&self, view: &View, barrier: Viewstamp, upto: Viewstamp) {
        require(upto >= barrier, "S3: nothing is committed before the barrier");
        let holders = view.in_sync().filter(|slot| self.is_known_to_hold(slot.member, upto));
        require(holders.count() >= view.majority(), "S3: in-sync members that are a majority hold a committed entry");
    }

    /// Before a backup acknowledges its log up to `upto`.
    pub(super) fn assert_may_acknowledge(&self, upto: Viewstamp) {
        require(upto <= self.log.verified(), "S3: a member acknowledges only what the primary's log has, too");
        require(self.log.is_safe(upto), "S3, S14: a member acknowledges only what is durable and mirrored");
    }

    /// Before a backup executes its log up to `upto`.
    pub(super) fn assert_may_execute(&self, upto: Viewstamp) {
        require(upto <= self.log.verified(), "S9: a backup executes only what the primary's log has, too");
    }

    /// Before a primary appends its barrier.
    pub(super) fn assert_may_start_view(&self) {
        let (Some(view), Role::Primary(primary)) = (self.view(), &self.role) else { return };
        require(primary.reports.len() >= view.majority(), "S4: a view starts from the reports of a majority");
        let is_best = primary.reports.values().all(|last| *last <= self.log.last());
        require(is_best, "S4: a view starts from the log with the highest viewstamp");
    }

    /// Before a primary lets the witnesses drop their logs up to `upto`.
    pub(super) fn assert_may_release(&self, upto: Viewstamp) {
        let Some(view) = self.view() else { return };
        let replicas = view.in_sync().filter(|slot| slot.kind == Kind::Replica);
        let holders = replicas.filter(|slot| self.is_known_to_hold(slot.member, upto));
        require(holders.count() >= view.majority(), "S13: a witness drops only what a majority of replicas holds");
    }

    /// Before this member proposes the view after `last`.
    pub(super) fn assert_may_propose(last: &View, next: &View) {
        let missing = |from: &View, to: &View| from.slots.iter().filter(|slot| to.slot(slot.member).is_none()).count();
        require(missing(last, next) + missing(next, last) <= 1, "S12: a view adds or removes at most one member");
        let mut in_sync = next.slots.iter().filter(|slot| slot.standing == SlotState::InSync);
        let were_listed = in_sync.all(|slot| last.lists(slot.member, slot.incarnation));
        require(were_listed, "S7: a new incarnation is not in sync at once");
    }

    fn is_known_to_hold(&self, member: MemberId, upto: Viewstamp) -> bool {
        if member == self.identity.member { self.log.is_safe(upto) } else { self.acknowledged_by(member) >= upto }
    }
}
