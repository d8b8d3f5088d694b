//! Taking snapshots of this member's state, in parts.
//!
//! # Why it is correct
//!
//! A snapshot is the state after one entry. The state machine preserves this state while it executes later entries (see
//! [`StateMachine::begin_snapshot`]), so the bytes depend only on the executed ops. Members can therefore compare them,
//! and a transfer can continue from another member.
//!
//! Each part is a record, and a crash between parts leaves the previous snapshot in place. The record that switches to
//! the new snapshot follows all entries that it covers. Once it is durable, the log is released up to the *previous*
//! snapshot, so that lagging members can still get entries, or up to the new one if the log is more than half full.
//!
//! # Why it does not delay the service
//!
//! One step produces at most one part of about [`SNAPSHOT_PART_BYTES`], and the next part waits until that one is
//! durable. Parts are produced on each tick, and also with each entry if the log is more than half full, so that a
//! snapshot completes before the log fills up. Released entries and replaced snapshots are freed in small steps.
//!
//! # When a snapshot is taken
//!
//! Suppose that the state is S bytes and the log grows by L bytes between snapshots. A larger L means fewer snapshots
//! to write, while a smaller L makes restarts faster, because a member re-executes up to L bytes. L = S balances the
//! two. The settings give a minimum, and the maximum is a sixth of the log's capacity, so the log should be about six
//! times the size of the state. The shell and a witness can also request a snapshot.
//!
//! If the medium has no room for a snapshot, the member carries on with the previous one and retries after
//! [`NO_ROOM_PAUSE`]. It does not stop, because all members have similar states and often identical disks, so they
//! would all stop together. A primary whose log is nearly full hands over. If no member has room, the logs fill up and
//! the service reports that it is busy.

use std::sync::Arc;

use super::{OwnLog, Replica};
use crate::core::limits::{RELEASED_MAX_COMMANDS, SNAPSHOT_FREE_MAX_BYTES, SNAPSHOT_PART_BYTES};
use crate::{Micros, Output, Record, RecordNumber, SnapshotImage, SnapshotPart, StateMachine, Viewstamp};

/// Between snapshots, the log grows by at most its capacity divided by this number, so two such intervals plus the
/// growth during a snapshot fit in half of the capacity.
const INTERVAL_DIVISOR: usize = 6;

/// After this many stall times without a request, a lent snapshot is dropped if there is a newer
/// one.
const LENT_TIMEOUT: u64 = 2;

/// Delay before retrying a snapshot for which there was no room, in µs.
const NO_ROOM_PAUSE: Micros = 10_000_000;

/// A snapshot of this member's state that is not durable yet.
#[derive(Clone, Debug)]
enum PendingSnapshot {
    /// Parts are being produced.
    Making {
        /// The parts so far.
        image: SnapshotImage,
        /// The record of the last part.
        record_number: RecordNumber,
    },
    /// All parts have been produced, but the record that makes this snapshot the newest one is not durable yet.
    Storing {
        image: Arc<SnapshotImage>,
        /// The log is released up to this op when the record is durable.
        release: u64,
        record_number: RecordNumber,
    },
}

impl PendingSnapshot {
    fn viewstamp(&self) -> Viewstamp {
        match self {
            PendingSnapshot::Making { image, .. } => image.viewstamp,
            PendingSnapshot::Storing { image, .. } => image.viewstamp,
        }
    }
}

/// The snapshots that a member holds, takes and lends.
#[derive(Clone, Debug)]
pub(super) struct Snapshots {
    /// The newest durable snapshot.
    newest: Option<Arc<SnapshotImage>>,
    /// The next snapshot of this member's state.
    under_way: Option<PendingSnapshot>,
    /// The last entry that a requested snapshot must include.
    wanted: Viewstamp,
    /// Since when the medium has had no room for a snapshot.
    no_room_since: Option<Micros>,
    /// Whether the next part may be produced: a tick has passed since the last part, or the log is more than half full.
    is_part_due: bool,
    /// A replaced snapshot whose memory is being freed in steps.
    being_freed: Option<SnapshotImage>,
    /// The snapshot that another member is fetching, and when that member last asked. It stays available even after a
    /// newer one has replaced it.
    lent: Option<(Arc<SnapshotImage>, Micros)>,
    /// Size in bytes of the entries executed since the last snapshot. A restarted member re-executes them, so it takes
    /// its next snapshot at the same point as it would have without the restart.
    grown_bytes: usize,
}

impl Snapshots {
    pub(super) fn new(newest: Option<Arc<SnapshotImage>>) -> Self {
        Snapshots {
            newest,
            under_way: None,
            wanted: Viewstamp::default(),
            no_room_since: None,
            is_part_due: false,
            being_freed: None,
            lent: None,
            grown_bytes: 0,
        }
    }

    pub(super) fn newest(&self) -> Option<&Arc<SnapshotImage>> {
        self.newest.as_ref()
    }

    /// The last viewstamp that the newest snapshot covers.
    pub(super) fn covered_upto(&self) -> Viewstamp {
        self.newest.as_ref().map_or(Viewstamp::default(), |image| image.viewstamp)
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.under_way.is_some()
    }

    /// Whether the medium recently had no room for a snapshot.
    pub(super) fn lacks_room(&self) -> bool {
        self.no_room_since.is_some()
    }

    pub(super) fn note_growth(&mut self, bytes: usize) {
        self.grown_bytes += bytes;
    }

    pub(super) fn make_part_due(&mut self) {
        self.is_part_due = true;
    }

    pub(super) fn tick(&mut self, now: Micros, stall: Micros) {
        self.is_part_due = true;
        self.no_room_since.take_if(|since| now >= *since + NO_ROOM_PAUSE);
        if let Some((image, _)) = self.lent.take_if(|(_, asked_at)| now > *asked_at + LENT_TIMEOUT * stall) {
            self.free_when_unused(Some(image));
        }
    }

    /// Registers a complete snapshot. Once this record is durable, it becomes the newest one and the log is released up
    /// to `release`.
    pub(super) fn store(&mut self, image: Arc<SnapshotImage>, release: u64, record_number: RecordNumber) {
        self.under_way = Some(PendingSnapshot::Storing { image, release, record_number });
    }

    /// The snapshot of this entry, if it is the newest one or the lent one.
    pub(super) fn find(&self, viewstamp: Viewstamp) -> Option<&Arc<SnapshotImage>> {
        let lent = self.lent.as_ref().map(|(image, _)| image);
        self.newest.iter().chain(lent).find(|image| image.viewstamp == viewstamp)
    }

    /// Keeps the snapshot available for the member that is fetching it.
    pub(super) fn lend(&mut self, now: Micros, image: Arc<SnapshotImage>) {
        let before = self.lent.replace((image, now)).map(|(image, _)| image);
        self.free_when_unused(before);
    }

    /// Makes another member's snapshot the newest one, dropping this member's own if one is under way.
    pub(super) fn install(&mut self, image: Arc<SnapshotImage>) {
        self.under_way = None;
        self.grown_bytes = 0;
        self.replace(image);
    }

    fn replace(&mut self, image: Arc<SnapshotImage>) {
        let before = self.newest.replace(image);
        self.free_when_unused(before);
    }

    /// Lets go of an image. Its memory is freed in steps if nothing else uses it.
    fn free_when_unused(&mut self, image: Option<Arc<SnapshotImage>>) {
        if let Some(image) = image.and_then(Arc::into_inner) {
            self.being_freed = Some(image);
        }
    }

    fn free_replaced(&mut self) {
        if let Some(image) = &mut self.being_freed {
            image.free_tail(SNAPSHOT_FREE_MAX_BYTES);
            self.being_freed.take_if(|image| image.size_bytes() == 0);
        }
    }

    /// Switches to the new snapshot and releases the log, if the record for that is durable.
    pub(super) fn on_durable(&mut self, number: RecordNumber, log: &mut OwnLog) {
        let is_durable = |under_way: &mut PendingSnapshot| matches!(under_way, PendingSnapshot::Storing { record_number, .. } if *record_number <= number);
        if let Some(PendingSnapshot::Storing { image, release, .. }) = self.under_way.take_if(is_durable) {
            self.replace(image);
            log.release(release);
        }
    }

    /// Drops everything that exists only for a limited time, and lowers the record numbers.
    #[cfg(any(test, feature = "model"))]
    pub(super) fn forget_time(&mut self, by: RecordNumber) {
        self.lent = None;
        self.being_freed = None;
        if let Some(PendingSnapshot::Making { record_number, .. } | PendingSnapshot::Storing { record_number, .. }) =
            &mut self.under_way
        {
            *record_number = record_number.saturating_sub(by);
        }
    }
}

impl<M: StateMachine> Replica<M> {
    /// Performs the next step of taking a snapshot and of freeing memory.
    pub(super) fn step_snapshot(&mut self, out: &mut Output) {
        self.log.drop_released(RELEASED_MAX_COMMANDS);
        self.snapshots.free_replaced();
        let is_turn = std::mem::take(&mut self.snapshots.is_part_due);
        match &self.snapshots.under_way {
            None if self.is_snapshot_due() => self.begin_snapshot(out),
            None => self.make_room(out),
            Some(PendingSnapshot::Making { record_number, .. })
                if is_turn && self.records.is_durable(*record_number) =>
            {
                let part = self.state.machine_mut().next_snapshot_part(SNAPSHOT_PART_BYTES);
                self.take_part(part, out);
            }
            _ => {}
        }
    }

    /// Releases the log up to the newest snapshot if it is more than half full. This frees a full
    /// log after a restart, when there is nothing to execute and so no new snapshot to take.
    fn make_room(&mut self, out: &mut Output) {
        if self.is_log_half_full() {
            self.release_covered(out);
        }
    }

    /// Releases the log up to the newest snapshot, unless another snapshot is under way.
    pub(super) fn release_covered(&mut self, out: &mut Output) {
        if let Some(image) = &self.snapshots.newest
            && !self.snapshots.is_under_way()
            && !self.is_witness()
            && self.log.can_release(image.viewstamp.op)
        {
            let image = Arc::clone(image);
            let release = image.viewstamp.op;
            let record_number = self.persist(Record::Release { op: release }, out);
            self.snapshots.store(image, release, record_number);
        }
    }

    /// Whether the log is more than half full.
    pub(super) fn is_log_half_full(&self) -> bool {
        self.log.bytes() > self.settings.log_capacity_bytes / 2
    }

    /// Whether a snapshot is possible and needed. See "When a snapshot is taken" in the module documentation.
    pub(super) fn is_snapshot_due(&self) -> bool {
        let Snapshots { newest, wanted, grown_bytes, .. } = &self.snapshots;
        let covered = self.snapshots.covered_upto();
        let size = newest.as_ref().map_or(0, |image| usize::try_from(image.size_bytes()).unwrap_or(usize::MAX));
        // A marker stands for a state of unknown size, so the log is kept for as long as possible.
        let size = if self.state.is_external() { usize::MAX } else { size };
        let interval =
            size.max(self.settings.snapshot_every_bytes).min(self.settings.log_capacity_bytes / INTERVAL_DIVISOR);

        let is_possible = !self.is_witness() && !self.snapshots.lacks_room() && self.state.executed() > covered;
        let is_needed = self.is_log_half_full() || *grown_bytes >= interval || covered < *wanted;
        is_possible && is_needed
    }

    /// Requests a snapshot of everything executed so far, and returns the entry that it must at least include. Returns
    /// `None` on a witness, or if nothing has been executed.
    pub fn request_snapshot(&mut self) -> Option<Viewstamp> {
        let executed = self.state.executed();
        if self.is_witness() || executed == Viewstamp::default() {
            return None;
        }
        self.snapshots.wanted = executed;
        Some(executed)
    }

    /// Whether the medium has no room for a snapshot. Returns `None` while an attempt is under way.
    pub(crate) fn is_disk_full(&self) -> Option<bool> {
        (!self.snapshots.is_under_way()).then(|| self.snapshots.lacks_room())
    }

    /// The newest durable snapshot.
    pub fn newest_snapshot(&self) -> Option<&Arc<SnapshotImage>> {
        self.snapshots.newest()
    }

    fn begin_snapshot(&mut self, out: &mut Output) {
        self.snapshots.grown_bytes = 0;
        let image = SnapshotImage::new(self.state.executed());
        self.snapshots.under_way = Some(PendingSnapshot::Making { image, record_number: 0 });
        let part = self.state.machine_mut().begin_snapshot(SNAPSHOT_PART_BYTES);
        self.take_part(part, out);
    }

    /// Adds a part to the snapshot in progress, and stores it. The last part's record switches to the new snapshot, and
    /// says how far the log is released.
    fn take_part(&mut self, part: SnapshotPart, out: &mut Output) {
        if part.bytes.is_empty() && !part.is_last {
            return; // An external state is not durable yet.
        }
        let Some(PendingSnapshot::Making { mut image, .. }) = self.snapshots.under_way.take() else { return };
        let SnapshotPart { bytes, is_last } = part;
        let (offset, bytes) = image.push(bytes);
        let viewstamp = image.viewstamp;
        if !is_last {
            let record_number = self.persist(Record::SnapshotPart { viewstamp, offset, bytes }, out);
            self.snapshots.under_way = Some(PendingSnapshot::Making { image, record_number });
            return;
        }

        let previous = self.snapshots.covered_upto().op;
        // A member that is fetching the lent snapshot needs the entries after it, so they are released only if space is
        // short.
        let lent = self.snapshots.lent.as_ref().map_or(u64::MAX, |(image, _)| image.viewstamp.op);
        let release = if self.is_log_half_full() { viewstamp.op } else { previous.min(lent) };
        let image = Arc::new(image);
        let record_number = self.persist(Record::Snapshot { image: Arc::clone(&image), release }, out);
        self.snapshots.store(image, release, record_number);
    }

    pub(super) fn on_no_room(&mut self, now: Micros, viewstamp: Viewstamp, out: &mut Output) {
        if self.snapshots.under_way.as_ref().is_some_and(|under_way| under_way.viewstamp() == viewstamp) {
            self.snapshots.under_way = None;
            self.state.machine_mut().abandon_snapshot();
            if self.is_witness() {
                self.state.set_dropped(self.snapshots.covered_upto());
            }
            self.snapshots.wanted = self.snapshots.wanted.max(viewstamp);
            self.snapshots.no_room_since = Some(now);
        }
        if self.transfer.take_if(|transfer| transfer.viewstamp() == viewstamp).is_some() {
            self.snapshots.no_room_since = Some(now);
        }
        if !self.has_room() {
            // This primary would reject all commands, and another member may have a larger disk.
            self.on_hand_over(now, None, out);
        }
    }
}
