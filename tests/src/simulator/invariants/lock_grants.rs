//! A simple table of who holds each lock, which checks what ends a grant and what does not.
//!
//! The table is derived from requests and their answers rather than from the lock table's state, so the checks also
//! notice if the lock table is wrong in the same way on all members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lock_protocol::{
    Command, FencingToken, ForceRelease, ForcedGrant, LockName, Mode, Notice, Outcome, RequestNumber, SessionId,
    tick_interval,
};
use lock_server::machine::{Effect, Reply};

use super::lock_truth::{CommittedOp, Granted};
use super::{Check, Invariants, Violation};

/// A session's hold on a lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldGrant {
    pub(super) token: FencingToken,
    pub(super) mode: Mode,
    pub(super) acquire: RequestNumber,
    /// Set if an operator released the lock by force. It stays blocked until service time reaches this value, in µs.
    pub(super) withheld_until_us: Option<u64>,
}

/// All grants, as derived from requests and answers.
#[derive(Debug, Default)]
pub(crate) struct HeldGrants {
    /// The locks held by live sessions.
    pub(super) held: BTreeMap<LockName, BTreeMap<SessionId, HeldGrant>>,
    /// Forced releases that the holder has not confirmed.
    pub(super) unconfirmed: BTreeMap<(SessionId, LockName), (FencingToken, RequestNumber)>,
    /// Grants released by force without waiting for the holder, whose guards may appear valid for a while longer.
    voided: BTreeSet<(SessionId, LockName, FencingToken)>,
    /// Sessions that were evicted without waiting. All their grants count as voided.
    pub(super) voided_sessions: BTreeSet<SessionId>,
    /// Executed requests. A repeated request changes nothing.
    pub(super) executed: BTreeSet<(SessionId, RequestNumber)>,
}

impl HeldGrants {
    pub(super) fn grant_of(&self, session: SessionId, name: &LockName) -> Option<&HeldGrant> {
        self.held.get(name)?.get(&session)
    }

    /// A session's exclusive locks.
    pub(super) fn exclusive_of(&self, session: SessionId) -> BTreeMap<LockName, HeldGrant> {
        let held = self.held.iter().filter_map(|(name, holders)| Some((name, holders.get(&session)?)));
        let exclusive = held.filter(|(_, held_grant)| held_grant.mode == Mode::Exclusive);
        exclusive.map(|(name, held_grant)| (name.clone(), *held_grant)).collect()
    }

    fn remove(&mut self, session: SessionId, name: &LockName) {
        if let Some(holders) = self.held.get_mut(name) {
            holders.remove(&session);
            if holders.is_empty() {
                self.held.remove(name);
            }
        }
    }

    /// Records that the session says it does not hold this lock.
    pub(super) fn note_not_held(&mut self, session: SessionId, name: &LockName) {
        self.remove(session, name);
        self.unconfirmed.remove(&(session, name.clone()));
    }

    /// A session's locks all end with it.
    pub(super) fn session_ended(&mut self, session: SessionId) {
        for holders in self.held.values_mut() {
            holders.retain(|of, _| *of != session);
        }
        self.held.retain(|_, holders| !holders.is_empty());
        self.unconfirmed.retain(|(of, _), _| *of != session);
    }

    /// During a sweep, unblocks the locks whose time is up.
    fn unblock_expired(&mut self, time_us: u64) {
        for holders in self.held.values_mut() {
            holders.retain(|_, held_grant| held_grant.withheld_until_us.is_none_or(|until_us| until_us > time_us));
        }
        self.held.retain(|_, holders| !holders.is_empty());
    }

    /// Whether the session has an unconfirmed forced release.
    fn has_unconfirmed_force(&self, session: SessionId) -> bool {
        self.unconfirmed.keys().any(|(of, _)| *of == session)
    }

    /// Whether an operator ended the grant without waiting for its holder.
    pub(crate) fn is_voided(&self, session: SessionId, name: &LockName, token: FencingToken) -> bool {
        self.voided_sessions.contains(&session) || self.voided.contains(&(session, name.clone(), token))
    }
}

impl Invariants {
    /// A release ends exactly the grant that it refers to, and so does an upgrade. A cancelled acquire holds nothing.
    pub(super) fn check_release(
        &mut self,
        seen: &CommittedOp<'_>,
        session: SessionId,
        number: RequestNumber,
        command: &Command,
        outcome: &Outcome,
    ) -> Check {
        let held_grants = &mut self.locks.held_grants;
        let name = command.name();
        let own = held_grants.grant_of(session, name).copied();
        let wrong = |rule| Err(Violation::new(rule, format!("{command:?} of {session}: {outcome:?}, it has {own:?}")));
        let is_executed = *outcome != Outcome::SessionGone && held_grants.executed.insert((session, number));
        match (command, outcome) {
            (Command::Release { token, .. }, Outcome::Released { .. }) if is_executed => {
                let key = (session, name.clone());
                let confirms = held_grants.unconfirmed.get(&key).is_some_and(|(ended, _)| ended == token);
                if confirms {
                    held_grants.unconfirmed.remove(&key);
                }
                match own {
                    Some(own) if own.token == *token => held_grants.remove(session, name),
                    _ if confirms => {}
                    _ => return wrong("a release ends exactly the grant that it names"),
                }
            }
            (Command::Release { token, .. }, Outcome::NotHeld)
                if is_executed && own.is_some_and(|own| own.token == *token) =>
            {
                return wrong("a session can release what it holds");
            }
            (Command::Downgrade { token, .. }, Outcome::Downgraded) if is_executed => {
                let held = held_grants.held.get_mut(name).and_then(|holders| holders.get_mut(&session));
                match held.filter(|held| held.token == *token && held.withheld_until_us.is_none()) {
                    Some(held) => held.mode = Mode::Shared,
                    None => return wrong("a release ends exactly the grant that it names"),
                }
            }
            // An upgrade ends a shared grant and begins an exclusive one. A grant that was already
            // exclusive does not change.
            (Command::Upgrade { token, .. }, Outcome::Upgraded { token: new }) if is_executed => {
                let fits = |own: &HeldGrant| match own.mode {
                    Mode::Shared => new.0 == seen.op,
                    Mode::Exclusive => new == token,
                };
                let own = own.filter(|own| own.token == *token && own.withheld_until_us.is_none());
                if !own.is_some_and(|own| fits(&own)) {
                    return wrong("an upgrade turns the named shared grant into a new exclusive one");
                }
            }
            (Command::Cancel { acquire, .. }, Outcome::Cancelled) if is_executed => {
                if own.is_some_and(|own| own.acquire == *acquire) {
                    if seen.machine.holders_of(name).contains(&session) {
                        return wrong("a cancelled acquire holds nothing");
                    }
                    held_grants.remove(session, name);
                }
                let key = (session, name.clone());
                if held_grants.unconfirmed.get(&key).is_some_and(|(_, granted)| granted == acquire) {
                    held_grants.unconfirmed.remove(&key);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// No other session may hold the lock in a conflicting mode. A blocked lock still counts as held.
    pub(super) fn check_grant_compatible(&mut self, grant: &Granted) -> Check {
        let holders = self.locks.held_grants.held.entry(grant.name.clone()).or_default();
        let in_the_way = holders.iter().find(|(session, held_grant)| {
            **session != grant.session && !(grant.mode == Mode::Shared && held_grant.mode == Mode::Shared)
        });
        if let Some((session, held_grant)) = in_the_way {
            let rule = match held_grant.withheld_until_us {
                Some(_) => "a lock taken by force stays blocked until its holder confirms or its lease ends",
                None => "a lock has at most one exclusive holder",
            };
            return Err(Violation::new(rule, format!("{grant:?}, and session {session} has {held_grant:?}")));
        }
        let Granted { token, mode, acquire, .. } = *grant;
        holders.insert(grant.session, HeldGrant { token, mode, acquire, withheld_until_us: None });
        Ok(())
    }

    /// A forced release ends exactly the grants that it refers to.
    pub(super) fn check_forced_release(
        &mut self,
        seen: &CommittedOp<'_>,
        force: &ForceRelease,
        ended: &[ForcedGrant],
    ) -> Check {
        let ForceRelease { name, token, now } = force;
        let time_us = seen.machine.service_time_us();
        let holders = self.locks.held_grants.held.get(name).into_iter().flatten();
        let meant: Vec<SessionId> =
            holders.filter(|(_, held_grant)| held_grant.token == *token).map(|(session, _)| *session).collect();
        let reported: Vec<SessionId> = ended.iter().map(|held_grant| held_grant.session).collect();
        if meant != reported {
            let detail = format!("{force:?} of {meant:?} is answered {ended:?}");
            return Err(Violation::new("a forced release ends exactly the grants that it names", detail));
        }
        for held_grant in ended {
            let session = held_grant.session;
            self.counters.hit(if *now { "grants ended by force at once" } else { "grants ended by force" });
            let lease_us = self.locks.leases.lease_us(session);
            if let Some(own) = self.locks.held_grants.grant_of(session, name).copied() {
                self.locks.held_grants.unconfirmed.insert((session, name.clone()), (*token, own.acquire));
            }
            if *now {
                self.locks.held_grants.voided.insert((session, name.clone(), *token));
                self.locks.held_grants.remove(session, name);
            } else if let Some(own) = self.locks.held_grants.held.get_mut(name).and_then(|held| held.get_mut(&session))
            {
                own.withheld_until_us.get_or_insert(time_us + lease_us + cap_us(lease_us));
            }
        }
        Ok(())
    }

    /// On every renewal, a session is told about each of its forced releases until it confirms them.
    pub(super) fn forces_are_reported(
        &self,
        keep_alives: &[(SessionId, RequestNumber)],
        notified: &[SessionId],
    ) -> Check {
        let held_grants = &self.locks.held_grants;
        let renewed = keep_alives.iter().map(|(session, _)| *session).filter(|it| !self.locks.evicted.contains(it));
        let mut unconfirmed = renewed.filter(|session| held_grants.has_unconfirmed_force(*session));
        match unconfirmed.find(|session| self.locks.sessions.contains_key(session) && !notified.contains(session)) {
            Some(session) => {
                let detail = format!("session {session} is not among {notified:?}");
                Err(Violation::new("a session learns of a forced release until it confirms", detail))
            }
            None => Ok(()),
        }
    }

    /// The answers to a tick's keep-alives list unconfirmed forced releases.
    pub(crate) fn answers_report_forces(&self, reply: &[u8], sessions: &[SessionId], sent: &[Vec<Notice>]) -> Check {
        let Ok(Reply::TickedForced { forced, .. }) = Reply::decode(reply) else { return Ok(()) };
        let is_force = |notice: &Notice| matches!(notice, Notice::Forced { .. });
        for (session, notices) in sessions.iter().zip(sent) {
            let owes = forced.contains(session) && self.locks.held_grants.has_unconfirmed_force(*session);
            if owes && !notices.iter().any(is_force) {
                let detail = format!("session {session} gets {notices:?}");
                return Err(Violation::new("a session learns of a forced release until it confirms", detail));
            }
        }
        Ok(())
    }

    pub(super) fn note_sweep(&mut self, seen: &CommittedOp<'_>) {
        let time_us = seen.machine.service_time_us();
        self.locks.held_grants.unblock_expired(time_us);
    }

    /// A revoke refers to a grant that its session holds.
    pub(super) fn revokes_match_grants(&self, seen: &CommittedOp<'_>) -> Check {
        for effect in &seen.effects {
            let Effect::Revoke { revoke, .. } = effect else { continue };
            let lives = self.locks.sessions.contains_key(&revoke.session);
            let own = self.locks.held_grants.grant_of(revoke.session, &revoke.name);
            if lives && own.is_none_or(|own| own.token != revoke.token) {
                return Err(Violation::new(
                    "a revoke names a grant of its session",
                    format!("{revoke:?}, not {own:?}"),
                ));
            }
        }
        Ok(())
    }
}

/// The most that a tick can add to service time if this is the shortest lease, in µs.
pub(super) fn cap_us(lease_us: u64) -> u64 {
    2 * tick_interval(Duration::from_micros(lease_us)).as_micros() as u64
}
