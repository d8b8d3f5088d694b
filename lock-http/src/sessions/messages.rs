//! What the shell tells the [`Sessions`](super::Sessions), and what they answer.

use std::time::Duration;

use lock_client::{LockName, LockValue, Mode};
use serde::Serialize;

/// Secret id of a session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionKey(pub(crate) u128);

/// Number of a request that waits for locks. It is unique during the life of the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaitId(pub(super) u64);

/// A lock that the cluster has granted to the service.
pub(crate) trait Grant {
    fn name(&self) -> &LockName;
    fn mode(&self) -> Mode;
    fn token(&self) -> u64;
    /// Text that was published with the lock.
    fn value(&self) -> Option<&LockValue>;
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

/// Locks that are acquired in one step. The names are ascending.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) names: Vec<LockName>,
    pub(crate) mode: Mode,
    /// Text to publish with each of them.
    pub(crate) value: Option<LockValue>,
}

/// A lock that a session holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct HeldLock {
    pub(crate) name: LockName,
    pub(crate) mode: Mode,
    pub(crate) token: u64,
    /// Time in ms for which the lock is valid, counted from the moment at which the caller sent its
    /// request.
    pub(crate) valid_ms: u64,
}

/// A lock that a session has lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct LostLock {
    pub(crate) name: LockName,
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
    /// The session has ended, or never existed.
    Gone,
    /// The request contradicts the state of its session.
    Conflict(String),
    /// A limit is reached.
    Limit(String),
    /// The access rules of the cluster do not allow it.
    Denied(String),
}

/// The answer to a request for locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    Held(Vec<HeldLock>),
    /// The caller waits until [`Effect::Over`] and asks again. If it stops waiting earlier, it
    /// calls [`Sessions::leave`](super::Sessions::leave).
    Waits(WaitId),
}

/// What the shell has to do, in this order.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect<G> {
    /// Acquire these locks for the service, and report the result.
    Acquire(WaitId, Wanted),
    /// Stop acquiring the locks of this request, and tell its callers to ask again.
    Over(WaitId),
    /// Give the lock back to the cluster.
    Release(G),
    /// Tell observers that the HTTP sessions that hold this lock have changed. The cluster does not
    /// report this, because the service itself still holds the lock.
    OtherHolders(LockName),
}
