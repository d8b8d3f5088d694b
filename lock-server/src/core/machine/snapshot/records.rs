//! Session records in a snapshot, and the checks made when reading them.
//!
//! postcard writes a struct's fields one after another with no framing, so a format 6 record is a format 3 record
//! followed by additional fields. Reading format 3 sets those fields to their defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lock_protocol::{
    ClientIdentity, FencingToken, LEASE_MAX, LEASE_MIN, LOCK_DELAY_MAX, LockName, Mode, RequestNumber, SessionId,
    SessionOptions,
};
use serde::{Deserialize, Serialize};

use super::{HeaderRecord, SnapshotError, check};
use crate::core::machine::force::{FORCED_MAX, UnconfirmedGrant};
use crate::core::machine::owners::Owner;
use crate::core::machine::recovery::Assignee;
use crate::core::machine::retained::Retention;
use crate::core::machine::sessions::{Session, Sessions};
use crate::core::machine::table::Table;
use crate::core::machine::window::{RequestRecord, Window};

#[derive(Serialize, Deserialize)]
pub(super) struct SessionRecordV3 {
    pub(super) id: SessionId,
    nonce: u128,
    lease_ms: u64,
    deadline_us: u64,
    dead: bool,
    identity: ClientIdentity,
    last_changed_op: u64,
    floor: RequestNumber,
    pub(super) done: Vec<(RequestNumber, RequestRecord)>,
    pub(super) forced: Vec<ForcedRecord>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SessionRecordV6 {
    pub(super) v3: SessionRecordV3,
    options: SessionOptions,
    retention: Option<Retention>,
}

/// Follows each session in format 9.
#[derive(Serialize, Deserialize)]
pub(super) struct OwnerRecord {
    pub(super) owner: Owner,
    pub(super) parent: Option<SessionId>,
    pub(super) is_evicted: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ForcedRecord {
    pub(super) name: LockName,
    token: FencingToken,
    mode: Mode,
    acquire: RequestNumber,
    blocked_until_us: Option<u64>,
}

impl From<SessionRecordV3> for SessionRecordV6 {
    fn from(v3: SessionRecordV3) -> SessionRecordV6 {
        SessionRecordV6 { v3, options: SessionOptions::default(), retention: None }
    }
}

impl SessionRecordV3 {
    pub(super) fn of(id: SessionId, session: &Session) -> SessionRecordV3 {
        SessionRecordV3 {
            id,
            nonce: session.nonce,
            lease_ms: u64::try_from(session.lease.as_millis()).unwrap_or(u64::MAX),
            deadline_us: session.deadline_us,
            dead: session.dead,
            identity: session.identity.clone(),
            last_changed_op: session.last_changed_op,
            floor: session.window.floor(),
            done: session.window.iter().map(|(number, done)| (number, done.clone())).collect(),
            forced: session.forced.iter().map(ForcedRecord::of).collect(),
        }
    }
}

impl SessionRecordV6 {
    pub(super) fn of(v3: SessionRecordV3, session: &Session) -> SessionRecordV6 {
        SessionRecordV6 { v3, options: session.options.clone(), retention: session.retention.clone() }
    }

    /// Checks the record and returns the session. The caller fills in the fields from later formats, and what the
    /// session holds, waits for and has lost to forced releases.
    pub(super) fn check(self, header: &HeaderRecord) -> Result<(SessionId, Session), SnapshotError> {
        let SessionRecordV6 { v3, options, retention } = self;
        let lease = Duration::from_millis(v3.lease_ms);
        check((LEASE_MIN..=LEASE_MAX).contains(&lease), "a lease is out of range")?;
        // A session's id is the number of the op that opened it.
        check((1..=header.applied_op).contains(&v3.id.0), "a session was opened by a later op")?;
        check(v3.last_changed_op <= header.applied_op, "a session was changed by a later op")?;
        check(v3.dead || v3.deadline_us > header.time_us, "a session is live after its deadline")?;
        let delay = Duration::from_millis(options.lock_delay_ms);
        check(delay <= LOCK_DELAY_MAX, "a lock delay is out of range")?;
        check(v3.dead || retention.is_none(), "a live session retains locks as a dead one")?;
        // The window holds the outcomes of requests that the client may repeat. The client already has the answers to
        // all requests below the floor.
        let mut window = Window::default();
        window.raise_floor(v3.floor);
        let mut last = None;
        for (number, done) in v3.done {
            check(number >= v3.floor, "an outcome is below the floor")?;
            check(last < Some(number), "outcomes are out of order")?;
            last = Some(number);
            window.record(number, done);
        }
        let session = Session {
            nonce: v3.nonce,
            lease,
            deadline_us: v3.deadline_us,
            dead: v3.dead,
            ending: None,
            identity: v3.identity,
            owner: Owner::default(),
            parent: None,
            is_evicted: false,
            is_parking: false,
            participation: None,
            entries: 0,
            options,
            retention,
            window,
            last_changed_op: v3.last_changed_op,
            held: BTreeSet::new(),
            exclusive_count: 0,
            waiting: BTreeMap::new(),
            forced: BTreeMap::new(),
        };
        Ok((v3.id, session))
    }
}

/// Checks that each recovery is assigned to a live session in its group, or has a reason to wait: either there is no
/// live session, or all of them have declined.
pub(super) fn check_recoveries(header: &HeaderRecord, sessions: &Sessions) -> Result<(), SnapshotError> {
    for (_, session, retention) in sessions.retaining_sessions_after(None) {
        let Some((group, recovery)) = session.recovery() else {
            check(retention.recovery.is_none(), "a session without a group has a recovery")?;
            continue;
        };
        if let Assignee::Assigned { to, token, .. } = recovery.assignee {
            check(
                sessions.recoveries.is_live(group, to),
                "a recovery is assigned to a session that is not a live one of its group",
            )?;
            check((1..=header.applied_op).contains(&token.0), "a recovery was assigned by a later op")?;
        }
        check(
            !sessions.recoveries.is_needlessly_unassigned(group, recovery),
            "a recovery waits although its group has a live session",
        )?;
    }
    Ok(())
}

impl ForcedRecord {
    fn of((name, forced): (&LockName, &UnconfirmedGrant)) -> ForcedRecord {
        let UnconfirmedGrant { token, mode, acquire, blocked_until_us } = *forced;
        ForcedRecord { name: name.clone(), token, mode, acquire, blocked_until_us }
    }

    /// Adds the forced grant to its session. The session must hold the lock if and only if the lock is still blocked.
    pub(super) fn attach_to_session(
        self,
        session: SessionId,
        header: &HeaderRecord,
        sessions: &mut Sessions,
        table: &Table,
    ) -> Result<(), SnapshotError> {
        let ForcedRecord { name, token, mode, acquire, blocked_until_us } = self;
        let entry = sessions.live(session).ok_or(SnapshotError::Contradiction("a forced grant has no session"))?;
        let changed = entry.last_changed_op;
        check(entry.forced.len() < FORCED_MAX, "a session has too many forced grants")?;
        check((1..=header.applied_op).contains(&token.0), "a forced grant was made by a later op")?;
        check(!entry.waiting.contains_key(&name), "a session waits for a lock that it has to confirm")?;
        let grant = table.get(&name).and_then(|lock| lock.holder(session));
        let is_held = grant.is_some_and(|grant| (grant.token(), grant.mode(), grant.acquire) == (token, mode, acquire));
        check(is_held == blocked_until_us.is_some(), "a blocked lock has no holder, or a held lock is not blocked")?;
        check(is_held || grant.is_none(), "a session holds a lock that it has to confirm")?;
        sessions.force(changed, session, name, UnconfirmedGrant { token, mode, acquire, blocked_until_us });
        Ok(())
    }
}
