//! How an event of the session reaches its locks.
//!
//! A guard belongs to a *lease term* and is invalid when that term ends, see `shell/lease.rs`. When
//! the lease runs out, its term ends, and no user gets a new guard. A lock learns this at its next
//! use. When the lease is renewed, the client first extends the deadline, and then lets the locks
//! serve their users.

use std::ops::DerefMut;
use std::time::Duration;

use lock_protocol::{
    DeadSession, FencingToken, LockName, NOTICES_MAX, Notice, Outcome, Refusal, Renewed, Request, RequestNumber,
    SessionEnd,
};

use crate::core::cache::reuse::Caching;
use crate::core::cache::{CachedLock, Step};
use crate::core::clock::Clocks;
use crate::core::outbox::Outbox;
use crate::core::recovery::Recoveries;
use crate::core::session::{LeaseChange, Session};
use crate::mutant::{self, Mutant};

/// How far a session's end has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Stage {
    /// In use.
    Open = 0,
    /// Nothing new is acquired. The lease is renewed for the hooks that flush.
    Closing = 1,
    /// The server is asked to end the session.
    Leaving = 2,
    /// The client closed or abandoned it.
    Closed = 3,
    /// The server ended it.
    Lost = 4,
}

impl Stage {
    /// The stage with this number.
    pub(crate) fn of(number: u8) -> Self {
        match number {
            0 => Stage::Open,
            1 => Stage::Closing,
            2 => Stage::Leaving,
            3 => Stage::Closed,
            _ => Stage::Lost,
        }
    }

    /// Final stage of a session that is in the stage `self` and ends as `stage`. If the server does
    /// not know the session while the client is leaving, it has ended the session as requested. So
    /// the session is closed, not lost.
    pub(crate) fn ended_as(self, stage: Stage) -> Stage {
        if self == Stage::Leaving && stage == Stage::Lost { Stage::Closed } else { stage }
    }

    /// Whether the session has ended.
    pub fn is_over(self) -> bool {
        self >= Stage::Closed
    }
}

/// An event for the hooks of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// The lease ran out: all guards are invalid, and no user gets a new one.
    Suspended,
    /// The lease is in force again, with the cached locks.
    Resumed,
    /// The server ended the session: what was not flushed is lost.
    Lost,
}

/// The state of a session that its users, its hooks and the clerk share.
pub(crate) trait Locks {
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

    /// As [`Locks::step`], for every lock that the client knows.
    fn step_all(&self, decide: impl FnMut(&mut CachedLock<Self::Waiter>, &mut Step<'_, Self::Waiter>));

    /// The lease is in force again: lets every lock serve its users and continue postponed work.
    /// One call handles only some of the locks. [`Locks::settle_more`] handles the others.
    fn settle_all(&self);

    /// Continues [`Locks::settle_all`] if there are locks left.
    fn settle_more(&self);

    /// Earliest boot time at which a lock's promise to its stale users ends, ns.
    fn promise_end_ns(&self) -> Option<u64>;

    /// Earliest boot time at which a hot lock may have become cold, ns.
    fn cooling_ns(&self) -> Option<u64>;

    /// Releases some of the hot locks that have become cold.
    fn cool(&self, now_ns: u64);

    /// This release was written to the socket.
    fn on_written(&self, release: RequestNumber);

    /// Releases some of the cached locks that were idle for too long or exceed the cache's limit.
    fn sweep(&self);

    /// Time between two sweeps.
    fn sweep_interval(&self) -> Duration;

    /// The cluster is near its limit of lock entries. Begins a sweep for all locks that are not in
    /// frequent use.
    fn on_crowded(&self);

    /// Whether the last sweep ended at its limit and should continue.
    fn is_sweeping(&self) -> bool;

    /// Whether the client knows more locks than it may cache.
    fn is_full(&self) -> bool;

    /// Asks the server again about every queued acquire.
    fn ask_queued_again(&self);

    /// Ends the lease and all guards, and returns the new lease term. Guards of earlier lease terms
    /// stay invalid.
    fn end_term(&self) -> u64;

    /// Ends all guards, and returns the new lease term. The lease stays in force for the hooks that
    /// flush.
    fn end_guards(&self) -> u64;

    /// To be called after [`Locks::end_guards`], when every lock is closed.
    fn on_locks_closed(&self);

    /// If the session is live, extends the validity of the current guards to the session's
    /// deadline.
    fn extend(&self);

    /// The lease.
    fn session(&self) -> impl DerefMut<Target = Session>;

    /// The requests without an answer.
    fn outbox(&self) -> impl DerefMut<Target = Outbox>;

    /// The recoveries that the server assigned to this session.
    fn recoveries(&self) -> impl DerefMut<Target = Recoveries>;

    /// The server assigned the recovery of `dead` to this session.
    fn recover(&self, dead: DeadSession);

    /// The answer to a request for a permit.
    fn on_permit_outcome(&self, request: Request, outcome: Outcome);

    /// A queued permit was granted.
    fn on_permit_granted(&self, acquire: RequestNumber, token: FencingToken, slot: u32);

    /// An operator took a permit by force.
    fn on_permit_forced(&self, acquire: RequestNumber);

    /// Tells the program about an event that the locks already know.
    fn tell(&self, event: SessionEvent);

    /// How far the end of the session has come.
    fn stage(&self) -> Stage;

    /// Message that ends the session at the server, see [`ClerkEffect::Close`].
    ///
    /// [`ClerkEffect::Close`]: crate::core::clerk::ClerkEffect::Close
    fn close_message(&self) -> Option<SessionEnd>;

    /// The server did not end the session.
    fn on_close_refused(&self, refusal: Refusal);

    /// Ends the session on this side.
    fn end(&self, stage: Stage);
}

/// Ends the lease if its time is over.
pub(crate) fn on_time(locks: &impl Locks, now: Clocks) {
    let change = locks.session().on_time(now);
    on_lease_change(locks, change);
    if locks.promise_end_ns().is_some_and(|end_ns| end_ns <= now.boot_ns) {
        locks.settle_all();
    }
    if locks.cooling_ns().is_some_and(|cooling_ns| cooling_ns <= now.boot_ns) {
        locks.cool(now.boot_ns);
    }
}

/// Takes in the answer to a keep-alive. Returns whether it brought a revoke that the client did not
/// know.
pub(crate) fn on_renewed(locks: &impl Locks, now: Clocks, renewed: Renewed) -> bool {
    // The server does not block a forced lock for the renewed lease. So its guards must be invalid
    // before they can report the new deadline (L28).
    let (forced, others) = renewed.notices.into_iter().partition(Notice::is_forced);
    on_notices(locks, forced);
    let change = locks.session().on_renewed(renewed.stamp, now);
    on_lease_change(locks, change);
    on_notices(locks, others)
}

fn on_lease_change(locks: &impl Locks, change: LeaseChange) {
    if change.suspended && !mutant::is(Mutant::ResumeRevivesGuards) {
        locks.end_term();
        locks.tell(SessionEvent::Suspended);
    }
    locks.extend();
    if change.resumed {
        locks.settle_all();
        locks.tell(SessionEvent::Resumed);
    }
}

/// Ends all guards and waiters, but keeps each lock while it has a guard (C5).
pub(crate) fn interrupt(locks: &impl Locks) {
    let term = locks.end_guards();
    locks.step_all(|lock, step| lock.interrupt(term, step));
    locks.on_locks_closed();
}

/// Begins to close the session: ends all guards and waiters. If `flushes` is true, flushes the
/// locks that were used.
pub(crate) fn begin_close(locks: &impl Locks, flushes: bool) {
    let term = locks.end_guards();
    locks.step_all(|lock, step| lock.close(term, flushes, step));
    locks.on_locks_closed();
}

/// The session has ended: guards and waiters end, and nothing more is flushed.
pub(crate) fn end(locks: &impl Locks, stage: Stage) {
    let term = locks.end_term();
    locks.step_all(|lock, step| lock.close(term, false, step));
    if stage == Stage::Lost {
        locks.tell(SessionEvent::Lost);
    }
}

/// Takes in notices. Returns whether one of them was a revoke that the client did not know.
pub(crate) fn on_notices(locks: &impl Locks, notices: Vec<Notice>) -> bool {
    let mut is_news = false;
    for notice in notices.into_iter().take(NOTICES_MAX) {
        match notice {
            // A grant that the client does not know must be released, too (L12).
            Notice::Revoke { name, token, target } => {
                let revoked = locks.step(&name, true, |lock, step| lock.on_revoke(token, target, step));
                is_news |= revoked.unwrap_or(false);
            }
            // The client must confirm this even if it does not know the grant. Only revokes count
            // as news.
            Notice::Forced { name, token } => {
                let valid_until_ns = locks.session().deadline_ns();
                locks.step(&name, true, |lock, step| lock.on_forced(token, valid_until_ns, step));
            }
            Notice::Recover(dead) => locks.recover(dead),
            Notice::PermitGranted { acquire, token, slot } => locks.on_permit_granted(acquire, token, slot),
            Notice::PermitForced { acquire, .. } => locks.on_permit_forced(acquire),
            Notice::Granted { name, acquire, token, others_waiting } => {
                locks.step(&name, false, |lock, step| lock.on_granted(acquire, token, others_waiting, step));
            }
        }
    }
    is_news
}

/// Takes in the outcomes of a submission, in the order of its requests.
pub(crate) fn on_outcomes(locks: &impl Locks, requests: Vec<Request>, outcomes: Vec<Outcome>) {
    for (request, outcome) in requests.into_iter().zip(outcomes) {
        if outcome == Outcome::SessionGone {
            return locks.end(Stage::Lost);
        }
        if request.command.is_for_permit() {
            locks.on_permit_outcome(request, outcome);
            continue;
        }
        for name in request.command.names() {
            locks.step(name, false, |lock, step| lock.on_outcome(request.number, outcome.clone(), step));
        }
    }
}

/// Limits of the cache.
#[derive(Clone, Copy, Debug)]
pub struct CacheLimits {
    /// Most locks that the client caches.
    pub locks: usize,
    /// Longest time for which an unused lock is cached, ns.
    pub idle_ns: u64,
    /// Which locks the client caches.
    pub caching: Caching,
}
