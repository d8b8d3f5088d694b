//! The lock table of the small cluster, which all members share.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use lock_protocol::{
    Command, FencingToken, LockName, LockSet, Mode, Notice, Outcome, Request, RequestNumber, Requeued, SessionId,
};

type Place = (SessionId, RequestNumber, Mode);

#[derive(Default)]
pub(super) struct Entry {
    pub(super) holders: Vec<(Place, FencingToken)>,
    pub(super) queue: Vec<Place>,
    /// Force-released grants that have not yet been confirmed by a release.
    forced: Vec<Forced>,
}

struct Forced {
    session: SessionId,
    token: FencingToken,
    /// Until this time, the lock is not granted again without the confirmation.
    blocked_until: Instant,
}

impl Entry {
    /// Force-releases these grants, and returns their sessions.
    pub(super) fn force(&mut self, which: impl Fn(FencingToken) -> bool, blocked: Duration) -> Vec<SessionId> {
        let ended = self.holders.extract_if(.., |(_, token)| which(*token));
        let blocked_until = Instant::now() + blocked;
        let forced = ended.map(|((session, ..), token)| Forced { session, token, blocked_until });
        let before = self.forced.len();
        self.forced.extend(forced);
        self.forced[before..].iter().map(|forced| forced.session).collect()
    }

    pub(super) fn unconfirmed(&self) -> usize {
        self.forced.len()
    }

    fn is_blocked(&self) -> bool {
        let now = Instant::now();
        self.forced.iter().any(|forced| forced.blocked_until > now)
    }
}

/// The state that all members share.
#[derive(Default)]
pub(super) struct Table {
    pub(super) ops: u64,
    pub(super) locks: BTreeMap<LockName, Entry>,
    /// The permits of all semaphores combined. They have no weights or slots, and waiters are never granted one.
    permits: BTreeSet<(SessionId, RequestNumber)>,
    executed: BTreeMap<(SessionId, RequestNumber), Outcome>,
    pub(super) sessions: BTreeMap<u128, (SessionId, u64)>,
    pub(super) ended_sessions: BTreeSet<SessionId>,
}

impl Table {
    fn execute_for_permit(&mut self, session: SessionId, request: &Request) -> Option<Outcome> {
        match request.command {
            Command::AcquirePermit { size, wait, .. } if !size.fits(self.permits.len() as u64) => {
                Some(if wait { Outcome::Queued } else { Outcome::NoPermit })
            }
            Command::AcquirePermit { .. } => {
                self.permits.insert((session, request.number));
                self.ops += 1;
                Some(Outcome::PermitGranted { token: FencingToken(self.ops), slot: 0 })
            }
            Command::ReleasePermit { acquire, .. } => {
                self.permits.remove(&(session, acquire));
                Some(Outcome::Cancelled)
            }
            _ => None,
        }
    }

    pub(super) fn execute(&mut self, session: SessionId, request: &Request) -> Outcome {
        if self.ended_sessions.contains(&session) {
            return Outcome::SessionGone;
        }
        let number = request.number;
        let known = self.executed.get(&(session, number)).cloned();
        if let Command::Acquire { name, mode } = &request.command {
            if known.is_some() {
                return self.place(name, session, number).unwrap_or(Outcome::Gone);
            }
            self.executed.insert((session, number), Outcome::Queued);
            let entry = self.locks.entry(name.clone()).or_default();
            if let Some((place, token)) = entry.holders.iter().find(|(place, _)| place.0 == session) {
                return Outcome::AlreadyHeld { token: *token, mode: place.2 };
            }
            if let Some(forced) = entry.forced.iter().find(|forced| forced.session == session) {
                return Outcome::AlreadyHeld { token: forced.token, mode: *mode };
            }
            entry.queue.push((session, number, *mode));
            self.grant(name);
            return self.place(name, session, number).expect("queued or granted");
        }
        if let Some(outcome) = known {
            return outcome;
        }
        if let Some(outcome) = self.execute_for_permit(session, request) {
            self.executed.insert((session, number), outcome.clone());
            return outcome;
        }
        let name = request.command.name().clone();
        let entry = self.locks.entry(name.clone()).or_default();
        let outcome = match &request.command {
            Command::Acquire { .. } => unreachable!("answered above"),
            Command::AcquireAll { set } => self.acquire_all(session, number, set),
            Command::AcquirePermit { .. } | Command::ReleasePermit { .. } => unreachable!("answered above"),
            Command::Cancel { acquire, .. } => {
                entry.queue.retain(|place| (place.0, place.1) != (session, *acquire));
                entry.holders.retain(|(place, _)| (place.0, place.1) != (session, *acquire));
                self.executed.insert((session, *acquire), Outcome::Gone);
                Outcome::Cancelled
            }
            Command::Upgrade { token, .. } => match entry.holders.as_mut_slice() {
                [((holder, ..), held)] if (*holder, *held) != (session, *token) => Outcome::NotHeld,
                [holder] if entry.queue.is_empty() && entry.forced.is_empty() => {
                    self.ops += 1;
                    *holder = ((session, number, Mode::Exclusive), FencingToken(self.ops));
                    Outcome::Upgraded { token: holder.1 }
                }
                _ => Outcome::NotUpgraded,
            },
            Command::Downgrade { token, .. } => {
                match entry.holders.iter_mut().find(|(place, held)| place.0 == session && held == token) {
                    Some((place, _)) => {
                        place.2 = Mode::Shared;
                        Outcome::Downgraded
                    }
                    None => Outcome::NotHeld,
                }
            }
            Command::Release { token, requeue, .. } => {
                entry.forced.retain(|forced| (forced.session, forced.token) != (session, *token));
                let before = entry.holders.len();
                entry.holders.retain(|(place, held)| (place.0, held) != (session, token));
                match (before == entry.holders.len(), requeue) {
                    (true, _) => Outcome::NotHeld,
                    (false, None) => Outcome::Released { requeued: None },
                    (false, Some(mode)) => {
                        entry.queue.push((session, number, *mode));
                        self.grant(&name);
                        let requeued = match self.place(&name, session, number) {
                            Some(Outcome::Granted { token, others_waiting }) => {
                                Requeued::Granted { token, others_waiting }
                            }
                            _ => Requeued::Queued,
                        };
                        Outcome::Released { requeued: Some(requeued) }
                    }
                }
            }
        };
        self.executed.insert((session, number), outcome.clone());
        self.grant(&name);
        outcome
    }

    /// A lock set that has to wait is not queued. Its client asks again when it resends the request.
    fn acquire_all(&mut self, session: SessionId, number: RequestNumber, set: &LockSet) -> Outcome {
        if set.iter().any(|(name, _)| self.locks.get(name).is_some_and(|entry| !entry.holders.is_empty())) {
            return Outcome::Queued;
        }
        self.ops += 1;
        let token = FencingToken(self.ops);
        for (name, mode) in set.iter() {
            self.locks.entry(name.clone()).or_default().holders.push(((session, number, mode), token));
        }
        Outcome::Granted { token, others_waiting: false }
    }

    pub(super) fn place(&self, name: &LockName, session: SessionId, number: RequestNumber) -> Option<Outcome> {
        let entry = self.locks.get(name)?;
        let mine = |place: &Place| (place.0, place.1) == (session, number);
        if let Some((place, token)) = entry.holders.iter().find(|(place, _)| mine(place)) {
            let others_waiting = entry.queue.iter().any(|other| !other.2.is_compatible_with(place.2));
            return Some(Outcome::Granted { token: *token, others_waiting });
        }
        entry.queue.iter().any(mine).then_some(Outcome::Queued)
    }

    pub(super) fn grant(&mut self, name: &LockName) {
        let Some(entry) = self.locks.get_mut(name) else { return };
        while let Some(first) = entry.queue.first().copied() {
            if entry.is_blocked() || !entry.holders.iter().all(|(place, _)| place.2.is_compatible_with(first.2)) {
                return;
            }
            entry.queue.remove(0);
            self.ops += 1;
            entry.holders.push((first, FencingToken(self.ops)));
        }
    }

    /// Grants the locks that are no longer blocked. Returns whether there were any.
    pub(super) fn grant_unblocked_locks(&mut self) -> bool {
        let before = self.ops;
        let forced = self.locks.iter().filter(|(_, entry)| !entry.forced.is_empty());
        for name in forced.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.grant(&name);
        }
        self.ops > before
    }

    pub(super) fn end(&mut self, session: SessionId) {
        self.ended_sessions.insert(session);
        let names: Vec<LockName> = self.locks.keys().cloned().collect();
        for name in names {
            if let Some(entry) = self.locks.get_mut(&name) {
                entry.queue.retain(|place| place.0 != session);
                entry.holders.retain(|(place, _)| place.0 != session);
                entry.forced.retain(|forced| forced.session != session);
            }
            self.grant(&name);
        }
    }

    /// The notices that follow from the state, each with its session.
    pub(super) fn notices(&self) -> Vec<(SessionId, Notice)> {
        let mut notices = Vec::new();
        for (name, entry) in &self.locks {
            for forced in &entry.forced {
                notices.push((forced.session, Notice::Forced { name: name.clone(), token: forced.token }));
            }
            for (place, token) in &entry.holders {
                let others_waiting = entry.queue.iter().any(|other| !other.2.is_compatible_with(place.2));
                let name = name.clone();
                let acquire = place.1;
                let token = *token;
                notices.push((place.0, Notice::Granted { name: name.clone(), acquire, token, others_waiting }));
                if let Some(first) = entry.queue.first().filter(|first| !first.2.is_compatible_with(place.2)) {
                    let target = (first.2 == Mode::Shared).then_some(Mode::Shared);
                    notices.push((place.0, Notice::Revoke { name, token, target }));
                }
            }
        }
        notices
    }
}
