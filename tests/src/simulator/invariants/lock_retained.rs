//! Retained locks are freed once recovery is done and the lock delay is over, or when an operator frees them. Only
//! exclusive locks are retained. A lock delay does not retain a lock that an operator released by force while its
//! holder was alive.
//!
//! The checks remember each session's options, the exclusive locks that it held when it ended, and how it ended.

use std::collections::BTreeMap;

use lock_protocol::{
    FencingToken, ForcedGrant, GroupName, LockName, RecoveryToken, RetainedLocks, SessionEnd, SessionId, SessionOptions,
};
use lock_server::machine::Op;

use super::lock_grants::{HeldGrant, cap_us};
use super::lock_truth::{CommittedOp, Granted};
use super::{Check, Invariants, Violation};

/// The options of live sessions, and the dead sessions that retain locks.
#[derive(Debug, Default)]
pub(crate) struct Retained {
    /// The options of live sessions that set any.
    pub(super) options: BTreeMap<SessionId, SessionOptions>,
    pub(super) dead: BTreeMap<SessionId, RetainingSession>,
}

/// A session that died with exclusive locks.
#[derive(Debug)]
pub(super) struct RetainingSession {
    /// The group that must recover it, until it has done so.
    pub(super) group: Option<GroupName>,
    /// End of its lock delay in service time, in µs.
    delay_until_us: u64,
    lease_us: u64,
    /// Its exclusive locks.
    pub(super) locks: BTreeMap<LockName, FencingToken>,
    /// The live session that has the right to recover it.
    pub(super) recoverer: Option<(SessionId, RecoveryToken)>,
    /// Latest recovery right.
    pub(super) last_recovery_token: Option<RecoveryToken>,
}

impl RetainingSession {
    fn is_due(&self, time_us: u64) -> bool {
        self.group.is_none() && self.delay_until_us <= time_us
    }
}

impl Retained {
    /// Accounts for the time that a tick added. No lock delay loses more than its session's cap.
    pub(super) fn postpone(&mut self, added_us: u64) {
        for dead in self.dead.values_mut() {
            dead.delay_until_us += added_us.saturating_sub(cap_us(dead.lease_us));
        }
    }

    /// Whether a dead session is entitled to retain the lock after a sweep at this service time.
    pub(super) fn keeps(&self, session: SessionId, name: &LockName, time_us: u64) -> bool {
        self.dead.get(&session).is_some_and(|dead| !dead.is_due(time_us) && dead.locks.contains_key(name))
    }

    /// Whether a recovery is still required, which is not the case once an operator has freed the last lock.
    pub(crate) fn awaits_recovery(&self) -> bool {
        self.dead.values().any(|dead| dead.group.is_some() && !dead.locks.is_empty())
    }

    /// Sessions to recover, with the newest right for each.
    pub(crate) fn rights(&self) -> Vec<(SessionId, RecoveryToken)> {
        self.dead.iter().filter_map(|(session, dead)| Some((*session, dead.last_recovery_token?))).collect()
    }

    /// Called when the recovery has ended. The locks are free unless the lock delay is still running.
    pub(super) fn forget_if_due(&mut self, session: SessionId, time_us: u64) {
        self.dead.retain(|of, dead| *of != session || !dead.is_due(time_us));
    }

    /// Called after the last sweep. Forgets the dead sessions that retain nothing.
    pub(super) fn forget_swept(&mut self, time_us: u64) {
        self.dead.retain(|_, dead| !dead.is_due(time_us) && !dead.locks.is_empty());
    }
}

impl Invariants {
    /// Records that a session ended while holding these exclusive locks.
    pub(super) fn note_retained(
        &mut self,
        op: &Op,
        session: SessionId,
        held: BTreeMap<LockName, HeldGrant>,
        (time_us, lease_us): (u64, u64),
    ) {
        let Some(options) = self.locks.retained.options.remove(&session) else { return };
        let delay_us = options.lock_delay_ms * 1_000;
        let cut_us = match op {
            Op::Close { session: closed } | Op::End { session: closed, end: SessionEnd::Flushed }
                if *closed == session =>
            {
                return;
            }
            Op::End { session: ended, end: SessionEnd::Abandoned } | Op::Evict { session: ended, .. }
                if *ended == session && delay_us > 0 =>
            {
                cap_us(lease_us)
            }
            _ => 0,
        };
        let group = options.recovery.filter(|group| group.required).map(|group| group.name);
        let held = held.into_iter().filter(|(_, held_grant)| group.is_some() || held_grant.withheld_until_us.is_none());
        let held: BTreeMap<_, _> = held.map(|(name, held_grant)| (name, held_grant.token)).collect();
        let exclusive = held.len() as u64;
        self.counters.add("locks retained for a recovery", if group.is_some() { exclusive } else { 0 });
        self.counters.add("locks retained for a lock delay", if delay_us > 0 { exclusive } else { 0 });
        if exclusive > 0 && (group.is_some() || delay_us > 0) {
            let delay_until_us = time_us + delay_us + cut_us;
            let dead = RetainingSession {
                group,
                delay_until_us,
                lease_us,
                locks: held,
                recoverer: None,
                last_recovery_token: None,
            };
            self.locks.retained.dead.insert(session, dead);
        }
    }

    /// A lock that is granted must not be retained by a dead session.
    pub(super) fn grant_waits_for_retained_locks(&self, seen: &CommittedOp<'_>, grant: &Granted) -> Check {
        let time_us = seen.machine.service_time_us();
        let mut kept = self.locks.retained.dead.iter().filter(|(_, dead)| dead.locks.contains_key(&grant.name));
        match kept.find(|(_, dead)| !dead.is_due(time_us)) {
            Some((session, dead)) => {
                let rule = match dead.group {
                    Some(_) => "a retained lock becomes free after the recovery",
                    None => "a retained lock becomes free after the lock delay",
                };
                let detail = format!("op {} at {time_us} µs: {grant:?}, session {session} left {dead:?}", seen.op);
                Err(Violation::new(rule, detail))
            }
            None => Ok(()),
        }
    }

    /// An operator frees one retained lock and no other.
    pub(super) fn retained_lock_forced(
        &mut self,
        name: &LockName,
        token: FencingToken,
        ended: &[ForcedGrant],
    ) -> Check {
        let dead = self.locks.retained.dead.iter_mut().filter(|(_, dead)| dead.locks.get(name) == Some(&token));
        let mut meant = Vec::new();
        for (session, dead) in dead {
            dead.locks.remove(name);
            meant.push(*session);
        }
        self.counters.add("locks of the dead freed by force", meant.len() as u64);
        if ended.iter().map(|held_grant| held_grant.session).eq(meant.iter().copied()) {
            return Ok(());
        }
        let detail = format!("{name} with {token:?} of {meant:?} is answered {ended:?}");
        Err(Violation::new("a forced release ends exactly the grants that it names", detail))
    }

    /// A forced release without the recovery flag is rejected if and only if a dead session retains the grant.
    pub(super) fn force_rejected(&self, name: &LockName, token: FencingToken, is_refused: bool) -> Check {
        let is_kept = self.locks.retained.dead.values().any(|dead| dead.locks.get(name) == Some(&token));
        if is_kept == is_refused {
            return Ok(());
        }
        let detail = format!("{name} with {token:?}: kept {is_kept}, refused {is_refused}");
        Err(Violation::new("a retained lock needs an explicit forced release", detail))
    }

    /// A page of dead sessions lists each one that retains a lock, in order.
    pub(super) fn is_correct_dead_sessions_page(
        &self,
        after: Option<SessionId>,
        limit: u32,
        entries: &[RetainedLocks],
        more: bool,
    ) -> bool {
        let is_covered = |session: &SessionId| !more || entries.last().is_some_and(|last| *session <= last.session);
        let keeps =
            |(session, dead): &(&SessionId, &RetainingSession)| after < Some(**session) && !dead.locks.is_empty();
        let mut keeping = self.locks.retained.dead.iter().filter(keeps).map(|(session, _)| session);
        entries.is_sorted_by(|one, next| one.session < next.session)
            && entries.len() <= limit.max(1) as usize
            && entries.iter().all(|it| after < Some(it.session) && self.locks.retained.dead.contains_key(&it.session))
            && keeping.all(|session| !is_covered(session) || entries.iter().any(|it| it.session == *session))
    }
}
