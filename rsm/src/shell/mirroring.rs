//! The replica thread's side of `ring` mode: storing the mirror record, setting the bound, and sending ring messages.
//!
//! In this mode, the replica thread writes the store itself, so the mirror record is durable before the replica gets a
//! bound that depends on it, and ring messages report only what is durable.

use tokio::sync::watch;

use super::any_application::AnyApplication;
use super::replica_thread::ReplicaThread;
use crate::core::ring::{RingMember, RingOutput};
use crate::shell::storage::mirror_copy::LogCopy;
use crate::shell::storage::store::RecordStore;
use crate::{Identity, Incarnation, Input, MemberId, MemoryId, Message, Micros, Mirror, Output, Replica, RingMessage};

/// The replica thread's part of the ring.
pub(super) struct RingPart {
    pub(super) ring: RingMember,
    /// Publishes which member is the mirror.
    pub(super) published: watch::Sender<Option<MemberId>>,
}

impl RingPart {
    /// For a member that starts with this memory and record. Sets the replica's first bound.
    pub(super) fn new(
        (memory, mirror): (MemoryId, Option<Mirror>),
        replica: &mut Replica<AnyApplication>,
        now: Micros,
        published: watch::Sender<Option<MemberId>>,
    ) -> Self {
        let ring = RingMember::new(replica.identity(), memory, mirror, replica.stored(), replica.timing());
        replica.step(now, Input::Mirrored { upto: ring.first_bound() }, &mut Output::default());
        published.send_replace(mirror.map(|mirror| mirror.member));
        RingPart { ring, published }
    }
}

impl<S: RecordStore> ReplicaThread<S> {
    /// Handles a ring message.
    pub(super) fn on_ring_message(&mut self, from: Identity, message: RingMessage) {
        let is_listed = self.replica.view().is_some_and(|view| view.lists(from.member, from.incarnation));
        if let Some(RingPart { ring, .. }) = &mut self.ring
            && is_listed
        {
            let mut out = RingOutput::default();
            ring.on_message(self.clock.now(), from.member, message, self.replica.stored(), &mut out);
            self.carry_out_ring(out);
        }
    }

    /// Tells the ring that a member's process is gone, if the view lists that process's store.
    pub(super) fn on_ring_gone(&mut self, member: MemberId, incarnation: Option<Incarnation>) {
        let view = self.replica.view();
        let is_listed = |incarnation| view.is_some_and(|view| view.lists(member, incarnation));
        if let Some(RingPart { ring, .. }) = &mut self.ring
            && incarnation.is_none_or(is_listed)
        {
            let mut out = RingOutput::default();
            ring.on_gone(self.clock.now(), member, &mut out);
            self.carry_out_ring(out);
        }
    }

    pub(super) fn tick_ring(&mut self) {
        if let Some(RingPart { ring, .. }) = &mut self.ring {
            let mut out = RingOutput::default();
            ring.on_tick(self.clock.now(), &mut out);
            self.carry_out_ring(out);
        }
    }

    /// Updates the ring after the records of a round are durable. Returns whether the replica got a
    /// new bound.
    pub(super) fn update_ring(&mut self) -> bool {
        let Some(RingPart { ring, .. }) = &mut self.ring else { return false };
        let now = self.clock.now();
        let mut out = RingOutput::default();
        if let Some(view) = self.replica.view() {
            ring.enter(now, view, &mut out);
        }
        ring.on_stored(now, self.replica.stored(), &mut out);
        self.carry_out_ring(out)
    }

    /// A copy of the log and state, for a member that has lost its memory.
    pub(super) fn copy_for(&self, from: Identity, memory: MemoryId) -> Result<LogCopy, String> {
        let own = self.replica.identity().member;
        let part = self.ring.as_ref().ok_or_else(|| {
            format!("member {own} does not keep copies of other members' logs in its durability mode")
        })?;
        let view = part.ring.check_copy(self.replica.view(), from, memory)?;
        let (snapshot, entries) = self.replica.parts();
        Ok(LogCopy { view, snapshot, entries })
    }

    /// Stores the record, sends the messages and sets the bound. Returns whether the replica got a
    /// new bound.
    fn carry_out_ring(&mut self, out: RingOutput) -> bool {
        let RingOutput { mirror: guard, bound, send } = out;
        if let Some(mirror) = guard {
            match mirror {
                Some(mirror) => tracing::info!(mirror = mirror.member.0, "this log has a mirror"),
                None => tracing::info!("this log has no mirror, because no other member can act as one"),
            }
            let began = self.clock.now();
            if !self.writer.set_mirror(mirror, &self.inbox) {
                return false; // The member stops after this round.
            }
            self.on_blocking_flush(began);
            if let Some(RingPart { published, .. }) = &self.ring {
                published.send_replace(mirror.map(|mirror| mirror.member));
            }
        }
        for (to, message) in send {
            self.send(to, Message::Ring(message));
        }
        if let Some(upto) = bound {
            self.step(Input::Mirrored { upto });
        }
        bound.is_some()
    }
}
