//! Simulated operators, who add, remove and replace members.
//!
//! A run never exceeds what the cluster is guaranteed to tolerate. No store is lost while a change is in progress. The
//! operator may request a change that would leave too few intact stores, but only if the primary can detect this and
//! must reject it. If the outcome of a change is unknown, an already stored vote may still decide it later, so the
//! change counts as in progress until the next view.

use rsm::{Change, ChangeError, Input, MemberId, Slot, SlotState, Tag, View};

use super::member::Process;
use super::plan::Fault;
use super::store_losses;
use super::workload::asking::address_of;
use super::world::World;

/// An unanswered change is abandoned after this many µs, which is well above the core's timeout.
const TIMEOUT_US: u64 = 15_000_000;

/// Requested changes that have not been answered.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Last view whose member list was read.
    last_read_view: u64,
    /// The outstanding request and its deadline.
    in_flight: Option<(Tag, u64)>,
    /// The latest view at the time the request's deadline passed.
    timed_out_in_view: Option<u64>,
}

impl World {
    /// Whether a requested change may still be decided.
    pub(crate) fn is_changing(&self) -> bool {
        self.changes.in_flight.is_some()
    }

    /// Requests a member list change if the situation allows one.
    pub(crate) fn change_members(&mut self, fault: Fault, index: usize) {
        if self.is_changing() {
            return;
        }
        let (Some(view), Some(primary)) = (self.invariants.last_view().cloned(), self.active_primary()) else { return };
        let member = MemberId(index as u64 + 1);
        let listed = view.slot(member);
        let change = match fault {
            Fault::Add if listed.is_none() && self.members[index].process.is_none() => {
                Change::Add { member, address: address_of(index), kind: self.plan.kind_of(index) }
            }
            Fault::Remove if listed.is_some() && store_losses::may_remove(&self.members, &view, index) => {
                Change::Remove { member }
            }
            Fault::Replace if listed.is_some_and(|slot| slot.state != SlotState::InSync) => {
                Change::Replace { member, address: address_of(index) }
            }
            Fault::Remove | Fault::Replace if self.must_reject(&view, fault, index, primary) => {
                self.invariants.counters.hit("changes asked for that would leave too few");
                match fault {
                    Fault::Remove => Change::Remove { member },
                    _ => Change::Replace { member, address: address_of(index) },
                }
            }
            _ => return,
        };
        let tag = self.clients.attempts.next_tag();
        self.trace
            .note(self.now, [30, index as u64, tag], || format!("an operator asks member {}: {change:?}", primary + 1));
        self.changes.in_flight = Some((tag, self.now + TIMEOUT_US));
        self.invariants.counters.hit("changes of members asked for");
        self.deliver(primary, Input::Change { tag, change });
    }

    /// Whether the primary must refuse to remove or replace this voter, because the change would leave too few in-sync
    /// members for a majority and the cluster would never be available again. The primary can detect this once no
    /// message from the lost members is still in flight.
    fn must_reject(&self, view: &View, fault: Fault, victim: usize, primary: usize) -> bool {
        let network = &self.plan.network;
        let on_its_way_us = 2 * (network.delay_us.1 + network.late_us.1);
        let seems_alive = |slot: &&Slot| {
            let member = &self.members[slot.member.0 as usize - 1];
            member.store.identity.incarnation == slot.incarnation || self.now < member.lost_at + on_its_way_us
        };
        let stays = |slot: &&Slot| slot.member.0 != victim as u64 + 1;
        let voters = view.voters().count();
        let left = view.voters().filter(stays).count();
        let counted = if fault == Fault::Remove { left } else { voters };
        let is_awake = |process: &Process| process.paused_until <= self.now && process.inbox.is_empty();
        left < voters
            && self.members[primary].process.as_ref().is_some_and(is_awake)
            && view.in_sync().filter(stays).filter(seems_alive).count() <= counted / 2
    }

    /// Handles the primary's answer to a request.
    pub(crate) fn on_change_answered(&mut self, tag: Tag, answer: &Result<u64, ChangeError>) {
        self.invariants.counters.hit(match answer {
            Ok(_) => "changes of members made",
            Err(ChangeError::Unknown) => "changes of members unknown",
            Err(ChangeError::Refused(_)) => "changes of members refused",
            Err(_) => "changes of members not taken",
        });
        // `last_view` only includes a decided view once some store has it. Until then, the change counts as in
        // progress.
        let last = self.invariants.last_view().map_or(0, |view| view.number);
        let is_known = match answer {
            Ok(number) => *number <= last,
            Err(error) => *error != ChangeError::Unknown,
        };
        if is_known && self.changes.in_flight.is_some_and(|(asked, _)| asked == tag) {
            self.changes.in_flight = None;
            self.changes.timed_out_in_view = None;
        }
        self.start_listed();
    }

    /// Reads each new member list, because a change may have taken effect even though its answer was lost.
    pub(crate) fn check_member_list(&mut self) {
        let number = self.invariants.last_view().map_or(0, |view| view.number);
        if self.changes.in_flight.is_some_and(|(_, until)| self.now >= until)
            && number > *self.changes.timed_out_in_view.get_or_insert(number)
        {
            self.changes.in_flight = None;
            self.changes.timed_out_in_view = None;
        }
        if self.plan.spares > 0 && std::mem::replace(&mut self.changes.last_read_view, number) != number {
            self.start_listed();
        }
    }

    /// Starts listed members that are not running, as an operator would.
    pub(crate) fn start_listed(&mut self) {
        let Some(view) = self.invariants.last_view().cloned() else { return };
        for index in 0..self.members.len() {
            let listed = view.slot(MemberId(index as u64 + 1)).is_some();
            if listed && self.members[index].process.is_none() {
                self.start_later(index);
            }
        }
    }

    /// Whether the member was removed or its slot belongs to another store. Its core then reports
    /// this and stops.
    pub(crate) fn is_removed(&self, index: usize) -> bool {
        let identity = self.members[index].store.identity;
        let listed = |view: &rsm::View| view.lists(identity.member, identity.incarnation);
        self.invariants.was_ever_listed(identity) && !self.invariants.last_view().is_some_and(listed)
    }

    /// Stops a removed member's process and empties its store.
    pub(crate) fn stop_removed_member(&mut self, index: usize) -> super::invariants::Check {
        let member = &self.members[index];
        let knows = member.known_view().map_or(0, |view| view.number);
        self.invariants.check_safe_to_stop(member.store.identity, knows)?;
        self.invariants.counters.hit("members that learned of their removal");
        self.members[index].process = None;
        self.count_and_notify_death(index);
        self.empty_store(index);
        self.start_later(index);
        Ok(())
    }
}
