//! The inputs of a lock's decisions, and their effects.

use lock_protocol::{FencingToken, Mode};

use super::SetId;
use crate::core::grace::Grace;
use crate::core::outbox::Outbox;

/// A local waiter, numbered within its lock in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId(pub(super) u64);

/// Identifies the grant and the lease term of a guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuardKey {
    /// The fencing token of the session's grant.
    pub token: FencingToken,
    /// The mode for the user. The session may hold the lock in a stronger one.
    pub mode: Mode,
    /// The lease term in which the guard was made. Without a grace period, it dies with that term.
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
    /// The guard stays shared: other users have the lock or wait for it, or the lease is not in
    /// force.
    Refused,
    /// The client has asked the server. The waiter replaces the guard. It gets an exclusive guard
    /// if the server agrees, and otherwise the shared guard back.
    Waits(WaiterId),
}

/// Why the server does not grant a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcquireRefusal {
    /// This limit is reached.
    Limit(String),
    /// The access rules do not allow it.
    Denied(String),
}

/// What the shell has to do, in this order. Requests are in the [`Outbox`] already.
#[derive(Debug)]
pub enum Effect<W> {
    /// Give the waiter its guard.
    Serve {
        /// The waiter.
        waiter: W,
        /// Its guard.
        guard: GuardKey,
    },
    /// Tell the waiter that the server refuses.
    Refuse {
        /// The waiter.
        waiter: W,
        /// The reason.
        refusal: AcquireRefusal,
    },
    /// The set is first in the queue of this lock. If all of its locks are gathered
    /// ([`super::CachedLock::is_gathered`]), send one request for all of them and call
    /// [`super::CachedLock::asked`] for each, in one step.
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
    /// Tell the claimer that its ticket cannot get the lock.
    Spent {
        /// The claimer.
        waiter: W,
    },
    /// Tell the waiter that the session has ended or is being closed.
    End {
        /// The waiter.
        waiter: W,
    },
    /// Run the program's hook, then call [`super::CachedLock::on_flushed`].
    Flush {
        /// The mode in which the session holds the lock.
        from: Mode,
        /// The mode that it keeps. `None` if it releases the lock.
        to: Option<Mode>,
        /// The fencing token of the grant.
        token: FencingToken,
    },
}

/// What a lock may read and write in one step, apart from itself.
#[derive(Debug)]
pub struct Step<'a, W> {
    /// Boot time, ns.
    pub now_ns: u64,
    /// Whether the lease is in force. If not, no user is served and nothing is flushed.
    pub live: bool,
    /// Takes the requests.
    pub outbox: &'a mut Outbox,
    /// Takes the effects.
    pub effects: &'a mut Vec<Effect<W>>,
}
