//! A transfer parks its lock, and only the first claim that presents its secret receives it (L40).
//!
//! The other checks treat a parking session like any other. They show that it keeps other sessions out, and
//! that it lives exactly until its deadline.

use lock_protocol::{Command, FencingToken, LEASE_MIN, Mode, Outcome, Request, SessionId};

use super::lock_grants::HeldGrant;
use super::lock_truth::{CommittedOp, Waiting};
use super::{Check, Invariants, ensure};

/// What a parking session was opened for.
#[derive(Debug)]
pub(super) struct Parking {
    /// The sender's grant.
    pub(super) sender_token: FencingToken,
    /// Whether an operator has ended it.
    pub(super) is_forced: bool,
}

impl Invariants {
    /// Call this before the other checks see the request as a release.
    pub(super) fn check_transfer(
        &mut self,
        seen: &CommittedOp<'_>,
        session: SessionId,
        request: &Request,
        (digest, within_ms): (u128, u64),
        outcome: &Outcome,
    ) -> Check {
        let truth = &mut self.locks;
        let parking = SessionId(seen.op);
        let Command::Release { name, token, .. } = &request.command else { return Ok(()) };
        let is_new = !truth.held_grants.executed.contains(&(session, request.number));
        let is_forced = truth.held_grants.unconfirmed.get(&(session, name.clone())).is_some_and(|(of, _)| of == token);
        let parks = is_new && matches!(outcome, Outcome::Released { .. });
        let may_park =
            !is_forced && truth.held_grants.grant_of(session, name).is_some_and(|own| own.mode == Mode::Exclusive);
        let is_right = parks == (seen.machine.holders_of(name) == [parking]) && (may_park || !parks);
        ensure(is_right, "a transfer parks an exclusive grant once", || {
            format!("{request:?} of {session}: {outcome:?}")
        })?;
        if is_new && is_forced && *outcome == Outcome::NotHeld {
            truth.held_grants.note_not_held(session, name);
        }
        if parks {
            self.counters.hit("locks parked");
            truth.parkings.insert(parking, Parking { sender_token: *token, is_forced: false });
            truth.sessions.insert(parking, digest);
            truth.leases.opened(parking, (within_ms * 1_000).max(LEASE_MIN.as_micros() as u64));
            let owner = truth.quotas.owners.get(&session).cloned();
            truth.quotas.owners.extend(owner.map(|owner| (parking, owner)));
            let token = FencingToken(seen.op);
            let acquire = request.number;
            let grant = HeldGrant { token, mode: Mode::Exclusive, acquire, withheld_until_us: None };
            truth.held_grants.held.entry(name.clone()).or_default().insert(parking, grant);
        }
        Ok(())
    }

    /// Call this before the other checks see the request as an acquire.
    pub(super) fn check_claim(
        &mut self,
        seen: &CommittedOp<'_>,
        session: SessionId,
        request: &Request,
        digest: u128,
        outcome: &Outcome,
    ) -> Check {
        const RULE: &str = "a claim gets exactly the lock that is parked with its secret";
        let truth = &mut self.locks;
        let name = request.command.name();
        let mut holders = truth.held_grants.held.get(name).into_iter().flat_map(|holders| holders.keys().copied());
        let parking = holders.find(|it| truth.parkings.contains_key(it) && truth.sessions.get(it) == Some(&digest));
        let detail = || format!("{request:?} of {session}: {outcome:?}, parked by {parking:?}");
        match outcome {
            Outcome::Granted { token, .. } if token.0 == seen.op => {
                ensure(parking.is_some_and(|parking| !seen.machine.is_live(parking)), RULE, detail)?;
                self.counters.hit("locks claimed");
                if let Some(own) =
                    truth.queues.get(name).into_iter().flatten().find(|it| it.session == session).copied()
                {
                    self.counters.hit("locks claimed by a waiting session");
                    truth.remove_from_all_queues(session, own.acquire);
                }
                let first = Waiting { session, acquire: request.number, mode: Mode::Exclusive, is_set: false };
                truth.queues.entry(name.clone()).or_default().insert(0, first);
                Ok(())
            }
            Outcome::NotHeld if !truth.held_grants.executed.contains(&(session, request.number)) => {
                self.counters.hit("claims refused");
                ensure(parking.is_none(), RULE, detail)
            }
            _ => ensure(*outcome != Outcome::Queued, RULE, detail),
        }
    }

    /// Called when an operator ends a session or its grant. Checks the result if it is a parking session.
    pub(super) fn parking_forced(&mut self, seen: &CommittedOp<'_>, session: SessionId) -> Check {
        let Some(parking) = self.locks.parkings.get_mut(&session) else { return Ok(()) };
        parking.is_forced = true;
        self.counters.hit("parked locks ended by force");
        ensure(!seen.machine.is_live(session), "an operator ends a parked lock at once", || {
            format!("session {session}")
        })
    }
}
