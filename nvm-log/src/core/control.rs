//! The control record holds all data that is replaced rather than appended, and is written atomically.
//!
//! Writes alternate between two slots, and the record with the higher sequence number wins, so a crash during a write
//! leaves the other slot intact. Each slot has two non-adjacent copies, so it survives one bad page.
//!
//! If both copies of the newest record are damaged, falling back to the older slot would revive a superseded promise.
//! To prevent that, flush proofs contain the sequence number of the newest durable record, and the store is reported as
//! damaged if only an older record is left.

use crate::core::layout::{
    CONTROL_BYTES, COUNTER_LIMIT, Layout, checksum, id_at, is_plausible_position, put, u32_at, u64_at,
};
use crate::core::snapshot::StoredSnapshot;
use crate::medium::{Medium, write_over};
use crate::{Error, Part};

/// Maximum size of a blob for [`crate::Store::set_control`], in bytes.
pub const CONTROL_MAX_BYTES: usize = 16 << 10;

const MAGIC: u32 = u32::from_le_bytes(*b"CTL1");
const HEADER: usize = 512;
/// Maximum number of bridges in a log.
pub(crate) const BRIDGES_MAX: usize = 8;
const HAS_BLOB: u32 = 1;
const FLUSHES_PROOFS: u32 = 2;

/// Offset of the first bridge in a record.
const BRIDGES_OFFSET: usize = 296;
const BRIDGE_BYTES: usize = 24;

const _: () = assert!(BRIDGES_OFFSET + BRIDGE_BYTES * BRIDGES_MAX <= HEADER);
const _: () = assert!((HEADER + CONTROL_MAX_BYTES) as u64 <= CONTROL_BYTES);

/// A position where the log may begin, and what the first frame there must match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    /// Position of the first frame.
    pub(crate) position: u64,
    /// Last op before that frame.
    pub(crate) op: u64,
    /// View of that op.
    pub(crate) view: u64,
    /// Header checksum of the previous frame.
    pub(crate) previous_checksum: u32,
}

impl Head {
    fn encode(&self, into: &mut [u8], offset: usize) {
        put_words(into, offset, &[self.position, self.op, self.view, u64::from(self.previous_checksum)]);
    }

    fn decode(bytes: &[u8], offset: usize) -> Head {
        Head {
            position: u64_at(bytes, offset),
            op: u64_at(bytes, offset + 8),
            view: u64_at(bytes, offset + 16),
            previous_checksum: u64_at(bytes, offset + 24) as u32,
        }
    }
}

/// A link that bypasses a damaged range: after position `from`, the log continues at `to`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bridge {
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// Header checksum that the frame at `to` expects its predecessor to have.
    pub(crate) previous_checksum: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    /// Number of records written since the store was formatted.
    pub(crate) sequence: u64,
    pub(crate) cluster: [u8; 16],
    /// Number of times the store has been opened. Frames from `opening_position` onwards carry this number.
    pub(crate) opening: u32,
    pub(crate) opening_position: u64,
    pub(crate) head: Head,
    /// All frames before this position were durable when the record was written.
    pub(crate) durable_position: u64,
    /// Last op of the log at that time.
    pub(crate) durable_op: u64,
    /// First and last of the ops before the head that no snapshot covers, or zeros if there are none.
    pub(crate) lost_ops: (u64, u64),
    pub(crate) boot_id: [u8; 16],
    pub(crate) flushes_proofs: bool,
    /// The snapshot in each area. The higher generation is the newer one.
    pub(crate) snapshots: [Option<StoredSnapshot>; 2],
    /// For each area's snapshot, the position where log replay can start because the snapshot covers all earlier ops.
    /// The frames there are still verified.
    pub(crate) replay_starts: [Head; 2],
    /// At most [`BRIDGES_MAX`], in log order.
    pub(crate) bridges: Vec<Bridge>,
    pub(crate) blob: Option<Vec<u8>>,
}

impl Record {
    /// Replaces the contents of `into` with the header and the blob. `FORMAT.md` lists the offsets.
    fn encode(&self, salt: u64, into: &mut Vec<u8>) {
        let blob = self.blob.as_deref().unwrap_or_default();
        into.clear();
        into.resize(HEADER, 0);

        let flags = u32::from(self.blob.is_some()) * HAS_BLOB + u32::from(self.flushes_proofs) * FLUSHES_PROOFS;
        put(into, 0, &MAGIC.to_le_bytes());
        put(into, 8, &self.sequence.to_le_bytes());
        put(into, 16, &(blob.len() as u32).to_le_bytes());
        put(into, 20, &flags.to_le_bytes());
        put(into, 24, &self.cluster);
        put(into, 40, &self.opening.to_le_bytes());
        put(into, 48, &self.opening_position.to_le_bytes());
        self.head.encode(into, 56);
        put_words(into, 88, &[self.durable_position, self.durable_op, self.lost_ops.0, self.lost_ops.1]);
        put(into, 120, &self.boot_id);
        for (index, stored) in self.snapshots.iter().enumerate() {
            put(into, 136 + 48 * index, &StoredSnapshot::encode(stored.as_ref()));
        }
        self.replay_starts[0].encode(into, 232);
        self.replay_starts[1].encode(into, 264);
        for (index, bridge) in self.bridges.iter().enumerate() {
            let offset = BRIDGES_OFFSET + BRIDGE_BYTES * index;
            put_words(into, offset, &[bridge.from, bridge.to, u64::from(bridge.previous_checksum)]);
        }
        into.extend_from_slice(blob);

        let sum = checksum(salt, &into[8..]);
        put(into, 4, &sum.to_le_bytes());
    }

    /// Decodes a header and its blob. Returns `None` if the checksum is wrong or a number is impossible.
    fn decode(salt: u64, bytes: &[u8]) -> Option<Record> {
        if u32_at(bytes, 4) != checksum(salt, &bytes[8..]) {
            return None;
        }

        let flags = u32_at(bytes, 20);
        let record = Record {
            sequence: u64_at(bytes, 8),
            cluster: id_at(bytes, 24),
            opening: u32_at(bytes, 40),
            opening_position: u64_at(bytes, 48),
            head: Head::decode(bytes, 56),
            durable_position: u64_at(bytes, 88),
            durable_op: u64_at(bytes, 96),
            lost_ops: (u64_at(bytes, 104), u64_at(bytes, 112)),
            boot_id: id_at(bytes, 120),
            flushes_proofs: flags & FLUSHES_PROOFS != 0,
            snapshots: [StoredSnapshot::decode(&bytes[136..184]), StoredSnapshot::decode(&bytes[184..232])],
            replay_starts: [Head::decode(bytes, 232), Head::decode(bytes, 264)],
            bridges: decode_bridges(bytes),
            blob: if flags & HAS_BLOB != 0 { Some(bytes[HEADER..].to_vec()) } else { None },
        };
        if record.has_plausible_numbers() { Some(record) } else { None }
    }

    /// Whether a store could have written these positions, ops and counters. A forged record can have a valid checksum,
    /// and later arithmetic on its numbers must not overflow.
    fn has_plausible_numbers(&self) -> bool {
        let [start_a, start_b] = self.replay_starts;
        let positions =
            [self.opening_position, self.durable_position, self.head.position, start_a.position, start_b.position];
        let bridge_ends = self.bridges.iter().flat_map(|bridge| [bridge.from, bridge.to]);
        if !positions.into_iter().chain(bridge_ends).all(is_plausible_position) {
            return false;
        }

        // Adding 1 to an op number must not overflow.
        let ops = [self.head.op, self.durable_op, self.lost_ops.0, self.lost_ops.1, start_a.op, start_b.op];
        if ops.contains(&u64::MAX) {
            return false;
        }

        for snapshot in self.snapshots.iter().flatten() {
            if snapshot.meta.op == u64::MAX || snapshot.generation >= COUNTER_LIMIT {
                return false;
            }
        }
        self.sequence < COUNTER_LIMIT
    }

    /// Index of the area with the newest snapshot.
    pub(crate) fn newest_snapshot(&self) -> Option<usize> {
        let generation = |area: usize| self.snapshots[area].map(|stored| stored.generation);
        (0..2).filter(|&area| generation(area).is_some()).max_by_key(|&area| generation(area))
    }

    /// View and number of the newest snapshot's op. Zeros if there is no snapshot.
    pub(crate) fn snapshot_viewstamp(&self) -> (u64, u64) {
        let stored = self.newest_snapshot().and_then(|area| self.snapshots[area]);
        stored.map_or((0, 0), |stored| (stored.meta.view, stored.meta.op))
    }

    /// Writes both copies of the record to its slot. The record takes effect with the next flush.
    pub(crate) fn write(
        &self,
        medium: &mut impl Medium,
        layout: &Layout,
        salt: u64,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Error> {
        self.encode(salt, buffer);
        let slot = (self.sequence & 1) as usize;
        for at in layout.controls[slot] {
            write_over(medium, at, buffer).map_err(Error::io("writing the control record"))?;
        }
        Ok(())
    }

    /// Reads all four copies, and returns the newest intact record.
    ///
    /// # Errors
    /// Fails if no copy is intact, if both copies of one slot are unreadable, or on any other I/O error.
    pub(crate) fn read(medium: &impl Medium, layout: &Layout, salt: u64) -> Result<Record, Error> {
        let mut newest: Option<Record> = None;
        for slot in layout.controls {
            let copies = slot.map(|at| Record::read_copy(medium, salt, at));
            // A slot with no readable copy may have held the newest record, and a crash alone cannot cause this.
            let has_readable_copy = copies.iter().any(Result::is_ok);

            for copy in copies {
                let found = match copy {
                    Ok(Some(record)) => record,
                    // The copy is damaged, or a crash interrupted its write.
                    Ok(None) => continue,
                    Err(error) if has_readable_copy && error.is_unreadable() => continue,
                    Err(error) => return Err(error),
                };
                if newest.as_ref().is_none_or(|newest| newest.sequence < found.sequence) {
                    newest = Some(found);
                }
            }
        }
        newest.ok_or(Error::Damaged { part: Part::Control, detail: "no copy is intact" })
    }

    /// Whether both copies of the record with this sequence number are intact.
    pub(crate) fn are_both_copies_intact(
        medium: &impl Medium,
        layout: &Layout,
        salt: u64,
        sequence: u64,
    ) -> Result<bool, Error> {
        for at in layout.controls[(sequence & 1) as usize] {
            match Record::read_copy(medium, salt, at) {
                Ok(Some(copy)) if copy.sequence == sequence => {}
                Err(error) if !error.is_unreadable() => return Err(error),
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Reads the copy at this offset. Returns `None` if it is not an intact record.
    fn read_copy(medium: &impl Medium, salt: u64, at: u64) -> Result<Option<Record>, Error> {
        let reading = Error::io("reading the control record");
        let mut bytes = vec![0; HEADER];
        medium.read(at, &mut bytes).map_err(&reading)?;
        let blob_len = u32_at(&bytes, 16) as usize;
        if u32_at(&bytes, 0) != MAGIC || blob_len > CONTROL_MAX_BYTES {
            return Ok(None);
        }
        bytes.resize(HEADER + blob_len, 0);
        medium.read(at + HEADER as u64, &mut bytes[HEADER..]).map_err(&reading)?;
        Ok(Record::decode(salt, &bytes))
    }
}

/// Decodes a record's bridges. No count is stored, because every bridge points forward and the last one is followed by
/// zeros.
fn decode_bridges(bytes: &[u8]) -> Vec<Bridge> {
    let mut bridges = Vec::new();
    for index in 0..BRIDGES_MAX {
        let offset = BRIDGES_OFFSET + BRIDGE_BYTES * index;
        let from = u64_at(bytes, offset);
        let to = u64_at(bytes, offset + 8);
        if from >= to {
            break;
        }
        bridges.push(Bridge { from, to, previous_checksum: u64_at(bytes, offset + 16) as u32 });
    }
    bridges
}

/// Writes consecutive 8-byte numbers, starting at `offset`.
fn put_words(into: &mut [u8], offset: usize, words: &[u64]) {
    for (index, word) in words.iter().enumerate() {
        put(into, offset + 8 * index, &word.to_le_bytes());
    }
}
