//! The phases of a run: a few seconds of faults, followed by none, during which everything must return to normal.

use rsm::SlotState;

use super::invariants::{Check, Violation};
use super::member::Member;
use super::plan::Workload;
use super::store_losses;
use super::world::{Event, World};

/// How long after the faults an expected condition may take to become true, in µs. Examples are that a primary is
/// active, or that all members are equal.
const RECOVERY_BOUND_US: u64 = 20_000_000;
/// How long a healthy cluster's primary must stay the same, in µs.
const CALM_US: u64 = 1_500_000;
/// Time in µs after which everything that was in flight when the faults ended has finished.
const SETTLE_US: u64 = 6_000_000;
/// Number of answers to new commands that prove that a cluster is available.
const PROOF_ANSWERS: u64 = 3;
/// Maximum delay after the faults, in µs. The timers are designed for delays of this size.
const CALM_DELAY_US: u64 = 5_000;

impl World {
    /// The whole run.
    pub(crate) fn run(&mut self) -> Check {
        self.trace.note(0, [0; 3], || format!("{:?}", self.plan));
        for index in 0..self.plan.members {
            let wait = self.dice.log_uniform((1, 400_000));
            self.members[index].is_start_scheduled = true;
            self.schedule(wait, Event::Start(index));
        }
        for client in 0..self.clients.clients.len() {
            let wait = self.dice.between(self.plan.think_us);
            self.schedule(wait, Event::Ask(client));
        }
        if self.plan.workload == Workload::Locks {
            self.begin_locks();
        }
        if self.plan.bootstraps_without_faults {
            self.expect("a new cluster serves", |world| world.invariants.has_served())?;
        }
        self.faults_enabled = true;
        self.set_slowness(self.plan.slowness);
        self.begin_short_pauses();
        let wait = self.dice.log_uniform(self.plan.fault_every_us);
        self.schedule(wait, Event::Fault);
        if self.plan.workload == Workload::Locks {
            self.begin_lock_faults();
        }
        if let Some(scenario) = self.scenario {
            self.play(scenario)?;
        }
        self.faults_end_at = self.now + self.plan.fault_phase_us;
        self.run_until(self.faults_end_at, |_| false)?;
        self.end_faults();
        self.serve_while_slow()?;
        let safe_at = self.now;
        if self.plan.majority_first {
            self.recover_with_majority()?;
        }
        self.recover_all_members(safe_at)
    }

    fn expect(&mut self, what: &'static str, done: impl Fn(&World) -> bool) -> Check {
        self.expect_within(RECOVERY_BOUND_US, what, done)
    }

    pub(crate) fn expect_within(&mut self, bound_us: u64, what: &'static str, done: impl Fn(&World) -> bool) -> Check {
        if self.run_until(self.now + bound_us, done)? {
            return Ok(());
        }
        Err(Violation::new(what, self.describe()))
    }

    /// Ends all faults.
    fn end_faults(&mut self) {
        self.faults_enabled = false;
        self.network.end_all_faults();
        self.plan.network.delay_us.1 = self.plan.network.delay_us.1.min(CALM_DELAY_US);
        self.plan.store.flush_us.0 = self.plan.store.flush_us.0.min(CALM_DELAY_US);
        self.plan.store.flush_us.1 = self.plan.store.flush_us.1.min(CALM_DELAY_US);
        for member in &mut self.members {
            member.flush_is_slow = false;
            member.store.disk().clear_failures();
            member.store.disk().set_full(false);
            if let Some(process) = &mut member.process {
                process.paused_until = 0;
            }
        }
        self.end_client_faults();
        self.trace.note(self.now, [8, 0, 0], || "the faults are over".to_owned());
    }

    /// Keeps some members down, up to as many as the view tolerates. The others must serve clients.
    fn recover_with_majority(&mut self) -> Check {
        let Some(away) = self.draw_down_members() else { return Ok(()) };
        self.invariants.counters.hit("recoveries of a bare majority");
        for (index, away) in away.iter().enumerate() {
            if *away {
                self.crash(index)?;
                self.members[index].is_start_scheduled = true;
            }
        }
        self.start_all(&away);
        let answers = self.answers_ok;
        self.expect("a majority of the in-sync stores serves", |world| {
            world.active_primary().is_some() && world.answers_ok >= answers + PROOF_ANSWERS
        })
    }

    /// Chooses the members that stay down. A majority of in-sync stores stays up, and one of them knows the last view.
    fn draw_down_members(&mut self) -> Option<Vec<bool>> {
        let last = self.invariants.last_view()?.clone();
        let count = self.members.len();
        let mut away = vec![false; count];
        let listed = |index: usize| last.voters().any(|slot| slot.member.0 == index as u64 + 1);
        for _ in 0..last.tolerated_failures() {
            away[self.dice.index(count)] = true;
        }
        let up = || self.members.iter().zip(&away).filter(|(_, away)| !**away).map(|(member, _)| member);
        let in_sync = up().filter(|member| store_losses::has_intact_store(member, Some(&last))).count();
        let known = up().any(|member| member.store.durable.view() == last.number);
        let voters_away = (0..count).filter(|index| away[*index] && listed(*index)).count();
        let bearable = voters_away > 0 && voters_away <= last.tolerated_failures() && !self.is_changing();
        (bearable && in_sync >= last.majority() && known).then_some(away)
    }

    /// Stops members whose empty store knows no view, because they might only be asking former members. They restart
    /// with the current member list. A store that the last view lists as in sync is kept, even if it does not know that
    /// view.
    fn renew_configurations(&mut self) {
        if self.plan.spares == 0 || self.invariants.last_view().is_none() {
            return;
        }
        for index in 0..self.members.len() {
            let member = &self.members[index];
            let is_counted = store_losses::has_intact_store(member, self.invariants.last_view());
            if member.store.durable.view() == 0 && member.process.is_some() && !is_counted {
                self.kill_empty_member(index);
            }
        }
    }

    fn start_all(&mut self, away: &[bool]) {
        for (index, away) in away.iter().enumerate() {
            let member = rsm::MemberId(index as u64 + 1);
            let listed = match self.invariants.last_view() {
                None => index < self.plan.members,
                Some(view) => view.slot(member).is_some(),
            };
            if !away && listed && self.members[index].process.is_none() {
                self.members[index].is_start_scheduled = true;
                let wait = self.dice.log_uniform((1, 300_000));
                self.schedule(wait, Event::Start(index));
            }
        }
    }

    /// Starts all members that the last view lists.
    pub(crate) fn start_all_listed(&mut self) {
        self.renew_configurations();
        self.start_all(&vec![false; self.members.len()]);
    }

    /// Brings all members back. A primary must become active, all members must be in sync and equal, and it must stay
    /// that way.
    fn recover_all_members(&mut self, safe_at: u64) -> Check {
        self.start_all_listed();
        let answers = self.answers_ok;
        self.expect("after the faults all members serve and are in sync", |world| {
            world.answers_ok >= answers + PROOF_ANSWERS && world.is_healthy()
        })?;
        if self.plan.workload == Workload::Locks {
            self.settle_locks()?;
        }
        self.clients_are_stopped = true;
        self.expect("all members reach the same state", |world| world.is_healthy() && world.all_caught_up())?;
        self.run_until((safe_at + SETTLE_US).max(self.now), |_| false)?;
        self.expect("all members stay in the same state", |world| world.is_healthy() && world.all_caught_up())?;
        let view = self.invariants.last_view().map(|view| view.number);
        self.run_until(self.now + CALM_US, |_| false)?;
        if self.invariants.last_view().map(|view| view.number) != view {
            return Err(Violation::new("a healthy cluster keeps its primary", self.describe()));
        }
        // A very late command may have arrived just before.
        self.expect("all members end in the same state", World::all_caught_up)?;
        if !self.clients.recorder.check_history()? {
            self.invariants.counters.hit("histories too long to judge");
        }
        self.judge_lock_history()?;
        self.invariants.counters.hit("healed runs");
        Ok(())
    }

    /// Whether one member is the active primary, and all members are running, know the same view and are in sync in it.
    pub(crate) fn is_healthy(&self) -> bool {
        let Some(last) = self.invariants.last_view() else { return false };
        // A learner that may not be promoted, such as a witness alongside a single replica, stays a learner.
        let stays = |slot: &rsm::Slot| {
            slot.state == SlotState::Learner && !last.with_learner_promoted(slot.member).is_well_formed()
        };
        let all_in_sync = last.slots.iter().all(|slot| slot.state == SlotState::InSync || stays(slot));
        let serving =
            self.members.iter().filter(|member| member.process.as_ref().is_some_and(|process| process.serving));
        all_in_sync
            && serving.count() == 1
            && self.listed().all(|(_, member)| {
                let learns = last.slot(member.store.identity.member).is_some_and(stays);
                member.process.is_some()
                    && member.entered_view() == Some(last)
                    && (learns || store_losses::has_intact_store(member, Some(last)))
            })
    }

    /// Members that the last view lists.
    fn listed(&self) -> impl Iterator<Item = (usize, &Member)> {
        let last = self.invariants.last_view();
        self.members
            .iter()
            .enumerate()
            .filter(move |(_, member)| last.is_some_and(|view| view.slot(member.store.identity.member).is_some()))
    }

    /// Whether all replicas have executed everything that is committed. A witness executes nothing.
    fn all_caught_up(&self) -> bool {
        let top = self.invariants.ledger.last_committed().op;
        let hash = self.invariants.ledger.op(top).map(|op| op.hash);
        self.listed().all(|(index, member)| {
            member.process.as_ref().is_some_and(|process| {
                let status = process.replica.status();
                let is_witness = self.plan.kind_of(index) == rsm::Kind::Witness;
                is_witness || (status.executed_op == top && Some(status.state_hash) == hash)
            })
        })
    }

    /// The state of all members, for a report.
    pub(crate) fn describe(&self) -> String {
        let committed = self.invariants.ledger.last_committed();
        let lines = self.members.iter().map(|member| {
            let name = member.store.identity.member;
            match (&member.process, &member.repairing) {
                (None, Some(repairing)) => format!("\n  member {name}: {}", repairing.waits_for()),
                (None, None) => format!("\n  member {name}: down"),
                (Some(process), _) => {
                    let status = process.replica.status();
                    let view = status.view.as_ref().map_or("no view".to_owned(), super::trace::brief_view);
                    format!(
                        "\n  member {name} ({}): {view}, log to {}, committed {}, executed {}, serving {}, waits for {:?}",
                        member.store.identity.incarnation,
                        status.last,
                        status.commit_op,
                        status.executed_op,
                        process.serving,
                        status.waits_for
                    )
                }
            }
        });
        format!("committed to {committed}{}", lines.collect::<String>())
    }
}
