//! Checks sessions that an operator has evicted, and acquires that the access rules have withdrawn:
//!
//! - An evicted session keeps its locks, permits and recoveries until its lease expires, and is given no new ones.
//! - A withdrawal removes an acquire from its queues. If the acquire has already been granted, the grant stands.

use lock_protocol::{Evicted, Outcome, Published, Request, SessionId};
use lock_server::machine::{Op, Reply};

use super::lock_truth::CommittedOp;
use super::{Check, Invariants, Violation, ensure};

const EVICTED_KEEPS_LOCKS: &str = "an evicted session keeps what it has until its lease ends";

impl Invariants {
    /// Checks the answer to an `Evict`. One op can only end a limited number of waits, but simulated sessions stay
    /// below that limit, so this check expects all their waits to end.
    pub(super) fn check_eviction(
        &mut self,
        seen: &CommittedOp<'_>,
        session: SessionId,
        now: bool,
        answer: Evicted,
    ) -> Check {
        let truth = &mut self.locks;
        let detail = || format!("op {}: session {session}, now {now}: {answer:?}", seen.op);
        let is_right = truth.sessions.contains_key(&session) == (answer != Evicted::NotFound)
            && seen.machine.is_live(session) == matches!(answer, Evicted::Ending { .. })
            && !(now && seen.machine.is_live(session));
        ensure(is_right, "an eviction reports what became of the session", detail)?;
        match answer {
            Evicted::NotFound => {}
            Evicted::Ended if now => {
                truth.held_grants.voided_sessions.insert(session);
                truth.permits.void_all_of(session);
                self.counters.hit("sessions evicted at once");
            }
            Evicted::Ended => {
                let holds = truth.held_grants.held.values().any(|holders| holders.contains_key(&session));
                let mut turns = truth
                    .retained
                    .dead
                    .values()
                    .filter(|dead| !dead.locks.is_empty())
                    .filter_map(|dead| dead.recoverer);
                // A session that was evicted earlier may have lost its recovery. No effect reports that until the
                // recovery is assigned to another session, so its entry in `turns` may be stale.
                let recovers = turns.any(|(to, _)| to == session) && !truth.evicted.contains(&session);
                ensure(!(holds || recovers || truth.permits.has_holder(session)), EVICTED_KEEPS_LOCKS, detail)?;
            }
            Evicted::Ending { .. } => {
                truth.evicted.insert(session);
                truth.remove_waits_of(session);
                truth.permits.end_waits(|(of, _)| of == session);
                self.counters.hit("sessions evicted until their lease ends");
            }
        }
        Ok(())
    }

    /// Checks that an evicted session's requests and renewals fail, and that only a tick or an operator ends it.
    pub(super) fn evicted_are_not_served(&self, seen: &CommittedOp<'_>, op: &Op, reply: &Reply) -> Check {
        let evicted = &self.locks.evicted;
        let detail = || format!("op {}: {op:?} is answered {reply:?}", seen.op);
        let is_served = match (op, reply) {
            (Op::Request { session, .. } | Op::Withdraw { session, .. }, Reply::Outcome(outcome)) => {
                evicted.contains(session) && *outcome != Outcome::SessionGone
            }
            (Op::Publish(publish), Reply::Published(Published::Done)) => evicted.contains(&publish.session),
            (Op::Tick { keep_alives, .. }, Reply::Ticked { gone, .. } | Reply::TickedForced { gone, .. }) => {
                keep_alives.iter().any(|(session, _)| evicted.contains(session) && !gone.contains(session))
            }
            _ => false,
        };
        ensure(!is_served, "an evicted session is not served", detail)?;
        let may_end = matches!(op, Op::Tick { .. } | Op::Evict { .. });
        ensure(may_end || evicted.iter().all(|session| seen.machine.is_live(*session)), EVICTED_KEEPS_LOCKS, detail)
    }

    /// Checks that a session chosen for a lock, a permit or a recovery has not been evicted.
    pub(super) fn chosen_is_not_evicted(&self, session: SessionId, what: &str) -> Check {
        let detail = || format!("session {session} gets {what}");
        ensure(!self.locks.evicted.contains(&session), "an evicted session is never chosen", detail)
    }

    pub(super) fn check_withdrawal(&mut self, session: SessionId, request: &Request, outcome: &Outcome) -> Check {
        let truth = &mut self.locks;
        let acquire = (session, request.number);
        let holds = |name| {
            let grant = truth.held_grants.grant_of(session, name);
            grant.is_some_and(|grant| grant.acquire == request.number && grant.withheld_until_us.is_none())
        };
        let is_granted = request.command.names().all(holds) || truth.permits.is_granted(acquire);
        match outcome {
            Outcome::SessionGone => {}
            Outcome::Granted { .. } | Outcome::PermitGranted { .. } if is_granted => {
                self.counters.hit("withdrawals that met their grant");
            }
            Outcome::Gone if !is_granted => {
                let waits = truth.waiting(request.command.name(), session, request.number).is_some();
                self.counters.add("waits withdrawn", u64::from(waits));
                truth.remove_from_all_queues(session, request.number);
                truth.permits.end_waits(|of| of == acquire);
            }
            _ => {
                let detail = format!("{request:?} of {session}, granted {is_granted}: {outcome:?}");
                return Err(Violation::new("a withdrawal reports exactly the grant of its acquire", detail));
            }
        }
        Ok(())
    }
}
