//! The messages between the shell and the [`Sessions`](super::Sessions).

use std::fmt;
use std::time::Duration;

use lock_client::{LockName, LockValue, Mark, Mode, Period, PermitSize, Ticket};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::listed::ListedHolder;

/// A session's secret id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionKey(pub(crate) u128);

/// Keeps the secret out of logs.
impl fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionKey")
    }
}

/// Identifies a waiting request. It is unique for the lifetime of the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaitId {
    pub(crate) session: SessionKey,
    pub(super) number: u64,
}

/// What a session can hold. Locks and permits follow the same rules, and this module calls both locks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    Lock(LockName),
    /// The caller's id distinguishes several permits of one semaphore.
    Permit {
        name: LockName,
        id: String,
    },
}

impl Item {
    pub(crate) fn name(&self) -> &LockName {
        let (Item::Lock(name) | Item::Permit { name, .. }) = self;
        name
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Item::Lock(name) => write!(f, "'{name}'"),
            Item::Permit { name, .. } => write!(f, "this permit of '{name}'"),
        }
    }
}

impl Serialize for Item {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_map(None)?;
        fields.serialize_entry("name", self.name())?;
        if let Item::Permit { id, .. } = self {
            fields.serialize_entry("kind", "semaphore")?;
            fields.serialize_entry("id", id)?;
        }
        fields.end()
    }
}

/// How a session requests or holds an [`Item`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GrantKind {
    /// `value` is published with the lock.
    Lock {
        mode: Mode,
        value: Option<LockValue>,
    },
    Permit(PermitSize),
    /// The exclusive lock of a job that runs once in this period. With `retry`, only a successful run counts.
    Run {
        period: Period,
        retry: bool,
    },
    /// The exclusive lock that is parked for this ticket. Only a request with the same id counts as a retry.
    Claim {
        ticket: Box<Ticket>,
        request_id: String,
    },
}

impl GrantKind {
    /// Why a grant of this kind does not satisfy a repeated request, or `None` if it does.
    pub(super) fn mismatch(&self, wanted: &GrantKind) -> Option<&'static str> {
        match (self, wanted) {
            (GrantKind::Lock { mode, .. }, GrantKind::Lock { mode: wanted, .. }) if !mode.covers(*wanted) => {
                Some("in shared mode")
            }
            (GrantKind::Lock { value, .. }, GrantKind::Lock { value: wanted, .. }) => {
                (value != wanted).then_some("with a different value")
            }
            _ if self == wanted => None,
            (GrantKind::Lock { .. }, _) => Some("as a regular lock"),
            (GrantKind::Permit(_), _) => Some("with a different limit or weight"),
            (GrantKind::Run { .. }, _) => Some("for a job (POST /v1/once)"),
            (GrantKind::Claim { .. }, _) => Some("from a transfer"),
        }
    }
}

/// A lock that the cluster has granted to a session. Dropping it releases the lock.
pub(crate) trait Grant: Clone {
    fn item(&self) -> &Item;
    fn kind(&self) -> GrantKind;
    fn token(&self) -> u64;
    /// `None` unless this is a permit.
    fn slot(&self) -> Option<u32>;
    /// How long the lock is certain to remain held. Once the lock is lost, this is zero and stays zero.
    fn valid_for(&self) -> Duration;
}

/// The parameters of a new session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NewSession {
    /// The holder name that others see.
    pub(crate) name: String,
    pub(crate) lease: Duration,
    /// Identifies retries of the request.
    pub(crate) request_id: Option<String>,
}

/// Items to acquire in one step, in ascending order. Only plain locks can be grouped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) items: Vec<Item>,
    pub(crate) kind: GrantKind,
}

/// A lock that a session holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct HeldLock {
    #[serde(flatten)]
    pub(crate) item: Item,
    /// Always shared for a permit.
    pub(crate) mode: Mode,
    pub(crate) token: u64,
    /// How long the lock is valid in ms, counted from when the caller sent its request.
    pub(crate) valid_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) slot: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) period: Option<Period>,
}

/// A lock that a session has lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct LostLock {
    #[serde(flatten)]
    pub(crate) item: Item,
    pub(crate) token: u64,
}

/// A session's locks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Locks {
    pub(crate) held: Vec<HeldLock>,
    pub(crate) lost: Vec<LostLock>,
}

/// Why a request was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The session has ended, or never existed on this service.
    Gone,
    /// The session released one of these locks after it sent this acquire.
    Overtaken,
    /// The request conflicts with the state of its session.
    Conflict(String),
    /// A limit has been reached.
    Limit(String),
    /// The cluster's access rules do not allow the request.
    Denied(String),
    /// The cluster is not responding, or cannot do this yet.
    Unavailable(String),
    /// The cluster has not confirmed a change, which may still take effect.
    Unknown(String),
    /// The service is shutting down, and only serves sessions that hold something.
    Stopping,
    /// The caller must not run its job.
    Skipped(Box<Skipped>),
    /// The claim's ticket has already been used, or has expired.
    Spent,
    /// A concurrent request for the same lock is blocking a transfer. The session still holds the lock.
    Concurrent,
}

/// Why a job was skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "skipped", rename_all = "snake_case")]
pub(crate) enum Skipped {
    /// It has already run in this period.
    Done { mark: Mark },
    /// Its lock is in use.
    Active { holder: Option<ListedHolder> },
}

/// The result of a request for locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestResult {
    Held(Vec<HeldLock>),
    /// The caller waits until [`Effect::EndWait`] and asks again. If it stops waiting earlier, it
    /// calls [`Sessions::leave`](super::Sessions::leave).
    Waits(WaitId),
}

/// The result of a request that changes a held lock.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChangeResult<G> {
    Held(G),
    /// The caller has sent a later acquire or change, so this one does nothing.
    Overtaken,
    Lost,
}

/// How a cluster session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Closed,
    /// The caller's lease has expired. Watchers see its locks as lost.
    Expired,
    /// The service is exiting, but the caller may still rely on its locks, so they are left to expire with the lease.
    Abandoned,
}

/// Actions for the shell to carry out, in order.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect<G> {
    /// Open a cluster session for this session.
    Open(SessionKey, NewSession),
    /// Acquire these locks, and report the result.
    Acquire(WaitId, Wanted),
    /// Stop acquiring the locks of this request, and tell its callers to ask again.
    EndWait(WaitId),
    /// Give the lock back to the cluster.
    Release(G),
    /// End the cluster session, and only then drop its remaining grants.
    End(SessionKey, Ending, Vec<G>),
}

/// Counts used for metrics and for shutting down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) sessions: usize,
    /// Sessions that hold or are waiting for a lock.
    pub(crate) busy: usize,
    pub(crate) held: usize,
    pub(crate) waiting: usize,
    /// Sessions that have expired since the service started.
    pub(crate) expired: u64,
}
