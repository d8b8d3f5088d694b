//! What the primary has to tell clients.
//!
//! Effects are not part of the state. The revokes follow from the lock table:
//! [`Machine::outstanding_revokes`] derives all of them, so a new primary needs nothing from the
//! old one. For this, each member keeps an index of the grants that have to be revoked. Each op
//! updates the index, and restoring a snapshot rebuilds it. Effects are collected only while this
//! member serves. They report new entries of the index. If the shell loses an effect, it reads the
//! index again.
//!
//! A lock can have thousands of holders, and one client can ask for it and cancel as often as it
//! likes. So a lock with more than [`FEW_HOLDERS`] holders is **widely held**: the index contains
//! only its name, and its holders are looked up when they are needed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use lock_protocol::{
    DeadSession, FencingToken, LockEvent, LockName, Mode, Notice, PermitEvent, RequestNumber, SessionId,
};

use super::Machine;
use super::changes::Watched;
use super::history::Recorder;
use super::lock::{Demand, FullLock, Grant, Lock, LockBefore};
use super::reservations::NO_REQUEST;
use super::steps::step;

/// A lock with more holders is widely held. For other locks, the op enters the holders into the
/// index one by one, which takes some µs. The limit is small in tests, because their machines have
/// few sessions.
const FEW_HOLDERS: usize = if cfg!(test) { 2 } else { 64 };
/// Most effects that wait to be taken, apart from grants. They need a few MB. One round of ops
/// causes far fewer.
pub(super) const PENDING_MAX: usize = 64 << 10;

/// Something to tell a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A grant has to be given up or downgraded.
    Revoke {
        /// The grant, and what the holder may keep.
        revoke: Revoke,
        /// Whether the holder already knows that others wait, from the grant itself or because the
        /// lock was widely held. Then the first notice can wait until revokes are repeated.
        told_by_grant: bool,
    },
    /// A widely held lock has to be given up. [`Machine::outstanding_revokes`] names its holders.
    WidelyHeld {
        /// Name of the widely held lock.
        name: LockName,
        /// Number of holders.
        holders: usize,
    },
    /// Effects were dropped because too many waited: all revokes have to be derived again.
    Lost,
    /// A queued acquire was granted by a later op. The notice is sent until the client acknowledges
    /// it, because it cannot be derived from the state again.
    Granted {
        /// The new holder.
        session: SessionId,
        /// Name of the granted lock.
        name: LockName,
        /// Number of the acquire, or of the release with the requeue.
        acquire: RequestNumber,
        /// Fencing token of the grant.
        token: FencingToken,
        /// Whether waiters in the queue conflict with the grant.
        others_waiting: bool,
    },
    /// An operator took a lock by force. Cannot be derived again, but each answer to a keep-alive
    /// reports it.
    Forced {
        /// Session that held the lock.
        session: SessionId,
        /// Name of the lock that was taken.
        name: LockName,
        /// Fencing token of the grant.
        token: FencingToken,
    },
    /// A recovery was assigned. Cannot be derived again, but each answer to a keep-alive reports
    /// it.
    Recover {
        /// The session that has to recover.
        session: SessionId,
        /// The dead session.
        dead: DeadSession,
    },
    /// A queued permit was granted, or an operator took a permit by force. As for locks, the notice
    /// cannot be derived again.
    Permit {
        /// The session that asked for the permit.
        session: SessionId,
        /// [`Notice::PermitGranted`] or [`Notice::PermitForced`].
        notice: Notice,
    },
}

/// A grant that has to be given up or downgraded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revoke {
    /// Session that holds the lock.
    pub session: SessionId,
    /// Name of the lock that others wait for.
    pub name: LockName,
    /// Fencing token of the grant.
    pub token: FencingToken,
    /// What the holder may keep: nothing, or the shared mode.
    pub target: Option<Mode>,
}

impl From<Revoke> for Notice {
    fn from(revoke: Revoke) -> Notice {
        Notice::Revoke { name: revoke.name, token: revoke.token, target: revoke.target }
    }
}

/// The index of revokes, and the effects since they were last taken.
#[derive(Clone, Debug, Default)]
pub(super) struct Effects {
    serving: bool,
    pending: Vec<Effect>,
    has_lost: bool,
    /// Locks that each session has to give up or downgrade, without widely held ones. No set is
    /// empty.
    pub(super) asked: BTreeMap<SessionId, BTreeSet<LockName>>,
    /// Widely held locks that have to be given up.
    widely_held: BTreeSet<LockName>,
    pub(super) watched: Watched<LockEvent>,
    pub(super) watched_permits: Watched<PermitEvent>,
    pub(super) history: Recorder,
}

impl Effects {
    /// Updates the index of revokes after a change of a lock, and reports the new revokes. `granted` contains the
    /// grants that the op has begun.
    ///
    /// The *demand* is what the queue needs from all holders: nothing, a downgrade or a release.
    pub(super) fn follow(&mut self, name: &LockName, lock: &FullLock, before: LockBefore, granted: &[Grant]) {
        let demand = lock.demand();
        let was_widely_held = before.holders > FEW_HOLDERS;
        let is_widely_held = lock.holders.len() > FEW_HOLDERS;

        if is_widely_held {
            // The index has only the name of such a lock, so the entries of its holders are removed once.
            if !was_widely_held {
                for &session in lock.holders.keys() {
                    self.withdraw(session, name);
                }
            }
            // All its grants are shared, so a demand to downgrade does not concern them.
            self.follow_widely_held(name, lock.holders.len(), demand == Demand::Release, granted);
            return;
        }

        if was_widely_held {
            self.widely_held.remove(name);
        } else if demand == before.demand {
            // The entries of the earlier holders are still right. A new holder counts as told, because its grant says
            // that others wait.
            for grant in granted {
                self.follow_holder(name, lock, grant, true);
            }
            return;
        }

        // The demand has changed, or the lock was widely held and its holders have no entries. In the second case, an
        // earlier demand to release was reported for all of them. A new holder learns of waiters with its grant.
        let were_all_told = was_widely_held && before.demand == Demand::Release;
        for grant in lock.holders.values() {
            let is_told = were_all_told || granted.iter().any(|new| new.session == grant.session);
            self.follow_holder(name, lock, grant, is_told);
        }
    }

    /// Adds or removes the revoke of one grant. `is_told` says whether its holder already knows that others wait.
    fn follow_holder(&mut self, name: &LockName, lock: &FullLock, grant: &Grant, is_told: bool) {
        match lock.demand().target(grant.mode()) {
            Some(target) => {
                let token = grant.token();
                self.revoke(Revoke { session: grant.session, name: name.clone(), token, target }, is_told);
            }
            None => self.withdraw(grant.session, name),
        }
    }

    /// Like [`Effects::follow`], for a widely held lock. `is_wanted` says whether it has an exclusive waiter.
    fn follow_widely_held(&mut self, name: &LockName, holders: usize, is_wanted: bool, granted: &[Grant]) {
        if !is_wanted {
            self.widely_held.remove(name);
            return;
        }

        let is_newly_wanted = self.widely_held.insert(name.clone());
        if is_newly_wanted {
            self.report(|| Effect::WidelyHeld { name: name.clone(), holders });
        } else {
            // The other holders already know. Only the new ones have to be told.
            for grant in granted {
                let revoke = Revoke { session: grant.session, name: name.clone(), token: grant.token(), target: None };
                self.report(|| Effect::Revoke { revoke, told_by_grant: true });
            }
        }
    }

    /// Adds a revoke to the index and reports it.
    fn revoke(&mut self, revoke: Revoke, told_by_grant: bool) {
        step();
        self.asked.entry(revoke.session).or_default().insert(revoke.name.clone());
        self.report(|| Effect::Revoke { revoke, told_by_grant });
    }

    /// Removes a revoke from the index. The client does not have to be told. A revoke names its
    /// grant, so a late one does no harm, and the revoker reads the index before it repeats a
    /// revoke.
    pub(super) fn withdraw(&mut self, session: SessionId, name: &LockName) {
        step();
        let Some(names) = self.asked.get_mut(&session) else { return };
        names.remove(name);
        if names.is_empty() {
            self.asked.remove(&session);
        }
    }

    /// Collects an effect. If too many effects wait, further ones are dropped, because they can be
    /// derived again or are reported with each keep-alive. Grants are always collected. Each grant
    /// has removed a waiter from a queue, which limits their number.
    pub(super) fn report(&mut self, effect: impl FnOnce() -> Effect) {
        if !self.serving {
            return;
        }
        let effect = effect();
        let is_grant =
            matches!(effect, Effect::Granted { .. } | Effect::Permit { notice: Notice::PermitGranted { .. }, .. });
        if self.pending.len() < PENDING_MAX || is_grant {
            self.pending.push(effect);
        } else {
            self.has_lost = true;
        }
    }
}

impl Machine {
    /// Switches the collection of effects on or off, drops those that were collected, and stops all
    /// watches. A member that begins to serve goes through [`Machine::outstanding_revokes`] once.
    pub fn set_serving(&mut self, serving: bool) {
        self.effects.serving = serving;
        self.effects.pending = Vec::new();
        self.effects.watched = Watched::default();
        self.effects.watched_permits = Watched::default();
        self.effects.has_lost = false;
    }

    /// The effects of the ops since the last call, in order. Empty unless this member serves.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        if self.effects.has_lost {
            self.effects.has_lost = false;
            self.effects.pending.push(Effect::Lost);
        }

        // Parked locks and reservations have no client to tell. Only the grant of a reservation has `NO_REQUEST`.
        self.effects.pending.retain_mut(|effect| match effect {
            Effect::Revoke { revoke, .. } => {
                // The borrower of a reserved lock cannot downgrade, so it has to release.
                if revoke.target.is_some() && self.sessions.reservations.of_lock(&revoke.name).is_some() {
                    revoke.target = None;
                }
                !self.sessions.is_parking(revoke.session)
            }
            Effect::Granted { acquire, .. } => *acquire != NO_REQUEST,
            _ => true,
        });
        std::mem::take(&mut self.effects.pending)
    }

    /// The revokes that follow from the state: at most `limit`, beginning behind `after`, the last
    /// revoke of the previous page. The revokes of other locks come first, by session and name.
    /// Those of widely held locks follow, by name and session. If a lock becomes widely held
    /// between two pages, some of its revokes can be missing. Keep-alives report them.
    pub fn outstanding_revokes(&self, after: Option<&(SessionId, LockName)>, limit: usize) -> Vec<Revoke> {
        let has_reached_widely_held = after.is_some_and(|(_, name)| self.effects.widely_held.contains(name));
        if has_reached_widely_held {
            return self.revokes_of_widely_held(after).take(limit).collect();
        }
        self.revokes_by_session(after).chain(self.revokes_of_widely_held(None)).take(limit).collect()
    }

    fn revokes_by_session(&self, after: Option<&(SessionId, LockName)>) -> impl Iterator<Item = Revoke> {
        let first = after.map_or(SessionId(0), |(session, _)| *session);
        // Dead sessions are skipped as a whole, because each can have a million names until it is
        // swept.
        let asked = self.effects.asked.range(first..).filter(|(session, _)| self.sessions.live(**session).is_some());
        asked.flat_map(move |(&session, names)| {
            let last = after.filter(|(last, _)| *last == session).map(|(_, name)| name);
            names.range::<LockName, _>(behind(last)).filter_map(move |name| self.revoke_of(session, name))
        })
    }

    fn revokes_of_widely_held(&self, after: Option<&(SessionId, LockName)>) -> impl Iterator<Item = Revoke> {
        let first = after.map_or(Unbounded, |(_, name)| Included(name));
        self.effects.widely_held.range::<LockName, _>((first, Unbounded)).flat_map(move |name| {
            let last = after.filter(|(_, of)| of == name).map(|(session, _)| session);
            let holders = match self.table.get(name) {
                Some(Lock::Full(lock)) => Some(lock.holders.range::<SessionId, _>(behind(last))),
                _ => None,
            };
            holders.into_iter().flatten().filter_map(move |(&session, _)| self.revoke_of(session, name))
        })
    }

    /// The revokes of one session by name, after `after`, at most `limit`.
    pub(crate) fn revokes_behind(&self, session: SessionId, after: Option<&LockName>, limit: usize) -> Vec<Revoke> {
        let Some(entry) = self.sessions.live(session) else { return Vec::new() };
        let asked = self.effects.asked.get(&session).into_iter();
        let asked = asked.flat_map(|names| names.range::<LockName, _>(behind(after))).take(limit);
        let widely_held = entry.held.intersection(&self.effects.widely_held);
        let widely_held = widely_held.filter(|name| Some(*name) > after).take(limit);
        let mut names: Vec<&LockName> = asked.chain(widely_held).collect();
        names.sort_unstable();
        names.truncate(limit);
        names.into_iter().filter_map(|name| self.revoke_of(session, name)).collect()
    }

    /// The notices of one session: recoveries, forced locks and permits, then revokes; and whether
    /// there are more than `limit`. With [`lock_protocol::NOTICES_MAX`], all locks taken by force
    /// fit into the answer to a keep-alive.
    pub fn revokes_of(&self, session: SessionId, limit: usize) -> (Vec<Notice>, bool) {
        let revokes = self.revokes_behind(session, None, limit + 1).into_iter().map(Notice::from);
        let (recoveries, more) = self.recoveries_of(session);
        let forced = self.forced_notices(session).chain(self.forced_permit_notices(session));
        let mut notices = recoveries.chain(forced).chain(revokes);
        let first = notices.by_ref().take(limit).collect();
        (first, more || notices.next().is_some())
    }

    /// What the holder of this grant may keep, if the grant still has to be revoked.
    pub fn is_revoke_due(&self, session: SessionId, name: &LockName, token: FencingToken) -> Option<Option<Mode>> {
        self.revoke_of(session, name).filter(|revoke| revoke.token == token).map(|revoke| revoke.target)
    }

    /// The revoke of this session's grant, derived from the lock. `None` for a dead session,
    /// because a sweep frees its locks, and for a parking session.
    fn revoke_of(&self, session: SessionId, name: &LockName) -> Option<Revoke> {
        if self.sessions.live(session)?.is_parking {
            return None;
        }
        let lock = self.table.get(name)?;
        let grant = lock.holder(session)?;

        let mut target = lock.demand().target(grant.mode())?;
        // The borrower of a reserved lock cannot downgrade, so it has to release.
        if target.is_some() && self.sessions.reservations.of_lock(name).is_some() {
            target = None;
        }
        Some(Revoke { session, name: name.clone(), token: grant.token(), target })
    }
}

fn behind<T>(last: Option<&T>) -> (Bound<&T>, Bound<&T>) {
    (last.map_or(Unbounded, Excluded), Unbounded)
}
