//! A member's counters, for human readers. Counting never blocks a thread.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::{Micros, Record, RecordNumber};

/// What a member has done since it started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Statistics {
    /// The medium's counters. All are 0 if the log is in process memory.
    pub store: nvm_log::Statistics,
    /// Durable snapshots of this member's state.
    pub snapshots: Snapshots,
    /// How much the view number has increased since startup.
    pub views: u64,
    /// Messages from other members that were dropped because the queue was full.
    pub dropped_messages: u64,
    /// Connections that were closed because another member violated the protocol.
    pub peer_protocol_errors: u64,
}

/// Snapshots of this member's state. Each is timed from its first part until everything is durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Snapshots {
    /// Number of snapshots.
    pub count: u64,
    /// Total time in µs.
    pub sum_us: Micros,
    /// Duration of the last one in µs.
    pub last_us: Micros,
    /// Size of the last one in bytes.
    pub last_bytes: u64,
}

/// Counters that the threads update.
#[derive(Default)]
pub(super) struct Counts {
    /// When the replica thread started its last round.
    round_at: AtomicU64,
    /// When the member entered its view, in µs on its own clock.
    view_at: AtomicU64,
    /// How long a primary may be silent before the member suspects it, in µs. 0 before the first tick.
    election_timeout: AtomicU64,
    /// See [`crate::Handle::is_in_contact`].
    is_in_contact: AtomicBool,
    is_disk_full: AtomicBool,
    store: Mutex<nvm_log::Statistics>,
    snapshots: Mutex<Snapshots>,
}

impl Counts {
    pub(super) fn enter_view(&self, now: Micros) {
        self.view_at.store(now, Ordering::Relaxed);
    }

    pub(super) fn view_entered_at(&self) -> Micros {
        self.view_at.load(Ordering::Relaxed)
    }

    /// Notes the time at which the replica thread starts a round.
    pub(super) fn begin_round(&self, now: Micros) {
        self.round_at.store(now, Ordering::Relaxed);
    }

    pub(super) fn round_started_at(&self) -> Micros {
        self.round_at.load(Ordering::Relaxed)
    }

    pub(super) fn set_election_timeout(&self, election_timeout: Micros) {
        self.election_timeout.store(election_timeout, Ordering::Relaxed);
    }

    pub(super) fn election_timeout(&self) -> Micros {
        self.election_timeout.load(Ordering::Relaxed)
    }

    pub(super) fn set_in_contact(&self, is_in_contact: bool) {
        self.is_in_contact.store(is_in_contact, Ordering::Relaxed);
    }

    pub(super) fn is_in_contact(&self) -> bool {
        self.is_in_contact.load(Ordering::Relaxed)
    }

    pub(super) fn set_disk_full(&self, is_full: bool) {
        self.is_disk_full.store(is_full, Ordering::Relaxed);
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    pub(super) fn set_store(&self, store: nvm_log::Statistics) {
        *self.store.lock() = store;
    }

    pub(super) fn store(&self) -> nvm_log::Statistics {
        *self.store.lock()
    }

    pub(super) fn snapshots(&self) -> Snapshots {
        *self.snapshots.lock()
    }

    fn add_snapshot(&self, us: Micros, bytes: u64) {
        let mut snapshots = self.snapshots.lock();
        let Snapshots { count, sum_us, .. } = *snapshots;
        *snapshots = Snapshots { count: count + 1, sum_us: sum_us + us, last_us: us, last_bytes: bytes };
    }
}

/// Times snapshots by watching their records.
#[derive(Debug, Default)]
pub(super) struct SnapshotTimer {
    begun_at: Option<Micros>,
    /// The last record of a snapshot, when the snapshot started, and its size.
    storing: Option<(RecordNumber, Micros, u64)>,
}

impl SnapshotTimer {
    /// Observes a record that is being written. A witness's placeholder does not count as a snapshot.
    pub(super) fn on_record(&mut self, record: &Record, token: RecordNumber, now: Micros) {
        match record {
            Record::SnapshotPart { offset: 0, .. } => self.begun_at = Some(now),
            Record::Snapshot { image, .. } if image.size_bytes() > 0 => {
                self.storing = Some((token, self.begun_at.take().unwrap_or(now), image.size_bytes()));
            }
            Record::Install { .. } => *self = SnapshotTimer::default(),
            _ => {}
        }
    }

    /// Notes that all records up to this one are durable.
    pub(super) fn on_durable(&mut self, token: RecordNumber, now: Micros, counts: &Counts) {
        if let Some((_, begun_at, bytes)) = self.storing.take_if(|(last, ..)| *last <= token) {
            counts.add_snapshot(now - begun_at, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{SnapshotImage, Viewstamp};

    fn last(state: &[u8]) -> Record {
        Record::Snapshot { image: Arc::new(SnapshotImage::of(Viewstamp::default(), state)), release: 0 }
    }

    #[test]
    fn a_snapshot_counts_from_its_first_part_until_its_last_record_is_durable() {
        let mut timer = SnapshotTimer::default();
        let counts = Counts::default();
        let part = |offset| Record::SnapshotPart { viewstamp: Viewstamp::default(), offset, bytes: Arc::default() };
        timer.on_record(&part(0), 1, 100);
        timer.on_durable(1, 110, &counts);
        timer.on_record(&part(9), 2, 120);
        timer.on_record(&last(b"state"), 3, 130);
        timer.on_durable(2, 140, &counts);
        assert_eq!(counts.snapshots().count, 0);
        timer.on_durable(3, 150, &counts);
        timer.on_durable(4, 160, &counts);
        assert_eq!(counts.snapshots(), Snapshots { count: 1, sum_us: 50, last_us: 50, last_bytes: 5 });
        timer.on_record(&last(b"st"), 5, 200);
        timer.on_durable(5, 210, &counts);
        assert_eq!(counts.snapshots(), Snapshots { count: 2, sum_us: 60, last_us: 10, last_bytes: 2 });
    }

    #[test]
    fn markers_and_replaced_snapshots_are_not_counted() {
        let mut timer = SnapshotTimer::default();
        let counts = Counts::default();
        timer.on_record(&last(b""), 1, 100);
        timer.on_durable(1, 110, &counts);
        timer.on_record(&last(b"state"), 2, 120);
        let image = Arc::new(SnapshotImage::of(Viewstamp::default(), b"theirs"));
        timer.on_record(&Record::Install { image, keep_suffix: false, control: crate::Control::default() }, 3, 130);
        timer.on_durable(3, 140, &counts);
        assert_eq!(counts.snapshots(), Snapshots::default());
    }
}
