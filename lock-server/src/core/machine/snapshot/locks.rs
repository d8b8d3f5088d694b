//! Lock records in a snapshot, and the checks made when reading them.
//!
//! ```text
//!   name │ last change │ holders by session │ waiters by place │ from format 7: values by session
//! ```
//!
//! Each list begins with its length, as postcard encodes a `Vec`. Decoding a million locks accounts for most of a
//! restart, so the fields are read directly into the lock. Moving them through nested structs first would take longer
//! than reading them.

use std::collections::BTreeMap;

use lock_protocol::{FencingToken, LockName, Mode, RequestNumber, SessionId};
use serde::{Deserialize, Serialize};

use super::{Format, HeaderRecord, SnapshotError, check, put, take};
use crate::core::machine::lock::{FullLock, Grant, Lock};
use crate::core::machine::queue::Waiter;
use crate::core::machine::sessions::Sessions;
use crate::core::machine::values::GrantValue;
use crate::core::machine::versioned::Object;

/// Size of the smallest lock record. It keeps a wrong count in the header from reserving much memory.
const LOCK_RECORD_MIN_BYTES: usize = 10;

/// The names that each session holds, in order, and how many of them are exclusive.
pub(super) type HeldBySession = BTreeMap<SessionId, (Vec<LockName>, u64)>;

#[derive(Serialize, Deserialize)]
struct HolderRecord {
    session: SessionId,
    token: FencingToken,
    mode: Mode,
    acquire: RequestNumber,
    since_us: u64,
}

/// From format 6 on, it is followed by whether the waiter belongs to a lock set.
#[derive(Serialize, Deserialize)]
struct WaiterRecord {
    place: u64,
    session: SessionId,
    mode: Mode,
    acquire: RequestNumber,
    since_us: u64,
}

impl Object<LockName> for Lock {
    fn changed(&self) -> u64 {
        self.last_changed()
    }

    fn write(&self, name: &LockName, format: Format, bytes: &mut Vec<u8>) {
        put(bytes, &(name, self.last_changed(), self.holders().count()));
        for grant in self.holders() {
            let Grant { session, acquire, since_us, .. } = *grant;
            put(bytes, &HolderRecord { session, token: grant.token(), mode: grant.mode(), acquire, since_us });
        }

        let waiters = || self.queue().into_iter().flat_map(|queue| queue.iter());
        put(bytes, &waiters().count());
        for (place, &Waiter { session, acquire, mode, since_us, is_set }) in waiters() {
            put(bytes, &WaiterRecord { place, session, mode, acquire, since_us });
            if format >= Format::V6 {
                put(bytes, &is_set);
            }
        }

        if format >= Format::V7 {
            match self {
                Lock::Simple(_) => put(bytes, &0_usize),
                Lock::Full(full) => put(bytes, &full.values),
            }
        }
    }
}

/// Reads the locks, and adds their waiters to the sessions. Also returns what each session holds.
pub(super) fn take_locks(
    rest: &mut &[u8],
    header: &HeaderRecord,
    format: Format,
    sessions: &mut Sessions,
) -> Result<(Vec<(LockName, Lock)>, HeldBySession), SnapshotError> {
    let room = usize::try_from(header.locks).unwrap_or(usize::MAX).min(rest.len() / LOCK_RECORD_MIN_BYTES);
    let mut locks: Vec<(LockName, Lock)> = Vec::with_capacity(room);
    let mut held = HeldBySession::new();
    for _ in 0..header.locks {
        let name: LockName = take(rest)?;
        check(locks.last().is_none_or(|(last, _)| *last < name), "locks are out of order")?;
        let changed: u64 = take(rest)?;
        check(changed <= header.applied_op, "a lock was changed by a later op")?;

        let mut lock = take_holders(rest, changed)?;
        let waiter_count: usize = take(rest)?;
        if waiter_count > 0 {
            take_waiters(rest, waiter_count, format, &name, lock.make_full(changed), sessions)?;
        }
        // A lock with waiters can have no holder, because a lock set at the head may still be waiting for another lock.
        check(waiter_count > 0 || lock.holders().next().is_some(), "a lock has no holder")?;
        let value_count: usize = if format >= Format::V7 { take(rest)? } else { 0 };
        if value_count > 0 {
            take_values(rest, value_count, &mut lock)?;
        }

        for grant in lock.holders() {
            let (names, exclusive) = held.entry(grant.session).or_default();
            names.push(name.clone());
            *exclusive += u64::from(grant.mode() == Mode::Exclusive);
        }
        locks.push((name, lock));
    }
    Ok((locks, held))
}

/// Reads the holders of a lock that was last changed by op `changed`, and returns the lock with them.
fn take_holders(rest: &mut &[u8], changed: u64) -> Result<Lock, SnapshotError> {
    let count: usize = take(rest)?;
    let mut holders = BTreeMap::new();
    for _ in 0..count {
        let HolderRecord { session, token, mode, acquire, since_us } = take(rest)?;
        check((1..=changed).contains(&token.0), "a lock was granted by a later op")?;
        let grant = Grant::new(session, acquire, since_us, token, mode);

        // A typical lock has not changed since its only grant, whose token is the number of its op. Such a lock uses a
        // short form that saves memory.
        if count == 1 && token.0 == changed {
            return Ok(Lock::Simple(grant));
        }
        check(count == 1 || mode == Mode::Shared, "holders conflict")?;
        check(holders.last_key_value().is_none_or(|(last, _)| *last < session), "holders are out of order")?;
        holders.insert(session, grant);
    }
    Ok(Lock::Full(Box::new(FullLock { holders, ..FullLock::unheld(changed) })))
}

/// Reads a lock's queue, and adds each waiter to its session's index.
fn take_waiters(
    rest: &mut &[u8],
    count: usize,
    format: Format,
    name: &LockName,
    lock: &mut FullLock,
    sessions: &mut Sessions,
) -> Result<(), SnapshotError> {
    let mut last = 0;
    for _ in 0..count {
        let WaiterRecord { place, session, mode, acquire, since_us } = take(rest)?;
        let is_set = if format >= Format::V6 { take(rest)? } else { false };
        // A waiter's place is the number of the op with which it joined the queue.
        check(last < place && place <= lock.last_changed_op, "a queue is out of order")?;
        last = place;
        let owner = sessions.get_mut(session).ok_or(SnapshotError::Contradiction("a waiter has no session"))?;
        check(!lock.holders.contains_key(&session), "a session waits for what it holds")?;
        check(owner.waiting.insert(name.clone(), place).is_none(), "a session waits twice for a lock")?;
        lock.queue.join(place, Waiter { session, acquire, mode, since_us, is_set });
    }
    Ok(())
}

/// Reads what the holders of a lock have published.
fn take_values(rest: &mut &[u8], count: usize, lock: &mut Lock) -> Result<(), SnapshotError> {
    for _ in 0..count {
        let (session, value): (SessionId, GrantValue) = take(rest)?;
        check(lock.holder(session).is_some(), "a value has no holder")?;
        // The short form means that the lock has not changed since its grant, but publishing is a later change.
        let Lock::Full(full) = lock else {
            return Err(SnapshotError::Contradiction("a value was published by the op that granted its lock"));
        };
        check(full.values.last_key_value().is_none_or(|(last, _)| *last < session), "values are out of order")?;
        full.values.insert(session, value);
    }
    Ok(())
}
