//! Witnesses: members that vote and hold the end of the log, but have no state (S13).
//!
//! # Why it is safe
//!
//! A witness votes, acknowledges and reports like any other member, but never executes and is never primary. It also
//! *drops* the start of its log, which is the only thing that could lose an entry.
//!
//! - *Claim*: any majority of in-sync members has a replica whose log or snapshot reaches at least
//!   to the start of each witness's log.
//! - *A witness drops only what the primary allows.* The primary specifies a viewstamp, not below the barrier, that
//!   q(n) replicas have acknowledged in this view, where q(n) is the size of a majority. It does so only while all
//!   voting replicas are in sync. From then on, each of these slots holds the log up to that viewstamp, even after its
//!   store is replaced (S7), and any majority of reporters shares a slot with them.
//! - *If the number of voters changes* (S12), f + 1 replicas of the new view must hold the barrier, with f counted for
//!   the new view, so the claim holds for everything that was dropped in earlier views. Entries that were dropped in
//!   this view are on q(n) replicas, and the other members are too few to form a majority of the new view.
//! - *Short of space*: if not enough replicas hold the log, the witness stores the primary's snapshot as plain bytes
//!   and drops what it covers. Until then, it accepts no more entries.
//! - *Its own snapshots are empty placeholders.* They record how much of the log was dropped, and are never offered to
//!   others.
//! - *Start of a view*: the new primary is a replica. If a witness has the highest viewstamp, the
//!   primary first fetches the log of the best replica. By the claim this log reaches the start of
//!   the witness's log, which is fetched next.

use std::sync::Arc;

use super::roles::Role;
use super::{Replica, rule};
use crate::{Kind, MemberId, Message, Micros, Output, Record, SnapshotImage, StateMachine, Viewstamp};

/// Number of retransmit intervals between a witness's snapshot requests.
const SNAPSHOT_REQUEST_INTERVAL: u64 = 5;

impl<M: StateMachine> Replica<M> {
    pub(super) fn is_witness(&self) -> bool {
        self.kind == Kind::Witness
    }

    /// The viewstamp up to which witnesses may drop their logs.
    pub(super) fn releasable(&self) -> Option<Viewstamp> {
        let (Some(view), Role::Primary(primary)) = (self.view(), &self.role) else { return None };
        rule::releasable(view, primary.barrier()?, self.log.commit(), |member| self.acknowledged_by(member))
    }

    /// Tells the witnesses what they may drop. Sent with each heartbeat.
    pub(super) fn send_releases(&mut self, out: &mut Output) {
        let Some(view) = self.view() else { return };
        let witnesses = view.slots.iter().filter(|slot| slot.kind == Kind::Witness).map(|slot| slot.member);
        let view = view.number;
        let witnesses = witnesses.collect::<Vec<_>>();
        if witnesses.is_empty() {
            return;
        }
        let Some(upto) = self.releasable() else { return };
        self.assert_may_release(upto);
        for member in witnesses {
            self.send(member, Message::Release { view, upto }, out);
        }
    }

    /// Drops the witness's log up to the viewstamp that the primary allows, if the log is long enough.
    pub(super) fn on_release(&mut self, from: MemberId, upto: Viewstamp, out: &mut Output) {
        if !self.is_witness() || !self.is_primary_of_view(from) || !matches!(self.role, Role::Backup(_)) {
            return;
        }

        // The dropped part counts as committed and stored, so it must match the primary's log and be durable.
        let limit = upto.min(self.log.verified()).min(self.log.durable());
        let Some(viewstamp) = self.log.floor(limit) else { return };
        // On a witness, `executed` is the position of the last placeholder snapshot. The log's base catches up with it
        // later.
        let dropped_op = self.log.base().op.max(self.state.executed().op);
        if viewstamp.op <= dropped_op {
            return;
        }

        let is_log_short = self.log.bytes() <= self.settings.snapshot_every_bytes && !self.is_log_half_full();
        if is_log_short {
            return; // A longer log helps members that are behind.
        }
        if self.snapshots.is_under_way() || self.snapshots.lacks_room() {
            return; // The primary repeats its permission with each heartbeat.
        }

        // The placeholder is an empty snapshot. The log is released once it is durable.
        let image = Arc::new(SnapshotImage::new(viewstamp));
        let release = viewstamp.op;
        let record_number = self.persist(Record::Snapshot { image: Arc::clone(&image), release }, out);
        self.snapshots.store(image, release, record_number);
        self.state.set_dropped(viewstamp);
    }

    /// Asks the primary for a snapshot if the log is more than half full and nothing may be
    /// dropped.
    pub(super) fn tick_witness(&mut self, now: Micros, out: &mut Output) {
        let timeout = SNAPSHOT_REQUEST_INTERVAL * self.settings.timing.retransmit;
        let is_room_coming = self.is_fetching_snapshot() || self.snapshots.is_under_way();
        if !self.is_witness() || !self.is_log_half_full() || is_room_coming || now < self.snapshot_asked_at + timeout {
            return;
        }
        if let (Some(view), Role::Backup(_)) = (self.view(), &self.role) {
            let primary = view.primary;
            let view = view.number;
            let above = self.log.base().op;
            self.snapshot_asked_at = now;
            self.send(primary, Message::WantSnapshot { view, above }, out);
        }
    }

    /// Offers a witness the newest snapshot. If the witness has already dropped everything that
    /// this snapshot covers, starts a new one instead.
    pub(super) fn on_want_snapshot(&mut self, now: Micros, from: MemberId, above: u64, out: &mut Output) {
        if !matches!(self.role, Role::Primary(_)) {
            return;
        }
        if self.snapshots.covered_upto().op <= above {
            self.request_snapshot(); // The witness asks again.
            return;
        }
        self.offer_snapshot(now, from, out);
    }
}
