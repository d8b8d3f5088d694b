//! Deciding views by Paxos, entering them, and the views that a working primary proposes: to list
//! new stores, to promote members that have caught up, and to hand over.
//!
//! A *syncing* member is a voter whose new store has to catch up. A *learner* is an added member without a vote yet.
//! The *order of succession* is that of the member numbers, starting after the primary and wrapping around.
//!
//! The *suspect time* is how long a member can be silent before it is suspected to be down.
//!
//! Whoever proposes a view promotes the members that have caught up, and a restarted primary checks with them first.
//! Otherwise, losing one more store could leave the cluster without a majority for good. For the same reason, a primary
//! that lacks a majority does not step down while a new member is copying its state.
//!
//! # Why it is safe
//!
//! - *S1*: Paxos instance k decides view k, and the voters of view k-1 decide it. [`paxos::Node`]
//!   takes part only in the instance after its last view, and only if that view lists its
//!   incarnation. Promises and votes are part of the control record, which is durable before any
//!   answer is sent.
//! - *S2*: A single control record both learns a view and enters it. Before this member sends any message for view k,
//!   it has durably left all older views.
//! - *S5, S6, S7*: [`View::successor`] makes the proposal, and this member and every acceptor check
//!   it with [`paxos::Decree::may_follow`]. A new store is listed only if the old one was silent
//!   for long enough. A syncing member becomes in sync only if it reports that it durably holds
//!   everything up to the last view's barrier.
//! - *S12*: A serving primary proposes at most one membership change per view. See `membership.rs`.
//! - *S11*: A primary that has proposed a view continues in its own view until it enters the next
//!   one.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::pace::FailureCause;
use super::roles::{Backup, Primary, Role};
use super::{Identity, Replica};
use crate::core::limits::ADDRESS_MAX_BYTES;
use crate::{Kind, MemberId, Message, Micros, Output, Slot, SlotState, StateMachine, View};

/// A member is keeping up with the primary if it was heard from within a tick, and at most this many entries are
/// unacknowledged.
const HANDOVER_LAG_ENTRIES: usize = 2;
/// A listed store that was heard from within this many suspect times is alive, so another store for the same member is
/// rejected.
const ALIVE_WITHIN: u64 = 4;
/// A new store is listed only after this many requests, because a late message from an earlier store arrives only once.
pub(super) const JOINS_NEEDED: u32 = 2;
/// A syncing member or learner that is at most this many ops behind counts as close behind, however slow its disk is.
const PROMOTION_LAG_OPS: u64 = 4096;

/// Whether the two views cannot both have been decided, unless a member has forgotten its votes.
fn is_fork(own: &View, other: &View) -> bool {
    match other.number.checked_sub(own.number) {
        Some(0) => other != own,
        Some(1) => other.parent != paxos::Decree::hash(own),
        _ => false,
    }
}

/// The ballots of the node's last promise and last vote.
fn promised_and_voted(node: &paxos::Node<View>) -> (Option<paxos::Ballot>, Option<paxos::Ballot>) {
    let durable = node.durable();
    (durable.promised, durable.vote.as_ref().map(|vote| vote.ballot))
}

/// Chooses the new store that the next view lists, and removes its request. That view has the primary `me`, and makes
/// the `promoted` members in sync.
///
/// A view lists only one new store, and only if a majority stays in sync (S6). The others follow in later views.
fn take_new_store(primary: &mut Primary, view: &View, me: MemberId, promoted: &[MemberId]) -> Option<Slot> {
    for (slot, requests) in primary.joins.values() {
        if *requests < JOINS_NEEDED || promoted.contains(&slot.member) {
            continue;
        }
        let next = view.successor(me, promoted, std::slice::from_ref(slot));
        if paxos::Decree::may_follow(&next, view).is_ok() {
            let slot = slot.clone();
            primary.joins.remove(&slot.member);
            return Some(slot);
        }
    }
    None
}

impl<M: StateMachine> Replica<M> {
    /// Passes a message to this member's Paxos node and carries out the result, which may be a new view.
    pub(super) fn on_paxos(&mut self, now: Micros, from: Identity, message: paxos::Message<View>, out: &mut Output) {
        let mut reported_view = None;
        if let paxos::Message::Decided { value } = &message {
            if !self.is_plausible(from, value) {
                return;
            }
            self.has_met_fork |= self.view().is_some_and(|own| is_fork(own, value));
            reported_view = Some(value.number);
        }

        let Some(node) = &mut self.paxos else {
            // S1: a store without a view takes part in no instance. It can only learn a decided view.
            if let paxos::Message::Decided { value } = message {
                self.learn_first_view(now, value, out);
            }
            return;
        };

        let sender = paxos::Sender { node: from.member.0, incarnation: from.incarnation.0 };
        let is_request = matches!(message, paxos::Message::Prepare { .. } | paxos::Message::Accept { .. });
        let ballots_before = promised_and_voted(node);
        let effects = node.on_message(sender, message);
        if is_request && promised_and_voted(node) != ballots_before {
            // Another proposer has made progress, so this member delays its own proposal, which would interrupt it.
            self.election.note_rival(now);
        }
        self.carry_out(now, effects, out);

        // A removed member stops only when enough others know the view that removes it.
        if let Some(number) = reported_view {
            self.note_view_known_by(from, number, out);
        }
    }

    /// Whether a view that another member reports as decided can belong to this cluster.
    ///
    /// A member learns a view from a single message, so a faulty process could stop the whole cluster with a bogus
    /// view. Two checks limit this. First, a view adds or removes at most one member (S12), so if two view numbers
    /// differ by k, their lists differ in at most k members. Second, the sender must be listed in the reported view or
    /// in the last view known here. The last view counts because a removed member may be the first to learn of its
    /// removal.
    ///
    /// A store without a view checks only the cluster's name, because its configured member list may be out of date.
    fn is_plausible(&self, from: Identity, value: &View) -> bool {
        let of_this_cluster = match self.view() {
            Some(own) => {
                let members = |view: &View| view.slots.iter().map(|slot| slot.member).collect::<BTreeSet<_>>();
                let changed = members(own).symmetric_difference(&members(value)).count() as u64;
                let is_reachable = changed <= value.number.abs_diff(own.number);
                own.cluster == value.cluster && is_reachable
            }
            None => value.cluster.matches_name(&self.settings.bootstrap.name),
        };
        let was_member = self.view().is_some_and(|own| own.lists(from.member, from.incarnation));
        let is_member = value.lists(from.member, from.incarnation);
        of_this_cluster && (was_member || is_member) && value.is_well_formed()
    }

    /// Persists, sends, then acts on a decision. Even if there is nothing to persist, the messages
    /// wait until this member has durably entered the last view. A leaving member relies on that
    /// when it counts the members that know the view.
    pub(super) fn carry_out(&mut self, now: Micros, effects: paxos::Effects<View>, out: &mut Output) {
        self.debug_assert_may_send_paxos(&effects);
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
        self.adapt_timeouts_to_view_change(now);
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
                (None, _) => self.role = Role::Outsider { asked_at: None, rejection_reason: None },
            };
        }
        self.listed_in = Some(view.number);
        // The control record is the most recently requested record.
        self.records.enter_view(self.records.last());
        self.debug_assert_entered(&view, was_listed_in);
        if view.primary == me {
            self.role = Role::Primary(Box::new(Primary::new(now, me, self.log.last())));
            self.begin_collecting(now, out);
        } else {
            self.role = Role::Backup(Backup::new(now));
            self.report(now, out);
        }
    }

    /// Adapts the timeouts to the outgoing view, and to how long the decision took.
    fn adapt_timeouts_to_view_change(&mut self, now: Micros) {
        let has_failed = match &self.role {
            Role::Primary(primary) => !primary.is_serving,
            Role::Backup(backup) => (backup.silent || backup.stepped_down) && !backup.has_heard_serving(),
            _ => false,
        };
        if has_failed {
            self.pace.fail(FailureCause::ViewNotStarted, self.settings.timing.suspect);
        }
        if let Some(proposed_at) = self.election.proposed_at() {
            // The timeout covers two steps, even if round 0 needed only one.
            let factor = if self.election.is_in_round_zero() { 2 } else { 1 };
            self.pace.raise_timeout_to(factor * now.saturating_sub(proposed_at));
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
        let value = view.successor(primary, promoted, replaced);
        self.propose_view(now, value, out)
    }

    /// Proposes a view if it may follow the last one.
    pub(super) fn propose_view(&mut self, now: Micros, value: View, out: &mut Output) -> bool {
        let Some(node) = &mut self.paxos else { return false };
        let last = node.last().clone();
        let primary = value.primary;
        let Ok(effects) = node.propose(value.clone()) else { return false };
        let is_in_round_zero = node.proposing().is_some_and(|ballot| ballot.round == 0);
        Self::assert_may_propose(&last, &value);
        self.debug_assert_may_change_states(&last, &value);

        let other_primary = if primary == self.identity.member { None } else { Some(primary) };
        self.election.propose(now, other_primary, is_in_round_zero);
        self.carry_out(now, effects, out);
        true
    }

    /// Handles a new store's request to be listed in its member's slot. The primary counts a valid request, and
    /// [`Self::propose_planned_changes`] later proposes the view that lists the store.
    pub(super) fn on_join(&mut self, now: Micros, from: Identity, address: String, kind: Kind, out: &mut Output) {
        let Some(view) = self.view() else { return };
        let member = from.member;
        let Some(slot) = view.slot(member).cloned() else {
            let reason = format!("the cluster has no member {member}; add it first with 'members add'");
            return self.send(member, Message::JoinRefused { reason }, out);
        };
        if address.len() > ADDRESS_MAX_BYTES {
            let reason = format!("an address must be at most {ADDRESS_MAX_BYTES} bytes long");
            return self.send(member, Message::JoinRefused { reason }, out);
        }
        if slot.incarnation == from.incarnation {
            // The sender has not learned yet that it is listed.
            return self.send_last_view(member, out);
        }

        let is_listed_store_alive = self.is_store_alive(now, &slot);
        let Role::Primary(primary) = &mut self.role else {
            // The sender may know only an old view, so send it the latest one to show which members it can ask.
            return self.send_last_view(member, out);
        };
        // S6: only a lost store is replaced.
        if is_listed_store_alive {
            primary.joins.remove(&member);
            let reason = format!(
                "another process with --id {member} and a different data directory was running a moment ago; if \
                 that process has stopped, this one will be accepted within seconds"
            );
            return self.send(member, Message::JoinRefused { reason }, out);
        }
        if kind != slot.kind {
            let reason = format!(
                "member {member} is configured as a different kind (replica or witness) than the cluster expects; \
                 correct its entry in --cluster"
            );
            return self.send(member, Message::JoinRefused { reason }, out);
        }

        match primary.joins.get_mut(&member) {
            Some((waiting, requests)) if waiting.incarnation == from.incarnation => *requests += 1,
            _ => {
                // Only an operator changes an address. The sender's configuration may be older than that change.
                let new = Slot { incarnation: from.incarnation, ..slot };
                primary.joins.insert(member, (new, 1));
            }
        }
    }

    /// Whether the store in this slot is this member's own, or was recently heard from or listed.
    fn is_store_alive(&self, now: Micros, slot: &Slot) -> bool {
        if slot.member == self.identity.member {
            return true;
        }
        if slot.incarnation.is_placeholder() {
            return false; // The slot has no store, and waits for a new one.
        }

        // A store that was just listed may not have been heard from yet, and a late message from its predecessor must
        // not replace it.
        let last_sign = self.contacts.last_sign(slot.member);
        let grace = ALIVE_WITHIN * self.settings.timing.suspect + self.pause_allowance();
        last_sign.is_some_and(|at| now < at + grace)
    }

    /// Lets a serving primary propose the next view, if it has something to change.
    ///
    /// A membership change needs a view of its own (S12), so only the first of these that is ready is proposed. Any
    /// order would be safe, but this one follows their urgency:
    ///
    /// 1. A new store, and syncing members that have caught up. The cluster tolerates fewer failures until a lost store
    ///    is replaced and in sync.
    /// 2. An operator's change. The operator is waiting for the answer, and the request has a timeout.
    /// 3. The promotion of a learner that has caught up. It has no timeout.
    pub(super) fn propose_planned_changes(&mut self, now: Micros, out: &mut Output) {
        // A second proposal would compete with the first. After a fault, the member is about to stop.
        if self.election.is_under_way() || out.fault.is_some() {
            return;
        }
        let me = self.identity.member;
        let Some(view) = self.view().cloned() else { return };
        let promotable = self.promotable(now, SlotState::Syncing);
        let Role::Primary(primary) = &mut self.role else { return };
        // S12: the voters may change only after a view that has started.
        if !primary.is_serving {
            return;
        }

        let new_store = take_new_store(primary, &view, me, &promotable);
        if !promotable.is_empty() || new_store.is_some() {
            self.propose(now, me, &promotable, new_store.as_slice(), out);
            return;
        }

        // If the operator's change removes this primary, the proposal is a handover instead.
        let has_proposed = self.propose_change(now, out);
        if has_proposed {
            return;
        }

        if let Some(next) = self.promoted_learner(now) {
            self.propose_view(now, next, out);
        }
    }

    /// S7: the members in this state that durably hold everything up to this view's barrier and are close behind.
    /// Safety requires only the barrier, but a commit may have to wait for the member, so its lag must be shorter than
    /// the time that a primary waits for a commit.
    pub(super) fn promotable(&self, now: Micros, state: SlotState) -> Vec<MemberId> {
        let (Some(view), Role::Primary(primary)) = (self.view(), &self.role) else { return Vec::new() };
        let Some(barrier) = primary.barrier() else { return Vec::new() };
        let suspect = self.settings.timing.suspect;
        let lag_max = self.stall_timeout();

        let mut promotable = Vec::new();
        for slot in view.slots.iter().filter(|slot| slot.state == state) {
            let Some(progress) = primary.progress.get(&slot.member) else { continue };
            if progress.acked < barrier {
                continue;
            }
            // The member is close if it lags by a short time, or by few ops.
            let is_close_behind =
                progress.lag.is_below(now, lag_max) || progress.acked.op + PROMOTION_LAG_OPS >= self.log.last().op;
            if is_close_behind && progress.was_heard(now, suspect) {
                promotable.push(slot.member);
            }
        }
        promotable
    }

    /// Whether this member has proposed `member` as the primary of the next view. Such a proposal may
    /// be decided even after it was abandoned (S11).
    pub(crate) fn has_proposed_as_primary(&self, member: MemberId) -> bool {
        self.election.has_nominated(member)
    }

    /// Proposes the next view with another primary, if this member is primary and finds a successor.
    pub(super) fn on_hand_over(&mut self, now: Micros, to: Option<MemberId>, out: &mut Output) {
        if self.election.is_handing_over() {
            return; // A second proposal would only compete with the first.
        }
        if let Some(successor) = self.choose_successor(now, to) {
            let promotable = self.promotable(now, SlotState::Syncing);
            self.propose(now, successor, &promotable, &[], out);
        }
    }

    /// Chooses the next primary among the other in-sync replicas that are up: the `wanted` one if given, and otherwise
    /// the one with the most of the log. If several are keeping up with this primary, it picks the first in the order
    /// of succession, to which clients can connect in advance.
    fn choose_successor(&self, now: Micros, wanted: Option<MemberId>) -> Option<MemberId> {
        let (Some(view), Role::Primary(primary)) = (self.view(), &self.role) else { return None };
        let timing = self.settings.timing;

        let mut candidates = Vec::new();
        for slot in view.in_sync() {
            // The primary has no entry for itself.
            let Some(progress) = primary.progress.get(&slot.member) else { continue };
            let is_wanted = wanted.is_none_or(|wanted| wanted == slot.member);
            if slot.kind != Kind::Replica || !is_wanted || !progress.was_heard(now, timing.suspect) {
                continue;
            }

            // A member that is keeping up counts as having the whole log, so that entries in flight do not affect the
            // choice.
            let unacknowledged = self.log.count_after(progress.acked.op);
            let keeps_up = unacknowledged <= HANDOVER_LAG_ENTRIES && progress.was_heard(now, timing.tick);
            let log_end = if keeps_up { self.log.last() } else { progress.acked };
            candidates.push((slot.member, log_end));
        }

        let (best, _) =
            candidates.into_iter().min_by_key(|&(member, log_end)| (Reverse(log_end), view.succession_key(member)))?;
        Some(best)
    }
}
