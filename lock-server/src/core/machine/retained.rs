//! Retained locks: exclusive locks that stay held after their session dies.
//!
//! A session that closed normally retains nothing. If a session expired or was abandoned, a write that it sent under a
//! lock may still be in flight, so if it has a lock delay, its exclusive locks stay held for that much service time. If
//! its death requires a recovery, they stay held until the recovery is done (see `recovery.rs`) and the lock delay has
//! passed.
//!
//! A forcibly released lock may still be blocked when its holder dies. Such a lock ignores the lock delay and is freed,
//! because only the holder's lease was blocking it. If the session requires a recovery, however, the lock waits for it
//! like the others, because the dead session may have left unfinished work. The operator can explicitly skip the
//! recovery.
//!
//! Why this is safe: the grant stays in the lock table and blocks everyone else just as it did before the death, so no
//! other session can hold the lock. It triggers no revoke, because revokes are not sent to dead sessions. Shared locks
//! and places in queues are cleaned up immediately, as for any dead session. The sweep skips the exclusive locks and
//! remembers how far it got, so each sweep op does bounded work and no lock is examined twice. Once nothing retains the
//! locks any more, the session is swept again and they are freed.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use lock_protocol::{LockName, Mode, PAGE_MAX_ENTRIES, QueryAnswer, RetainedLocks, SessionEnd, SessionId};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::op::Reply;
use super::recovery::{Assignee, Recovery};
use super::sessions::{Ending, Session, Sessions};
use super::time::ServiceTime;

/// Why a dead session's exclusive locks are still held. Its encoding is part of the snapshot format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Retention {
    /// End of the lock delay, in µs of service time.
    pub(super) until_us: u64,
    /// The recovery that has to be done first; `None` if none is required or it is done.
    pub(super) recovery: Option<Recovery>,
    pub(super) sweep_progress: SweepProgress,
}

/// How far the sweep has got through the names that a dead session holds. It frees shared locks and skips exclusive
/// ones, which are retained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SweepProgress {
    Nothing,
    /// The last name that it skipped.
    UpTo(LockName),
    All,
}

/// The dead sessions that retain locks.
#[derive(Clone, Debug, Default)]
pub(super) struct RetentionIndex {
    sessions: BTreeSet<SessionId>,
    /// Sessions that are only waiting for their lock delay to pass, keyed by its end in µs of service time.
    delayed: BTreeSet<(u64, SessionId)>,
}

/// Counts of dead sessions that retain exclusive locks, by what the locks are waiting for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetainedCounts {
    /// The end of the lock delay.
    pub awaiting_delay: u64,
    /// The end of a recovery that is assigned to a live session.
    pub awaiting_recovery: u64,
    /// A live session that can recover the dead one.
    pub awaiting_recoverer: u64,
}

impl Retention {
    /// When the locks become free if nothing else happens; `None` while a recovery has to be done
    /// first.
    fn free_at_us(&self) -> Option<u64> {
        self.recovery.is_none().then_some(self.until_us)
    }
}

impl RetentionIndex {
    pub(super) fn insert(&mut self, id: SessionId, retention: &Retention) {
        self.sessions.insert(id);
        self.delayed.extend(retention.free_at_us().map(|free_us| (free_us, id)));
    }

    pub(super) fn remove(&mut self, id: SessionId, retention: &Retention) {
        self.sessions.remove(&id);
        self.delayed.remove(&(retention.until_us, id));
    }
}

/// Why a session's exclusive locks would be retained if it ended now. `None` if they would all be freed.
pub(super) fn retention_of(session: &Session, ending: Ending, now: ServiceTime) -> Option<Retention> {
    let until_us = match ending {
        Ending::Closed => return None,
        // Service time advances in ticks. A session is abandoned between two of them, so the next tick also adds time
        // from before the delay. `delay_end` adds a margin for that, which depends on the lease.
        Ending::Abandoned if !session.lock_delay().is_zero() => now.delay_end(session.lock_delay(), session.lease),
        // This is `now` plus the delay. A session expires exactly at a tick, and a delay of zero needs no margin.
        Ending::Abandoned | Ending::Expired => now.expiry_after_renewal(session.lock_delay()),
    };
    let recovery = session.is_recovery_required().then(Recovery::new);

    // A forcibly released lock waits for a recovery, but not for the lock delay.
    let blocked = session.forced.values().filter(|forced| forced.blocked_until_us.is_some());
    let blocked = blocked.filter(|forced| forced.mode == Mode::Exclusive).count() as u64;
    let retained = match recovery {
        Some(_) => session.exclusive_count,
        None if session.lock_delay().is_zero() => 0,
        None => session.exclusive_count - blocked,
    };
    if retained == 0 {
        return None;
    }
    Some(Retention { until_us, recovery, sweep_progress: SweepProgress::Nothing })
}

impl Session {
    /// The next of the session's held names for the sweep to examine.
    pub(super) fn next_lock_to_sweep(&self) -> Option<&LockName> {
        match self.retention.as_ref().map(|retention| &retention.sweep_progress) {
            None | Some(SweepProgress::Nothing) => self.held.first(),
            Some(SweepProgress::UpTo(last)) => self.held.range((Excluded(last.clone()), Unbounded)).next(),
            Some(SweepProgress::All) => None,
        }
    }

    /// Whether the session is dead and sweeps have nothing to do for it at the moment.
    pub(super) fn is_swept(&self) -> bool {
        self.retention.as_ref().is_some_and(|retention| retention.sweep_progress == SweepProgress::All)
    }
}

impl Sessions {
    /// Dead sessions that retain locks, by id.
    pub(super) fn retaining_sessions_after(
        &self,
        after: Option<SessionId>,
    ) -> impl Iterator<Item = (SessionId, &Session, &Retention)> {
        let retaining = self.retained.sessions.range((after.map_or(Unbounded, Excluded), Unbounded));
        retaining.filter_map(|&id| self.get(id).and_then(|session| Some((id, session, session.retention.as_ref()?))))
    }

    /// Called when the session has been recovered. Its locks are freed once its lock delay has passed too.
    pub(super) fn on_recovered(&mut self, op: u64, id: SessionId, now: ServiceTime) {
        let free_us = self.get(id).and_then(|session| session.retention.as_ref()?.free_at_us());
        match free_us {
            Some(free_us) if free_us > now.0 => {
                self.retained.delayed.insert((free_us, id));
            }
            Some(_) => self.end_retention(op, id),
            None => {}
        }
    }
}

impl Machine {
    pub(super) fn on_end(&mut self, session: SessionId, end: SessionEnd) -> Reply {
        let ending = match end {
            SessionEnd::Flushed => Ending::Closed,
            SessionEnd::Abandoned => Ending::Abandoned,
        };
        if self.is_served(session) { self.end_now(session, ending) } else { Reply::Closed }
    }

    /// Whether a dead session retains this lock.
    pub(super) fn is_retained(&self, session: SessionId, name: &LockName) -> bool {
        let retains = self.sessions.get(session).is_some_and(|entry| entry.retention.is_some());
        let grant = self.table.get(name).and_then(|lock| lock.holder(session));
        retains && grant.is_some_and(|grant| grant.mode() == Mode::Exclusive)
    }

    /// Whether a lock delay has ended.
    pub(super) fn has_delay_ended(&self) -> bool {
        self.sessions.retained.delayed.first().is_some_and(|(until_us, _)| *until_us <= self.time.0)
    }

    /// Ends lock delays that are due, using up to `steps` steps. Returns how many steps are left.
    pub(super) fn end_due_delays(&mut self, mut steps: usize) -> usize {
        while steps > 0
            && self.has_delay_ended()
            && let Some((_, session)) = self.sessions.retained.delayed.first().copied()
        {
            steps -= 1;
            self.sessions.end_retention(self.applied_op, session);
        }
        steps
    }

    /// Counts the dead sessions that retain exclusive locks.
    pub fn retained_counts(&self) -> RetainedCounts {
        let mut counts = RetainedCounts::default();
        for (_, _, retention) in self.sessions.retaining_sessions_after(None) {
            match retention.recovery.as_ref().map(|recovery| recovery.assignee) {
                None => counts.awaiting_delay += 1,
                Some(Assignee::Assigned { .. }) => counts.awaiting_recovery += 1,
                Some(Assignee::Vacant { .. }) => counts.awaiting_recoverer += 1,
            }
        }
        counts
    }

    pub(super) fn on_read_retained(&self, after: Option<SessionId>, limit: u32) -> QueryAnswer {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX).clamp(1, PAGE_MAX_ENTRIES);
        let mut retained =
            self.sessions.retaining_sessions_after(after).map(|(id, session, retention)| RetainedLocks {
                session: id,
                client: session.identity.client.clone(),
                host: session.identity.host.clone(),
                pid: session.identity.pid,
                locks: session.held.len() as u64,
                delay_left_ms: ServiceTime(retention.until_us).ms_since(self.time.0),
                recovery: self.pending_recovery(session),
            });
        let entries = retained.by_ref().take(limit).collect();
        QueryAnswer::Kept { entries, more: retained.next().is_some() }
    }
}
