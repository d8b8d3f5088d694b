//! The inputs to a lock's decisions, and their effects.

use lock_protocol::{FencingToken, Mode};

use super::SetId;
use crate::core::grace::Grace;
use crate::core::outbox::Outbox;

/// A local waiter, numbered within its lock in order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId(pub(super) u64);

/// Identifies a guard's grant and lease term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuardKey {
    /// The fencing token of the session's grant.
    pub token: FencingToken,
    /// The user's mode. The session may hold the lock in a stronger one.
    pub mode: Mode,
    /// The lease term in which the guard was created. Without a grace period, the guard dies with that term.
    pub term: u64,
    /// The longest outage that the guard survives.
    pub grace: Grace,
}

impl GuardKey {
    /// A guard without a grace period.
    #[inline]
    pub const fn new(token: FencingToken, mode: Mode, term: u64) -> Self {
        GuardKey { token, mode, term, grace: Grace::NONE }
    }
}

/// The answer to a user that wants to upgrade its shared guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upgrade {
    /// The guard is exclusive.
    Done(GuardKey),
    /// The guard stays shared, because other users hold the lock or are waiting for it, or the lease is not in force.
    Refused,
    /// The client has asked the server, and the guard is replaced by this waiter. The waiter gets an exclusive guard if
    /// the server agrees, and otherwise gets the shared guard back.
    Waits(WaiterId),
}

/// Why the server refuses to grant a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcquireRefusal {
    /// This limit has been reached.
    Limit(String),
    /// The access rules deny it.
    Denied(String),
}

/// What the shell has to do, in this order. Requests are already in the [`Outbox`].
#[derive(Debug)]
pub enum Effect<W> {
    /// Give the waiter its guard.
    Serve {
        /// The waiter.
        waiter: W,
        /// Its guard.
        guard: GuardKey,
    },
    /// Tell the waiter that the server rejected its request.
    Refuse {
        /// The waiter.
        waiter: W,
        /// The reason.
        refusal: AcquireRefusal,
    },
    /// The set is first in this lock's queue. If all of its locks are gathered ([`super::CachedLock::is_gathered`]),
    /// send one request for all of them and call [`super::CachedLock::asked`] for each, in one step.
    Ready {
        /// The set.
        set: SetId,
    },
    /// Tell the waiter that its set cannot be granted as a whole. It leaves the other locks and
    /// starts again.
    Dissolve {
        /// The waiter.
        waiter: W,
    },
    /// Tell the claimer that its ticket cannot claim the lock.
    Spent {
        /// The claimer.
        waiter: W,
    },
    /// Tell the waiter that the session has ended or is being closed.
    End {
        /// The waiter.
        waiter: W,
    },
    /// Run the application's hook, then call [`super::CachedLock::on_flushed`].
    Flush {
        /// The mode in which the session holds the lock.
        from: Mode,
        /// The mode that the session keeps, or `None` if it releases the lock.
        to: Option<Mode>,
        /// The fencing token of the grant.
        token: FencingToken,
    },
}

/// Everything outside the lock itself that it may read and write in one step.
#[derive(Debug)]
pub struct Step<'a, W> {
    /// Boot time, in ns.
    pub now_ns: u64,
    /// Whether the lease is in force. If not, no user is served and nothing is flushed.
    pub live: bool,
    /// Receives the requests.
    pub outbox: &'a mut Outbox,
    /// Receives the effects.
    pub effects: &'a mut Vec<Effect<W>>,
}
