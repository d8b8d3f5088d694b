//! The rules that a member checks before it acts. Functions named `debug_assert_…` run only in builds with debug
//! assertions, and the others in every build.
//!
//! A failed assertion stops the member, and the shell discards that round's output, so a member whose state has broken
//! a rule neither answers nor acknowledges. Each check is based on the facts in the rule itself, not on the function in
//! `rules.rs` that made the decision.
//!
//! Each condition follows from this member's own code, whatever its inputs are. A message or file that contradicts the
//! state is either ignored or reported as a fault, with a reason.

use super::Replica;
#[cfg(any(test, feature = "mutants"))]
use super::broken_rules::require;
use super::roles::Role;
use crate::{Kind, MemberId, SlotState, StateMachine, View, Viewstamp};

#[cfg(not(any(test, feature = "mutants")))]
#[track_caller]
fn require(holds: bool, rule: &str) {
    assert!(holds, "{rule}");
}

#[track_caller]
fn debug_require(holds: bool, rule: &str) {
    if cfg!(debug_assertions) {
        require(holds, rule);
    }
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
        let mut in_sync = next.slots.iter().filter(|slot| slot.state == SlotState::InSync);
        let were_listed = in_sync.all(|slot| last.lists(slot.member, slot.incarnation));
        require(were_listed, "S7: a new incarnation is not in sync at once");
    }

    /// After a member has chosen its first role.
    pub(super) fn debug_assert_first_role(&self) {
        debug_require(!matches!(self.role, Role::Primary(_)), "S8: a restarted primary never resumes its view");
    }

    /// Before a store learns its first view.
    pub(super) fn debug_assert_has_no_view(&self) {
        debug_require(self.view().is_none(), "S10: only a store without a view creates or joins a cluster");
    }

    /// After a member has entered `view`. `before` is the view that listed it until then in this run.
    pub(super) fn debug_assert_entered(&self, view: &View, before: Option<u64>) {
        debug_require(before < Some(view.number), "S2: a member never returns to an older view");
        debug_require(self.records.entered_covers(view.number), "S2: messages of a view wait for its control record");
    }

    /// Before this member sends Paxos messages.
    pub(super) fn debug_assert_may_send_paxos(&self, effects: &paxos::Effects<View>) {
        use paxos::Message::{Accept, Accepted, Prepare, Promise};
        let Some(view) = self.view() else { return };
        for (_, message) in &effects.send {
            if let Prepare { instance, .. }
            | Promise { instance, .. }
            | Accept { instance, .. }
            | Accepted { instance, .. } = message
            {
                let is_next = *instance == view.number.saturating_add(1);
                debug_require(is_next, "S1: a store takes part only in the instance after its last view");
                debug_require(self.is_listed(), "S1: a store takes part only if its last view lists it");
                debug_require(effects.persist, "S1, S11: ballots, promises and votes are stored before they are sent");
            }
        }
    }

    /// Before this member proposes the view after `last`, for the members whose state changes.
    pub(super) fn debug_assert_may_change_states(&self, last: &View, next: &View) {
        debug_require(next.in_sync().count() >= next.majority(), "S6: a majority stays in sync");
        for slot in &next.slots {
            let was_in_sync = last.is_in_sync(slot.member, slot.incarnation);
            let is_in_sync = slot.state == SlotState::InSync;
            if was_in_sync {
                debug_require(is_in_sync, "S6: a store stays in sync as long as it is listed");
            } else if is_in_sync {
                let holds_barrier = self.is_known_to_hold_barrier(slot.member);
                debug_require(holds_barrier, "S7: a member becomes in sync only when it holds the barrier");
            }
        }

        if last.voters().count() != next.voters().count() {
            let has_started = matches!(&self.role, Role::Primary(primary) if primary.is_serving);
            debug_require(has_started, "S12: the number of voters changes only after a view that has started");
        }
    }

    /// A primary knows this from the member's acknowledgements, and any other proposer from its prevote.
    fn is_known_to_hold_barrier(&self, member: MemberId) -> bool {
        if let Role::Primary(primary) = &self.role {
            return primary.barrier().is_some_and(|barrier| self.is_known_to_hold(member, barrier));
        }
        let Some(candidacy) = &self.election.candidacy else { return false };
        candidacy.answers.get(&member).is_some_and(|answer| answer.ready)
    }

    fn is_known_to_hold(&self, member: MemberId, upto: Viewstamp) -> bool {
        if member == self.identity.member { self.log.is_safe(upto) } else { self.acknowledged_by(member) >= upto }
    }
}
