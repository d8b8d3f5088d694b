//! Sessions that an operator ends, and waiters whose client has lost its permission.
//!
//! Why an eviction is safe (L38): the session stays live and keeps what it holds, but is never renewed. It therefore
//! expires at the deadline of its last renewal, exactly as if its client had been cut off. The client is told that the
//! session is gone and may then stop honouring its guarantees, so the machine does not execute its releases or its
//! close.
//!
//! Two kinds of session have no client: a reservation holds a lock or permit for a named holder, and a parking session
//! holds a lock while one client passes it to another.

use lock_protocol::{Command, Evicted, Outcome, Request, SessionId};

use super::Machine;
use super::op::Reply;
use super::semaphores::PermitState;
use super::sessions::{Ending, Sessions};
use super::sweep::SWEEP_MAX_STEPS;
use super::time::ServiceTime;

/// When an evicted session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evict {
    /// Immediately, even if its client may still be relying on its locks.
    Now,
    /// Immediately if that is safe, and otherwise when its lease expires.
    WhenSafe,
}

impl Sessions {
    /// Whether the session may be chosen for a lock, a permit or a recovery.
    ///
    /// Below level 7, an evicted session can be chosen too. Old log entries are replayed under that rule.
    pub(super) fn is_eligible(&self, session: SessionId) -> bool {
        self.live(session).is_some_and(|entry| !(entry.is_evicted && self.has_level_7))
    }
}

impl Machine {
    /// Ends a session on behalf of an operator. In the reply, `more` asks for another such op, because the session may
    /// still be in some queues.
    pub(super) fn on_evict(&mut self, session: SessionId, when: Evict) -> Reply {
        let now = when == Evict::Now;
        // For a reservation, the wait is for its guaranteed validity instead of a lease (L42).
        let answer_for_reservation = self.evict_reservation(session, now);
        if let Some(answer) = answer_for_reservation {
            return Reply::Evicted { answer, more: false };
        }

        // A recovery modifies data under a dead session's locks, so it counts as holding a lock.
        let is_recovering = self.recoveries_of(session).0.next().is_some();
        let Some(entry) = self.sessions.get_mut(session).filter(|entry| !entry.dead) else {
            return Reply::Evicted { answer: Evicted::NotFound, more: false };
        };
        entry.is_evicted = true;
        entry.last_changed_op = self.applied_op;

        // Waiting for the lease to expire protects a client that still relies on what it holds. A parking session has
        // no client.
        let permits = self.semaphores.of_session(session).map_or(0, |owned| owned.counts.held);
        let holds_nothing = entry.held.is_empty() && permits == 0 && !is_recovering;
        if now || holds_nothing || entry.is_parking {
            self.statistics.forced_grants += entry.held.len() as u64;
            // `Abandoned` acts like an expiry, so a lock delay or a required recovery still applies.
            self.end_now(session, Ending::Abandoned);
            return Reply::Evicted { answer: Evicted::Ended, more: false };
        }

        // The session keeps what it holds, but leaves its queues, where it would only delay others.
        let lease_left_ms = ServiceTime(entry.deadline_us).ms_since(self.time.0);
        let more = self.cancel_wait_batch(session);
        Reply::Evicted { answer: Evicted::Ending { lease_left_ms }, more }
    }

    /// Whether the session is live, has a client, and has not been ended by an operator.
    pub(super) fn is_served(&self, session: SessionId) -> bool {
        self.sessions.live(session).is_some_and(|entry| !entry.is_evicted && !entry.is_parking)
    }

    /// Cancels up to [`SWEEP_MAX_STEPS`] of the session's waits, to bound the work of one op. Returns whether it may
    /// have more.
    fn cancel_wait_batch(&mut self, session: SessionId) -> bool {
        // Cancel the latest first, so that removing an earlier wait does not grant this session a permit.
        let permits = self.semaphores.of_session(session).into_iter().flat_map(|owned| owned.by_acquire.values().rev());
        let waiting = permits.filter_map(|token| self.semaphores.permits.get(token));
        let waiting = waiting.filter(|permit| permit.state == PermitState::Waiting).take(SWEEP_MAX_STEPS);
        let waiting: Vec<_> = waiting.map(|permit| (permit.name.clone(), permit.acquire)).collect();
        for (name, acquire) in &waiting {
            self.release_permit(session, name, *acquire);
        }

        // Lock waits get the remaining steps.
        for _ in waiting.len()..SWEEP_MAX_STEPS {
            let first = self.sessions.get(session).and_then(|entry| entry.waiting.keys().next().cloned());
            let Some(name) = first else { return false };
            let (table, mut context) = self.table_and_context();
            table.leave(&mut context, session, &name);
        }
        true
    }

    /// Cancels an acquire only if it is still waiting. A grant is kept, because the client may be using it.
    pub(super) fn on_withdraw(&mut self, session: SessionId, request: &Request) -> Outcome {
        if !self.is_served(session) {
            return Outcome::SessionGone;
        }
        match (self.answer_below_floor(session, request), &request.command) {
            (Outcome::Queued, Command::AcquirePermit { name, .. }) => {
                self.release_permit(session, name, request.number)
            }
            (Outcome::Queued, command) => {
                let (table, mut context) = self.table_and_context();
                table.leave(&mut context, session, command.name());
            }
            (granted @ (Outcome::Granted { .. } | Outcome::PermitGranted { .. }), _) => return granted,
            _ => {}
        }
        Outcome::Gone
    }
}
