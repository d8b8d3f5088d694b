//! The `ring` durability mode, in which a second host has a copy of each member's log, so that a member can lose its
//! memory and keep its incarnation.
//!
//! # How it works
//!
//! In this mode, the log is in shared memory, so a member whose host crashes forgets what it has acknowledged. Without
//! a copy, it would have to start as a new incarnation (S10), and a few such crashes could stop the cluster.
//!
//! Each member therefore has a **mirror**: another member whose own log serves as the copy. Nothing
//! is sent twice, because all members get the same entries from the primary. The members only tell
//! each other how far their logs reach.
//!
//! - Each log has a **memory number**, chosen at random when the log is formatted. It survives a process crash, but not
//!   a host crash.
//! - The **ring** contains the members that can be mirrors. A member's mirror is the ring member before it.
//! - A mirror reports its memory number and the end of its log in a [`RingMessage`].
//! - A member acknowledges only what its mirror has too. This limit is its **bound**.
//! - A member durably stores its mirror's identity and memory number as a [`Mirror`] record. After losing its own
//!   memory, it copies the log and state from exactly that memory. If that is gone too, the member starts as a new
//!   incarnation (`mirror_wait.rs`).
//!
//! # Why it is safe (S14)
//!
//! Claim: the memory that the record refers to holds every entry that this member has acknowledged and that is or can
//! be committed.
//!
//! 1. *The bound is valid in one view.* A member in view k accepts a bound (k, m) only for that view. The mirror's log
//!    then matches the primary's up to (k, m), so it has every entry that the member acknowledges in view k. A bound
//!    from an older view says nothing about this view's entries.
//! 2. *The mirror may remove entries later*, but only to match the log of a later view. That log has everything that
//!    was committed in view k (S4), so the removed entries were not committed and never will be.
//! 3. *The record changes only to a memory that has enough.* The new mirror must hold a viewstamp from this view that
//!    is not below anything this member may have acknowledged. The record is durable before the bound rises. At
//!    startup, a member counts its whole log as acknowledged.
//! 4. *A lost memory is never mistaken for a new one*, because the number is random. A mirror that
//!    has restored its own log has a new memory number.
//! 5. *Without a record, there is no bound.* Whatever the member then acknowledges is lost with its host, and the
//!    member does not restore anything.
//!
//! # Who is in the ring
//!
//! Safety does not depend on this, so the members agree on the ring without Paxos:
//!
//! - Neighbours hear from each other on every heartbeat. A member removes a neighbour that is silent, or a mirror that
//!   does not keep up, and sends the new ring to its neighbours, which pass it on. If two members change the ring at
//!   the same time, the one with the lower number wins ([`Ring`]).
//! - A member outside the ring sends its ring messages to everyone. Once it has caught up, the member that it would
//!   mirror adds it.
//! - A ring is valid in one view, contains only members of that view, and always includes the primary, so members that
//!   cannot reach the primary cannot form a ring that the others must follow. Only a primary that is alone has no
//!   mirror.
//!
//! # Costs
//!
//! Each batch needs one extra small message per member. A commit waits for a majority and their mirrors, which in a
//! three-member cluster means all members. A ring change costs one control record. In return, any two of the three
//! hosts in the ring may crash at the same time.

pub(crate) mod current_memory;
pub(crate) mod mirror_wait;
mod order;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use order::Ring;
use serde::{Deserialize, Serialize};

use crate::{Identity, Incarnation, Kind, MemberId, Micros, SlotState, Timing, View, Viewstamp};

/// Maximum lag, in ops, at which a member may join the ring. The members that it mirrors wait for
/// it.
const LAG_MAX_OPS: u64 = 4096;
/// A mirror that keeps other members waiting is removed from the ring after this many suspect times.
const WAIT_TIMEOUT: u64 = 2;
/// Number of suspect times for which a removed member cannot rejoin the ring.
const REJOIN_DELAY: u64 = 4;

/// The memory that a log is in. The number is random and chosen when the memory is formatted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemoryId(pub u64);

/// The memory that holds a copy of everything that a member has acknowledged. Stored durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    /// The member that has the copy.
    pub member: MemberId,
    /// The memory that the copy is in.
    pub memory: MemoryId,
}

/// What the members of a ring send each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingMessage {
    /// The sender's ring in the view that it has entered.
    pub ring: Ring,
    /// The memory that the sender's log is in.
    pub memory: MemoryId,
    /// The end of the sender's log.
    pub stored: Viewstamp,
}

/// What the shell must do. It stores the record first, because the bound and the messages rely on
/// it.
#[derive(Debug, Default)]
pub struct RingOutput {
    /// The new mirror record, if it changes.
    pub mirror: Option<Option<Mirror>>,
    /// The new bound, if it changes. `Some(None)` means that the member works without a mirror.
    pub bound: Option<Option<Viewstamp>>,
    /// Messages with their receivers.
    pub send: Vec<(MemberId, RingMessage)>,
}

/// One member's part in the ring. Only the mirror record survives a restart.
#[derive(Debug)]
pub struct RingMember {
    me: Identity,
    memory: MemoryId,
    timing: Timing,
    /// The mirror record. Without one there is no bound.
    mirror: Option<Mirror>,
    bound: Viewstamp,
    /// The member has acknowledged nothing above this viewstamp.
    max_acknowledgeable: Viewstamp,
    stored: Viewstamp,
    /// Replicas of the view that can be mirrors, with their incarnations. Empty if this member is
    /// not one of them.
    eligible: BTreeMap<MemberId, Incarnation>,
    primary: MemberId,
    ring: Ring,
    ring_since: Micros,
    /// The neighbours in the ring, and when each was last heard or became a neighbour.
    neighbours: BTreeMap<MemberId, Micros>,
    /// Members that this one has removed from the ring, and until when they cannot return.
    removed_until: BTreeMap<MemberId, Micros>,
    /// Since when the member has been waiting for its mirror.
    waits_since: Option<Micros>,
    sent_at: Micros,
}

impl RingMember {
    /// A member that starts with this memory, this record, and a log that ends at `last`. Pass
    /// [`Self::first_bound`] to its replica first.
    pub fn new(me: Identity, memory: MemoryId, mirror: Option<Mirror>, last: Viewstamp, timing: Timing) -> Self {
        let ring = Ring { view: 0, number: 0, initiator: me.member, members: Vec::new() };
        RingMember {
            me,
            memory,
            timing,
            mirror,
            bound: Viewstamp::default(),
            max_acknowledgeable: last,
            stored: last,
            eligible: BTreeMap::new(),
            primary: me.member,
            ring,
            ring_since: 0,
            neighbours: BTreeMap::new(),
            removed_until: BTreeMap::new(),
            waits_since: None,
            sent_at: 0,
        }
    }

    /// The initial bound, which allows no new acknowledgements until the mirror reports. `None` if there is no mirror
    /// record.
    pub fn first_bound(&self) -> Option<Viewstamp> {
        self.mirror.map(|_| self.bound)
    }

    /// The memory that this member's log is in.
    pub fn memory(&self) -> MemoryId {
        self.memory
    }

    pub(crate) fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// Enters the last decided view. The ring keeps the members that the view lists.
    pub fn enter(&mut self, now: Micros, view: &View, out: &mut RingOutput) {
        if view.number <= self.ring.view {
            return;
        }
        let before = std::mem::replace(&mut self.eligible, eligible_in(view, self.me));
        let stays = |member: &MemberId| self.eligible.get(member).is_some_and(|now| before.get(member) == Some(now));
        let mut members: Vec<_> = self.ring.members.iter().copied().filter(stays).collect();
        self.primary = view.primary;
        if !members.contains(&view.primary) {
            members.push(view.primary);
            members.sort_unstable();
        }
        let number = if self.ring.members.is_empty() { 0 } else { self.ring.number.saturating_add(1) };
        self.waits_since = None;
        if self.eligible.is_empty() {
            self.ring = Ring { view: view.number, number: 0, initiator: self.me.member, members: Vec::new() };
            self.neighbours.clear();
            return self.drop_mirror(out);
        }
        self.install(now, Ring { view: view.number, number, initiator: self.me.member, members }, out);
    }

    /// Handles a message from a listed member. `stored` is the end of this member's own log. The replica may have
    /// acknowledged its log up to there in this step, so the ring must know that viewstamp before it changes the mirror
    /// record.
    pub fn on_message(
        &mut self,
        now: Micros,
        from: MemberId,
        message: RingMessage,
        stored: Viewstamp,
        out: &mut RingOutput,
    ) {
        self.on_stored(now, stored, out);
        if !self.eligible.contains_key(&from) {
            return;
        }
        self.neighbours.entry(from).and_modify(|heard_at| *heard_at = now);
        if message.ring.view != self.ring.view {
            return; // One of the two is in an older view. Messages of the replicas correct this.
        }
        let RingMessage { ring, memory, stored } = message;
        let eligible: Vec<_> = self.eligible.keys().copied().collect();
        if ring.is_newer_than(&self.ring) {
            if ring.is_valid_for(self.primary, &eligible) {
                self.install(now, ring, out);
            }
        } else if self.ring.is_newer_than(&ring) {
            self.send_to(from, out);
        }
        if self.ring.before(self.me.member) == Some(from) {
            self.on_mirror_report(now, Mirror { member: from, memory }, stored, out);
        }
        self.admit(now, from, stored, out);
    }

    /// Records that this member's own log has grown to `stored`, and tells the members that depend on it.
    pub fn on_stored(&mut self, now: Micros, stored: Viewstamp, out: &mut RingOutput) {
        if stored == self.stored {
            return;
        }
        let began = stored.view == self.ring.view && self.stored.view != stored.view;
        self.stored = stored;
        self.note_acknowledgeable();
        self.note_waiting(now);
        if began {
            // This is the log's first entry in this view. The others can now add this member to the ring, and it waits
            // for its mirror.
            self.send_to_all(now, out);
        } else {
            for member in self.mirrored() {
                self.send_to(member, out);
            }
        }
    }

    /// Removes a member from the ring, because its host reports that its process is gone.
    pub fn on_gone(&mut self, now: Micros, member: MemberId, out: &mut RingOutput) {
        let Some(heard_at) = self.neighbours.get_mut(&member) else { return };
        *heard_at = 0; // A primary stays in the ring until the next view.
        self.remove(now, member, out);
    }

    /// Removes a silent or slow neighbour from the ring, and sends the regular messages.
    pub fn on_tick(&mut self, now: Micros, out: &mut RingOutput) {
        if self.eligible.is_empty() {
            return;
        }
        let Timing { suspect, heartbeat, .. } = self.timing;
        let is_late = |since: Micros, timeout: u64| now > since + timeout * suspect;
        let is_silent = |(member, heard_at): &(&MemberId, &Micros)| **member != self.primary && is_late(**heard_at, 1);
        let silent = self.neighbours.iter().find(is_silent).map(|(member, _)| *member);
        let is_mirror_slow = self.waits_since.is_some_and(|since| is_late(since, WAIT_TIMEOUT));
        if let Some(neighbour) = silent {
            self.remove(now, neighbour, out);
        } else if is_mirror_slow && let Some(mirror) = self.ring.before(self.me.member) {
            self.remove(now, mirror, out);
        }

        // This member has been alone in the ring for a suspect time. If it kept its former mirror's bound, it could not
        // acknowledge anything new.
        if self.ring.before(self.me.member).is_none() && is_late(self.ring_since, 1) {
            self.drop_mirror(out);
        }
        if now >= self.sent_at + heartbeat {
            self.send_to_all(now, out);
        }
    }

    /// Raises the bound after a report from the mirror, and updates the record if the mirror is new. See points 1 and 3
    /// in the module documentation.
    fn on_mirror_report(&mut self, now: Micros, from: Mirror, stored: Viewstamp, out: &mut RingOutput) {
        if stored.view != self.ring.view {
            return;
        }
        if self.mirror != Some(from) {
            if stored < self.max_acknowledgeable {
                return;
            }
            self.mirror = Some(from);
            self.bound = Viewstamp::default();
            out.mirror = Some(self.mirror);
        }
        if stored > self.bound {
            self.bound = stored;
            out.bound = Some(Some(stored));
            self.note_acknowledgeable();
            self.waits_since = None;
            self.note_waiting(now);
        }
    }

    /// Removes the mirror record and the bound, because no other member can be the mirror.
    fn drop_mirror(&mut self, out: &mut RingOutput) {
        if self.mirror.take().is_some() {
            out.mirror = Some(None);
            out.bound = Some(None);
            self.note_acknowledgeable();
            self.waits_since = None;
        }
    }

    /// Notes what the replica may acknowledge in its next step.
    fn note_acknowledgeable(&mut self) {
        let may = if self.mirror.is_some() { self.stored.min(self.bound) } else { self.stored };
        self.max_acknowledgeable = self.max_acknowledgeable.max(may);
    }

    fn note_waiting(&mut self, now: Micros) {
        let waits = self.mirror.is_some() && self.stored.view == self.ring.view && self.stored > self.bound;
        self.waits_since = waits.then(|| self.waits_since.unwrap_or(now));
    }

    /// Adopts a ring and passes it on.
    fn install(&mut self, now: Micros, ring: Ring, out: &mut RingOutput) {
        self.ring = ring;
        self.ring_since = now;
        let me = self.me.member;
        let after = if self.ring.contains(me) { self.ring.after(me) } else { None };
        let neighbours = self.ring.before(me).into_iter().chain(after);
        self.neighbours =
            neighbours.map(|member| (member, self.neighbours.get(&member).copied().unwrap_or(now))).collect();
        self.send_to_all(now, out);
    }

    fn remove(&mut self, now: Micros, member: MemberId, out: &mut RingOutput) {
        if member == self.primary || !self.ring.contains(member) {
            return;
        }
        self.removed_until.insert(member, now + REJOIN_DELAY * self.timing.suspect);
        self.waits_since = self.waits_since.map(|_| now); // The next mirror gets its own time.
        self.install(now, self.ring.without(member, self.me.member), out);
    }

    /// Adds a member to the ring if it would be this one's mirror and has caught up.
    fn admit(&mut self, now: Micros, from: MemberId, stored: Viewstamp, out: &mut RingOutput) {
        let is_close = stored.view == self.ring.view && stored.op.saturating_add(LAG_MAX_OPS) >= self.stored.op;
        let was_removed = self.removed_until.get(&from).is_some_and(|until| now < *until);
        let me = self.me.member;
        if !self.ring.contains(me) || self.ring.contains(from) || !is_close || was_removed {
            return;
        }
        let ring = self.ring.with(from, me);
        if ring.after(from) == Some(me) {
            self.install(now, ring, out);
        }
    }

    /// The members that this one mirrors.
    fn mirrored(&self) -> impl Iterator<Item = MemberId> {
        let me = self.me.member;
        let is_mirrored = move |member: &MemberId| *member != me && self.ring.before(*member) == Some(me);
        self.eligible.keys().copied().filter(is_mirrored)
    }

    /// Sends the ring and the end of the log to the neighbours and to the members that this one
    /// mirrors. A member outside the ring sends them to all.
    fn send_to_all(&mut self, now: Micros, out: &mut RingOutput) {
        self.sent_at = now;
        let me = self.me.member;
        let is_inside = self.ring.contains(me);
        let before = self.ring.before(me);
        let hears = |member: &MemberId| {
            *member != me && (!is_inside || before == Some(*member) || self.ring.before(*member) == Some(me))
        };
        for member in self.eligible.keys().copied().filter(hears) {
            out.send.push((member, self.message()));
        }
    }

    fn send_to(&self, to: MemberId, out: &mut RingOutput) {
        out.send.push((to, self.message()));
    }

    fn message(&self) -> RingMessage {
        RingMessage { ring: self.ring.clone(), memory: self.memory, stored: self.stored }
    }
}

/// The replicas of a view that can be mirrors: all except learners. Empty if this store is not
/// among them.
fn eligible_in(view: &View, me: Identity) -> BTreeMap<MemberId, Incarnation> {
    let is_eligible = |slot: &&crate::Slot| {
        slot.kind == Kind::Replica && slot.state != SlotState::Learner && slot.incarnation != Incarnation::NONE
    };
    let eligible: BTreeMap<_, _> =
        view.slots.iter().filter(is_eligible).map(|slot| (slot.member, slot.incarnation)).collect();
    if eligible.get(&me.member) == Some(&me.incarnation) { eligible } else { BTreeMap::new() }
}
