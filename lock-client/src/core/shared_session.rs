//! What the clerk needs from a session's shared state. The shell implements it with mutexes and atomics.

use std::collections::BTreeSet;
use std::ops::DerefMut;
use std::time::Duration;

use lock_protocol::{DeadSession, FencingToken, LockName, Mode, Outcome, Refusal, Request, RequestNumber, SessionEnd};

use crate::core::cache::{CachedLock, Step};
use crate::core::outbox::Outbox;
use crate::core::recovery::Recoveries;
use crate::core::session::Session;
use crate::core::session_events::{SessionEvent, Stage};

/// The session state that is shared by its users, its hooks and the clerk.
pub(crate) trait SharedSession {
    fn table(&self) -> &impl LockTable;

    fn permits(&self) -> &impl PermitEvents;

    /// The lease.
    fn session(&self) -> impl DerefMut<Target = Session>;

    /// The unanswered requests.
    fn outbox(&self) -> impl DerefMut<Target = Outbox>;

    /// Records that this release was written to the socket.
    fn on_written(&self, release: RequestNumber);

    /// The recoveries that the server assigned to this session.
    fn recoveries(&self) -> impl DerefMut<Target = Recoveries>;

    /// Called when the server has assigned the recovery of `dead` to this session.
    fn recover(&self, dead: DeadSession);

    /// Notifies the application of an event that the locks already know about.
    fn tell(&self, event: SessionEvent);

    /// Called when the lease is in force again, to let every lock serve its users and resume postponed work. One call
    /// handles only some of the locks, and [`LockTable::settle_more`] handles the rest.
    fn settle_all(&self);

    /// The earliest boot time at which a lock's guarantee to its stale users expires, in ns.
    fn guarantee_end_ns(&self) -> Option<u64>;

    /// Ends the lease, invalidates all guards, and returns the new lease term. Guards from earlier lease terms stay
    /// invalid.
    fn end_term(&self) -> u64;

    /// Invalidates all guards, and returns the new lease term. The lease stays in force so that hooks can flush.
    fn end_guards(&self) -> u64;

    /// Must be called after [`SharedSession::end_guards`], once every lock is closed.
    fn on_locks_closed(&self);

    /// If the session is live, extends the validity of the current guards to the session's
    /// deadline.
    fn extend(&self);

    /// How far the session has progressed towards its end.
    fn stage(&self) -> Stage;

    /// The message that ends the session on the server; see [`ClerkEffect::Close`].
    ///
    /// [`ClerkEffect::Close`]: crate::core::clerk::ClerkEffect::Close
    fn close_message(&self) -> Option<SessionEnd>;

    /// Called when the server refuses to end the session.
    fn on_close_refused(&self, refusal: Refusal);

    /// Ends the session locally, along with its guards and waiters. The clerk stops renewing it.
    fn end(&self, stage: Stage);
}

/// A session's locks.
pub(crate) trait LockTable {
    /// Identifies a local waiter.
    type Waiter;

    /// Calls `decide` with a lock, and carries out the effects. If the client does not know the
    /// lock, it creates the lock if `make` is true, and otherwise returns `None`.
    fn step<R>(
        &self,
        name: &LockName,
        make: bool,
        decide: impl FnOnce(&mut CachedLock<Self::Waiter>, &mut Step<'_, Self::Waiter>) -> R,
    ) -> Option<R>;

    /// The answer to a [`lock_protocol::Question`] about this lock.
    fn is_in_use_against(&self, name: &LockName, mode: Mode) -> bool;

    /// Like [`LockTable::step`], for every lock that the client knows.
    fn step_all(&self, decide: impl FnMut(&mut CachedLock<Self::Waiter>, &mut Step<'_, Self::Waiter>));

    /// The locks for which [`CachedLock::is_revoked_under_readers`] was true after a step, since the last call.
    fn take_revoked(&self) -> BTreeSet<LockName>;

    /// Continues [`SharedSession::settle_all`] if there are locks left.
    fn settle_more(&self);

    /// The earliest boot time at which a hot lock may have gone cold, in ns.
    fn cooling_ns(&self) -> Option<u64>;

    /// Releases some of the hot locks that have gone cold.
    fn cool(&self, now_ns: u64);

    /// Releases some of the cached locks that were idle for too long or exceed the cache's limit.
    fn sweep(&self);

    /// The interval between sweeps.
    fn sweep_interval(&self) -> Duration;

    /// Called when the cluster is near its limit of lock entries. Begins a sweep of all locks that are not in frequent
    /// use.
    fn on_near_lock_limit(&self);

    /// Whether the last sweep stopped at its limit and should continue.
    fn is_sweeping(&self) -> bool;

    /// Whether the session keeps a lock beyond an acquisition.
    fn has_cached(&self) -> bool;

    /// Whether the client knows more locks than it may cache.
    fn is_full(&self) -> bool;
}

/// Receives the server's messages about a session's permits.
pub(crate) trait PermitEvents {
    /// Handles the answer to a permit request.
    fn on_outcome(&self, request: Request, outcome: Outcome);

    /// Called when a queued permit is granted.
    fn on_granted(&self, acquire: RequestNumber, token: FencingToken, slot: u32);

    /// Called when an operator forcibly releases a permit.
    fn on_forced(&self, acquire: RequestNumber);
}
