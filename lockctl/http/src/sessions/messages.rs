//! What the shell tells the [`Sessions`](super::Sessions), and what they answer.

use std::fmt;
use std::time::Duration;

use lock_client::{LockName, LockValue, Mark, Mode, Period, PermitSize, Ticket};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::listed::ListedHolder;

/// Secret id of a session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionKey(pub(crate) u128);

/// Keeps the secret out of logs.
impl fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionKey")
    }
}

/// Identifies a request that waits. It is unique during the life of the service.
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

/// How a session wants an [`Item`], or holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GrantKind {
    /// `value` is published with the lock.
    Lock {
        mode: Mode,
        value: Option<LockValue>,
    },
    Permit(PermitSize),
    /// The exclusive lock of a job that runs once in this period. With `retry`, only a success counts.
    Run {
        period: Period,
        retry: bool,
    },
    /// The exclusive lock that is parked for this ticket. Only a request with the same id is a repetition.
    Claim {
        ticket: Box<Ticket>,
        request_id: String,
    },
}

impl GrantKind {
    /// Why a grant of this kind does not answer a repeated request. `None` if it does.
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

/// A lock that the cluster has granted to a session. Its drop gives the lock back.
pub(crate) trait Grant: Clone {
    fn item(&self) -> &Item;
    fn kind(&self) -> GrantKind;
    fn token(&self) -> u64;
    /// `None` unless it is a permit.
    fn slot(&self) -> Option<u32>;
    /// Time for which the lock is certainly held. Zero if the lock is lost. It then stays zero.
    fn valid_for(&self) -> Duration;
}

/// What a new session asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NewSession {
    /// Name that others see as the holder.
    pub(crate) name: String,
    pub(crate) lease: Duration,
    /// Identifies a repeated request.
    pub(crate) request_id: Option<String>,
}

/// Items that are acquired in one step, ascending. Only plain locks come in groups.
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
    /// Shared for a permit.
    pub(crate) mode: Mode,
    pub(crate) token: u64,
    /// Time in ms for which the lock is valid, counted from the moment at which the caller sent its
    /// request.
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

/// The locks of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Locks {
    pub(crate) held: Vec<HeldLock>,
    pub(crate) lost: Vec<LostLock>,
}

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The session has ended, or this service never had it.
    Gone,
    /// The session has released one of these locks after it sent this acquire.
    Overtaken,
    /// The request contradicts the state of its session.
    Conflict(String),
    /// A limit is reached.
    Limit(String),
    /// The access rules of the cluster do not allow it.
    Denied(String),
    /// The cluster does not answer or cannot do this yet.
    Unavailable(String),
    /// The cluster has not confirmed a change, which may still take effect.
    Unknown(String),
    /// The service serves only sessions that hold something.
    Stopping,
    /// The caller must not run its job.
    Skipped(Box<Skipped>),
    /// The ticket of a claim was used or has expired.
    Spent,
    /// Another request about the same lock is in the way of a transfer. The session still holds the lock.
    Concurrent,
}

/// Why a job does not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "skipped", rename_all = "snake_case")]
pub(crate) enum Skipped {
    /// It has run in this period.
    Done { mark: Mark },
    /// Its lock is in use.
    Active { holder: Option<ListedHolder> },
}

/// The answer to a request for locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    Held(Vec<HeldLock>),
    /// The caller waits until [`Effect::Over`] and asks again. If it stops waiting earlier, it
    /// calls [`Sessions::leave`](super::Sessions::leave).
    Waits(WaitId),
}

/// The answer to a request that changes a held lock.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Changeable<G> {
    Held(G),
    /// The caller has sent a later acquire or change, so this one does nothing.
    Overtaken,
    Lost,
}

/// How a cluster session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Closed,
    /// The caller's lease is over. Watchers see its locks as lost.
    Expired,
    /// The service ends, and the caller may still rely on its locks. They end with the lease.
    Abandoned,
}

/// What the shell has to do, in this order.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect<G> {
    /// Open a cluster session for this session.
    Open(SessionKey, NewSession),
    /// Acquire these locks, and report the result.
    Acquire(WaitId, Wanted),
    /// Stop acquiring the locks of this request, and tell its callers to ask again.
    Over(WaitId),
    /// Give the lock back to the cluster.
    Release(G),
    /// End the cluster session, and only then drop its remaining grants.
    End(SessionKey, Ending, Vec<G>),
}

/// Numbers for metrics, and for the stop of the service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) sessions: usize,
    /// Sessions that hold a lock or wait for one.
    pub(crate) busy: usize,
    pub(crate) held: usize,
    pub(crate) waiting: usize,
    /// Sessions whose lease has run out since the start.
    pub(crate) expired: u64,
}
