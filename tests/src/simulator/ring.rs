//! In `ring` mode, a member's log is kept in the memory of its own host and of its mirror. A member that loses its
//! memory restores it from the mirror under the same incarnation (S14).
//!
//! A memory is only lost if the logs of a majority of the in-sync members remain, each in either the member's own
//! memory or its mirror's. Any two of three hosts may therefore die at once. The control record and the name of the
//! mirror's memory are written to stable storage immediately, and survive.

use std::sync::Arc;

use rsm::{
    Control, Entry, Identity, Incarnation, Input, MemoryId, Message, Micros, Mirror, Output, Record, RingMember,
    RingOutput, Send, SnapshotImage, Timing, View,
};

use super::dice::Dice;
use super::image::Image;
use super::invariants::{Check, Violation};
use super::member::{Core, Process};
use super::store::{End, Store};
use super::world::World;

/// A member's additional state in `ring` mode, besides its store.
#[derive(Debug)]
pub(crate) struct RingState {
    memory: MemoryId,
    /// The mirror's memory, as recorded on stable storage.
    recorded_mirror: Option<Mirror>,
    /// Whether the member's own memory is lost and has not been restored yet.
    is_lost: bool,
    /// When that memory was last lost.
    pub(crate) lost_at: Option<Micros>,
}

impl RingState {
    /// For a newly formatted memory.
    pub(crate) fn new(dice: &mut Dice) -> Self {
        RingState { memory: MemoryId(dice.number()), recorded_mirror: None, is_lost: false, lost_at: None }
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Starts the member's role in the ring for a new process.
    pub(crate) fn begin(&self, replica: &mut Core, timing: Timing, now: Micros) -> RingMember {
        let ring = RingMember::new(replica.identity(), self.memory, self.recorded_mirror, replica.stored(), timing);
        replica.step(now, Input::Mirrored { upto: ring.first_bound() }, &mut Output::default());
        ring
    }
}

impl Process {
    /// Passes an input to the ring, and to the core unless only the ring needs it.
    pub(crate) fn take_in(&mut self, now: Micros, input: Input, pair: &mut Option<RingState>, out: &mut Output) {
        let (Some(ring), Some(pair)) = (&mut self.ring, pair) else { return self.replica.step(now, input, out) };
        let mut ring_output = RingOutput::default();
        let view = self.replica.view();
        let is_listed = |member, incarnation: Incarnation| view.is_some_and(|view| view.lists(member, incarnation));
        match input {
            Input::Message { from, message: Message::Ring(word), .. } => {
                if is_listed(from.member, from.incarnation) {
                    ring.on_message(now, from.member, word, self.replica.stored(), &mut ring_output);
                }
                return self.carry_out_ring(now, ring_output, pair, out);
            }
            Input::Unreachable { member, incarnation }
                if incarnation.is_none_or(|incarnation| is_listed(member, incarnation)) =>
            {
                ring.on_gone(now, member, &mut ring_output);
            }
            Input::Tick => ring.on_tick(now, &mut ring_output),
            _ => {}
        }
        self.replica.step(now, input, out);
        self.carry_out_ring(now, ring_output, pair, out);
    }

    /// Called after a step without records, when everything in the core is durable.
    pub(crate) fn step_ring(&mut self, now: Micros, pair: &mut Option<RingState>, out: &mut Output) {
        let (Some(ring), Some(pair)) = (&mut self.ring, pair) else { return };
        let mut ring_output = RingOutput::default();
        if let Some(view) = self.replica.view() {
            ring.enter(now, view, &mut ring_output);
        }
        ring.on_stored(now, self.replica.stored(), &mut ring_output);
        self.carry_out_ring(now, ring_output, pair, out);
        self.replica.process_pending(now, out);
    }

    /// Carries out the record, the messages and the bound, in this order.
    fn carry_out_ring(&mut self, now: Micros, ring_output: RingOutput, pair: &mut RingState, out: &mut Output) {
        let RingOutput { mirror: guard, bound, send } = ring_output;
        if let Some(guard) = guard {
            pair.recorded_mirror = guard;
        }
        let words = send.into_iter().map(|(to, word)| Send { to, after: 0, message: Message::Ring(word) });
        out.send.extend(words);
        if let Some(upto) = bound {
            self.replica.step(now, Input::Mirrored { upto }, out);
        }
    }
}

impl World {
    /// Whether a member's memory may be lost now.
    pub(crate) fn may_lose_memory(&self, victim: usize) -> bool {
        let is_safe = self.mirror_log(victim).is_some() || self.may_lose(victim);
        is_safe && !self.is_changing() && self.has_majority_of_logs(Some(victim))
    }

    /// Whether the logs of a majority exist without the memory of `victim`.
    pub(crate) fn has_majority_of_logs(&self, victim: Option<usize>) -> bool {
        let Some(view) = self.invariants.last_view() else { return false };
        let has = |index: usize, memory: Option<MemoryId>| {
            let pair = self.members.get(index).and_then(|member| member.ring_state.as_ref());
            Some(index) != victim
                && pair.is_some_and(|pair| !pair.is_lost() && memory.is_none_or(|id| id == pair.memory))
        };
        let has_guard = |index: usize| {
            let guard = self.members[index].ring_state.as_ref().and_then(|pair| pair.recorded_mirror);
            guard.is_some_and(|guard| has(guard.member.0 as usize - 1, Some(guard.memory)))
        };
        let is_counted = |index: &usize| {
            let Identity { member, incarnation } = self.members[*index].store.identity;
            view.is_in_sync(member, incarnation) && (has(*index, None) || has_guard(*index))
        };
        let left = (0..self.members.len()).filter(is_counted).count();
        left >= view.majority()
    }

    /// Crashes the machine, which loses its log. The control record survives, in its state after the first `begun`
    /// pending records.
    pub(crate) fn crash_host(&mut self, index: usize) -> Check {
        self.invariants.counters.hit("crashes");
        self.invariants.counters.hit("memories lost");
        let begun = self.media_dice.index(self.members[index].store.pending_count() + 1);
        let member = &mut self.members[index];
        member.process = None;
        let control = member.store.control_after(begun);
        let memory = MemoryId(self.media_dice.number());
        if let Some(pair) = &mut member.ring_state {
            pair.memory = memory;
            pair.is_lost = true;
            pair.lost_at = Some(self.now);
        }
        self.fill_store(index, control, None, Vec::new())?;
        self.count_and_notify_death(index);
        Ok(())
    }

    /// Starts a waiting member with the copy that it has received from its mirror.
    pub(crate) fn restore_memory(
        &mut self,
        index: usize,
        view: &View,
        snapshot: Option<Arc<SnapshotImage>>,
        entries: Vec<Arc<Entry>>,
    ) -> Check {
        let member = &mut self.members[index];
        member.repairing = None;
        if let Some(pair) = &mut member.ring_state {
            pair.is_lost = false;
        }
        let control = member.store.durable.control.clone().at_view(Some(view));
        self.fill_store(index, control, snapshot, entries)?;
        self.invariants.counters.hit("members restored by their guard");
        self.start(index)
    }

    /// The durable log of the member's mirror, if the mirror still has the memory identified in the member's record.
    pub(crate) fn mirror_log(&self, index: usize) -> Option<&Image> {
        let guard = self.members[index].ring_state.as_ref()?.recorded_mirror?;
        let member = self.members.get(guard.member.0 as usize - 1)?;
        let is_there = member.ring_state.as_ref().is_some_and(|pair| !pair.is_lost() && pair.memory == guard.memory);
        is_there.then_some(&member.store.durable)
    }

    /// The answer that the member would get from its mirror right now. A missing mirror counts as a refusal.
    pub(crate) fn ask_mirror(&self, index: usize) -> MirrorAnswer {
        let own = &self.members[index];
        let Some(guard) = own.ring_state.as_ref().and_then(|pair| pair.recorded_mirror) else {
            return MirrorAnswer::Rejects;
        };
        let other = guard.member.0 as usize - 1;
        let member = &self.members[other];
        if !self.network.connects(index, other) {
            return MirrorAnswer::Silent;
        }
        if member.repairing.is_some() {
            return MirrorAnswer::Rejects;
        }
        // A mirror only answers between steps, when all its records are durable.
        let Some(process) = &member.process else { return MirrorAnswer::Silent };
        let is_idle = member.store.is_durable(member.store.last_token());
        if !is_idle || process.paused_until > self.now {
            return MirrorAnswer::Silent;
        }
        match process
            .ring
            .as_ref()
            .map(|ring| ring.check_copy(process.replica.view(), own.store.identity, guard.memory))
        {
            Some(Ok(view)) => {
                let (snapshot, entries) = process.replica.parts();
                MirrorAnswer::Has(view, snapshot, entries)
            }
            _ => MirrorAnswer::Rejects,
        }
    }

    /// Creates a new memory with these contents for the same incarnation.
    fn fill_store(
        &mut self,
        index: usize,
        control: Control,
        snapshot: Option<Arc<SnapshotImage>>,
        entries: Vec<Arc<Entry>>,
    ) -> Check {
        let member = &mut self.members[index];
        let identity = member.store.identity;
        self.invariants.check_control_update(&member.store.durable.control, &control)?;
        let mut store = Store::format(identity, &self.plan.medium, self.mutation);
        let first = match snapshot {
            Some(image) => Record::Install { image, keep_suffix: false, control },
            None => Record::Control(control),
        };
        let records = std::iter::once(first).chain(entries.into_iter().map(Record::Append));
        let wrong =
            |line: String| Violation::new("the copy of a mirror is complete", format!("member {}: {line}", index + 1));
        records.into_iter().try_for_each(|record| store.request(record).map(drop)).map_err(wrong)?;
        let stored = store.flush(store.last_token()).map_err(|error| wrong(error.to_string()))?.records;
        store.end(End::Clean, 0, &mut self.media_dice);
        self.trace.note(self.now, [12, index as u64, store.durable.last().op], || {
            format!("member {} has another memory; its log ends at {}", index + 1, store.durable.last())
        });
        self.members[index].store = store;
        self.recover(index)?;
        stored.iter().try_for_each(|record| self.invariants.on_durable(identity.incarnation, record))
    }
}

/// A mirror's answer to a member that lost its memory.
pub(crate) enum MirrorAnswer {
    Has(View, Option<Arc<SnapshotImage>>, Vec<Arc<Entry>>),
    /// The mirror has lost the requested memory, or its view does not list the member.
    Rejects,
    /// No answer.
    Silent,
}
