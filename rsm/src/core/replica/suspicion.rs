//! When a primary is replaced, and who proposes the next view.
//!
//! A *candidacy* is a member's attempt to replace the primary. Candidates take turns in the order of succession, one
//! *rank delay* apart. A primary that has restarted or stepped down is *retired*. A *syncing* member, or *newcomer*,
//! has a new store that does not count for commits yet.
//!
//! # Why a working primary is not replaced (S15)
//!
//! Safety does not depend on this file: an unnecessary view change only costs time. A backup that suspects the primary
//! first asks the others for **prevotes**, and a member grants one only if it has itself listened for long enough
//! without hearing from a healthy primary. The backup proposes a view once a majority of the voters agree, so a member
//! with a broken connection cannot replace a working primary. Raft has the same rule (Ongaro, 2014, section 9.6). On
//! busy hosts, the members listen for longer; see `election_timeout.rs`.
//!
//! # Why a failed primary is replaced
//!
//! - A primary reports its health in each heartbeat. If it has lost contact with a majority or is making no progress,
//!   it counts as failed even though the others can hear it. It also steps down by itself.
//! - A primary that has restarted or stepped down proposes the next view without prevotes.
//! - A proposer first asks the syncing members whether they have caught up. If they have, the
//!   proposed view lists them as in sync. Otherwise one more lost store could stop the service
//!   forever, because a view starts only with a majority in sync.
//! - Each candidate waits for its rank's delay plus a random time, so usually only one proposes, and it waits longer
//!   after a failure. The first candidate owns round 0 of Paxos, so its first proposal takes one round trip.
//! - Between distant members, a prevote takes longer than a rank delay, so a candidate's first attempt also waits while
//!   an earlier candidate is asking for prevotes. That wait is limited, because the earlier one may never get an
//!   answer.
//! - A member that has promised or voted for another proposer gives it time for its next step, so that proposers do not
//!   interrupt each other forever. `pace.rs` chooses that time.

use std::collections::BTreeMap;

use super::Replica;
use super::election::{Candidacy, PreVote};
use super::pace::FailureCause;
use super::roles::Role;
use crate::core::message::Health;
use crate::{
    Incarnation, Kind, MemberId, Message, Micros, Output, Rejection, Slot, SlotState, StateMachine, View, Viewstamp,
};

/// Minimum timeout for a proposal, in retransmit intervals. An abandoned proposal may still be decided.
const PROPOSAL_TIMEOUT: u64 = 15;
/// Number of steps in a proposal: promises and votes.
const PROPOSAL_STEPS: u64 = 2;
/// How many rank delays a primary that stepped down waits for syncing members, if a majority of in-sync members has
/// answered.
const NEWCOMER_TIMEOUT: u64 = 3;
/// Number of rank delays without a prevote request after which an earlier candidate counts as gone.
const EARLIER_CANDIDATE_TIMEOUT: u64 = 2;
/// After n failed attempts a candidate waits up to 2^n rank delays longer, with n up to this limit.
const BACKOFF_MAX_DOUBLINGS: u32 = 5;

/// Whether a retired primary that is still waiting for answers resends its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resend {
    Again,
    NotYet,
}

impl<M: StateMachine> Replica<M> {
    /// A backup's periodic work: it checks the primary's health, and resends its report until the view has started.
    pub(super) fn tick_backup(&mut self, now: Micros, out: &mut Output) {
        let timing = self.settings.timing;
        let election_timeout = self.election_timeout();
        let Role::Backup(backup) = &mut self.role else { return };
        // The primary has already subtracted the allowance for pauses.
        let unhealthy = backup.health.is_some_and(|health| {
            health.quorum_contact_ms > timing.suspect / 1000 || health.stalled_ms > timing.stall / 1000
        });
        // The first heartbeat waits until the primary has learned the view and durably entered it.
        let timeout = if backup.health.is_some() { election_timeout } else { self.pace.timeout(election_timeout) };
        backup.silent = unhealthy || now > backup.heard_at + timeout;
        if !backup.has_heard_serving() && now >= backup.reported_at + timing.retransmit {
            self.report(now, out);
        }
        self.ask_for_last_view(now, out);
    }

    /// Asks the others for the last view, if this member suspects the primary but may not propose a
    /// view. This applies to learners, witnesses, and syncing members that have not caught up.
    /// Without this request, they would not learn that they missed a view or were removed.
    fn ask_for_last_view(&mut self, now: Micros, out: &mut Output) {
        let timing = self.settings.timing;
        if self.suspects(now) && !self.may_propose() && now >= self.election.asked_at + 2 * timing.suspect {
            self.election.asked_at = now;
            let above = self.view_number();
            for member in self.others() {
                self.send(member, Message::Paxos(paxos::Message::Fetch { above }), out);
            }
        }
    }

    pub(super) fn on_heartbeat(
        &mut self,
        now: Micros,
        from: MemberId,
        commit: Viewstamp,
        health: Health,
        out: &mut Output,
    ) {
        if !self.is_primary_of_view(from) {
            return;
        }
        let Role::Backup(backup) = &mut self.role else { return };
        if health.serving && !backup.has_heard_serving() {
            self.pace.note_success();
        }
        backup.health = Some(health);
        self.hear_primary(now);
        self.learn_commit(commit, out);
        self.send_ack(from, out);
    }

    /// Records that the primary was heard from in this view.
    pub(super) fn hear_primary(&mut self, now: Micros) {
        if let Role::Backup(backup) = &mut self.role {
            backup.heard_at = now;
            backup.unreachable = false;
        }
    }

    /// Handles a report that a member's process is gone. The report is ignored if that process had a different store
    /// from the one in the view.
    pub(super) fn on_unreachable(
        &mut self,
        now: Micros,
        member: MemberId,
        incarnation: Option<Incarnation>,
        out: &mut Output,
    ) {
        self.pauses.on_unreachable(member);
        let is_primary = self.view().is_some_and(|view| {
            view.primary == member && incarnation.is_none_or(|incarnation| view.lists(member, incarnation))
        });
        if let Role::Backup(backup) = &mut self.role
            && is_primary
        {
            backup.unreachable = true;
            self.tick_candidacy(now, out);
        }
    }

    pub(super) fn on_step_down(&mut self, now: Micros, from: MemberId) {
        let is_primary = self.is_primary_of_view(from);
        if let Role::Backup(backup) = &mut self.role
            && is_primary
        {
            backup.stepped_down = true;
            backup.heard_at = backup.heard_at.min(now);
        }
    }

    /// Whether this member wants a new primary, based only on what it has observed itself.
    fn suspects(&self, now: Micros) -> bool {
        match &self.role {
            Role::Backup(backup) => {
                let listened = now >= self.election.started_at + self.settings.timing.suspect;
                backup.stepped_down || backup.unreachable || (backup.silent && listened)
            }
            Role::Retired { .. } => true,
            Role::Bootstrapping(_) | Role::Outsider { .. } | Role::Primary(_) | Role::Leaving(_) => false,
        }
    }

    /// Whether this member may propose a view. It must be a replica that is in sync, or that can
    /// become so in the next view.
    fn may_propose(&self) -> bool {
        self.own_slot().is_some_and(|slot| slot.kind == Kind::Replica) && (self.is_in_sync() || self.is_ready())
    }

    pub(super) fn own_slot(&self) -> Option<&Slot> {
        self.view().and_then(|view| view.slot(self.identity.member))
    }

    /// S7: whether this syncing member durably holds everything up to its view's barrier. The barrier is the view's
    /// first entry and a log has no gaps, so holding any entry from the view is enough.
    fn is_ready(&self) -> bool {
        let syncing = self.own_slot().is_some_and(|slot| slot.state == SlotState::Syncing);
        let holds_barrier = self.log.held().view == self.view_number();
        matches!(self.role, Role::Backup(_)) && syncing && holds_barrier
    }

    /// Starts, continues or stops this member's attempt to replace the primary. A candidate waits for its turn, and
    /// then asks for prevotes once per rank delay. [`Self::on_pre_vote_answer`] makes the proposal.
    pub(super) fn tick_candidacy(&mut self, now: Micros, out: &mut Output) {
        let timing = self.settings.timing;
        if let Some(proposed_at) = self.election.proposed_at() {
            return self.tick_proposal(now, proposed_at, out);
        }
        if !self.suspects(now) || !self.may_propose() {
            self.election.candidacy = None;
            return;
        }

        if self.election.candidacy.is_none() {
            // A member whose own views failed to start waits longer, so that another member can go first.
            self.election.candidacy = Some(self.new_candidacy(now, self.election.failed_starts));
        }
        let yields_to_rival = self.yields_to_rival(now);
        let Some(candidacy) = &mut self.election.candidacy else { return };
        if now < candidacy.not_before || yields_to_rival {
            return;
        }

        let is_time_to_ask = candidacy.asked_at.is_none_or(|at| now >= at + timing.rank_delay);
        if let Role::Retired { successor } = self.role {
            // This member is the primary being replaced, so it needs no prevotes (S15).
            let ask = if is_time_to_ask { Resend::Again } else { Resend::NotYet };
            return self.propose_successor(now, successor, ask, out);
        }
        if is_time_to_ask {
            candidacy.asked_at = Some(now);
            // A member that agreed earlier may have heard from the primary since.
            candidacy.answers.clear();
            self.ask_for_pre_votes(now, out);
        }
    }

    /// Whether another member's proposal still has time for its next step.
    fn yields_to_rival(&self, now: Micros) -> bool {
        self.election.rival_at.is_some_and(|at| now < at + self.pace.timeout(0))
    }

    /// Whether an earlier candidate is about to propose, in which case a ballot from this member would interrupt it.
    fn waits_for_earlier_candidate(&self, now: Micros) -> bool {
        let timing = self.settings.timing;
        let election = &self.election;
        // The earlier one flushes its vote between its last request and its proposal.
        election
            .earlier_asked_at
            .is_some_and(|at| now < at + self.pace.timeout(EARLIER_CANDIDATE_TIMEOUT * timing.rank_delay))
            && election.candidacy.as_ref().is_some_and(|own| own.failures == 0 && now < own.not_before + timing.suspect)
    }

    /// Proposes the next view for a primary that has restarted or stepped down. This needs no prevotes, but waits for
    /// the syncing members to answer. The wait is limited if in-sync members that form a majority have answered.
    /// Otherwise it is not, because the next view could not start without the syncing members.
    ///
    /// The next primary is `successor`, or else this member.
    fn propose_successor(&mut self, now: Micros, successor: Option<MemberId>, ask: Resend, out: &mut Output) {
        let newcomer_timeout = NEWCOMER_TIMEOUT * self.settings.timing.rank_delay;
        let (Some(view), Some(candidacy)) = (self.view().cloned(), &mut self.election.candidacy) else { return };
        let me = self.identity.member;

        let mut awaits_syncing_member = false;
        let mut in_sync_answers = 0;
        for slot in &view.slots {
            let has_answered = slot.member == me || candidacy.answers.contains_key(&slot.member);
            // After an operator has replaced a member, its slot has no store that could answer until the new one joins.
            let has_store = slot.incarnation != Incarnation::NONE;
            match slot.state {
                SlotState::InSync if has_answered => in_sync_answers += 1,
                SlotState::Syncing if has_store && !has_answered => awaits_syncing_member = true,
                _ => {}
            }
        }
        let may_stop_waiting = in_sync_answers >= view.majority() && now >= candidacy.not_before + newcomer_timeout;

        if !awaits_syncing_member || may_stop_waiting {
            let promoted = ready_newcomers(&view, &candidacy.answers);
            // The `promoted` members become in sync. The empty list means that no member gets a new store.
            self.propose(now, successor.unwrap_or(me), &promoted, &[], out);
        } else if ask == Resend::Again {
            // The answer to a prevote request also says whether a syncing member has caught up.
            candidacy.asked_at = Some(now);
            for member in self.others() {
                self.send(member, Message::PreVote { view: view.number }, out);
            }
        }
    }

    /// Creates a candidacy that waits for its turn. A member's *rank* is the number of candidates before it in the
    /// order of succession. It waits one rank delay for each of them, plus a random time that grows with its
    /// `failures`.
    fn new_candidacy(&mut self, now: Micros, failures: u32) -> Candidacy {
        let timing = self.settings.timing;
        let me = self.identity.member;
        let rank = self.view().map_or(0, |view| {
            view.candidates().filter(|member| view.succession_key(*member) < view.succession_key(me)).count() as u64
        });
        let rank = if matches!(self.role, Role::Retired { .. }) { 0 } else { rank };
        let backoff = if failures == 0 { 0 } else { timing.rank_delay << failures.min(BACKOFF_MAX_DOUBLINGS) };
        let random = self.random.below(timing.rank_delay / 2 + backoff);
        let not_before = now + rank * timing.rank_delay + random;
        Candidacy { not_before, ..Candidacy::new(now, failures) }
    }

    fn ask_for_pre_votes(&mut self, now: Micros, out: &mut Output) {
        let view = self.view_number();
        for member in self.others() {
            self.send(member, Message::PreVote { view }, out);
        }
        let own = self.own_answer(now);
        self.on_pre_vote_answer(now, self.identity.member, own, out);
    }

    fn own_answer(&self, now: Micros) -> PreVote {
        PreVote { yes: self.suspects(now), last: self.log.last(), log_start: self.log.start(), ready: self.is_ready() }
    }

    pub(super) fn on_pre_vote(&mut self, now: Micros, from: MemberId, out: &mut Output) {
        if self.view().is_some_and(|view| view.succession_key(from) < view.succession_key(self.identity.member)) {
            self.election.earlier_asked_at = Some(now);
        }
        let PreVote { yes, last, log_start, ready } = self.own_answer(now);
        let view = self.view_number();
        self.send(from, Message::PreVoteAnswer { view, yes, last, log_start, ready }, out);
    }

    /// Counts an answer to this member's prevote request, and proposes the next view once a majority of the voters
    /// agree that the primary has failed (S15).
    pub(super) fn on_pre_vote_answer(&mut self, now: Micros, from: MemberId, answer: PreVote, out: &mut Output) {
        let Some(view) = self.view().cloned() else { return };
        let yields_to_rival = self.yields_to_rival(now);
        let Some(candidacy) = &mut self.election.candidacy else { return };
        let collects_answers = candidacy.asked_at.is_some() && candidacy.proposed_at.is_none();
        // A proposal would interrupt the rival. `tick_candidacy` asks again later, so the answer can be dropped.
        if !collects_answers || yields_to_rival {
            return;
        }

        candidacy.answers.insert(from, answer);
        if let Role::Retired { successor } = self.role {
            // A retired primary needs no agreement, but may have been waiting for this answer. Only `tick_candidacy`
            // resends the request.
            return self.propose_successor(now, successor, Resend::NotYet, out);
        }

        let answers = candidacy.answers.clone();
        let agreeing = view.voters().filter(|slot| answers.get(&slot.member).is_some_and(|answer| answer.yes));
        if agreeing.count() < view.majority() || self.waits_for_earlier_candidate(now) {
            return;
        }
        let promoted = ready_newcomers(&view, &answers);
        let primary = self.best_primary(&view, &answers, &promoted);
        // The `promoted` members become in sync. The empty list means that no member gets a new store.
        self.propose(now, primary, &promoted, &[], out);
    }

    /// Chooses the next primary: normally this member. If this member cannot be primary, or would
    /// first need a snapshot, it is the member with the best log.
    fn best_primary(&self, view: &View, answers: &BTreeMap<MemberId, PreVote>, promoted: &[MemberId]) -> MemberId {
        let me = self.identity.member;
        let eligible = answers.iter().filter(|(member, _)| can_be_next_primary(view, **member, promoted));
        let Some((best_member, best_answer)) = eligible.max_by_key(|(_, answer)| answer.last) else { return me };

        let needs_snapshot = best_answer.log_start > self.log.last();
        if needs_snapshot || !can_be_next_primary(view, me, promoted) { *best_member } else { me }
    }

    /// Resends a proposal, or abandons it if it was rejected or is overdue.
    fn tick_proposal(&mut self, now: Micros, proposed_at: Micros, out: &mut Output) {
        let timing = self.settings.timing;
        let backoff = self.pace.timeout(timing.rank_delay) + self.random.below(timing.rank_delay * 3);
        // `pace` has timeouts for a single step, so both times are divided by the number of steps.
        let elapsed_per_step = now.saturating_sub(proposed_at) / PROPOSAL_STEPS;
        let step_timeout = PROPOSAL_TIMEOUT * timing.retransmit / PROPOSAL_STEPS + self.pause_allowance();
        let is_overdue = elapsed_per_step >= self.pace.timeout(step_timeout);
        let yields_to_rival = self.yields_to_rival(now);
        let (Some(node), Some(candidacy)) = (&mut self.paxos, &mut self.election.candidacy) else { return };

        if node.refused_by().is_some() {
            // Another member has proposed a view. Check later whether a new proposal is still
            // needed.
            let retry_at = *candidacy.retry_at.get_or_insert(now + backoff);
            if now >= retry_at && !yields_to_rival {
                self.pace.fail(FailureCause::ProposalRefused, elapsed_per_step);
                self.abandon_proposal(now);
            }
        } else if is_overdue {
            self.on_proposal_overdue(now, proposed_at, elapsed_per_step);
        } else if now >= candidacy.sent_at + timing.retransmit / 2 {
            candidacy.sent_at = now;
            let effects = node.retransmit();
            self.carry_out(now, effects, out);
        }
    }

    /// Abandons a proposal that was not decided in time, unless this is a former primary that cannot hear a majority.
    fn on_proposal_overdue(&mut self, now: Micros, proposed_at: Micros, elapsed_per_step: Micros) {
        if self.has_heard_majority(proposed_at) {
            // The voters are up but slow, so the next attempt gets twice the time.
            self.pace.fail(FailureCause::ProposalOverdue, elapsed_per_step);
            return self.abandon_proposal(now);
        }

        // A longer timeout does not help while the majority is silent.
        self.pace.note_failure(FailureCause::ProposalUnanswered);
        if !matches!(self.role, Role::Retired { .. }) {
            return self.abandon_proposal(now);
        }

        // The others may be able to hear this member. Each new ballot would interrupt their proposals, and a former
        // primary needs no prevotes to start one, so it keeps its ballot and restarts the timeout.
        if let Some(candidacy) = &mut self.election.candidacy {
            candidacy.proposed_at = Some(now);
        }
    }

    /// Whether enough voters to form a majority with this member have been heard from at `since` or later.
    fn has_heard_majority(&self, since: Micros) -> bool {
        let is_heard =
            |slot: &&Slot| slot.member == self.identity.member || self.contacts.heard_at(slot.member) >= Some(since);
        self.view().is_some_and(|view| view.voters().filter(is_heard).count() >= view.majority())
    }

    /// Abandons the proposal, which may still be decided (S11). Starts again if the primary is
    /// still suspected.
    fn abandon_proposal(&mut self, now: Micros) {
        if let Some(node) = &mut self.paxos {
            node.abandon();
        }
        let failures = self.election.candidacy.take().map_or(0, |candidacy| candidacy.failures) + 1;
        if self.suspects(now) {
            self.election.candidacy = Some(self.new_candidacy(now, failures));
        }
    }

    /// Why this member cannot accept a command.
    pub(super) fn refusal(&self) -> Rejection {
        let me = self.identity.member;
        match self.view() {
            Some(view) if view.primary != me => {
                Rejection::NotPrimary { hint: view.slot(view.primary).map(|slot| slot.address.clone()) }
            }
            _ => Rejection::ViewChanging,
        }
    }
}

/// S5: whether the member is a replica that is in sync in the next view, which promotes these members.
fn can_be_next_primary(view: &View, member: MemberId, promoted: &[MemberId]) -> bool {
    let Some(slot) = view.slot(member) else { return false };
    slot.kind == Kind::Replica && (slot.state == SlotState::InSync || promoted.contains(&member))
}

/// S7: the syncing members that have caught up.
fn ready_newcomers(view: &View, answers: &BTreeMap<MemberId, PreVote>) -> Vec<MemberId> {
    let catches_up = |member: &MemberId| view.slot(*member).is_some_and(|slot| slot.state == SlotState::Syncing);
    answers.iter().filter(|(member, answer)| answer.ready && catches_up(member)).map(|(member, _)| *member).collect()
}
