//! Permit and mark records in snapshots since format 8, and the checks made when reading them.

use lock_protocol::{FencingToken, LockName};
use serde::{Deserialize, Serialize};

use super::{Format, HeaderRecord, SnapshotError, check, put, take};
use crate::core::machine::marks::{Marks, StoredMark};
use crate::core::machine::permits::FORCED_PERMITS_MAX;
use crate::core::machine::semaphores::{Permit, PermitState, Semaphores};
use crate::core::machine::sessions::Sessions;
use crate::core::machine::versioned::Object;

/// Follows the header.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct CountsRecord {
    pub(super) permits: u64,
    pub(super) marks: u64,
}

impl Object<FencingToken> for Permit {
    fn changed(&self) -> u64 {
        self.last_changed_op
    }

    fn write(&self, token: &FencingToken, _: Format, bytes: &mut Vec<u8>) {
        put(bytes, &(token, self));
    }
}

impl Object<LockName> for StoredMark {
    fn changed(&self) -> u64 {
        self.last_changed_op
    }

    fn write(&self, _: &LockName, format: Format, bytes: &mut Vec<u8>) {
        put(bytes, self);
        if format >= Format::V9 {
            put(bytes, &self.run);
        }
    }
}

/// Reads `count` permits and builds their indexes. Fails if they violate an invariant in `semaphores.rs`.
pub(super) fn take_permits(
    rest: &mut &[u8],
    count: u64,
    header: &HeaderRecord,
    sessions: &Sessions,
) -> Result<Semaphores, SnapshotError> {
    let mut semaphores = Semaphores::default();
    let mut last = FencingToken(0);
    for _ in 0..count {
        let (token, permit): (FencingToken, Permit) = take(rest)?;
        check(last < token, "permits are out of order")?;
        last = token;
        // A permit's token is the number of the op that asked for it.
        check(
            token.0 <= permit.last_changed_op && permit.last_changed_op <= header.applied_op,
            "a permit was changed by a later op",
        )?;

        // A dead session can have permits, but only until the sweep has cleaned up after it.
        let owner = sessions.get(permit.session);
        check(owner.is_some_and(|owner| !owner.is_swept()), "a permit has no session")?;
        check(semaphores.find(permit.session, permit.acquire).is_none(), "two permits have the same acquire")?;
        // A forcibly released permit stays in the state until its session confirms the loss.
        let forced = semaphores.of_session(permit.session).map_or(0, |owned| owned.forced.len());
        check(!permit.state.is_forced() || forced < FORCED_PERMITS_MAX, "a session has too many forced permits")?;

        // A slot is a number below the semaphore's limit. Each holder has a different one, and a waiter has none.
        let semaphore = semaphores.by_name.get(&permit.name);
        if let Some(slot) = permit.state.slot() {
            check(slot < permit.size.limit(), "a slot is beyond the limit")?;
            check(semaphore.is_none_or(|semaphore| !semaphore.slots.is_taken(slot)), "two permits have the same slot")?;
        }
        // Permits are read in request order, and only the first waiter is ever granted (L33).
        let is_behind_waiter = semaphore.is_some_and(|semaphore| !semaphore.waiters.is_empty());
        check(permit.state == PermitState::Waiting || !is_behind_waiter, "a permit has overtaken a waiter")?;

        semaphores.insert(token, permit);
    }
    Ok(semaphores)
}

pub(super) fn take_marks(
    rest: &mut &[u8],
    count: u64,
    header: &HeaderRecord,
    format: Format,
) -> Result<Marks, SnapshotError> {
    let mut marks = Marks::default();
    let mut last = None;
    for _ in 0..count {
        let mut stored: StoredMark = take(rest)?;
        if format >= Format::V9 {
            stored.run = take(rest)?;
        }
        check(last.as_ref() < Some(&stored.mark.name), "marks are out of order")?;
        last = Some(stored.mark.name.clone());
        check(stored.last_changed_op <= header.applied_op, "a mark was set by a later op")?;
        marks.insert(stored);
    }
    Ok(marks)
}
