//! The histories of all clients' guards are linearizable.
//!
//! The history is recorded from the outside: the simulator inspects a client's guards after each of its steps. A guard
//! certainly existed between the first and last times it was seen valid, and it ended between that last time and the
//! first time it was missing. The checker verifies the whole history at the end of the run.

use lock_client::cores::GuardKey;
use lock_protocol::{LockName, SessionId};

use super::{Check, Violation};
use crate::linearizability::locks::{Action, Answer, History, Operation, View, check};
use crate::simulator::world::World;

/// The history, and the guards that currently exist.
#[derive(Debug, Default)]
pub(crate) struct LockHistory {
    history: History,
    guards: Vec<Guard>,
}

/// A user's guard, from the moment it was seen valid.
#[derive(Debug)]
struct Guard {
    client: usize,
    user: usize,
    session: SessionId,
    name: LockName,
    grant: GuardKey,
    first_valid: u64,
    last_valid: u64,
    is_present: bool,
}

impl LockHistory {
    /// Records whether a user that holds a lock may use it now.
    fn note_guard_validity(
        &mut self,
        now: u64,
        (client, user): (usize, usize),
        session: SessionId,
        held: (&LockName, GuardKey),
        is_valid: bool,
    ) {
        let known = self.guards.iter_mut().find(|guard| {
            (guard.client, guard.user, guard.session, &guard.name, guard.grant)
                == (client, user, session, held.0, held.1)
        });
        match known {
            Some(guard) => {
                guard.is_present = true;
                guard.last_valid = if is_valid { now } else { guard.last_valid };
            }
            None if is_valid => {
                let name = held.0.clone();
                let grant = held.1;
                let returned = Some((now, Answer::Granted { token: grant.token.0 }));
                let action = Action::Acquire { mode: grant.mode };
                self.history.add(name.to_string(), Operation { session: session.0, action, called: now, returned });
                self.guards.push(Guard {
                    client,
                    user,
                    session,
                    name,
                    grant,
                    first_valid: now,
                    last_valid: now,
                    is_present: true,
                });
            }
            None => {}
        }
    }

    /// Records guards that have disappeared. If they were released by force, they may have overlapped with others.
    fn note_gone(&mut self, now: u64, client: usize, is_forced: impl Fn(&Guard) -> bool) {
        let LockHistory { history, guards } = self;
        for guard in guards.extract_if(.., |guard| guard.client == client && !guard.is_present) {
            let token = guard.grant.token.0;
            let session = guard.session.0;
            // A forced release need not wait for the holder, so the holder's guard may have appeared valid at the same
            // time as the next holder's.
            if is_forced(&guard) {
                let action = Action::ForceRelease { token, now: true };
                let force = Operation { session: 0, action, called: guard.first_valid, returned: None };
                history.add(guard.name.to_string(), force);
            }
            let action = Action::Release { token };
            let called = guard.last_valid;
            let release = Operation { session, action, called, returned: Some((now, Answer::Done)) };
            history.add(guard.name.to_string(), release);
        }
    }
}

impl World {
    /// Records a client's guards after one of its steps.
    pub(crate) fn record_guards(&mut self, client: usize) {
        let now = self.now;
        let it = &self.locks.clients[client];
        let seen = &mut self.invariants.locks.history;
        for guard in seen.guards.iter_mut().filter(|guard| guard.client == client) {
            guard.is_present = false;
        }
        if let Some(opened) = it.opened() {
            let clocks = it.clock.read(now);
            for (user, state) in it.users.iter().enumerate() {
                for (name, grant) in state.guards() {
                    let is_valid = !opened.session.valid_for(name, grant, clocks).is_zero();
                    seen.note_guard_validity(
                        now,
                        (client, user),
                        opened.session.id(),
                        (name, self.mutation.shown(grant)),
                        is_valid,
                    );
                }
            }
        }
        let held_grants = &self.invariants.locks.held_grants;
        seen.note_gone(now, client, |guard| held_grants.is_voided(guard.session, &guard.name, guard.grant.token));
    }

    /// Records that the service ended a session.
    pub(super) fn note_session_ended(&mut self, session: SessionId) {
        // Such a session's client can still create guards from its cache.
        if self.invariants.locks.held_grants.voided_sessions.contains(&session) {
            return;
        }
        let LockHistory { history, guards } = &mut self.invariants.locks.history;
        let last_valid = guards.iter().filter(|guard| guard.session == session).map(|guard| guard.last_valid).max();
        history.add_end(session.0, last_valid.unwrap_or(self.now), Some(self.now));
    }

    fn record_tickets(&mut self) {
        let truth = &mut self.invariants.locks;
        let tickets = self.locks.tickets.lock();
        let is_forced =
            |from| truth.parkings.values().any(|parking| parking.is_forced && parking.sender_token.0 == from);
        for (name, transfer) in tickets.transfers.iter().filter(|(_, transfer)| !is_forced(transfer.from)) {
            truth.history.history.add_transfer(name.as_str(), *transfer);
        }
        for (name, claim) in &tickets.claims {
            truth.history.history.add_claim(name.as_str(), *claim);
        }
        let guards = tickets.claims.iter().filter(|(_, claim)| claim.token.is_some()).count();
        self.invariants.counters.add("guards from tickets", guards as u64);
    }

    /// Checks the history at the end of the run.
    pub(crate) fn judge_lock_history(&mut self) -> Check {
        self.record_tickets();
        let LockHistory { history, guards } = &self.invariants.locks.history;
        if !guards.is_empty() {
            return Err(Violation::new("a closed session leaves nothing", format!("{guards:?}")));
        }
        self.invariants.counters.add("operations in histories of locks", history.len() as u64);
        match check(history, View::Users) {
            Ok(()) => Ok(()),
            Err(undecided) if undecided.is_undecided() => {
                self.invariants.counters.hit("histories too long to judge");
                Ok(())
            }
            Err(wrong) => Err(Violation::new("the histories of guards are linearizable", wrong.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use lock_protocol::{FencingToken, Mode};

    use super::*;

    /// Two clients hold the lock in turn. The first one's guard is seen valid until `first_until`, and the second one's
    /// from time 20.
    fn judge(first_until: u64, tokens: [u64; 2], is_forced: bool) -> bool {
        let name = LockName::new("a").expect("a name");
        let mut seen = LockHistory::default();
        let grant = |place: usize| GuardKey::new(FencingToken(tokens[place]), Mode::Exclusive, 0);
        for (client, span) in [(0, 10..=first_until), (1, 20..=40)] {
            for now in span.step_by(5) {
                let session = SessionId(client as u64 + 1);
                seen.note_guard_validity(now, (client, 0), session, (&name, grant(client)), true);
            }
        }
        for client in 0..2 {
            for guard in &mut seen.guards {
                guard.is_present = false;
            }
            seen.note_gone(50, client, |_| is_forced);
        }
        assert!(seen.guards.is_empty());
        check(&seen.history, View::Users).is_ok()
    }

    #[test]
    fn consecutive_guards_are_valid_and_concurrent_ones_only_after_a_forced_release() {
        assert!(judge(15, [1, 2], false));
        assert!(!judge(25, [1, 2], false), "both were valid at 20");
        assert!(!judge(15, [2, 1], false), "tokens fall");
        assert!(judge(25, [1, 2], true));
    }
}
