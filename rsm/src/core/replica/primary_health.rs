//! What a primary does on each tick, how it judges its own health, and how it steps down.

use super::pace::FailureCause;
use super::roles::{Primary, Role};
use super::{Replica, rule};
use crate::core::message::Health;
use crate::{MemberId, Message, Micros, Output, SlotState, StateMachine};

impl<M: StateMachine> Replica<M> {
    /// A primary's periodic work: heartbeats, retransmissions, its own health, and planned changes.
    pub(super) fn tick_primary(&mut self, now: Micros, out: &mut Output) {
        let timing = self.settings.timing;
        let health = self.health(now);
        if !matches!(self.role, Role::Primary(_)) {
            return;
        }
        if self.log.is_flushed() {
            self.records.note_idle(now);
        }

        // S15: a primary that cannot commit steps down, so that another member can try. `pace.fail` doubles the
        // timeouts for the next attempt, because the cluster may just be slow.
        if health.quorum_contact_ms * 1000 > timing.step_down {
            self.pace.fail(FailureCause::MajoritySilent, timing.suspect);
            return self.step_down(now, out);
        }
        let is_disk_stalled = self.records.is_stalled(now, self.stall_timeout());
        if is_disk_stalled || health.stalled_ms * 1000 > timing.stall {
            self.pace.fail(FailureCause::Stalled, timing.stall);
            return self.step_down(now, out);
        }
        let Role::Primary(primary) = &mut self.role else { return };
        if now >= primary.heartbeat_at + timing.heartbeat {
            primary.heartbeat_at = now;
            let message = Message::Heartbeat { view: self.view_number(), commit: self.log.commit(), health };
            for member in self.others() {
                self.send(member, message.clone(), out);
            }
            self.send_releases(out);
        }

        self.tick_start_of_view(now, out);
        self.retransmit_appends(now, out);
        self.propose_planned_changes(now, out);
        self.resolve_divergence(now, out);
    }

    /// Counts a syncing member's progress as progress for the view, if too few in-sync members are up to commit
    /// anything. The syncing member can catch up only in this view, so the primary must not step down.
    pub(super) fn note_syncing_progress(&mut self, now: Micros, from: MemberId) {
        let (Some(view), Role::Primary(primary)) = (self.view(), &self.role) else { return };
        let is_syncing = view.slot(from).is_some_and(|slot| slot.state == SlotState::Syncing);
        if !is_syncing {
            return;
        }

        let election_timeout = self.election_timeout();
        let up = view.in_sync().filter(|slot| {
            slot.member == self.identity.member || primary.has_heard(slot.member, now, election_timeout)
        });
        let can_commit = up.count() >= view.majority();
        if !can_commit && let Role::Primary(primary) = &mut self.role {
            primary.last_progress_at = now;
        }
    }

    /// How long a primary with work may go without progress before it steps down, in µs.
    pub(super) fn stall_timeout(&self) -> Micros {
        self.pace.timeout(self.settings.timing.stall + self.pause_allowance())
    }

    /// The primary's own health, for its heartbeats and for the decision to step down. The times exclude the allowance
    /// for slow disks, slow links and pauses, so all members compare them with the minimum timeouts.
    fn health(&self, now: Micros) -> Health {
        let Role::Primary(primary) = &self.role else { return Health::default() };
        let waits = !primary.is_serving || self.log.last().op > self.log.commit().op;
        let explained = self.stall_timeout() - self.settings.timing.stall;
        let stalled = if waits { now.saturating_sub(primary.last_progress_at + explained) } else { 0 };
        Health {
            quorum_contact_ms: self.time_since_majority_contact(now, primary).saturating_sub(self.pause_allowance())
                / 1000,
            stalled_ms: stalled / 1000,
            serving: primary.is_serving,
        }
    }

    /// Time since this primary last heard from a majority, in µs.
    pub(super) fn time_since_majority_contact(&self, now: Micros, primary: &Primary) -> Micros {
        let Some(view) = self.view() else { return 0 };
        let me = self.identity.member;
        let timing = self.settings.timing;
        // The first answer in a view waits until both members have durably entered it.
        let answer_due = primary.entered_at + if primary.is_serving { 0 } else { self.pace.extension(timing.suspect) };
        let contacts = view.voters().map(|slot| match primary.progress.get(&slot.member) {
            _ if slot.member == me => now,
            Some(progress) => progress.heard_at.max(answer_due),
            None => self.contacts.heard_at(slot.member).unwrap_or(0).max(answer_due),
        });
        now.saturating_sub(rule::reached_by(view.majority(), contacts).unwrap_or(0))
    }

    /// Steps down from the view for good and tells the others. If the view had not started, the primary proposes the
    /// member with the best report as its successor.
    fn step_down(&mut self, now: Micros, out: &mut Output) {
        let view = self.view_number();
        let mut successor = None;
        if let Role::Primary(primary) = &self.role
            && !primary.is_serving
        {
            successor = self.replica_with_best_report(primary);
            self.election.note_failed_start();
        }

        self.abandon_change(out);
        self.stop_being_primary(out);
        self.role = Role::Retired { successor };
        for member in self.others() {
            self.send(member, Message::StepDown { view }, out);
        }
        self.tick_candidacy(now, out);
    }

    /// The in-sync replica that has reported the highest viewstamp. It has the least to fetch as the next primary.
    fn replica_with_best_report(&self, primary: &Primary) -> Option<MemberId> {
        let view = self.view()?;
        let reports = primary.reports.iter().filter(|(member, _)| view.is_in_sync_replica(**member));
        rule::highest_report(reports).map(|(member, _)| member)
    }
}
