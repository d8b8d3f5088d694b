//! The commands that a session can send, and their outcomes.

use serde::{Deserialize, Serialize};

use crate::{FencingToken, LockName, LockSet, Mode, PermitSize, RequestNumber, SessionId};

/// Size of a session's request window: how many request numbers it may use, starting at its floor. The server answers a
/// higher number with [`Outcome::LimitReached`]. The window shrinks while the server's tables are full.
pub const REQUEST_WINDOW: u64 = 4096;
/// Maximum number of requests in one [`Submission`]. Larger batches are no faster, and this limit keeps a reply well
/// below the maximum frame size.
pub const SUBMISSION_MAX_REQUESTS: usize = 256;

/// An operation on one lock, lock set or permit. New variants are only appended.
///
/// A session has at most one outstanding command per lock, except as allowed by L13.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Acquires the lock or joins the end of its queue. If the session already holds the lock, the outcome is
    /// `AlreadyHeld`.
    Acquire {
        /// The lock.
        name: LockName,
        /// Requested mode.
        mode: Mode,
    },
    /// Withdraws an acquire and removes the session from the queue. If the lock was granted in the meantime, this op
    /// releases it.
    Cancel {
        /// The lock.
        name: LockName,
        /// Number of the request to withdraw: an acquire, a release with a requeue, or an upgrade.
        acquire: RequestNumber,
    },
    /// Releases a grant. The same op grants the lock to the next session in the queue.
    Release {
        /// The lock.
        name: LockName,
        /// Fencing token of the grant.
        token: FencingToken,
        /// If set, the session rejoins the end of the queue in the same op and waits for this mode. The new acquire
        /// uses this request's number.
        requeue: Option<Mode>,
    },
    /// Turns an exclusive grant into a shared one with the same token.
    Downgrade {
        /// The lock.
        name: LockName,
        /// Fencing token of the grant.
        token: FencingToken,
    },
    /// Replaces a shared grant with an exclusive one if no other session holds the lock or is waiting for it, and
    /// otherwise changes nothing. The session never waits, because two holders waiting for each other would deadlock
    /// (L15).
    Upgrade {
        /// The lock.
        name: LockName,
        /// Fencing token of the shared grant.
        token: FencingToken,
    },
    /// Acquires all locks in the set in one op, or joins the end of each lock's queue. The session holds none of the
    /// locks until it can have them all (L19).
    ///
    /// A client sends this command only if it neither holds nor is waiting for any of these locks. If the server still
    /// has a grant or queue entry for one of them, it removes that first. Once granted, each lock has its own grant
    /// under this request's number, which the client repeats, cancels and releases like any other. While the set is
    /// waiting, cancelling one of its locks withdraws the whole set.
    AcquireAll {
        /// The locks.
        set: LockSet,
    },
    /// Acquires a semaphore permit or joins the end of the semaphore's queue (L33). This request's number identifies
    /// the permit. A client may repeat the request while it is queued (L11).
    AcquirePermit {
        /// The semaphore.
        name: LockName,
        /// Limit and weight.
        size: PermitSize,
        /// If false, the outcome is `NoPermit` instead of `Queued`.
        wait: bool,
    },
    /// Gives up a permit, whether it is queued, held or forcibly released. If the acquire has not arrived yet, it will
    /// never be executed. The outcome is `Cancelled`, even if there is no such permit.
    ReleasePermit {
        /// The semaphore.
        name: LockName,
        /// Request number of the acquire.
        acquire: RequestNumber,
    },
}

impl Command {
    /// Names of the locks that the command affects. A permit command affects none.
    pub fn names(&self) -> impl Iterator<Item = &LockName> {
        let (one, all) = match self {
            Command::AcquireAll { set } => (None, Some(set.iter().map(|(name, _)| name))),
            _ if self.is_for_permit() => (None, None),
            _ => (Some(self.name()), None),
        };
        one.into_iter().chain(all.into_iter().flatten())
    }

    /// Whether the command applies to a semaphore.
    pub fn is_for_permit(&self) -> bool {
        matches!(self, Command::AcquirePermit { .. } | Command::ReleasePermit { .. })
    }

    /// Name of the lock or semaphore that the command applies to, or of the first lock in a set.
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
    /// Request number, which stays the same when the client resends the request.
    pub number: RequestNumber,
    /// The command.
    pub command: Command,
}

/// A batch of requests from one session. The server executes them in order, each as its own op.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The session that sends the requests.
    pub session: SessionId,
    /// The client's floor: its lowest unanswered request number. Below the floor, the client only repeats acquires that
    /// were answered with [`Outcome::Queued`].
    pub floor: RequestNumber,
    /// The requests, at most [`SUBMISSION_MAX_REQUESTS`].
    pub requests: Vec<Request>,
}

/// The answer to a [`Request`]. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The session holds the lock, or all locks of the set.
    Granted {
        /// Fencing token of the grant. All grants in a set share one token.
        token: FencingToken,
        /// Whether another session is waiting for the lock, or any lock in the set, in a conflicting mode. If so, the
        /// client gives the lock back after use without waiting for a revoke.
        others_waiting: bool,
    },
    /// The session is waiting in the queue.
    Queued,
    /// The grant has ended.
    Released {
        /// Result of the requeue. `None` if none was requested, or if a limit prevented it.
        requeued: Option<Requeued>,
    },
    /// The grant is now shared.
    Downgraded,
    /// The acquire was withdrawn. If it had already been granted, the grant was released.
    Cancelled,
    /// The session tried to acquire a lock that it already holds.
    AlreadyHeld {
        /// Fencing token of the existing grant.
        token: FencingToken,
        /// Mode of the existing grant.
        mode: Mode,
    },
    /// The session does not hold the grant that it tried to release, downgrade or upgrade.
    NotHeld,
    /// The client repeated an acquire that was cancelled or whose grant has ended.
    Gone,
    /// The session has ended or never existed. It holds no locks.
    SessionGone,
    /// The request number is below the floor, so the request was not executed.
    BelowFloor,
    /// The request number is beyond the window, or a limit on locks or waiters has been reached. The request was not
    /// executed.
    LimitReached {
        /// Human-readable description of the limit.
        limit: String,
    },
    /// The session now holds the lock exclusively. A grant that was already exclusive is unchanged.
    Upgraded {
        /// Fencing token of the exclusive grant.
        token: FencingToken,
    },
    /// Another session holds the lock or is waiting for it. The grant is unchanged.
    NotUpgraded,
    /// The access rules do not allow this client to acquire the lock. The request was not executed.
    Denied {
        /// Human-readable description of the client and the forbidden action.
        reason: String,
    },
    /// The session holds the permit.
    PermitGranted {
        /// Fencing token of the permit.
        token: FencingToken,
        /// The lowest number that no other permit of the semaphore had when this one was granted.
        slot: u32,
    },
    /// No permit is available right now, and the request did not allow waiting.
    NoPermit,
}

/// The result of the requeue in a [`Command::Release`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Requeued {
    /// The session is waiting in the queue.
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
