//! Snapshots: serialising the whole state, all at once or in parts, and reading it back.
//!
//! ```text
//!   magic and version (8) │ header │ sessions by id │ locks by name │ permits by token │ marks by name
//! ```
//!
//! During a restored cluster's waiting period, all of this is preceded by the end of that period; see `restored.rs`.
//!
//! Records are postcard-encoded one after another, so neither side needs two copies of the state, and the header holds
//! their count. Indexes are derived rather than stored: what a session holds and waits for, the locks in a lock set,
//! deadlines, nonces and revokes. Reading checks everything that the machine relies on, and fails if the state is
//! inconsistent. It does not check that the bytes are the ones that were written. rsm does that, with checksums on the
//! medium and with a digest if they come from another member.
//!
//! A snapshot in parts writes the header when it begins, and the sessions and locks are frozen at that moment (see
//! `versioned.rs`). The concatenated parts therefore equal what [`Machine::write_snapshot`] would have returned then.
//!
//! # Formats
//!
//! There are seven formats, and a member writes the oldest one that can represent the state. This lets members of two
//! versions run together and exchange snapshots, and allows a downgrade, until a client uses a feature that needs the
//! newer format. The format depends only on the state, so all members write the same bytes.
//!
//! # Replay
//!
//! A snapshot is the state at one op. An op at or below `applied_op` is not executed again, whether it
//! comes from the log or from a batch that begins before the snapshot.

mod locks;
mod permits;
mod records;

use std::ops::Bound;

use lock_protocol::{SessionId, SessionOptions};
use rsm::{RunningHash, SnapshotPart};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::locks::{HeldBySession, take_locks};
use self::permits::{CountsRecord, take_marks, take_permits};
use self::records::{ForcedRecord, OwnerRecord, SessionRecordV3, SessionRecordV6, check_recoveries};
use super::Machine;
use super::apply::OP_END;
use super::effects::Effects;
use super::limits::Limits;
use super::restored::{is_valid_waiting_period, split_waiting_period};
use super::sessions::{Session, Sessions};
use super::statistics::Statistics;
use super::table::Table;
use super::time::ServiceTime;
use super::tokens::FLOOR_END;
use super::versioned::Object;

/// "PLUMLK", followed by the format version.
const MAGIC_NAME: [u8; 7] = *b"PLUMLK\x00";

/// The format of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub(super) enum Format {
    /// Cannot represent session options, retained locks or waiting lock sets.
    V3,
    /// Can represent all of those, but not lock values.
    V6,
    /// Adds lock values.
    V7,
    /// Adds permits and marks, whose counts follow the header.
    V8,
    /// Adds the owners of sessions and marks, and run outcomes.
    V9,
    /// Indicates level 7. The optional token offset follows the permit and mark counts. Each session ends with a flag
    /// that says whether it is a parking session.
    V10,
    /// Indicates level 10. Each session ends with its part in a reservation, if it has one.
    V11,
}

impl Format {
    fn magic(self) -> [u8; 8] {
        let number = match self {
            Format::V3 => 3,
            Format::V6 => 6,
            Format::V7 => 7,
            Format::V8 => 8,
            Format::V9 => 9,
            Format::V10 => 10,
            Format::V11 => 11,
        };
        let mut magic = [number; 8];
        magic[..7].copy_from_slice(&MAGIC_NAME);
        magic
    }

    fn of(magic: [u8; 8]) -> Result<Format, SnapshotError> {
        [Format::V3, Format::V6, Format::V7, Format::V8, Format::V9, Format::V10, Format::V11]
            .into_iter()
            .find(|format| format.magic() == magic)
            .ok_or(SnapshotError::Magic)
    }
}

/// Why a snapshot cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotError {
    #[error("not a snapshot of a lock table, or one of another release")]
    Magic,
    #[error("the snapshot cannot be decoded")]
    Encoding,
    #[error("the snapshot contradicts itself: {0}")]
    Contradiction(&'static str),
}

#[derive(Serialize, Deserialize)]
struct HeaderRecord {
    limits: Limits,
    applied_op: u64,
    hash: u64,
    time_us: u64,
    sessions: u64,
    locks: u64,
}

/// What a snapshot in parts writes next.
#[derive(Clone, Copy, Debug)]
pub(super) enum SnapshotCursor {
    Sessions,
    Locks,
    Permits,
    Marks,
}

impl Machine {
    pub(super) fn write_snapshot(&self) -> Vec<u8> {
        let format = self.snapshot_format();
        let mut bytes = self.write_header(format);
        for (id, session) in self.sessions.iter() {
            session.write(&id, format, &mut bytes);
        }
        for (name, lock) in self.table.from(Bound::Unbounded) {
            lock.write(name, format, &mut bytes);
        }
        for (token, permit) in self.semaphores.permits.iter() {
            permit.write(token, format, &mut bytes);
        }
        for (name, mark) in self.marks.by_name.iter() {
            mark.write(name, format, &mut bytes);
        }
        bytes
    }

    /// The oldest format that can represent the state. The format records the level, so a restart must arrive at the
    /// same one.
    fn snapshot_format(&self) -> Format {
        // Each flag says that the log has contained an op from a newer protocol revision, also called a level. Levels
        // and formats are numbered separately, and each format includes the earlier ones.
        if self.has_level_10 {
            return Format::V11;
        }
        if self.sessions.has_level_7 {
            return Format::V10;
        }
        // The teams features include the owners of sessions and marks.
        if self.has_teams_enabled {
            return Format::V9;
        }
        if self.has_permits_enabled {
            return Format::V8;
        }
        if self.has_published {
            return Format::V7;
        }

        // The features of format 6 have no flag: waiting lock sets, retained locks and session options.
        let plain = SessionOptions::default();
        let is_plain = self.table.sets.is_empty()
            && self.sessions.iter().all(|(_, session)| session.retention.is_none() && session.options == plain);
        if is_plain { Format::V3 } else { Format::V6 }
    }

    fn write_header(&self, format: Format) -> Vec<u8> {
        let header = HeaderRecord {
            limits: self.limits,
            applied_op: self.applied_op,
            hash: self.hash.0,
            time_us: self.time.0,
            sessions: self.sessions.len() as u64,
            locks: self.table.len() as u64,
        };
        let mut bytes = self.encode_waiting_period();
        bytes.extend(format.magic());
        put(&mut bytes, &header);
        if format >= Format::V8 {
            let permits = self.semaphores.permits.len() as u64;
            let marks = self.mark_count() as u64;
            put(&mut bytes, &CountsRecord { permits, marks });
        }
        if format >= Format::V10 {
            put(&mut bytes, &self.token_offset);
        }
        bytes
    }

    pub(super) fn begin_walk(&mut self, budget_bytes: usize) -> SnapshotPart {
        let format = self.snapshot_format();
        let header = self.write_header(format);
        self.sessions.versioned().freeze(self.applied_op, format);
        self.table.locks.freeze(self.applied_op, format);
        if format >= Format::V8 {
            self.semaphores.permits.freeze(self.applied_op, format);
            self.marks.by_name.freeze(self.applied_op, format);
        }
        self.snapshot_cursor = Some(SnapshotCursor::Sessions);
        self.continue_walk(header, budget_bytes)
    }

    /// Appends the next records to a part.
    pub(super) fn continue_walk(&mut self, mut bytes: Vec<u8>, budget_bytes: usize) -> SnapshotPart {
        while let Some(walk) = self.snapshot_cursor {
            let is_done = match walk {
                SnapshotCursor::Sessions => self.sessions.versioned().write_some(budget_bytes, &mut bytes),
                SnapshotCursor::Locks => self.table.locks.write_some(budget_bytes, &mut bytes),
                SnapshotCursor::Permits => self.semaphores.permits.write_some(budget_bytes, &mut bytes),
                SnapshotCursor::Marks => self.marks.by_name.write_some(budget_bytes, &mut bytes),
            };
            if !is_done {
                return SnapshotPart { bytes, is_last: false };
            }
            self.snapshot_cursor = match walk {
                SnapshotCursor::Sessions => Some(SnapshotCursor::Locks),
                SnapshotCursor::Locks => Some(SnapshotCursor::Permits),
                SnapshotCursor::Permits => Some(SnapshotCursor::Marks),
                SnapshotCursor::Marks => None,
            };
        }
        SnapshotPart { bytes, is_last: true }
    }

    pub(super) fn end_walk(&mut self) {
        self.sessions.versioned().thaw();
        self.table.locks.thaw();
        self.semaphores.permits.thaw();
        self.marks.by_name.thaw();
        self.snapshot_cursor = None;
    }

    /// Replaces the state, and leaves the machine not serving. On error, the state is unchanged.
    pub(super) fn restore_snapshot(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        let (opens_from_us, snapshot) = split_waiting_period(snapshot);
        let (magic, mut rest) = snapshot.split_first_chunk::<8>().ok_or(SnapshotError::Magic)?;
        let format = Format::of(*magic)?;
        let header: HeaderRecord = take(&mut rest)?;
        let counts: CountsRecord = if format >= Format::V8 { take(&mut rest)? } else { CountsRecord::default() };
        let token_offset: Option<u64> = if format >= Format::V10 { take(&mut rest)? } else { None };
        check(token_offset < Some(header.applied_op.min(FLOOR_END)), "the offset of its tokens is too large")?;
        check(header.applied_op < OP_END, "its op number is too large")?;
        let time = ServiceTime(header.time_us);

        let (mut sessions, forced) = take_sessions(&mut rest, &header, format)?;
        check(is_valid_waiting_period(opens_from_us, time, &sessions), "it waits after a restore, and has sessions")?;
        check_recoveries(&header, &sessions)?;
        // Inserting the sessions queued their recoveries for assignment, but the snapshot already contains all
        // assignments.
        sessions.recoveries.clear_pending();

        let (locks, held) = take_locks(&mut rest, &header, format, &mut sessions)?;
        let semaphores = take_permits(&mut rest, counts.permits, &header, &sessions)?;
        let marks = take_marks(&mut rest, counts.marks, &header, format)?;
        check(rest.is_empty(), "there is something behind its end")?;

        // A snapshot stores no indexes. Deriving them also checks that its records agree with each other.
        let mut table = Table::restored(locks);
        index_held_locks(held, &mut sessions)?;
        check(sessions.are_reservations_consistent(&table, &semaphores), "a reservation lacks its lock or permit")?;
        table.derive_sets().map_err(SnapshotError::Contradiction)?;
        attach_forced_grants(forced, &header, &mut sessions, &table)?;
        let waiters = sessions.iter().map(|(_, session)| session.waiting.len() as u64).sum();
        let mut effects = Effects::default();
        table.derive_revokes(&mut effects);

        // Nothing can fail from here on. The entry limit and the statistics are not in snapshots, so they are kept.
        *self = Machine {
            limits: Limits { entries: self.limits.entries, ..header.limits },
            applied_op: header.applied_op,
            token_offset,
            hash: RunningHash(header.hash),
            time,
            opens_from_us,
            sessions,
            table,
            semaphores,
            marks,
            has_permits_enabled: format >= Format::V8,
            has_teams_enabled: format >= Format::V9,
            has_level_10: format >= Format::V11,
            has_published: format >= Format::V7,
            permit_statistics: std::mem::take(&mut self.permit_statistics),
            job_faults: std::mem::take(&mut self.job_faults),
            effects,
            snapshot_cursor: None,
            statistics: Statistics { waiters, ..std::mem::take(&mut self.statistics) },
        };
        self.recount_usage();
        Ok(())
    }
}

/// Reads the sessions. Also returns their forced grants, which can be checked only when the locks are known.
fn take_sessions(
    rest: &mut &[u8],
    header: &HeaderRecord,
    format: Format,
) -> Result<(Sessions, Vec<(SessionId, ForcedRecord)>), SnapshotError> {
    let mut sessions = Sessions::default();
    sessions.has_level_7 = format >= Format::V10;
    let mut forced = Vec::new();
    let mut last = None;
    for _ in 0..header.sessions {
        let mut record = match format {
            Format::V3 => SessionRecordV6::from(take::<SessionRecordV3>(rest)?),
            Format::V6 | Format::V7 | Format::V8 | Format::V9 | Format::V10 | Format::V11 => take(rest)?,
        };
        let v3 = &mut record.v3;
        check(last < Some(v3.id), "sessions are out of order")?;
        last = Some(v3.id);
        forced.extend(std::mem::take(&mut v3.forced).into_iter().map(|forced| (v3.id, forced)));
        let (id, mut session) = record.check(header)?;

        // Each later format appends fields to the record. In earlier formats, they keep their defaults.
        if format >= Format::V9 {
            let OwnerRecord { owner, parent, is_evicted } = take(rest)?;
            check(parent < Some(id), "a session is older than its parent")?;
            session.owner = sessions.owners.shared(&owner);
            session.parent = parent;
            session.is_evicted = is_evicted;
        }
        if format >= Format::V10 {
            session.is_parking = take(rest)?;
        }
        if format >= Format::V11 {
            session.participation = take(rest)?;
        }
        sessions.insert(id, session);
    }
    Ok((sessions, forced))
}

/// Gives each session the index of the locks that it holds.
fn index_held_locks(held: HeldBySession, sessions: &mut Sessions) -> Result<(), SnapshotError> {
    for (session, (names, exclusive)) in held {
        let holder = sessions.get_mut(session).ok_or(SnapshotError::Contradiction("a holder has no session"))?;
        check(!holder.is_parking || (names.len(), exclusive) == (1, 1), "a parking session has other locks")?;
        holder.held = names.into_iter().collect();
        holder.exclusive_count = exclusive;
    }
    Ok(())
}

/// Checks the forced grants against the locks, and adds them to their sessions.
fn attach_forced_grants(
    forced: Vec<(SessionId, ForcedRecord)>,
    header: &HeaderRecord,
    sessions: &mut Sessions,
    table: &Table,
) -> Result<(), SnapshotError> {
    let mut last = None;
    for (session, record) in forced {
        let place = (session, record.name.clone());
        check(last.as_ref() < Some(&place), "what was forced is out of order")?;
        last = Some(place);
        record.attach_to_session(session, header, sessions, table)?;
    }
    Ok(())
}

impl Object<SessionId> for Session {
    fn changed(&self) -> u64 {
        self.last_changed_op
    }

    fn write(&self, id: &SessionId, format: Format, bytes: &mut Vec<u8>) {
        let v3 = SessionRecordV3::of(*id, self);
        match format {
            Format::V3 => put(bytes, &v3),
            Format::V6 | Format::V7 | Format::V8 | Format::V9 | Format::V10 | Format::V11 => {
                put(bytes, &SessionRecordV6::of(v3, self))
            }
        }
        if format >= Format::V9 {
            put(bytes, &OwnerRecord { owner: self.owner.clone(), parent: self.parent, is_evicted: self.is_evicted });
        }
        if format >= Format::V10 {
            put(bytes, &self.is_parking);
        }
        if format >= Format::V11 {
            put(bytes, &self.participation);
        }
    }
}

fn put(bytes: &mut Vec<u8>, record: &impl Serialize) {
    postcard::to_extend(record, bytes).expect("postcard fails only for sequences of unknown length");
}

/// Decodes the next record, and advances `rest` past it. Inlining keeps a lock's fields in registers.
#[inline(always)]
fn take<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<T, SnapshotError> {
    let (record, behind) = postcard::take_from_bytes(rest).map_err(|_| SnapshotError::Encoding)?;
    *rest = behind;
    Ok(record)
}

fn check(holds: bool, otherwise: &'static str) -> Result<(), SnapshotError> {
    if holds { Ok(()) } else { Err(SnapshotError::Contradiction(otherwise)) }
}
