//! A member with a damaged log. As far as the cluster is concerned it is down, while it asks the others for the lost
//! entries until its log is complete.
//!
//! Until then the store counts as lost, so the simulator keeps a majority of other stores intact. The repaired store is
//! compared with the model, as it is every time it is opened.

use rsm::storage::{MirrorWait, Repair, Verdict};
use rsm::{Control, Identity, Message, Output, StoredState, View};

use super::invariants::{Check, Run, Violation};
use super::member::Member;
use super::ring::MirrorAnswer;
use super::store::{End, Unusable};
use super::world::{Event, World};

/// A process that is repairing its log or waiting for its mirror.
#[derive(Debug)]
pub(crate) struct Repairing {
    repair: Repair,
    run: Run,
    wait: Option<MirrorWait>,
}

impl Repairing {
    /// Description for a report.
    pub(crate) fn waits_for(&self) -> String {
        self.repair.status().waits_for.unwrap_or_default()
    }
}

impl World {
    /// The process finds its log damaged, or its memory lost.
    pub(crate) fn begin_repair(&mut self, index: usize, run: Run) {
        let members: Vec<_> = self.configuration(index).members.iter().map(|(member, ..)| *member).collect();
        let member = &mut self.members[index];
        let store = &member.store;
        let timing = self.plan.timing;
        let (wait, repair) = match store.damaged() {
            Some(damaged) => (None, Repair::new(damaged.clone(), &members, timing)),
            None => {
                let (wait, search) =
                    MirrorWait::begin(store.identity, store.durable.control.clone(), &members, timing, self.now);
                (Some(wait), search)
            }
        };
        self.trace.note(self.now, [13, index as u64, run], || {
            format!("member {} starts, and asks for ops {}", index + 1, repair.lost_ops())
        });
        member.repairing = Some(Repairing { repair, run, wait });
        self.schedule(0, Event::RepairTimer(index, run));
    }

    /// Handles the timer of a process that is repairing its log.
    pub(crate) fn on_repair_timer(&mut self, index: usize, run: Run) -> Check {
        let repairing = self.members[index].repairing.as_mut().filter(|repairing| repairing.run == run);
        let Some(Repairing { repair, .. }) = repairing else { return Ok(()) };
        let mut out = Output::default();
        repair.on_tick(self.now, &mut out);
        self.schedule(self.plan.timing.tick, Event::RepairTimer(index, run));
        let answer = self.ask_mirror(index);
        if let Some(Repairing { wait: Some(wait), .. }) = &mut self.members[index].repairing {
            match answer {
                MirrorAnswer::Has(view, snapshot, entries) => {
                    return self.restore_memory(index, &view, snapshot, entries);
                }
                MirrorAnswer::Rejects => wait.on_refusal(),
                MirrorAnswer::Silent => wait.on_silence(self.now),
            }
        }
        self.carry_out_repair(index, out)
    }

    /// Delivers a message to a process that is repairing its log. Returns false if there is no such process.
    pub(crate) fn deliver_to_repair(
        &mut self,
        index: usize,
        from: Identity,
        message: &Message,
    ) -> Result<bool, Violation> {
        let Some(Repairing { repair, .. }) = &mut self.members[index].repairing else { return Ok(false) };
        let mut out = Output::default();
        repair.on_message(self.now, from, message.clone(), &mut out);
        let could_recover = self.members[index].ring_state.is_some() && self.has_majority_of_logs(None);
        let lost_at = |member: &Member| member.ring_state.as_ref()?.lost_at;
        let has_later_crash = self.members.iter().any(|other| lost_at(other) > lost_at(&self.members[index]));
        self.carry_out_repair(index, out)?;
        if could_recover
            && has_later_crash
            && matches!(message, Message::Kept { serves: true, .. })
            && !self.has_majority_of_logs(None)
        {
            let detail = format!("another host has crashed while member {} gave up its silent mirror", index + 1);
            return Err(Violation::new(Violation::BEYOND_GUARANTEES, detail));
        }
        Ok(true)
    }

    fn carry_out_repair(&mut self, index: usize, out: Output) -> Check {
        let gives = |send: &&rsm::Send| matches!(&send.message, Message::Kept { entries, .. } if !entries.is_empty());
        let given = out.send.iter().filter(gives).count();
        self.invariants.counters.add("entries given by a log that is damaged itself", given as u64);
        out.send.into_iter().try_for_each(|send| self.transmit(index, send))?;
        let Member { repairing, store, .. } = &mut self.members[index];
        let Some(Repairing { repair, wait, .. }) = repairing else { return Ok(()) };
        let (verdict, loss) = match wait {
            Some(wait) => (wait.gives_up(repair).then_some(Verdict::GivenUp), "members that no guard restored"),
            None => (repair.take_verdict(), "damaged stores given up"),
        };
        match verdict {
            None => Ok(()),
            Some(Verdict::Whole(entries)) => {
                let interrupt = if self.faults_enabled { self.plan.medium.interrupt } else { 0 };
                match store.repair(&entries, interrupt, &mut self.media_dice) {
                    Ok(true) => self.end_repair(index),
                    Ok(false) => {
                        self.invariants.counters.hit("repairs without room");
                        repair.on_store_failure();
                        Ok(())
                    }
                    Err(_) => {
                        self.invariants.counters.hit("repairs cut short");
                        self.crash_and_restart(index)
                    }
                }
            }
            Some(Verdict::GivenUp) => {
                self.invariants.counters.hit(loss);
                let view = repair.last_view().cloned();
                self.start_new_incarnation(index, view)?;
                self.start(index)
            }
        }
    }

    /// The log is complete again, and the member continues under the same incarnation.
    fn end_repair(&mut self, index: usize) -> Check {
        let Some(Repairing { repair, .. }) = self.members[index].repairing.take() else { return Ok(()) };
        self.invariants.counters.hit("logs repaired by others");
        let found: StoredState = repair.into_stored_state();
        let store = &mut self.members[index].store;
        let end = found.entries.last().map(|entry| entry.viewstamp);
        let opening_lost_end = end.is_some() && end == store.end_before_silent_loss();
        match store.take_repaired(found) {
            Ok(reopened) => self.on_reopened(index, reopened)?,
            // A repair fills holes, but cannot recover a log tail that was mistaken for a torn write when the store was
            // opened.
            Err(Unusable::TakenForTorn) if opening_lost_end => return Err(Violation::unproven_tail(index)),
            Err(unusable) => {
                let detail = format!("member {}: {unusable:?}", index + 1);
                return Err(Violation::new("a repaired log has its old content", detail));
            }
        }
        self.start(index)
    }

    /// The member gives up its incarnation. Its empty store starts with what the old one knew about the cluster.
    pub(crate) fn start_new_incarnation(&mut self, index: usize, view: Option<View>) -> Check {
        self.replace_with_empty_store(index);
        let store = &mut self.members[index].store;
        let holder = store.identity.incarnation;
        let wrong =
            |line: String| Violation::new("an empty store takes a view", format!("member {}: {line}", index + 1));
        store.request(rsm::Record::Control(Control::inherited(view))).map_err(wrong)?;
        let flushed = store.flush(store.last_token()).map_err(|error| wrong(error.to_string()))?;
        store.end(End::Clean, 0, &mut self.media_dice);
        self.recover(index)?;
        flushed.records.iter().try_for_each(|record| self.invariants.on_durable(holder, record))
    }

    /// A process dies while repairing its log. Its changes to the store are all or nothing.
    pub(crate) fn die_during_repair(&mut self, index: usize, end: End) -> Check {
        self.invariants.counters.hit("crashes in the midst of a repair");
        let member = &mut self.members[index];
        if member.repairing.take().is_some_and(|repairing| repairing.wait.is_some()) {
            return Ok(());
        }
        if end == End::Machine {
            member.store.lose_power(&mut self.media_dice);
        }
        match member.store.reopen(self.plan.medium.interrupt, &mut self.media_dice) {
            Ok(reopened) => self.on_reopened(index, reopened),
            Err(Unusable::Damaged(_)) => Ok(()),
            Err(unusable) => {
                let detail = format!("member {}: {unusable:?}", index + 1);
                Err(Violation::new("an interrupted repair changes nothing", detail))
            }
        }
    }
}
