//! What the primary has to tell clients.
//!
//! Effects are not part of the replicated state. Revokes follow from the lock table, and
//! [`Machine::outstanding_revokes`] derives all of them, so a new primary needs nothing from the old one. To support
//! this, each member keeps an index of the grants that must be revoked, which every op updates and a snapshot restore
//! rebuilds. Effects report new index entries, and are only collected while this member is the active primary. If the
//! shell loses an effect, it rereads the index.
//!
//! A lock can have thousands of holders, and one client can request it and cancel as often as it likes. A lock with
//! more than [`FEW_HOLDERS`] holders is therefore treated as **widely held**: the index contains only its name, and its
//! holders are looked up on demand.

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

/// A lock with more holders than this is widely held. For other locks, the op adds the holders to the index one by one,
/// which takes a few µs. The limit is small in tests, because their machines have few sessions.
const FEW_HOLDERS: usize = if cfg!(test) { 2 } else { 64 };
/// Maximum number of pending effects, not counting grants. They take up a few MB, and one round of ops produces far
/// fewer.
pub(super) const PENDING_MAX: usize = 64 << 10;

/// Something to tell a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A grant has to be given up or downgraded.
    Revoke {
        /// The grant, and what the holder may keep.
        revoke: Revoke,
        /// Whether the holder already knows that others are waiting, either from the grant itself or because the lock
        /// was widely held. If so, the first notice can wait until revokes are repeated.
        told_by_grant: bool,
    },
    /// A widely held lock has to be given up. [`Machine::outstanding_revokes`] lists its holders.
    WidelyHeld {
        /// Name of the widely held lock.
        name: LockName,
        /// Number of holders.
        holders: usize,
    },
    /// Effects were dropped because too many were pending, so all revokes must be derived again.
    Lost,
    /// A queued acquire was granted by a later op. The notice is resent until the client acknowledges it, because it
    /// cannot be rederived from the state.
    Granted {
        /// The new holder.
        session: SessionId,
        /// Name of the granted lock.
        name: LockName,
        /// Request number of the acquire, or of the release that carried the requeue.
        acquire: RequestNumber,
        /// Fencing token of the grant.
        token: FencingToken,
        /// Whether waiters in the queue conflict with the grant.
        others_waiting: bool,
    },
    /// An operator forcibly released a lock. This cannot be rederived, but every keep-alive response reports it.
    Forced {
        /// Session that held the lock.
        session: SessionId,
        /// Name of the forcibly released lock.
        name: LockName,
        /// Fencing token of the grant.
        token: FencingToken,
    },
    /// A recovery was assigned. This cannot be rederived, but every keep-alive response reports it.
    Recover {
        /// The session that must perform the recovery.
        session: SessionId,
        /// The dead session.
        dead: DeadSession,
    },
    /// A queued permit was granted, or an operator forcibly released a permit. As with locks, the notice cannot be
    /// rederived.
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
    /// Name of the lock that others are waiting for.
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

/// The revoke index, and the effects since they were last taken.
#[derive(Clone, Debug, Default)]
pub(super) struct Effects {
    serving: bool,
    pending: Vec<Effect>,
    has_lost_effects: bool,
    /// The locks that each session must give up or downgrade, excluding widely held ones. No set is empty.
    pub(super) revokes: BTreeMap<SessionId, BTreeSet<LockName>>,
    /// Widely held locks that have to be given up.
    widely_held: BTreeSet<LockName>,
    pub(super) watched: Watched<LockEvent>,
    pub(super) watched_permits: Watched<PermitEvent>,
    pub(super) history: Recorder,
}

impl Effects {
    /// Updates the revoke index after a lock has changed, and reports the new revokes. `granted` contains the grants
    /// made by this op.
    ///
    /// The *demand* is what the queue needs from all holders: nothing, a downgrade or a release.
    pub(super) fn update_revokes(&mut self, name: &LockName, lock: &FullLock, before: LockBefore, granted: &[Grant]) {
        let demand = lock.demand();
        let was_widely_held = before.holders > FEW_HOLDERS;
        let is_widely_held = lock.holders.len() > FEW_HOLDERS;

        if is_widely_held {
            // The index only holds the name of such a lock, so its holders' entries are removed once.
            if !was_widely_held {
                for &session in lock.holders.keys() {
                    self.withdraw_revoke(session, name);
                }
            }
            // All its grants are shared, so a demand to downgrade does not affect them.
            self.update_widely_held_revokes(name, lock.holders.len(), demand == Demand::Release, granted);
            return;
        }

        if was_widely_held {
            self.widely_held.remove(name);
        } else if demand == before.demand {
            // The entries of the earlier holders are still correct. A new holder counts as told, because its grant says
            // that others are waiting.
            for grant in granted {
                self.update_holder_revoke(name, lock, grant, true);
            }
            return;
        }

        // Either the demand has changed, or the lock was widely held and its holders have no entries. In the second
        // case, any earlier demand to release was reported to all of them. A new holder learns about waiters from its
        // grant.
        let were_all_told = was_widely_held && before.demand == Demand::Release;
        for grant in lock.holders.values() {
            let is_told = were_all_told || granted.iter().any(|new| new.session == grant.session);
            self.update_holder_revoke(name, lock, grant, is_told);
        }
    }

    /// Adds or removes the revoke for one grant. `is_told` says whether its holder already knows that others are
    /// waiting.
    fn update_holder_revoke(&mut self, name: &LockName, lock: &FullLock, grant: &Grant, is_told: bool) {
        match lock.demand().target(grant.mode()) {
            Some(target) => {
                let token = grant.token();
                self.add_revoke(Revoke { session: grant.session, name: name.clone(), token, target }, is_told);
            }
            None => self.withdraw_revoke(grant.session, name),
        }
    }

    /// Like [`Effects::update_revokes`], for a widely held lock. `is_wanted` says whether it has an exclusive waiter.
    fn update_widely_held_revokes(&mut self, name: &LockName, holders: usize, is_wanted: bool, granted: &[Grant]) {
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
    fn add_revoke(&mut self, revoke: Revoke, told_by_grant: bool) {
        step();
        self.revokes.entry(revoke.session).or_default().insert(revoke.name.clone());
        self.report(|| Effect::Revoke { revoke, told_by_grant });
    }

    /// Removes a revoke from the index. The client does not need to be told: a revoke identifies its grant, so a late
    /// one does no harm, and the revoker checks the index before repeating one.
    pub(super) fn withdraw_revoke(&mut self, session: SessionId, name: &LockName) {
        step();
        let Some(names) = self.revokes.get_mut(&session) else { return };
        names.remove(name);
        if names.is_empty() {
            self.revokes.remove(&session);
        }
    }

    /// Collects an effect. If too many are pending, further ones are dropped, because they can be rederived or are
    /// reported with every keep-alive. Grants are always collected, and their number is bounded because each one
    /// removed a waiter from a queue.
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
            self.has_lost_effects = true;
        }
    }
}

impl Machine {
    /// Turns effect collection on or off, drops the effects collected so far, and stops all watches. A member that
    /// becomes the active primary goes through [`Machine::outstanding_revokes`] once.
    pub fn set_serving(&mut self, serving: bool) {
        self.effects.serving = serving;
        self.effects.pending = Vec::new();
        self.effects.watched = Watched::default();
        self.effects.watched_permits = Watched::default();
        self.effects.has_lost_effects = false;
    }

    /// Returns the effects of the ops since the last call, in order. Empty unless this member is the active primary.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        if self.effects.has_lost_effects {
            self.effects.has_lost_effects = false;
            self.effects.pending.push(Effect::Lost);
        }

        // Parked locks and reservations have no client to notify. Only a reservation's grant has `NO_REQUEST`.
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

    /// Returns up to `limit` of the revokes that follow from the state, starting after `after`, the last revoke of the
    /// previous page. Revokes of ordinary locks come first, sorted by session and name, followed by those of widely
    /// held locks, sorted by name and session. If a lock becomes widely held between two pages, some of its revokes may
    /// be missed, but keep-alives still report them.
    pub fn outstanding_revokes(&self, after: Option<&(SessionId, LockName)>, limit: usize) -> Vec<Revoke> {
        let has_reached_widely_held = after.is_some_and(|(_, name)| self.effects.widely_held.contains(name));
        if has_reached_widely_held {
            return self.revokes_of_widely_held(after).take(limit).collect();
        }
        self.revokes_by_session(after).chain(self.revokes_of_widely_held(None)).take(limit).collect()
    }

    fn revokes_by_session(&self, after: Option<&(SessionId, LockName)>) -> impl Iterator<Item = Revoke> {
        let first = after.map_or(SessionId(0), |(session, _)| *session);
        // Skip dead sessions entirely, because each can have a million names until it is swept.
        let asked = self.effects.revokes.range(first..).filter(|(session, _)| self.sessions.live(**session).is_some());
        asked.flat_map(move |(&session, names)| {
            let last = after.filter(|(last, _)| *last == session).map(|(_, name)| name);
            names.range::<LockName, _>(range_after(last)).filter_map(move |name| self.revoke_of(session, name))
        })
    }

    fn revokes_of_widely_held(&self, after: Option<&(SessionId, LockName)>) -> impl Iterator<Item = Revoke> {
        let first = after.map_or(Unbounded, |(_, name)| Included(name));
        self.effects.widely_held.range::<LockName, _>((first, Unbounded)).flat_map(move |name| {
            let last = after.filter(|(_, of)| of == name).map(|(session, _)| session);
            let holders = match self.table.get(name) {
                Some(Lock::Full(lock)) => Some(lock.holders.range::<SessionId, _>(range_after(last))),
                _ => None,
            };
            holders.into_iter().flatten().filter_map(move |(&session, _)| self.revoke_of(session, name))
        })
    }

    /// Up to `limit` of one session's revokes, sorted by name and starting after `after`.
    pub(crate) fn revokes_after(&self, session: SessionId, after: Option<&LockName>, limit: usize) -> Vec<Revoke> {
        let Some(entry) = self.sessions.live(session) else { return Vec::new() };
        let asked = self.effects.revokes.get(&session).into_iter();
        let asked = asked.flat_map(|names| names.range::<LockName, _>(range_after(after))).take(limit);
        let widely_held = entry.held.intersection(&self.effects.widely_held);
        let widely_held = widely_held.filter(|name| Some(*name) > after).take(limit);
        let mut names: Vec<&LockName> = asked.chain(widely_held).collect();
        names.sort_unstable();
        names.truncate(limit);
        names.into_iter().filter_map(|name| self.revoke_of(session, name)).collect()
    }

    /// Returns one session's notices (recoveries, forcibly released locks and permits, then revokes), and whether there
    /// are more than `limit`. With [`lock_protocol::NOTICES_MAX`], all forcibly released locks fit in one keep-alive
    /// response.
    pub fn revokes_of(&self, session: SessionId, limit: usize) -> (Vec<Notice>, bool) {
        let revokes = self.revokes_after(session, None, limit + 1).into_iter().map(Notice::from);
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

    /// The revoke for this session's grant, derived from the lock. `None` for a parking session, and for a dead
    /// session, whose locks are freed by a sweep.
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

fn range_after<T>(last: Option<&T>) -> (Bound<&T>, Bound<&T>) {
    (last.map_or(Unbounded, Excluded), Unbounded)
}
