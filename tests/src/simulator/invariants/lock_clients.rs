//! A client's obligations: it releases locks that other sessions are waiting for, and flushes a used lock before
//! releasing it.

use std::collections::BTreeMap;

use lock_client::cores::{CacheLimits, CachedLock, Clocks, GuardKey, SimulatedClient, Stage, YIELD_STARTS_MAX};
use lock_protocol::{Command, FencingToken, LockName, Mode, Notice, Request, SessionId, Submission};

use super::{Check, Invariants, Violation};

/// If a revoke first arrives in the answer to a keep-alive, then within this many ns either a notice must arrive or the
/// client must reattach the session.
const CALLBACK_GRACE_NS: u64 = 200_000_000;

/// What the checks have observed of one session.
#[derive(Debug)]
pub(crate) struct ObservedSession {
    flushes: bool,
    limits: CacheLimits,
    /// Grants that have been used since their last flush, and whether exclusively. A reader has nothing to flush before
    /// others read.
    unflushed: BTreeMap<LockName, (FencingToken, bool)>,
    /// Grants that a revoke asked to release completely, with the number of local users served since then.
    served_since_revoke: BTreeMap<(LockName, FencingToken), u32>,
    /// The boot-clock time in ns by which the client must reattach the session.
    dead_callback_ns: Option<u64>,
}

/// Expected state of a lock after some notices.
#[derive(Debug)]
pub(crate) enum ExpectedState {
    /// The client releases the lock, because it knows of no such grant.
    Return(LockName),
    /// The lock stays cached, because the notice concerns an earlier grant.
    Nothing(LockName),
    /// The client gives up the lock as soon as it can, because of a revoke or a forced release.
    Yield { name: LockName, is_revoked: bool },
}

impl ObservedSession {
    pub(crate) fn new(flushes: bool, limits: CacheLimits) -> Self {
        let unflushed = BTreeMap::new();
        let wanted = BTreeMap::new();
        ObservedSession { flushes, limits, unflushed, served_since_revoke: wanted, dead_callback_ns: None }
    }

    /// Whether the client may evict a cached lock on its own, because it has too many locks or this one has been idle
    /// too long.
    fn may_evict(&self, lock_count: usize, last_used_ns: u64, now_ns: u64) -> bool {
        lock_count > self.limits.locks || now_ns.saturating_sub(last_used_ns) > self.limits.idle_ns
    }

    /// Records that a local user acquired the lock. Once other sessions want it, only a limited number of waiting local
    /// users may go first.
    pub(crate) fn note_served(&mut self, name: &LockName, grant: GuardKey) -> Check {
        if self.flushes {
            let before = self.unflushed.get(name).is_some_and(|(token, writes)| *token == grant.token && *writes);
            self.unflushed.insert(name.clone(), (grant.token, before || grant.mode == Mode::Exclusive));
        }
        let Some(count) = self.served_since_revoke.get_mut(&(name.clone(), grant.token)) else { return Ok(()) };
        *count += 1;
        if *count > YIELD_STARTS_MAX + 1 {
            let detail = format!("{name}: {count} users were served from {:?} since it was wanted", grant.token);
            return Err(Violation::new("a lock that others want is released soon", detail));
        }
        Ok(())
    }

    /// Handles a keep-alive answer that lists all notices. Any revoke that it does not repeat is over.
    pub(crate) fn retain_revokes(&mut self, notices: &[Notice]) {
        self.served_since_revoke.retain(|(wanted, of), _| {
            notices.iter().any(|it| matches!(it, Notice::Revoke { name, token, .. } if (name, token) == (wanted, of)))
        });
    }

    pub(crate) fn note_flushed(&mut self, name: &LockName, token: FencingToken) {
        if self.unflushed.get(name).is_some_and(|(used, _)| *used == token) {
            self.unflushed.remove(name);
        }
    }

    /// Checks the requests that the client sends. It must not release a lock that was used but not flushed, unless an
    /// operator took the lock away.
    pub(crate) fn check_submission(&mut self, session: &SimulatedClient, submission: &Submission) -> Check {
        for request in &submission.requests {
            let (Command::Release { name, token, .. } | Command::Downgrade { name, token }) = &request.command else {
                continue;
            };
            let is_forced = *token <= last_forced_token(session, name);
            let is_release = matches!(request.command, Command::Release { .. });
            let unflushed =
                self.unflushed.get(name).is_some_and(|(used, writes)| used == token && (is_release || *writes));
            if unflushed && !is_forced {
                let detail = format!("session {}: {:?}", session.id(), request.command);
                return Err(Violation::new("used locks are flushed before their release", detail));
            }
            // The client may forget the forced release, and answer a late revoke with another release.
            if is_forced {
                self.note_flushed(name, *token);
            }
            if is_release {
                self.served_since_revoke.remove(&(name.clone(), *token));
            }
            // The request refers to a later grant, so an upgrade has ended the shared one, which needs no flush.
            if self.unflushed.get(name).is_some_and(|(used, writes)| used < token && !writes) {
                self.unflushed.remove(name);
            }
        }
        Ok(())
    }

    /// Called when the client leaves the connection or a notice arrives.
    pub(crate) fn callback_is_alive(&mut self) {
        self.dead_callback_ns = None;
    }

    /// Called when the client attaches the session. Returns whether it had to because a notice was missing.
    pub(crate) fn note_attach(&mut self) -> bool {
        self.dead_callback_ns.take().is_some()
    }

    /// Checks that everything due by this time has been done.
    pub(crate) fn at_time(&self, clocks: Clocks) -> Check {
        if self.dead_callback_ns.is_some_and(|dead_ns| clocks.boot_ns >= dead_ns) {
            let detail = format!("a revoke came with a keep-alive {CALLBACK_GRACE_NS} ns ago");
            return Err(Violation::new("a session without notices is attached again", detail));
        }
        Ok(())
    }
}

impl Invariants {
    /// Requesting a lock set ends any earlier grants of its locks, so the client must have flushed them first. The
    /// exception is a grant that this same request has already produced.
    pub(crate) fn sets_include_no_unflushed_lock(
        &self,
        session: &SimulatedClient,
        conduct: &ObservedSession,
        submission: &Submission,
    ) -> Check {
        for Request { number, command } in &submission.requests {
            let Command::AcquireAll { set } = command else { continue };
            let has_used = |name: &LockName| {
                let own = self.locks.held_grants.grant_of(session.id(), name).filter(|own| own.acquire != *number);
                let used = conduct.unflushed.get(name).map(|(used, _)| *used);
                own.is_some_and(|own| Some(own.token) == used && own.token > last_forced_token(session, name))
            };
            if let Some((name, _)) = set.iter().find(|(name, _)| has_used(name)) {
                let detail = format!("session {}: {command:?}, and {name} is used and not flushed", session.id());
                return Err(Violation::new("used locks are flushed before their release", detail));
            }
        }
        Ok(())
    }

    /// Computes what the client must do about notices that it is about to receive.
    pub(crate) fn expected_reactions(
        &self,
        session: &SimulatedClient,
        conduct: &mut ObservedSession,
        notices: &[Notice],
        now_ns: u64,
    ) -> Vec<ExpectedState> {
        if session.stage() != Stage::Open {
            return Vec::new();
        }
        let mut owed = Vec::new();
        for notice in notices {
            let Notice::Revoke { name, token, target } = notice else { continue };
            if target.is_none()
                && self.locks.held_grants.grant_of(session.id(), name).is_some_and(|own| own.token == *token)
            {
                conduct.served_since_revoke.entry((name.clone(), *token)).or_default();
            }
            let about = notices.iter().filter(|other| other.name() == Some(name));
            // Whether the lock is idle, whether the client knows of no grant for it, and when it was last used.
            let lock = session.look(name, |lock| (lock.is_idle(), lock.is_unknown(), lock.last_used_ns()));
            owed.extend(match lock {
                Some((true, _, last_used_ns)) => {
                    let is_revoked = about.clone().all(|other| matches!(other, Notice::Revoke { .. }));
                    let is_wanted = about.into_iter().any(|other| self.is_about(session.id(), other));
                    let may_evict = conduct.may_evict(session.lock_count() + notices.len(), last_used_ns, now_ns);
                    let name = name.clone();
                    if is_wanted {
                        Some(ExpectedState::Yield { name, is_revoked })
                    } else {
                        (!may_evict).then_some(ExpectedState::Nothing(name))
                    }
                }
                None | Some((_, true, _)) => Some(ExpectedState::Return(name.clone())),
                Some(_) => None,
            });
        }
        owed
    }

    /// Whether the notice may concern the grant that the client knows about, which could be one that an operator has
    /// already ended.
    fn is_about(&self, session: SessionId, notice: &Notice) -> bool {
        let own = notice.name().and_then(|name| self.locks.held_grants.grant_of(session, name));
        match notice {
            Notice::Revoke { token, .. } => own.is_none_or(|own| own.token == *token),
            _ => true,
        }
    }
}

/// Checks the client's obligations after it has received the notices. `kept_alive_ns` is the boot-clock time if they
/// arrived in the answer to a keep-alive, and `None` if they arrived as notices.
pub(crate) fn check_obligations(
    session: &SimulatedClient,
    conduct: &mut ObservedSession,
    owed: Vec<ExpectedState>,
    kept_alive_ns: Option<u64>,
) -> Check {
    if session.stage() != Stage::Open {
        return Ok(());
    }
    for owed in owed {
        let is_idle = |name| session.look(name, CachedLock::is_idle).unwrap_or(false);
        match &owed {
            ExpectedState::Return(name) if session.look(name, CachedLock::is_unknown).unwrap_or(true) => {
                let detail = format!("session {}: {name}", session.id());
                return Err(Violation::new("unknown grants are released", detail));
            }
            ExpectedState::Nothing(name) if !is_idle(name) => {
                let detail = format!("session {}: {name}", session.id());
                return Err(Violation::new("a revoke affects only the grant that it names", detail));
            }
            ExpectedState::Yield { name, is_revoked } if !is_idle(name) => {
                if let Some(now_ns) = kept_alive_ns
                    && *is_revoked
                {
                    conduct.dead_callback_ns.get_or_insert(now_ns + CALLBACK_GRACE_NS);
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// The newest grant of that lock that the client knows was released by force.
fn last_forced_token(session: &SimulatedClient, name: &LockName) -> FencingToken {
    session.look(name, CachedLock::forced).unwrap_or(FencingToken(0))
}
