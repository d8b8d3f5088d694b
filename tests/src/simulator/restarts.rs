//! How processes exit, and what happens to their stores. A store is either reopened, or lost and replaced by a new
//! incarnation.
//!
//! A store is opened and checked as soon as its process has exited, even though the next process starts later. The
//! result is the same, because nothing else changes the medium in between.

use rsm::{Identity, Input, MemberId};

use super::damage;
use super::invariants::{Check, Violation};
use super::medium_plan::Durability;
use super::mutation::Bug;
use super::plan::Workload;
use super::ring::RingState;
use super::store::{End, Reading, Reopened, Store, Unusable};
use super::store_losses;
use super::world::{Event, World, draw_incarnation};

/// Interval in µs between checks of whether the next member in a rolling restart may stop.
const ROLL_EVERY_US: u64 = 50_000;

impl World {
    /// Crashes the process, and possibly its machine.
    pub(crate) fn crash(&mut self, index: usize) -> Check {
        let machine = self.media_dice.chance(self.plan.medium.machine_dies);
        self.end(index, if machine { End::Machine } else { End::Process })
    }

    /// Terminates the process, without causing losses that the cluster cannot tolerate.
    pub(crate) fn end(&mut self, index: usize, end: End) -> Check {
        if self.members[index].repairing.is_some() {
            return self.die_during_repair(index, end);
        }
        let waiting = match &self.members[index].process {
            Some(_) => self.members[index].store.pending_count(),
            None => return Ok(()),
        };
        let end = match self.plan.medium.durability {
            Durability::Durable => end,
            Durability::Memory if end == End::Machine && self.may_lose(index) => {
                return self.kill_and_lose_memory(index);
            }
            Durability::Memory if end == End::Machine => End::Process,
            Durability::Memory => end,
            Durability::Ring if end == End::Machine && self.may_lose_memory(index) => {
                return self.crash_host(index);
            }
            Durability::Ring if end == End::Machine => End::Process,
            Durability::Ring => end,
            Durability::Process if self.may_lose(index) => return self.kill_and_lose_memory(index),
            Durability::Process => return Ok(()),
        };
        // Drawn from the usual source, so that old seeds keep their meaning.
        let begun = self.dice.index(waiting + 1);
        let is_in_snapshot =
            self.members[index].process.as_ref().is_some_and(|process| process.replica.machine().is_in_snapshot());
        self.members[index].process = None;
        let member = &mut self.members[index];
        let before = member.store.expected.control.clone();
        let in_part = member.store.end(end, begun, &mut self.media_dice);
        let counters = &mut self.invariants.counters;
        counters.hit("crashes");
        counters.add("crashes between parts of a snapshot", u64::from(is_in_snapshot));
        counters.add("crash images in part", u64::from(in_part));
        counters.add("stops in good order", u64::from(end == End::Clean));
        self.recover(index)?;
        if self.members[index].store.durable.control != before {
            self.invariants.counters.hit("control records lost in a crash");
        }
        self.count_and_notify_death(index);
        Ok(())
    }

    /// Terminates the process, which loses its memory.
    fn kill_and_lose_memory(&mut self, index: usize) -> Check {
        self.members[index].process = None;
        self.invariants.counters.hit("crashes");
        self.invariants.counters.hit("volatile restarts");
        if self.plan.medium.durability == Durability::Process {
            let config = self.members[index].store.durable.control.config.clone();
            self.start_new_incarnation(index, config.map(|config| config.last))?;
        } else {
            self.replace_with_empty_store(index);
        }
        self.count_and_notify_death(index);
        Ok(())
    }

    pub(crate) fn count_and_notify_death(&mut self, index: usize) {
        if self.invariants.last_view().is_none() {
            self.invariants.counters.hit("crashes before founding ended");
        }
        if self.plan.workload == Workload::Locks && self.dice.chance(500_000) {
            self.close_dead_member_lines(index);
        }
        for other in 0..self.members.len() {
            if other != index && self.network.notices_death(&mut self.dice, index, other) {
                self.deliver(other, Input::Unreachable { member: MemberId(index as u64 + 1), incarnation: None });
            }
        }
    }

    /// Opens the store for the next process.
    pub(crate) fn recover(&mut self, index: usize) -> Check {
        let member = &mut self.members[index];
        let name = member.store.identity.member;
        let is_rotten = member.store.may_have_bit_rot();
        match member.store.reopen(self.plan.medium.interrupt, &mut self.media_dice) {
            Ok(reopened) => self.on_reopened(index, reopened),
            Err(unusable) if is_rotten => self.open_damaged(index, unusable),
            Err(Unusable::OpenFailed(line) | Unusable::Damaged(line)) => {
                let detail = format!("member {name}, whose medium is sound: {line}");
                Err(Violation::new("a crash is not reported as damage", detail))
            }
            Err(Unusable::TakenForTorn) => {
                let detail = format!("member {name}, whose medium is sound, lost what was durable");
                Err(Violation::new("durable data survives", detail))
            }
            Err(Unusable::Wrong(line)) => {
                Err(Violation::new("durable data survives", format!("member {name}: {line}")))
            }
        }
    }

    pub(crate) fn on_reopened(&mut self, index: usize, reopened: Reopened) -> Check {
        let Reopened { records, lost, released, outcome, fell_back, reading, interruptions } = reopened;
        let counters = &mut self.invariants.counters;
        counters.add("entries lost in a crash", lost as u64);
        counters.add("recoveries cut short", interruptions);
        counters.add("damaged snapshots with another before them", u64::from(fell_back));
        match reading {
            Reading::Everything => {}
            Reading::FullLog => counters.hit("full logs read completely"),
            Reading::FromIndex => counters.hit("openings from the index"),
            Reading::PastDamage => counters.hit("openings that skipped damage"),
        }
        match outcome {
            nvm_log::Outcome::Torn { .. } => counters.hit("torn tails"),
            nvm_log::Outcome::Uncertain { .. } => counters.hit("uncertain tails"),
            _ => {}
        }
        let store = &self.members[index].store;
        let holder = store.identity.incarnation;
        let last = store.durable.last();
        self.trace.note(self.now, [6, index as u64, lost as u64 ^ last.op << 20], || {
            format!("member {} is down; its log ends at {last}, {lost} records are lost; {outcome:?}", index + 1)
        });
        released.iter().try_for_each(|entry| self.invariants.ledger.note_entry(entry))?;
        if fell_back && let Some(image) = &self.members[index].store.durable.snapshot {
            self.invariants.check_snapshot_in_history(image.viewstamp, &image.joined())?;
        }
        records.iter().try_for_each(|record| self.invariants.on_durable(holder, record))
    }

    /// Crashes the process, and restarts it some time later.
    pub(crate) fn crash_and_restart(&mut self, index: usize) -> Check {
        self.crash(index)?;
        self.start_later(index);
        Ok(())
    }

    /// Crashes the machine, and restarts it some time later.
    pub(crate) fn lose_power(&mut self, index: usize) -> Check {
        self.end(index, End::Machine)?;
        self.start_later(index);
        Ok(())
    }

    /// Handles a failed medium. Unflushed data may or may not have survived.
    pub(crate) fn medium_failed(&mut self, index: usize, error: &nvm_log::Error) -> Check {
        let disk = self.members[index].store.disk();
        if !disk.is_failing() && !disk.is_full() {
            let detail = format!("member {}: {error}", index + 1);
            return Err(Violation::new("an undamaged medium accepts every record", detail));
        }
        self.invariants.counters.hit("stores that failed");
        self.trace.note(self.now, [9, index as u64, 0], || format!("member {}: {error}", index + 1));
        self.lose_power(index)
    }

    /// Schedules a start. Machines that are not members stay off unless their store knows a view, because such a member
    /// may not have heard of its removal.
    pub(crate) fn start_later(&mut self, index: usize) {
        let wanted = match self.invariants.last_view() {
            None => index < self.plan.members,
            Some(view) => view.slot(MemberId(index as u64 + 1)).is_some(),
        };
        if !wanted && self.members[index].store.durable.view() == 0 {
            return;
        }
        if !self.members[index].is_start_scheduled && self.members[index].process.is_none() {
            self.members[index].is_start_scheduled = true;
            let wait = self.dice.log_uniform(self.plan.down_us);
            self.schedule(wait, Event::Start(index));
        }
    }

    /// A planned stop.
    pub(crate) fn stop(&mut self, index: usize) -> Check {
        let clean = self.media_dice.chance(self.plan.medium.stops_clean);
        if clean { self.end(index, End::Clean) } else { self.crash(index) }
    }

    pub(crate) fn may_lose(&self, index: usize) -> bool {
        !self.is_changing() && store_losses::may_lose(&self.members, &self.wiped, self.invariants.last_view(), index)
    }

    /// Crashes the process, and destroys its store if the cluster is guaranteed to survive that.
    pub(crate) fn wipe(&mut self, index: usize) -> Check {
        if !self.may_lose(index) {
            return Ok(());
        }
        self.crash(index)?;
        // The crash may have changed what the cluster is guaranteed to survive.
        if self.may_lose(index) {
            self.replace_with_empty_store(index);
        }
        self.start_later(index);
        Ok(())
    }

    /// Replaces the store with an empty one under a new incarnation.
    pub(crate) fn replace_with_empty_store(&mut self, index: usize) {
        self.invariants.counters.hit("incarnations lost");
        if let Some(wiped) = self.wiped.get_mut(index) {
            *wiped |= self.invariants.last_view().is_none();
        }
        self.empty_store(index);
    }

    /// Creates the member's next store.
    pub(crate) fn empty_store(&mut self, index: usize) {
        let mut identity =
            Identity { member: MemberId(index as u64 + 1), incarnation: draw_incarnation(&mut self.dice) };
        if self.mutation.is(Bug::Amnesia) {
            identity = self.members[index].store.identity;
        }
        self.trace.note(self.now, [7, index as u64, 0], || {
            format!("member {} lost its store; the next is {}", index + 1, identity.incarnation)
        });
        let member = &mut self.members[index];
        member.repairing = None;
        member.store = Store::format(identity, &self.plan.medium, self.mutation);
        member.lost_at = self.now;
        member.ring_state = member.ring_state.is_some().then(|| RingState::new(&mut self.media_dice));
    }

    /// Terminates a process with an empty store, so nothing is lost.
    pub(crate) fn kill_empty_member(&mut self, index: usize) {
        self.invariants.counters.hit("crashes");
        self.members[index].process = None;
        self.empty_store(index);
        self.count_and_notify_death(index);
    }

    /// Damages a stopped member's medium. The member then opens the store without loss, asks the others for lost
    /// entries, or rejects the store. In the last case, the operator empties its directory.
    pub(crate) fn damage(&mut self, index: usize) -> Check {
        if self.plan.medium.durability != Durability::Durable || !self.may_lose(index) {
            return Ok(());
        }
        self.crash(index)?;
        self.start_later(index);
        // The format tolerates one or two damaged places at a time.
        if !self.may_lose(index) || self.members[index].store.damaged().is_some() {
            return Ok(());
        }
        let member = &mut self.members[index];
        let mut place = damage::Places::default();
        member.store.damage(|disk| place = damage::damage(disk, &mut self.media_dice));
        self.trace.note(self.now, [10, index as u64, 0], || format!("member {}: {place}", index + 1));
        match self.members[index].store.reopen(0, &mut self.media_dice) {
            Ok(reopened) => {
                self.invariants.counters.hit("damage that cost nothing");
                self.on_reopened(index, reopened)
            }
            Err(unusable) => self.open_damaged(index, unusable),
        }
    }

    /// Decides what happens to a member whose store is not intact.
    fn open_damaged(&mut self, index: usize, unusable: Unusable) -> Check {
        match unusable {
            Unusable::Damaged(ops) => {
                self.invariants.counters.hit("damaged logs");
                self.trace.note(self.now, [14, index as u64, 0], || format!("member {} lost ops {ops}", index + 1));
                Ok(())
            }
            Unusable::OpenFailed(line) => {
                self.invariants.counters.hit("damage refused");
                self.trace.note(self.now, [11, index as u64, 0], || format!("member {}: {line}", index + 1));
                self.replace_with_empty_store(index);
                Ok(())
            }
            Unusable::TakenForTorn => Err(Violation::unproven_tail(index)),
            Unusable::Wrong(line) => {
                let detail = format!("member {}: {line}", index + 1);
                Err(Violation::new("damage is always noticed", detail))
            }
        }
    }

    /// Restarts the next member in a rolling restart once the previous one is back.
    pub(crate) fn on_roll(&mut self, next: usize) -> Check {
        if !self.faults_enabled || next == self.members.len() {
            return Ok(());
        }
        let volatile = self.plan.medium.durability != Durability::Durable;
        let last = self.invariants.last_view();
        let listed = |index: usize| last.is_none_or(|view| view.slot(MemberId(index as u64 + 1)).is_some());
        let others = || self.members.iter().enumerate().filter(|(index, _)| *index != next && listed(*index));
        let back = others().all(|(_, member)| member.process.is_some() && store_losses::has_intact_store(member, last));
        if !back || (volatile && !self.may_lose(next)) {
            self.schedule(ROLL_EVERY_US, Event::Roll(next));
            return Ok(());
        }
        if next + 1 == self.members.len() {
            self.invariants.counters.hit("rolling restarts");
        }
        self.stop(next)?;
        self.start_later(next);
        self.schedule(ROLL_EVERY_US, Event::Roll(next + 1));
        Ok(())
    }
}
