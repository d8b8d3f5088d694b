//! How a lagging member catches up: it receives either the entries after the viewstamp where the logs agree, or a
//! snapshot and the entries after that, whichever is shorter.
//!
//! The receiver asks for a snapshot piece by piece, so other messages are handled in between.
//!
//! It catches up only if what the cluster commits during the snapshot transfer fits in half of the log. Otherwise, it
//! keeps starting over until the load drops.
//!
//! # Why it is safe
//!
//! - *A late answer changes nothing* (S2). A request carries its view, and the answer is used only while this member is
//!   in that view.
//! - *A snapshot replaces only what it covers.* It is installed only if it ends after the last
//!   executed entry. If the log holds the snapshot's last entry, the entries after it stay.
//!   Otherwise one atomic record replaces the log. The snapshot is committed, so it counts as
//!   verified.
//! - *Pieces may come from different members.* Received pieces are kept when the view changes, because the member has
//!   promised nothing about them. They are used only if a member offers the same snapshot in the new view and the
//!   overall digest matches.
//! - *Promises, votes and the last view do not change.*
//! - *The primary may forget acknowledgements at any time.* That only delays commits and releases (S3, S13). It does so
//!   if a member keeps rejecting what it has already acknowledged, as happens after a restart from an older copy of its
//!   store. That member then catches up like any other.
//! - *A full disk does not stop the member.* The store reserves room for the snapshot before the
//!   state is replaced. If there is no room, the member keeps its state and ignores offers for a
//!   while.

use std::sync::Arc;

use super::Replica;
use super::execution::State;
use super::pace::Backoff;
use super::roles::{Phase, Progress, Role};
use crate::core::limits::{CHUNK_MAX_BYTES, SNAPSHOT_MAX_BYTES};
use crate::core::log::Log;
use crate::{MemberId, Message, Micros, Output, Record, RecordNumber, SnapshotImage, StateMachine, Viewstamp};

/// If a member does not request an offered snapshot within this many backoff intervals, it is sent entries instead.
const FETCH_TIMEOUT: u64 = 3;

/// Number of consecutive times a member must reject its last acknowledged entry to count as having lost it. A single
/// rejection can be a late or duplicated message, whereas a member that has lost the entry rejects it after every
/// heartbeat.
const REFUSALS_MAX: u8 = 3;

/// A snapshot that is being fetched from another member.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    from: MemberId,
    /// The view in which the pieces are requested. After a view change, the transfer waits until a
    /// member offers the same snapshot again.
    view: u64,
    size_bytes: u64,
    hash: u64,
    /// The record that reserves room for it.
    reserve_record: RecordNumber,
    /// The part that has arrived.
    image: SnapshotImage,
    asked_at: Micros,
    /// Interval after which a request is resent.
    backoff: Backoff,
    /// The snapshot is complete, but the state machine cannot restore it yet.
    is_postponed: bool,
}

impl Transfer {
    pub(super) fn viewstamp(&self) -> Viewstamp {
        self.image.viewstamp
    }

    /// Whether this is a transfer of the snapshot with this last entry, size and digest.
    fn is_for_snapshot(&self, viewstamp: Viewstamp, size_bytes: u64, hash: u64) -> bool {
        self.viewstamp() == viewstamp && self.size_bytes == size_bytes && self.hash == hash
    }

    /// Sets the time of the last request to `now`, and lowers the record number.
    #[cfg(any(test, feature = "model"))]
    pub(super) fn forget_time(&mut self, now: Micros, by: RecordNumber) {
        self.asked_at = now;
        self.backoff = Backoff::default();
        self.reserve_record = self.reserve_record.saturating_sub(by);
    }
}

impl<M: StateMachine> Replica<M> {
    /// Handles a member's reply that its log lacks `refused`, the viewstamp after which this primary sent entries.
    /// `have` is the member's highest viewstamp below it. Sends the entries after the highest viewstamp where the logs
    /// may agree, or offers a snapshot. `Progress::probe` remembers where this attempt starts.
    pub(super) fn on_mismatch(
        &mut self,
        now: Micros,
        from: MemberId,
        refused: Viewstamp,
        have: Viewstamp,
        out: &mut Output,
    ) {
        let Role::Primary(primary) = &mut self.role else { return };
        let barrier = primary.barrier();
        let Some(progress) = primary.progress.get_mut(&from) else { return };
        progress.heard_at = now;
        forget_acknowledgement_if_lost(progress, refused, barrier);

        if progress.acked >= refused || progress.probe.is_some_and(|probe| refused > probe) {
            return; // The mismatch is about a message from before the last attempt.
        }
        if self.log.needs_skipped_for(have) {
            out.needs_skipped = true;
            return; // The member refuses the next retransmission, too.
        }
        progress.outstanding.clear();
        progress.last_progress_at = now;

        if let Some(own_floor) = self.log.floor(have) {
            // The logs agree at least as far as the member has acknowledged.
            let shared = own_floor.max(progress.acked);
            if shared >= refused {
                return; // Each attempt must start earlier than the refused one, or the search would not end.
            }
            if !is_snapshot_smaller(self.snapshots.newest(), &self.state, &self.log, shared) {
                progress.probe = Some(shared);
                progress.sent = shared;
                return self.send_appends(now, out);
            }
        }

        // This log does not reach back to the member's, or the snapshot is smaller than the entries that it covers.
        progress.probe = Some(have);
        progress.sent = have;
        self.offer_snapshot(now, from, out);
    }

    pub(super) fn offer_snapshot(&mut self, now: Micros, to: MemberId, out: &mut Output) {
        let view = self.view_number();
        let Some(image) = self.snapshots.newest().filter(|image| !self.is_witness_placeholder(image)) else { return };
        let viewstamp = image.viewstamp;
        let bytes = image.size_bytes();
        let hash = image.digest();
        self.expect_fetches(now, to);
        self.send(to, Message::SnapshotOffer { view, viewstamp, bytes, hash }, out);
    }

    /// The member is fetching a snapshot, so it is sent no entries for the next [`FETCH_TIMEOUT`] intervals.
    fn expect_fetches(&mut self, now: Micros, from: MemberId) {
        let retransmit = self.settings.timing.retransmit;
        if let Role::Primary(primary) = &mut self.role
            && let Some(progress) = primary.progress.get_mut(&from)
        {
            progress.fetches_until = now + FETCH_TIMEOUT * progress.backoff.interval(retransmit);
        }
    }

    /// Whether this is a witness's empty placeholder snapshot, from which no member can start.
    fn is_witness_placeholder(&self, image: &SnapshotImage) -> bool {
        self.is_witness() && image.size_bytes() == 0
    }

    /// Whether this member accepts snapshots from the given one. A backup accepts them from the
    /// primary, and a new primary from the member that has the chosen log.
    fn accepts_snapshots_from(&self, member: MemberId) -> bool {
        match &self.role {
            Role::Backup(_) => self.is_primary_of_view(member),
            Role::Primary(primary) => matches!(primary.phase, Phase::Fetching { from, .. } if from == member),
            _ => false,
        }
    }

    /// Starts or resumes the transfer of an offered snapshot, unless this member has already executed everything it
    /// covers. Any transfer of a different snapshot is dropped.
    pub(super) fn on_snapshot_offer(
        &mut self,
        now: Micros,
        from: MemberId,
        viewstamp: Viewstamp,
        size_bytes: u64,
        hash: u64,
        out: &mut Output,
    ) {
        if !self.accepts_snapshots_from(from) || size_bytes > SNAPSHOT_MAX_BYTES || self.snapshots.lacks_room() {
            return;
        }
        if viewstamp.op <= self.state.executed().op {
            if matches!(self.role, Role::Backup(_)) {
                // This tells the primary where this log ends, so that it sends entries.
                self.send_ack(from, out);
            }
            return;
        }
        let view = self.view_number();

        match &mut self.transfer {
            Some(transfer) if transfer.is_for_snapshot(viewstamp, size_bytes, hash) => {
                if (transfer.from, transfer.view) == (from, view) {
                    return; // The tick repeats a lost request.
                }
                // The same snapshot from another member or in another view. The pieces that have
                // arrived stay valid.
                transfer.from = from;
                transfer.view = view;
                transfer.backoff = Backoff::default();
            }
            _ => {
                // A full disk must be detected before the state is replaced, while the member can still carry on.
                let reserved = self.persist(Record::Reserve { viewstamp, bytes: size_bytes }, out);
                let image = SnapshotImage::new(viewstamp);
                let backoff = Backoff::default();
                self.transfer = Some(Transfer {
                    from,
                    view,
                    size_bytes,
                    hash,
                    reserve_record: reserved,
                    image,
                    asked_at: now,
                    backoff,
                    is_postponed: false,
                });
            }
        }
        self.continue_transfer(now, out);
    }

    /// Installs the snapshot if it is complete. Otherwise asks for its next piece.
    fn continue_transfer(&mut self, now: Micros, out: &mut Output) {
        let has_ended = self.install_if_complete(now, out);
        if !has_ended {
            self.ask_for_chunk(now, out);
        }
    }

    /// Whether this member is fetching a snapshot in this view.
    pub(super) fn is_fetching_snapshot(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.view == self.view_number())
    }

    fn ask_for_chunk(&mut self, now: Micros, out: &mut Output) {
        let Some(transfer) = &mut self.transfer else { return };
        transfer.asked_at = now;
        if transfer.image.size_bytes() == transfer.size_bytes {
            return; // The store is still reserving room.
        }
        let view = transfer.view;
        let viewstamp = transfer.image.viewstamp;
        let offset = transfer.image.size_bytes();
        let message = Message::FetchChunk { view, viewstamp, offset };
        let from = transfer.from;
        self.send(from, message, out);
    }

    pub(super) fn tick_transfer(&mut self, now: Micros, out: &mut Output) {
        let retransmit = self.settings.timing.retransmit;
        let view = self.view_number();
        let executed = self.state.executed();
        self.transfer.take_if(|transfer| transfer.image.viewstamp.op <= executed.op);
        if self.transfer.as_ref().is_some_and(|transfer| transfer.is_postponed) {
            self.install_if_complete(now, out);
        }
        if let Some(transfer) = &mut self.transfer
            && transfer.view == view
            && now >= transfer.asked_at + transfer.backoff.interval(retransmit)
        {
            transfer.backoff.on_retransmitted();
            self.ask_for_chunk(now, out);
        }
    }

    /// Sends a piece of a snapshot. An older snapshot stays available while a member is fetching it, or a slow member
    /// would have to start over with each new one.
    pub(super) fn on_fetch_chunk(
        &mut self,
        now: Micros,
        from: MemberId,
        viewstamp: Viewstamp,
        offset: u64,
        out: &mut Output,
    ) {
        let view = self.view_number();
        let Some(image) = self.snapshots.find(viewstamp).filter(|image| !self.is_witness_placeholder(image)).cloned()
        else {
            return self.offer_snapshot(now, from, out);
        };
        let mut bytes = Vec::new();
        for piece in image.from(offset) {
            bytes.extend_from_slice(&piece[..piece.len().min(CHUNK_MAX_BYTES - bytes.len())]);
            if bytes.len() == CHUNK_MAX_BYTES {
                break;
            }
        }
        self.snapshots.lend(now, image);
        self.expect_fetches(now, from);
        self.note_syncing_progress(now, from);
        self.send(from, Message::Chunk { view, viewstamp, offset, bytes }, out);
    }

    pub(super) fn on_chunk(
        &mut self,
        now: Micros,
        from: MemberId,
        viewstamp: Viewstamp,
        offset: u64,
        bytes: Vec<u8>,
        out: &mut Output,
    ) {
        let view = self.view_number();
        let Some(transfer) = &mut self.transfer else { return };
        let expected = (transfer.from, transfer.view, transfer.image.viewstamp, transfer.image.size_bytes());
        if expected != (from, view, viewstamp, offset)
            || bytes.is_empty()
            || offset + bytes.len() as u64 > transfer.size_bytes
        {
            return;
        }
        transfer.image.push(bytes);
        transfer.backoff.on_answered();
        if let Role::Primary(primary) = &mut self.role {
            primary.last_progress_at = now;
        }
        self.continue_transfer(now, out);
    }

    /// Installs the fetched snapshot if it is complete and was last offered in the current view. Returns whether the
    /// transfer is over.
    pub(super) fn install_if_complete(&mut self, now: Micros, out: &mut Output) -> bool {
        let Some(transfer) = self.take_complete_transfer() else { return false };
        if transfer.image.digest() != transfer.hash || transfer.viewstamp().op <= self.state.executed().op {
            return true; // The snapshot is damaged, or the log has overtaken it.
        }

        // A state machine with external state may have to fetch that state first, so it is asked again on every tick.
        if !self.is_witness() {
            let first_part = transfer.image.from(0).next().unwrap_or_default();
            let can_restore = self.state.machine_mut().prepare_restore(first_part);
            if !can_restore {
                self.transfer = Some(Transfer { is_postponed: true, ..transfer });
                return false;
            }
        }

        let Transfer { from, image, .. } = transfer;
        self.install(image, out);
        if out.fault.is_none() {
            // The member still needs the entries after the snapshot.
            match &self.role {
                Role::Primary(_) => self.resume_fetch_after_snapshot(now, out),
                _ => self.send_ack(from, out),
            }
        }
        true
    }

    /// Takes the transfer if all bytes have arrived, it belongs to this view (S2), and the store has reserved its room.
    fn take_complete_transfer(&mut self) -> Option<Transfer> {
        let transfer = self.transfer.as_ref()?;
        let is_complete = transfer.image.size_bytes() == transfer.size_bytes
            && transfer.view == self.view_number()
            && self.records.is_durable(transfer.reserve_record);
        if is_complete { self.transfer.take() } else { None }
    }

    fn install(&mut self, image: SnapshotImage, out: &mut Output) {
        // A witness stores the bytes only for others (S13).
        if !self.is_witness()
            && let Err(problem) = self.state.restore(&image)
        {
            let line = format!(
                "a snapshot from another member is unusable ({problem}); restart this member with the newest version \
                 that has run in the cluster, and report the error if it persists"
            );
            return self.fail(line, out);
        }
        let image = Arc::new(image);
        let viewstamp = image.viewstamp;
        let keep_suffix = self.log.contains(viewstamp);
        let record = Record::Install { image: Arc::clone(&image), keep_suffix, control: self.control() };
        let record_number = self.persist(record, out);
        self.log.install(viewstamp, record_number);
        self.snapshots.install(image);
        self.state.install(viewstamp);
    }
}

/// Counts a member's rejection of a viewstamp. If the member seems to have lost a part of its log that it had
/// acknowledged, forgets that acknowledgement so that the primary resends the part.
fn forget_acknowledgement_if_lost(progress: &mut Progress, refused: Viewstamp, barrier: Option<Viewstamp>) {
    if refused == progress.acked {
        progress.mismatches += 1;
    }

    // S14: the member may have restored its log from its mirror and lack this part.
    // Acknowledgements below the barrier do not count for anything.
    let is_below_barrier = barrier.is_some_and(|barrier| progress.acked < barrier);
    let may_be_restored = progress.acked >= refused && is_below_barrier;
    if may_be_restored || progress.mismatches == REFUSALS_MAX {
        progress.acked = Viewstamp::default();
        progress.mismatches = 0;
    }
}

/// Whether the snapshot is smaller than the log from this viewstamp to the snapshot's end. A marker for external state
/// never is, because it stands for the whole state.
pub(super) fn is_snapshot_smaller<M: StateMachine>(
    snapshot: Option<&Arc<SnapshotImage>>,
    state: &State<M>,
    log: &Log,
    viewstamp: Viewstamp,
) -> bool {
    !state.is_external()
        && snapshot.is_some_and(|image| log.bytes_between(viewstamp.op, image.viewstamp.op) > image.size_bytes())
}
