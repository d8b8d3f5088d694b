//! Locks, semaphores and reservations, as they appear in the service's responses.

use std::collections::BTreeMap;

use lock_client::reservation::Reservation;
use lock_client::{
    FencingToken, Holder, LockName, LockValue, PermitEntry, PermitSize, SemaphoreEntry, SessionId, Waiter,
    WatchedHolder, WatchedLock,
};
use serde::Serialize;
use serde_json::{Value, json};

/// Whether an application is actually using a lock that its session holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Usage {
    /// A caller of this service holds the lock, or a value is published with it. Such a lock is never
    /// cached.
    InUse,
    /// Only the holder knows.
    Unknown,
}

impl Usage {
    pub(crate) fn of(held: &WatchedHolder, is_caller: impl Fn(SessionId) -> bool) -> Self {
        if held.value.is_some() || is_caller(held.holder.session) { Usage::InUse } else { Usage::Unknown }
    }
}

/// A session that holds a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ListedHolder {
    #[serde(flatten)]
    holder: Holder,
    #[serde(rename = "use")]
    usage: Usage,
    value: Option<LockValue>,
    /// After a forced release, the maximum time for which this holder can still block the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    blocked_ms: Option<u64>,
}

impl ListedHolder {
    /// The holder of a job's lock. It must be using the lock, because it did not give it up when asked.
    pub(crate) fn for_job(holder: Holder, value: Option<LockValue>) -> Self {
        ListedHolder { holder, usage: Usage::InUse, value, blocked_ms: None }
    }
}

/// A lock with its holders and waiters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ListedLock {
    name: LockName,
    holders: Vec<ListedHolder>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waiters: Option<Vec<Waiter>>,
}

/// A holder with the name of its lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct NamedHolder {
    lock: LockName,
    #[serde(flatten)]
    holder: ListedHolder,
}

impl ListedLock {
    /// `is_caller` identifies the sessions of this service's callers.
    pub(crate) fn new(lock: WatchedLock, is_caller: impl Fn(SessionId) -> bool) -> Self {
        let list = |held| ListedHolder {
            usage: Usage::of(&held, &is_caller),
            holder: held.holder,
            value: held.value,
            blocked_ms: None,
        };
        let holders = lock.holders.into_iter().map(list).collect();
        ListedLock { name: lock.name, holders, waiters: Some(lock.waiters) }
    }

    pub(crate) fn with_waiters(self, has_waiters: bool) -> Self {
        if has_waiters { self } else { ListedLock { waiters: None, ..self } }
    }

    /// Marks the holders that [`crate::blockers::forced_holders`] returned for this lock.
    pub(crate) fn with_forced(mut self, forced: &BTreeMap<SessionId, u64>) -> Self {
        for listed in &mut self.holders {
            listed.blocked_ms = forced.get(&listed.holder.session).copied();
        }
        self
    }

    pub(crate) fn into_holders(self) -> impl Iterator<Item = NamedHolder> {
        self.holders.into_iter().map(move |holder| NamedHolder { lock: self.name.clone(), holder })
    }
}

/// A permit that is held or waited for. See [`PermitEntry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ListedPermit {
    session: SessionId,
    client: String,
    host: String,
    pid: u32,
    token: FencingToken,
    #[serde(flatten)]
    size: PermitSize,
    slot: Option<u32>,
    since_ms: u64,
    blocked_ms: Option<u64>,
}

impl From<PermitEntry> for ListedPermit {
    fn from(entry: PermitEntry) -> Self {
        let PermitEntry { session, client, host, pid, token, size, slot, since_ms, blocked_ms, .. } = entry;
        ListedPermit { session, client, host, pid, token, size, slot, since_ms, blocked_ms }
    }
}

/// A semaphore with its holders and waiters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ListedSemaphore {
    name: LockName,
    /// Total weight of the holders.
    used: u64,
    holders: Vec<ListedPermit>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waiters: Option<Vec<ListedPermit>>,
}

impl ListedSemaphore {
    pub(crate) fn with_waiters(self, has_waiters: bool) -> Self {
        if has_waiters { self } else { ListedSemaphore { waiters: None, ..self } }
    }
}

impl From<SemaphoreEntry> for ListedSemaphore {
    fn from(entry: SemaphoreEntry) -> Self {
        let list = |permits: Vec<PermitEntry>| permits.into_iter().map(Into::into).collect();
        ListedSemaphore {
            used: entry.used(),
            name: entry.name,
            holders: list(entry.holders),
            waiters: Some(list(entry.waiters)),
        }
    }
}

/// A semaphore that no session holds or waits for.
pub(crate) fn unused(name: LockName) -> SemaphoreEntry {
    SemaphoreEntry { name, holders: Vec::new(), waiters: Vec::new() }
}

/// Applies a change to one permit. Holders and waiters stay ordered by token.
pub(crate) fn apply(semaphore: &mut SemaphoreEntry, permit: PermitEntry, has_ended: bool) {
    let find = |permits: &[PermitEntry]| permits.binary_search_by_key(&permit.token, |other| other.token);
    for permits in [&mut semaphore.holders, &mut semaphore.waiters] {
        if let Ok(index) = find(permits) {
            permits.remove(index);
        }
    }
    if has_ended {
        return;
    }

    // Only a granted permit has a slot.
    let permits = if permit.slot.is_some() { &mut semaphore.holders } else { &mut semaphore.waiters };
    if let Err(index) = find(permits) {
        permits.insert(index, permit);
    }
}

/// A reservation, without its token.
pub(crate) fn reservation(reservation: &Reservation) -> Value {
    json!({
        "id": reservation.id,
        "kind": if reservation.permit.is_some() { "semaphore" } else { "lock" },
        "name": reservation.name,
        "holder": reservation.holder,
        "identity": reservation.identity,
        "note": reservation.note,
        "limit": reservation.permit.map(PermitSize::limit),
        "weight": reservation.permit.map(PermitSize::weight),
        "slot": reservation.slot,
        "borrower": reservation.borrower,
        "since_ms": reservation.since_ms,
        "left_ms": reservation.left_ms,
        "forced": reservation.is_forced,
    })
}
