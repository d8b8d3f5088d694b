//! How the primary carries out an operator's membership changes (S12).
//!
//! # Why it is safe
//!
//! - *Acceptors check each step.* [`View::may_follow`] says which view may follow another. Acceptors cannot see whether
//!   a view has started, so only an active primary proposes a view that changes the number of voters.
//! - *A removed member cannot vote* (S1). Its last vote is the one on the view that removes it.
//!   `leaving.rs` says when it stops.
//! - *A request makes its change at most once.* `change.rs` says what happens if an operator
//!   repeats it. The answer is sent when the next view is entered. It is "unknown" if this member
//!   missed a view or gave up while its proposal was open (S11).
//! - *Witnesses* (S13). If the number of voters changes, enough replicas must hold this view's
//!   barrier. See `witness.rs`.
//!
//! # Why the service continues
//!
//! A learner does not count, so it never delays a commit. The number of voters changes only if a majority of the new
//! voters has been heard from recently. Otherwise, the operator's change is rejected with the reason. A primary that is
//! being removed hands over first, and the operator then asks its successor.

use paxos::Decree;

use super::Replica;
use super::roles::Role;
use crate::{Change, ChangeError, Kind, Micros, Output, Rejection, Slot, SlotState, StateMachine, Tag, View};

/// After this many stall times, a change's outcome is reported as unknown, or as not made if it was never proposed.
const CHANGE_TIMEOUT: u64 = 5;

/// A membership change that an operator is waiting for.
#[derive(Clone, Debug)]
pub(super) struct PendingChange {
    tag: Tag,
    change: Change,
    asked_at: Micros,
    /// The view in which it was last proposed, or `None` if it never was or that instance is decided.
    proposed_in: Option<u64>,
}

impl PendingChange {
    /// Sets the time of the request to `now`.
    #[cfg(any(test, feature = "model"))]
    pub(super) fn forget_time(&mut self, now: Micros) {
        self.asked_at = now;
    }
}

impl<M: StateMachine> Replica<M> {
    /// Makes an operator's change the pending one and tries to propose it, or rejects it. A primary that is being
    /// removed or replaced hands over instead, and the operator then asks its successor.
    pub(super) fn on_change(&mut self, now: Micros, tag: Tag, change: Change, out: &mut Output) {
        let Some(view) = self.serving_view() else {
            let error = match self.refusal() {
                Rejection::NotPrimary { hint } => ChangeError::NotPrimary { hint },
                _ => ChangeError::ViewChanging,
            };
            return out.changes.push((tag, Err(error)));
        };
        if self.change.is_some() {
            let reason = "another change of the members is under way".into();
            return out.changes.push((tag, Err(ChangeError::Refused(reason))));
        }

        let removes_this_member = self.removes_this_member(&change);
        let checked = if removes_this_member {
            view.check_address(&change).and_then(|()| self.check_others_continue(now, &view))
        } else {
            self.view_if_allowed(now, &view, &change).map(drop)
        };
        if let Err(reason) = checked {
            return out.changes.push((tag, Err(ChangeError::Refused(reason))));
        }

        self.change = Some(PendingChange { tag, change, asked_at: now, proposed_in: None });
        if !removes_this_member {
            return self.propose_planned_changes(now, out);
        }

        self.on_hand_over(now, None, out);
        if !self.election.is_handing_over() {
            let reason = format!(
                "no replica can take over from primary {}; try again when one is in sync",
                self.identity.member
            );
            self.answer_change(Err(ChangeError::Refused(reason)), out);
        }
    }

    /// The view, if this member is its primary and is serving.
    fn serving_view(&self) -> Option<View> {
        match &self.role {
            Role::Primary(primary) if primary.is_serving => self.view().cloned(),
            _ => None,
        }
    }

    fn removes_this_member(&self, change: &Change) -> bool {
        change.member() == self.identity.member && !matches!(change, Change::Add { .. })
    }

    /// Checks that the others can continue without this primary.
    fn check_others_continue(&self, now: Micros, view: &View) -> Result<(), String> {
        let left = view.voters().count() - 1;
        // The handover does not wait for later answers, so a raised election timeout must not count here.
        let alive = self.count_heard_since(now.saturating_sub(self.settings.timing.suspect) + 1, view) - 1;
        if alive < left / 2 + 1 {
            return Err(format!(
                "without the primary, only {alive} of {left} members would be up and in sync, which is not a \
                 majority; try again when the other members are in sync"
            ));
        }
        Ok(())
    }

    /// The view that makes the change, if the change is currently allowed.
    fn view_if_allowed(&self, now: Micros, view: &View, change: &Change) -> Result<View, String> {
        let next = view.changed(change)?;
        self.check_majority_alive(now, view, &next)?;
        self.check_barrier_replicated(view, &next)?;
        Ok(next)
    }

    /// Checks that a majority of the next view's voters is up, if the voters change.
    fn check_majority_alive(&self, now: Micros, view: &View, next: &View) -> Result<(), String> {
        if view.voters().eq(next.voters()) {
            return Ok(());
        }
        let alive = self.count_heard_since(self.recent_cutoff(now), next);
        if alive < next.majority() {
            let counted = next.voters().count();
            return Err(format!("only {alive} of {counted} members would be up and in sync, which is not a majority"));
        }
        Ok(())
    }

    /// S13: checks that f + 1 replicas of the next view hold this view's barrier, if there are
    /// witnesses and the number of voters changes.
    ///
    /// The barrier is the view's first entry, so its holders also have all entries of earlier views. Witnesses do not
    /// count, because they keep only the end of the log. f is the number of voters that may be down, so each majority
    /// includes one of the f + 1 holders.
    fn check_barrier_replicated(&self, view: &View, next: &View) -> Result<(), String> {
        let has_witness = next.voters().any(|slot| slot.kind == Kind::Witness);
        if !has_witness || view.voters().count() == next.voters().count() {
            return Ok(());
        }
        let Role::Primary(primary) = &self.role else { return Err("this member is not the primary".into()) };
        let holds_barrier = |member| primary.barrier().is_some_and(|barrier| self.acknowledged_by(member) >= barrier);
        let replicas = next.in_sync().filter(|slot| slot.kind == Kind::Replica);
        let holders = replicas.filter(|slot| holds_barrier(slot.member));
        let held = holders.count();
        let needed = next.tolerated_failures() + 1;
        if held < needed {
            return Err(format!(
                "only {held} of the remaining replicas would have the full log, but {needed} are required, because \
                 witnesses keep only recent entries; try again when the replicas have caught up"
            ));
        }
        Ok(())
    }

    /// The earliest time at which a message counts as recent.
    fn recent_cutoff(&self, now: Micros) -> Micros {
        now.saturating_sub(self.election_timeout()) + 1
    }

    /// How many of a view's in-sync members have been heard from at `since` or later, counting this primary.
    fn count_heard_since(&self, since: Micros, view: &View) -> usize {
        let Role::Primary(primary) = &self.role else { return 0 };
        let last_sign = |slot: &Slot| match primary.progress.get(&slot.member) {
            _ if slot.member == self.identity.member => Some(Micros::MAX),
            Some(progress) => Some(progress.heard_at),
            None => self.contacts.heard_at(slot.member),
        };
        view.in_sync().filter(|slot| last_sign(slot) >= Some(since)).count()
    }

    /// Proposes the pending change if the view still allows it. Returns whether a proposal was made.
    pub(super) fn propose_change(&mut self, now: Micros, out: &mut Output) -> bool {
        let Some(pending) = self.change.clone() else { return false };
        let Some(view) = self.serving_view() else { return false };
        if self.removes_this_member(&pending.change) {
            self.on_hand_over(now, None, out); // The operator asks the successor again.
            return self.election.is_under_way();
        }

        let next = match self.view_if_allowed(now, &view, &pending.change) {
            Ok(next) => next,
            Err(reason) => {
                // An earlier proposal of this change may still be decided (S11), in which case a rejection would be
                // wrong.
                if pending.proposed_in != Some(view.number) {
                    self.answer_change(Err(ChangeError::Refused(reason)), out);
                }
                return false;
            }
        };

        // A member that was last heard from before the request may be down by now. The next heartbeats will tell.
        let changes_voters = !view.voters().eq(next.voters());
        if changes_voters && self.count_heard_since(pending.asked_at, &next) < next.majority() {
            return false;
        }

        if let Some(pending) = &mut self.change {
            pending.proposed_in = Some(view.number);
        }
        self.propose_view(now, next, out)
    }

    /// The view that promotes a caught-up learner to a voter. Returns `None` if there is no such learner, or if the
    /// change is not allowed now.
    pub(super) fn promoted_learner(&self, now: Micros) -> Option<View> {
        let ready = self.promotable(now, SlotState::Learner);
        if ready.is_empty() {
            return None;
        }
        let view = self.serving_view()?;
        ready.into_iter().map(|member| view.with_learner_promoted(member)).find(|next| {
            next.may_follow(&view).is_ok()
                && self.check_majority_alive(now, &view, next).is_ok()
                && self.check_barrier_replicated(&view, next).is_ok()
        })
    }

    /// Answers the pending change when this member enters another view. `before` is the number of the view that it is
    /// leaving.
    pub(super) fn settle_change(&mut self, before: u64, out: &mut Output) {
        let Some(view) = self.paxos.as_ref().map(paxos::Node::last) else { return };
        let Some(pending) = &mut self.change else { return };
        let answer = match pending.proposed_in.take() {
            Some(_) if is_applied(&pending.change, view) => Ok(view.number),
            Some(_) if view.number != before + 1 => Err(ChangeError::Unknown),
            // The instance decided a different view, so this primary tries again.
            _ if view.primary == self.identity.member => return,
            _ => Err(ChangeError::NotPrimary { hint: view.slot(view.primary).map(|slot| slot.address.clone()) }),
        };
        self.answer_change(answer, out);
    }

    /// Answers the change when this member stops being primary without entering a view.
    pub(super) fn abandon_change(&mut self, out: &mut Output) {
        let proposed = self.change.as_ref().is_some_and(|pending| pending.proposed_in.is_some());
        self.answer_change(Err(if proposed { ChangeError::Unknown } else { ChangeError::ViewChanging }), out);
    }

    /// Answers a change that is taking too long.
    pub(super) fn tick_change(&mut self, now: Micros, out: &mut Output) {
        let timeout = CHANGE_TIMEOUT * self.stall_timeout();
        if self.change.as_ref().is_some_and(|pending| now >= pending.asked_at + timeout) {
            self.abandon_change(out);
        }
    }

    fn answer_change(&mut self, answer: Result<u64, ChangeError>, out: &mut Output) {
        if let Some(pending) = self.change.take() {
            out.changes.push((pending.tag, answer));
        }
    }
}

/// Whether the view contains the change.
fn is_applied(change: &Change, view: &View) -> bool {
    let slot = view.slot(change.member());
    match change {
        Change::Add { .. } => slot.is_some(),
        Change::Remove { .. } => slot.is_none(),
        Change::Replace { address, .. } => {
            slot.is_some_and(|slot| slot.incarnation == crate::Incarnation::NONE && slot.address == *address)
        }
    }
}
