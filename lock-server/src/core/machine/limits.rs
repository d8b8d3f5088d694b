//! Limits that affect what an op does. They are part of the state and of snapshots, because members with different
//! limits would execute the same op differently. The exception is [`Limits::entries`], which is the same in all
//! machines.

use serde::{Deserialize, Serialize};

/// Maximum number of entries across all sessions. A held lock counts as one entry, a remembered outcome as one, and a
/// place in a queue as [`PLACE_ENTRIES`].
///
/// If many sessions used the other limits in full, the locks and outcomes would not fit in any memory, and all members
/// would run out of it at the same time. A held lock takes 200 bytes with a 32-byte name, and 420 with the longest
/// name, so the entries take 0.8 GB in total, or 1.7 GB at worst. A snapshot is less than a third of the size that
/// other members accept.
pub(super) const ENTRIES_MAX: u64 = 4_000_000;
/// Cost of a place in a queue, in entries. A place in an otherwise empty queue takes 1300 bytes, mostly for the lock
/// itself.
pub(super) const PLACE_ENTRIES: u64 = 4;
/// Cost of a permit, in entries. It is the same whether the permit is held or waiting, so a grant never needs extra
/// room.
pub(super) const PERMIT_ENTRIES: u64 = 4;
/// Cost of a parking session, in entries, on top of the one for its lock.
pub(super) const PARKING_ENTRIES: u64 = 7;
/// Cost of a mark, in entries, until marks have their own budget. A mark has three strings of up to 255 bytes.
pub(super) const MARK_ENTRIES: u64 = 4;
/// Maximum size of an entry in a snapshot: a 255-byte name and seven numbers.
pub(super) const ENTRY_MAX_BYTES: u64 = 320;
const _: () = assert!(ENTRIES_MAX * ENTRY_MAX_BYTES < rsm::limits::SNAPSHOT_MAX_BYTES / 3);
/// Maximum size of a mark in a snapshot, including its owner, its schedule and the mark of an earlier run.
const MARK_MAX_BYTES: u64 = 2400;
const _: () =
    assert!(ENTRIES_MAX * (ENTRY_MAX_BYTES + MARK_MAX_BYTES / MARK_ENTRIES) < rsm::limits::SNAPSHOT_MAX_BYTES);
/// Size of a session's request window when all entries are in use. Clients must still be able to release locks, and the
/// outcomes of those requests are remembered. With 100,000 sessions, that is at most 6.4 million outcomes of about 60
/// bytes each.
pub(super) const WINDOW_WHEN_FULL: u64 = 64;

/// Limits on the size of the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Maximum number of sessions, including dead ones that have not been swept yet.
    pub sessions: u64,
    /// Maximum number of locks that a session can hold or wait for.
    pub locks_per_session: u64,
    /// Maximum number of lock queues that a session can wait in, and also of permits that it can hold or wait for.
    pub waiters_per_session: u64,
    /// Size of a session's request window, starting at its floor. It bounds the number of remembered outcomes.
    pub request_window: u64,
    /// Maximum number of entries across all sessions. Only tests change it, and it is not part of snapshots.
    #[serde(skip, default = "entries_max")]
    pub entries: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            sessions: 100_000,
            locks_per_session: 1_000_000,
            waiters_per_session: 65_536,
            request_window: lock_protocol::REQUEST_WINDOW,
            entries: entries_max(),
        }
    }
}

impl Limits {
    /// Maximum number of marks: as many as an earlier version could store in its lock entries.
    pub(super) fn marks(&self) -> u64 {
        self.entries / MARK_ENTRIES
    }

    /// Maximum number of reservations. They take up less than three quarters of the entries, so they cannot lock
    /// clients out.
    pub(super) fn reservations(&self) -> u64 {
        self.entries / 16
    }
}

fn entries_max() -> u64 {
    ENTRIES_MAX
}

/// Entries needed to acquire one lock: those for a place in the queue, or one for a held lock.
pub(super) fn acquire_cost(must_queue: bool) -> u64 {
    if must_queue { PLACE_ENTRIES } else { 1 }
}

/// The number of entries in use; see [`ENTRIES_MAX`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EntryCount(u64);

impl EntryCount {
    pub(super) fn new(entries: u64) -> Self {
        EntryCount(entries)
    }

    pub(super) fn get(self) -> u64 {
        self.0
    }

    pub(super) fn add(&mut self, entries: u64) {
        self.0 += entries;
    }

    pub(super) fn subtract(&mut self, entries: u64) {
        self.0 -= entries;
    }

    pub(super) fn has_room_for(self, entries: u64, limits: &Limits) -> bool {
        self.0 + entries <= limits.entries
    }
}
