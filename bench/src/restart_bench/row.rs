//! Results, as one JSON line each.

use std::time::Duration;

use serde::Serialize;

use plumeria_tests::lab::Return;

/// One start of a killed replica. Times are in ms since the start of its process, unless stated
/// otherwise.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// Durability mode, and the medium if it is not the usual one.
    pub mode: String,
    /// Requested size of the state in MB.
    pub state_mb: u64,
    /// Size of the log in MiB.
    pub log_mib: u64,
    /// Number of the repetition, starting at 1.
    pub repetition: u64,
    /// Time from the kill to the start.
    pub away_ms: f64,
    /// Bytes of the snapshot in the store, or of the received one.
    pub snapshot_bytes: u64,
    /// Bytes of the log that were read from the store.
    pub scanned_bytes: u64,
    /// Entries replayed from the store.
    pub replayed_entries: u64,
    /// Entries skipped because the snapshot covers them.
    pub skipped_entries: u64,
    /// Time to open and read the store.
    pub store_ms: f64,
    /// Bytes of a received snapshot.
    pub installed_bytes: u64,
    /// Received entries.
    pub appended_entries: u64,
    /// Time to the first acknowledgement, as the member reports it.
    pub first_ack_ms: Option<f64>,
    /// Time until it had caught up, as the member reports it.
    pub caught_up_ms: f64,
    /// Time from the launch until all members were in sync, measured from outside.
    pub in_sync_ms: f64,
    /// Grants per second before the kill.
    pub grants_before: f64,
    /// Grants per second while the member was away.
    pub grants_away: f64,
    /// Grants per second from its start until all members were in sync.
    pub grants_returning: f64,
}

impl Row {
    /// Adds the member's own report.
    pub(super) fn with(self, back: &Return) -> Row {
        let caught_up = &back.caught_up;
        let row = Row {
            snapshot_bytes: caught_up.installed_bytes,
            installed_bytes: caught_up.installed_bytes,
            appended_entries: caught_up.appended_entries,
            first_ack_ms: caught_up.first_ack.map(ms),
            caught_up_ms: ms(caught_up.elapsed),
            ..self
        };
        match &back.found {
            None => row,
            Some(found) => Row {
                snapshot_bytes: found.snapshot_bytes,
                scanned_bytes: found.scanned_bytes,
                replayed_entries: found.replayed_entries,
                skipped_entries: found.skipped_entries,
                store_ms: ms(found.elapsed),
                ..row
            },
        }
    }
}

/// An event in a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Moment {
    /// The replica was killed.
    Killed,
    /// It was started again.
    Started,
    /// All members were in sync.
    InSync,
}

/// Grants of the clients around a kill.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Timeline {
    /// As in a [`Row`].
    pub mode: String,
    /// Bytes of the snapshot in the store, or of the received one.
    pub snapshot_bytes: u64,
    /// Time in ms, and total number of grants at that time.
    pub grants: Vec<(f64, u64)>,
    /// Events with their time in ms.
    pub moments: Vec<(f64, Moment)>,
}

pub(super) fn ms(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}
