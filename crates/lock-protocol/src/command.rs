//! The commands of a session and their outcomes.

use serde::{Deserialize, Serialize};

use crate::{FencingToken, LockName, LockSet, Mode, PermitSize, RequestNumber, SessionId};

/// Size of a session's request window: the request numbers from its floor on that the session may
/// use. The server answers a higher number with [`Outcome::LimitReached`]. The window is smaller
/// while the server's tables are full.
pub const REQUEST_WINDOW: u64 = 4096;
/// Most requests in one [`Submission`]. Larger batches are not faster. With this limit, a reply is
/// much smaller than the largest frame.
pub const SUBMISSION_MAX_REQUESTS: usize = 256;

/// An operation on one lock, lock set or permit. Variants are only added at the end.
///
/// For each lock, a session has at most one unanswered command, with the exceptions of L13.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Acquires the lock or joins the end of its queue. If the session holds the lock already, the
    /// outcome is `AlreadyHeld`.
    Acquire {
        /// The lock.
        name: LockName,
        /// Wanted mode.
        mode: Mode,
    },
    /// Withdraws an acquire. The session leaves the queue. If the lock was granted in the meantime,
    /// the grant ends in this op.
    Cancel {
        /// The lock.
        name: LockName,
        /// Number of the request to withdraw: an acquire, a release with a requeue, or an upgrade.
        acquire: RequestNumber,
    },
    /// Ends a grant. The next session in the queue gets the lock in the same op.
    Release {
        /// The lock.
        name: LockName,
        /// Fencing token of the grant.
        token: FencingToken,
        /// If set, the session joins the end of the queue again in the same op and waits for this
        /// mode. The new acquire has the number of this request.
        requeue: Option<Mode>,
    },
    /// Turns an exclusive grant into a shared one with the same token.
    Downgrade {
        /// The lock.
        name: LockName,
        /// Fencing token of the grant.
        token: FencingToken,
    },
    /// Replaces a shared grant by an exclusive one, if no other session holds the lock or waits for
    /// it. Otherwise nothing changes. The session does not wait, because two holders that wait for
    /// each other would never finish (L15).
    Upgrade {
        /// The lock.
        name: LockName,
        /// Fencing token of the shared grant.
        token: FencingToken,
    },
    /// Acquires all locks of the set in one op, or joins the end of each lock's queue. The session
    /// holds none of the locks until it has them all (L19).
    ///
    /// A client sends this command only if it holds none of these locks and waits for none of them.
    /// If the server still has a grant or a place in a queue for one of them, it ends that first.
    /// Later, each lock has its own grant with the number of this request. The client repeats,
    /// cancels and releases it like any other grant. While the set waits, a cancel for one of its
    /// locks withdraws the whole set.
    AcquireAll {
        /// The locks.
        set: LockSet,
    },
    /// Acquires a permit of a semaphore or joins the end of its queue (L33). The number of this
    /// request identifies the permit. A client may repeat it while it is queued (L11).
    AcquirePermit {
        /// The semaphore.
        name: LockName,
        /// Limit and weight.
        size: PermitSize,
        /// If false, the outcome is `NoPermit` instead of `Queued`.
        wait: bool,
    },
    /// Ends a permit, whether it waits, is held, or was taken by force. An acquire that has not
    /// arrived yet will not be executed. The outcome is `Cancelled`, also if there is no such permit.
    ReleasePermit {
        /// The semaphore.
        name: LockName,
        /// Number of the acquire.
        acquire: RequestNumber,
    },
}

impl Command {
    /// Names of the locks that the command concerns. A permit concerns no lock.
    pub fn names(&self) -> impl Iterator<Item = &LockName> {
        let (one, all) = match self {
            Command::AcquireAll { set } => (None, Some(set.iter().map(|(name, _)| name))),
            _ if self.is_for_permit() => (None, None),
            _ => (Some(self.name()), None),
        };
        one.into_iter().chain(all.into_iter().flatten())
    }

    /// Whether the command concerns a semaphore.
    pub fn is_for_permit(&self) -> bool {
        matches!(self, Command::AcquirePermit { .. } | Command::ReleasePermit { .. })
    }

    /// Name of the lock or semaphore that the command concerns, or of the first lock of a set.
    pub fn name(&self) -> &LockName {
        match self {
            Command::AcquireAll { set } => set.first(),
            Command::Acquire { name, .. }
            | Command::Cancel { name, .. }
            | Command::Release { name, .. }
            | Command::Downgrade { name, .. }
            | Command::Upgrade { name, .. }
            | Command::AcquirePermit { name, .. }
            | Command::ReleasePermit { name, .. } => name,
        }
    }
}

/// A numbered command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Number of the request. It stays the same when the client sends the request again.
    pub number: RequestNumber,
    /// The command.
    pub command: Command,
}

/// Requests of one session. The server executes them in this order, each as its own op.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The session that sends the requests.
    pub session: SessionId,
    /// The client's floor: its lowest request number without an answer. Below the floor, the client
    /// repeats only acquires that were answered with [`Outcome::Queued`].
    pub floor: RequestNumber,
    /// The requests, at most [`SUBMISSION_MAX_REQUESTS`].
    pub requests: Vec<Request>,
}

/// The answer to a [`Request`]. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The session holds the lock, or all locks of the set.
    Granted {
        /// Fencing token of the grant. All grants of a set have the same one.
        token: FencingToken,
        /// Whether a session that wants a conflicting mode waits for the lock, or for any lock of
        /// the set. If so, the client gives the lock back after use and does not wait for a revoke.
        others_waiting: bool,
    },
    /// The session waits in the queue.
    Queued,
    /// The grant has ended.
    Released {
        /// Result of the requeue. `None` if the request asked for none, or if a limit did not allow
        /// it.
        requeued: Option<Requeued>,
    },
    /// The grant is shared.
    Downgraded,
    /// The acquire is withdrawn. If it had been granted, that grant has ended.
    Cancelled,
    /// The session tried to acquire a lock that it already holds.
    AlreadyHeld {
        /// Fencing token of the existing grant.
        token: FencingToken,
        /// Mode of the existing grant.
        mode: Mode,
    },
    /// The session does not have the grant that it wants to release, downgrade or upgrade.
    NotHeld,
    /// The client repeated an acquire whose grant has ended or which was cancelled.
    Gone,
    /// The session has ended or never existed. It holds no locks.
    SessionGone,
    /// The request number is below the floor. The server executed nothing.
    BelowFloor,
    /// The request number is beyond the window, or a limit on locks or waiters is reached. The
    /// server executed nothing.
    LimitReached {
        /// Description of the limit, for people.
        limit: String,
    },
    /// The session holds the lock exclusively. A grant that was exclusive already is unchanged.
    Upgraded {
        /// Fencing token of the exclusive grant.
        token: FencingToken,
    },
    /// Another session holds the lock or waits for it. The grant is unchanged.
    NotUpgraded,
    /// The access rules do not allow this client to acquire the lock. The server executed nothing.
    Denied {
        /// The client and the forbidden action, for people.
        reason: String,
    },
    /// The session holds the permit.
    PermitGranted {
        /// Fencing token of the permit.
        token: FencingToken,
        /// The lowest number that no other permit of the semaphore had at the grant.
        slot: u32,
    },
    /// The permit would have to wait, and the request did not allow that.
    NoPermit,
}

/// The result of the requeue in a [`Command::Release`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Requeued {
    /// The session waits in the queue.
    Queued,
    /// No other session conflicted, so the lock was granted to this session again.
    Granted {
        /// Fencing token of the new grant.
        token: FencingToken,
        /// As in [`Outcome::Granted`].
        others_waiting: bool,
    },
}

/// Turns the result of a requeue into the outcome of an acquire.
impl From<Requeued> for Outcome {
    fn from(requeued: Requeued) -> Outcome {
        match requeued {
            Requeued::Granted { token, others_waiting } => Outcome::Granted { token, others_waiting },
            Requeued::Queued => Outcome::Queued,
        }
    }
}
