//! How a session event reaches the session's locks.
//!
//! A guard belongs to a *lease term* and becomes invalid when that term ends; see `shell/lease.rs`. When the lease runs
//! out, its term ends, and no user gets a new guard. A lock learns this the next time it is used. When the lease is
//! renewed, the client first extends the deadline, and then lets the locks serve their users.

use lock_protocol::{NOTICES_MAX, Notice, Outcome, Renewed, Request};

use crate::core::cache::reuse::Caching;
use crate::core::clock::Clocks;
use crate::core::session::LeaseChange;
use crate::core::shared_session::{LockTable, PermitEvents, SharedSession};

/// How far a session has progressed towards its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Stage {
    /// In use.
    Open = 0,
    /// Nothing new is acquired. The lease is still renewed so that hooks can flush.
    Closing = 1,
    /// The client is asking the server to end the session.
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

    /// The final stage of a session that is in stage `self` and ends as `stage`. If the server does not know the
    /// session while the client is leaving, it has ended the session as requested, so the session is closed rather than
    /// lost.
    pub(crate) fn final_stage(self, stage: Stage) -> Stage {
        if self == Stage::Leaving && stage == Stage::Lost { Stage::Closed } else { stage }
    }

    /// Whether the session has ended.
    pub fn is_over(self) -> bool {
        self >= Stage::Closed
    }
}

/// An event for the application's hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// The lease ran out: all guards are invalid, and no user gets a new one.
    Suspended,
    /// The lease is in force again, and the cached locks are still held.
    Resumed,
    /// The server ended the session, so anything that was not flushed is lost.
    Lost,
}

/// Ends the lease if it has run out.
pub(crate) fn on_time(locks: &impl SharedSession, now: Clocks) {
    let change = locks.session().on_time(now);
    on_lease_change(locks, change);
    if locks.guarantee_end_ns().is_some_and(|end_ns| end_ns <= now.boot_ns) {
        locks.settle_all();
    }
    if locks.table().cooling_ns().is_some_and(|cooling_ns| cooling_ns <= now.boot_ns) {
        locks.table().cool(now.boot_ns);
    }
}

/// Handles the answer to a keep-alive. Returns whether it brought a revoke that was new to the client.
pub(crate) fn on_renewed(locks: &impl SharedSession, now: Clocks, renewed: Renewed) -> bool {
    // The server does not block a forcibly released lock for the renewed lease, so its guards must be invalidated
    // before they can report the new deadline (L28).
    let (forced, others) = renewed.notices.into_iter().partition(Notice::is_forced);
    on_notices(locks, forced);
    let (sent_ns, change) = {
        let mut session = locks.session();
        (session.sent_ns(renewed.stamp), session.on_renewed(renewed.stamp, now))
    };
    on_lease_change(locks, change);
    let is_news = on_notices(locks, others);
    // Only a complete list shows that a revoke no longer applies.
    let asked_ns = if renewed.more { 0 } else { sent_ns.unwrap_or(0) };
    for name in locks.table().take_revoked() {
        locks.table().step(&name, false, |lock, step| lock.clear_revoke_older_than(asked_ns, step));
    }
    is_news
}

fn on_lease_change(locks: &impl SharedSession, change: LeaseChange) {
    if change.suspended {
        locks.end_term();
        locks.tell(SessionEvent::Suspended);
    }
    locks.extend();
    if change.resumed {
        locks.settle_all();
        locks.tell(SessionEvent::Resumed);
    }
}

/// Invalidates all guards and fails all waiters, but keeps each lock while it has a guard (C5).
pub(crate) fn interrupt(locks: &impl SharedSession) {
    let term = locks.end_guards();
    locks.table().step_all(|lock, step| lock.interrupt(term, step));
    locks.on_locks_closed();
}

/// Begins to close the session, invalidating all guards and failing all waiters. If `flushes` is true, also flushes the
/// locks that were used.
pub(crate) fn begin_close(locks: &impl SharedSession, flushes: bool) {
    let term = locks.end_guards();
    locks.table().step_all(|lock, step| lock.close(term, flushes, step));
    locks.on_locks_closed();
}

/// Handles the end of the session: guards become invalid, waiters fail, and nothing more is flushed.
pub(crate) fn end(locks: &impl SharedSession, stage: Stage) {
    let term = locks.end_term();
    locks.table().step_all(|lock, step| lock.close(term, false, step));
    if stage == Stage::Lost {
        locks.tell(SessionEvent::Lost);
    }
}

/// Handles notices. Returns whether any of them was a revoke that was new to the client.
pub(crate) fn on_notices(locks: &impl SharedSession, notices: Vec<Notice>) -> bool {
    let mut is_news = false;
    for notice in notices.into_iter().take(NOTICES_MAX) {
        match notice {
            // Even a grant that the client does not know about must be released (L12).
            Notice::Revoke { name, token, target } => {
                let revoked = locks.table().step(&name, true, |lock, step| lock.on_revoke(token, target, step));
                is_news |= revoked.unwrap_or(false);
            }
            // The client must confirm this even if it does not know the grant. Only revokes count
            // as news.
            Notice::Forced { name, token } => {
                let valid_until_ns = locks.session().deadline_ns();
                locks.table().step(&name, true, |lock, step| lock.on_forced(token, valid_until_ns, step));
            }
            Notice::Recover(dead) => locks.recover(dead),
            Notice::PermitGranted { acquire, token, slot } => locks.permits().on_granted(acquire, token, slot),
            Notice::PermitForced { acquire, .. } => locks.permits().on_forced(acquire),
            Notice::Granted { name, acquire, token, others_waiting } => {
                locks.table().step(&name, false, |lock, step| lock.on_granted(acquire, token, others_waiting, step));
            }
        }
    }
    is_news
}

/// Handles the outcomes of a submission, in the order of its requests.
pub(crate) fn on_outcomes(locks: &impl SharedSession, requests: Vec<Request>, outcomes: Vec<Outcome>) {
    for (request, outcome) in requests.into_iter().zip(outcomes) {
        if outcome == Outcome::SessionGone {
            return locks.end(Stage::Lost);
        }
        if request.command.is_for_permit() {
            locks.permits().on_outcome(request, outcome);
            continue;
        }
        for name in request.command.names() {
            locks.table().step(name, false, |lock, step| lock.on_outcome(request.number, outcome.clone(), step));
        }
    }
}

/// Cache limits.
#[derive(Clone, Copy, Debug)]
pub struct CacheLimits {
    /// Maximum number of locks that the client caches.
    pub locks: usize,
    /// How long an unused lock may stay cached, in ns.
    pub idle_ns: u64,
    /// Which locks the client caches.
    pub caching: Caching,
}
