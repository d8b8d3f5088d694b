//! Deciding views by Paxos, entering them, and the views that a working primary proposes: to list
//! new stores, to promote members that have caught up, and to hand over.
//!
//! # Why it is safe
//!
//! - *S1*: Paxos instance k decides view k, and the voters of view k-1 decide it. [`paxos::Node`]
//!   takes part only in the instance after its last view, and only if that view lists its
//!   incarnation. Promises and votes are part of the control record, which is durable before any
//!   answer is sent.
//! - *S2*: Learning a view and entering it are one control record. Before any message of view k is
//!   sent, it is durable that this member has left all older views.
//! - *S5, S6, S7*: [`View::successor`] makes the proposal, and this member and every acceptor check
//!   it with [`paxos::Decree::may_follow`]. A new store is listed only if the old one was silent
//!   for long enough. A syncing member becomes in sync only if it reports that it durably holds
//!   everything up to the last view's barrier.
//! - *S12*: A serving primary proposes at most one change of the members for each view. See
//!   `membership.rs`.
//! - *S11*: A primary that has proposed a view continues in its own view until it enters the next
//!   one.

use std::collections::BTreeSet;

use super::pace::Setback;
use super::roles::{Backup, Primary, Role};
use super::{Identity, Replica};
use crate::core::limits::ADDRESS_MAX_BYTES;
use crate::mutant::{self, Mutant};
use crate::{Kind, MemberId, Message, Micros, Output, Slot, SlotState, StateMachine, View};

/// A member keeps up with the primary if it was heard within a tick, and at most this many entries
/// are unacknowledged.
const HAND_OVER_LAG_ENTRIES: usize = 2;
/// A listed store that was heard within this many suspect times is alive. Another store of the same
/// member is refused.
const ALIVE_WITHIN: u64 = 4;
/// A new store is listed after this many requests. A late message of an earlier store comes only
/// once.
pub(super) const JOINS_NEEDED: u32 = 2;
/// A syncing member or a learner that lacks at most this many ops is close behind, however slow its
/// disk is.
const PROMOTION_LAG_OPS: u64 = 4096;

/// Whether the two views cannot both have been decided, unless a member has forgotten its votes.
fn is_fork(own: &View, other: &View) -> bool {
    match other.number.checked_sub(own.number) {
        Some(0) => other != own,
        Some(1) => other.parent != paxos::Decree::hash(own),
        _ => false,
    }
}

impl<M: StateMachine> Replica<M> {
    pub(super) fn on_paxos(&mut self, now: Micros, from: Identity, message: paxos::Message<View>, out: &mut Output) {
        let told = match &message {
            paxos::Message::Decided { value } if !self.is_plausible(from, value) => return,
            paxos::Message::Decided { value } => {
                self.has_met_fork |= self.view().is_some_and(|own| is_fork(own, value));
                Some(value.number)
            }
            _ => None,
        };
        let Some(node) = &mut self.paxos else {
            if let paxos::Message::Decided { value } = message {
                self.learn_first_view(now, value, out);
            }
            return;
        };
        let sender = paxos::Sender { node: from.member.0, incarnation: from.incarnation.0 };
        let ballots =
            |node: &paxos::Node<View>| (node.durable().promised, node.durable().vote.as_ref().map(|vote| vote.ballot));
        let is_request = matches!(message, paxos::Message::Prepare { .. } | paxos::Message::Accept { .. });
        let before = ballots(node);
        let effects = node.on_message(sender, message);
        if is_request && ballots(node) != before {
            self.election.note_rival(now);
        }
        self.carry_out(now, effects, out);
        if let Some(number) = told {
            self.note_aware(from, number, out);
        }
    }

    /// Whether a view that another member reports as decided can belong to this cluster.
    ///
    /// A member learns a view from a single message, so a faulty process could stop the whole
    /// cluster with a wrong view. Two checks limit this. First, a view adds or removes at most one
    /// member (S12). So if the numbers of two views differ by k, their lists differ in at most k
    /// members. Second, the sender must be listed in the reported view or in the last view known
    /// here. The last view counts because a removed member may be the first to learn of its
    /// removal.
    ///
    /// A store without a view checks only the cluster's name. Its configured list of members may be
    /// outdated.
    fn is_plausible(&self, from: Identity, value: &View) -> bool {
        let of_this_cluster = match self.view() {
            Some(own) => {
                let members = |view: &View| view.slots.iter().map(|slot| slot.member).collect::<BTreeSet<_>>();
                let changed = members(own).symmetric_difference(&members(value)).count() as u64;
                let is_reachable = changed <= value.number.abs_diff(own.number);
                own.cluster == value.cluster && (is_reachable || mutant::is(Mutant::TwoSlotsInOneView))
            }
            None => value.cluster.may_be_named(&self.settings.founding.name),
        };
        let is_member =
            [self.view(), Some(value)].into_iter().flatten().any(|view| view.lists(from.member, from.incarnation));
        of_this_cluster && is_member && value.is_well_formed()
    }

    /// Persists, sends, then acts on a decision. Even if there is nothing to persist, the messages
    /// wait until this member has durably entered the last view. A leaving member relies on that
    /// when it counts the members that know the view.
    pub(super) fn carry_out(&mut self, now: Micros, effects: paxos::Effects<View>, out: &mut Output) {
        let paxos::Effects { persist, send, decided } = effects;
        let record_number = if persist { self.persist_control(out) } else { self.records.entered() };
        for (to, message) in send {
            self.send_after(record_number, MemberId(to), Message::Paxos(message), out);
        }
        if !decided.is_empty() {
            let was_listed_in = self.listed_in.take();
            self.enter_last_view(now, was_listed_in, out);
        }
    }

    /// Enters the last decided view, which the last control record contains.
    pub(super) fn enter_last_view(&mut self, now: Micros, was_listed_in: Option<u64>, out: &mut Output) {
        self.learn_from_view_change(now);
        self.settle_change(was_listed_in.unwrap_or(0), out);
        self.stop_being_primary(out);
        self.log.begin_view(self.state.executed());
        self.election.end();
        let Some(view) = self.view().cloned() else { return };
        self.contacts.enter(now, &view);
        let me = self.identity.member;
        if !self.is_listed() {
            return match (was_listed_in, &self.role) {
                (Some(former), _) => self.begin_leaving(now, former, out),
                (None, Role::Leaving(_)) => self.leave(out),
                (None, _) => self.role = Role::Outsider { asked_at: None, refused: None },
            };
        }
        self.listed_in = Some(view.number);
        // The control record is the last record that was asked for.
        self.records.enter_view(if mutant::is(Mutant::SpeaksBeforeEntered) { 0 } else { self.records.last() });
        if view.primary == me {
            self.role = Role::Primary(Box::new(Primary::new(now, me, self.log.last())));
            self.begin_collecting(now, out);
        } else {
            self.role = Role::Backup(Backup::new(now));
            self.report(now, out);
        }
    }

    /// Adapts the timeouts to the view that ends, and to the time that the decision took.
    fn learn_from_view_change(&mut self, now: Micros) {
        let has_failed = match &self.role {
            Role::Primary(primary) => !primary.is_serving,
            Role::Backup(backup) => (backup.silent || backup.stepped_down) && !backup.has_heard_serving(),
            _ => false,
        };
        if has_failed {
            self.pace.fail(Setback::ViewNotStarted, self.settings.timing.suspect);
        }
        if let Some(proposed_at) = self.election.proposed_at() {
            // The timeout is that of two steps, also if round 0 has needed only one.
            let factor = if self.election.is_in_round_zero() { 2 } else { 1 };
            self.pace.allow(factor * now.saturating_sub(proposed_at));
        }
        self.pace.commits.cancel();
    }

    /// Proposes the next view with this primary. The `promoted` members become in sync, and the
    /// `replaced` slots get new stores. Returns whether the proposal was made.
    pub(super) fn propose(
        &mut self,
        now: Micros,
        primary: MemberId,
        promoted: &[MemberId],
        replaced: &[Slot],
        out: &mut Output,
    ) -> bool {
        let Some(view) = self.view() else { return false };
        let mut value = view.successor(primary, promoted, replaced);
        if mutant::is(Mutant::NewcomerInSync) {
            value.slots.iter_mut().for_each(|slot| slot.standing = SlotState::InSync);
        }
        self.propose_view(now, value, out)
    }

    /// Proposes a view if it may follow the last one.
    pub(super) fn propose_view(&mut self, now: Micros, value: View, out: &mut Output) -> bool {
        let Some(node) = &mut self.paxos else { return false };
        let (last, primary) = (node.last().clone(), value.primary);
        let Ok(effects) = node.propose(value.clone()) else { return false };
        let is_in_round_zero = node.proposing().is_some_and(|ballot| ballot.round == 0);
        Self::assert_may_propose(&last, &value);
        self.election.propose(now, Some(primary).filter(|primary| *primary != self.identity.member), is_in_round_zero);
        self.carry_out(now, effects, out);
        true
    }

    /// Handles the request of a store that the view does not list.
    pub(super) fn on_join(&mut self, now: Micros, from: Identity, address: String, kind: Kind, out: &mut Output) {
        let Some(view) = self.view() else { return };
        let slot = view.slot(from.member).cloned();
        let refuse = |reason: String| Message::JoinRefused { reason };
        let Some(slot) = slot else {
            let message = refuse(format!("the cluster has no member {}: an operator has to add it first", from.member));
            return self.send(from.member, message, out);
        };
        if address.len() > ADDRESS_MAX_BYTES {
            return self.send(from.member, refuse(format!("an address has at most {ADDRESS_MAX_BYTES} bytes")), out);
        }
        if slot.incarnation == from.incarnation {
            return self.send_last_view(from.member, out);
        }
        let grace = ALIVE_WITHIN * self.settings.timing.suspect + self.pause_allowance();
        let awaited = slot.incarnation.is_placeholder();
        // A store that was just listed may not have been heard yet. A late message of its
        // predecessor must not replace it.
        let last_sign = self.contacts.last_sign(from.member);
        let was_heard = last_sign.is_some_and(|at| now < at + grace) || mutant::is(Mutant::IgnoresRestarts);
        let alive = (!awaited && was_heard) || from.member == self.identity.member;
        let Role::Primary(primary) = &mut self.role else {
            // The sender may know only an old view. The last one shows it which members it can ask.
            return self.send_last_view(from.member, out);
        };
        if alive {
            primary.joins.remove(&from.member);
            let message = refuse(format!(
                "member {} is listed with another store that was heard a moment ago: if no other process uses the same \
                 --id, this one will be accepted within seconds",
                from.member
            ));
            return self.send(from.member, message, out);
        }
        // Only an operator changes an address. The sender's configuration may be older than that change.
        let new = Slot { incarnation: from.incarnation, ..slot };
        if kind == slot.kind {
            let join = primary.joins.entry(from.member).or_insert_with(|| (new.clone(), 0));
            if join.0.incarnation != new.incarnation {
                *join = (new, 0);
            }
            join.1 += 1;
        } else {
            let message = refuse(format!("member {} is listed as another kind of member", from.member));
            self.send(from.member, message, out);
        }
    }

    /// Proposes what a serving primary changes. New stores and syncing members that have caught up
    /// come first. Then come an operator's change and learners that have caught up, one for each
    /// view (S12).
    pub(super) fn propose_planned_changes(&mut self, now: Micros, out: &mut Output) {
        if self.election.is_under_way() || out.fault.is_some() {
            return;
        }
        let me = self.identity.member;
        let Some(view) = self.view().cloned() else { return };
        let promotable = self.promotable(now, SlotState::Syncing);
        let Role::Primary(primary) = &mut self.role else { return };
        if !primary.is_serving && !mutant::is(Mutant::ChangesBeforeBarrier) {
            return;
        }
        // Only one new store at a time, and only if a majority stays in sync. The other new stores
        // follow in later views.
        let replaced: Vec<Slot> = primary
            .joins
            .values()
            .filter(|(_, asked)| *asked >= JOINS_NEEDED)
            .map(|(new, _)| new)
            .find(|new| {
                use paxos::Decree;
                let next = view.successor(me, &promotable, std::slice::from_ref(*new));
                !promotable.contains(&new.member) && next.may_follow(&view).is_ok()
            })
            .cloned()
            .into_iter()
            .collect();
        for slot in &replaced {
            primary.joins.remove(&slot.member);
        }
        if !promotable.is_empty() || !replaced.is_empty() {
            self.propose(now, me, &promotable, &replaced, out);
        } else if !self.propose_change(now, out)
            && !self.election.is_under_way()
            && let Some(next) = self.promoted_learner(now)
        {
            self.propose_view(now, next, out);
        }
    }

    /// S7: the members with this state that durably hold everything up to this view's barrier and
    /// are close behind. Safety needs only the barrier, but a commit may have to wait for the member.
    /// So its lag must be shorter than the time for which a primary waits for a commit.
    pub(super) fn promotable(&self, now: Micros, state: SlotState) -> Vec<MemberId> {
        let (Some(view), Role::Primary(primary)) = (self.view(), &self.role) else { return Vec::new() };
        let Some(barrier) = primary.barrier() else { return Vec::new() };
        let suspect = self.settings.timing.suspect;
        let lag_max = self.stall_timeout();
        let waiting = view.slots.iter().filter(|slot| slot.standing == state);
        waiting
            .map(|slot| slot.member)
            .filter(|member| {
                primary.progress.get(member).is_some_and(|progress| {
                    progress.acked >= barrier
                        && (progress.lag.is_below(now, lag_max)
                            || progress.acked.op + PROMOTION_LAG_OPS >= self.log.last().op)
                        && progress.was_heard(now, suspect)
                })
            })
            .collect()
    }

    /// Whether this member has proposed `member` as the primary of the next view. Such a proposal may
    /// be decided even after it was abandoned (S11).
    pub(crate) fn has_proposed_as_primary(&self, member: MemberId) -> bool {
        self.election.has_named(member)
    }

    /// Proposes the next view with another primary: the given member, or the one that has most of
    /// the log. If several keep up with this primary, it is the first in the order of succession.
    pub(super) fn on_hand_over(&mut self, now: Micros, to: Option<MemberId>, out: &mut Output) {
        let Some(view) = self.view().cloned() else { return };
        if self.election.hands_over() {
            return; // A second proposal would only compete with the first.
        }
        let promotable = self.promotable(now, SlotState::Syncing);
        let Role::Primary(primary) = &self.role else { return };
        let suspect = self.settings.timing.suspect;
        let last = self.log.last();
        let able = |slot: &&Slot| slot.kind == Kind::Replica && to.is_none_or(|to| to == slot.member);
        let successor = view
            .in_sync()
            .filter(able)
            .filter_map(|slot| primary.progress.get(&slot.member).map(|progress| (progress, slot.member)))
            .filter(|(progress, _)| progress.was_heard(now, suspect))
            .max_by_key(|(progress, member)| {
                let keeps_up = self.log.count_after(progress.acked.op) <= HAND_OVER_LAG_ENTRIES
                    && progress.was_heard(now, self.settings.timing.tick);
                (if keeps_up { last } else { progress.acked }, std::cmp::Reverse(view.succession(*member)))
            });
        if let Some((_, member)) = successor {
            self.propose(now, member, &promotable, &[], out);
        }
    }
}
