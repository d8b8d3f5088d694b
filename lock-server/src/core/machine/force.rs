//! Locks that an operator forcibly releases.
//!
//! Why this is safe (L23): the holder may rely on its grant until its lease would have expired, measured from a
//! keep-alive that it sent before the op. The lock therefore stays blocked for everyone else until the holder confirms
//! the forced release, or until service time has advanced by the lease plus one tick cap (see `time.rs`). The cap is
//! needed because the next tick also adds time from before the op.
//!
//! From the op on, every keep-alive response notifies the holder, even after the lock is free. Otherwise, a client that
//! comes back late would keep using a lock that another session holds. The session therefore remembers each forced
//! grant until the client confirms it.
//!
//! The client confirms by releasing the grant, so even a client that does not know about forced releases confirms once
//! it releases the lock. The wait also ends when the session dies, unless the session has to be recovered first; see
//! `retained.rs`.
//!
//! Two kinds of holder have no client. A reservation is a session that holds a lock for a named holder. A parked lock
//! is on its way between two clients: one has transferred it, and the other has yet to claim it.

use std::collections::BTreeSet;

use lock_protocol::{
    FencingToken, ForceRelease, ForcedGrant, LockName, Mode, Notice, PAGE_MAX_ENTRIES, QueryAnswer, RequestNumber,
    Resource, SessionId,
};

use super::effects::Effect;
use super::eviction::Evict;
use super::lock::Grant;
use super::op::Reply;
use super::sessions::Sessions;
use super::sweep::SWEEP_MAX_STEPS;
use super::{Machine, time::ServiceTime};

/// Maximum number of unconfirmed forced grants per session. They all fit in one keep-alive response, with room left for
/// revokes.
pub const FORCED_MAX: usize = lock_protocol::NOTICES_MAX / 2;

/// Reasons why a forced release without `--without-recovery` does not free a dead session's lock. Like all text in
/// replies, they must stay the same across versions; see `requests.rs`.
pub(super) const AWAITING_RECOVERY_REASON: &str =
    "its holder is dead and not recovered: let a session of its group do that, or say --without-recovery";
pub(super) const AWAITING_DELAY_REASON: &str =
    "its holder is dead, and its lock delay is not over: wait for the end of it, or say --without-recovery";

/// A grant that an operator has forcibly released, and whose holder has not confirmed that yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnconfirmedGrant {
    pub(super) token: FencingToken,
    pub(super) mode: Mode,
    /// Request number of the acquire, or of the release that carried the requeue.
    pub(super) acquire: RequestNumber,
    /// Service time until which the lock is blocked, in µs. `None` if it is no longer blocked.
    pub(super) blocked_until_us: Option<u64>,
}

/// The blocked locks of all live sessions, keyed by the service time at which they become free, in µs.
#[derive(Clone, Debug, Default)]
pub(super) struct BlockedLocks(BTreeSet<(u64, SessionId, LockName)>);

impl BlockedLocks {
    pub(super) fn insert(&mut self, until_us: u64, session: SessionId, name: LockName) {
        self.0.insert((until_us, session, name));
    }

    /// Removes a lock that was blocked until this time. Returns whether it was listed.
    pub(super) fn remove(&mut self, until_us: u64, session: SessionId, name: &LockName) -> bool {
        self.0.remove(&(until_us, session, name.clone()))
    }
}

impl Sessions {
    /// Records that a live session's grant was forcibly released.
    pub(super) fn force(&mut self, op: u64, id: SessionId, name: LockName, forced: UnconfirmedGrant) {
        let Some(session) = self.get_mut(id) else { return };
        session.last_changed_op = op;
        session.forced.insert(name.clone(), forced);
        debug_assert!(session.forced.len() <= FORCED_MAX, "L23: one answer cannot report all forced grants of {id}");
        if let Some(until_us) = forced.blocked_until_us {
            self.blocked.insert(until_us, id, name);
        }
    }

    /// Unblocks a lock. Returns whether it was blocked.
    fn unblock(&mut self, op: u64, id: SessionId, name: &LockName) -> bool {
        let Some(session) = self.get_mut(id) else { return false };
        session.last_changed_op = op;
        let Some(forced) = session.forced.get_mut(name) else { return false };
        let Some(until_us) = forced.blocked_until_us.take() else { return false };
        self.blocked.remove(until_us, id, name)
    }

    /// Records that the session has confirmed a forced grant. Returns the grant, or `None` if there
    /// was nothing to confirm.
    pub(super) fn confirm(&mut self, id: SessionId, name: &LockName) -> Option<UnconfirmedGrant> {
        let forced = self.get_mut(id)?.forced.remove(name)?;
        if let Some(until_us) = forced.blocked_until_us {
            self.blocked.remove(until_us, id, name);
        }
        Some(forced)
    }
}

impl Machine {
    /// Forcibly releases a lock's grants with the given token. The reply lists their sessions, each with how long it
    /// will still block the lock. With `now`, the operator skips that wait.
    pub(super) fn on_force(&mut self, force: &ForceRelease) -> Reply {
        let ForceRelease { ref name, token, now } = *force;

        // A dead holder may have left unfinished work. Only `on_force_retained` overrides that protection.
        if let Some(session) = self.retaining_session(name, token) {
            let is_unrecovered = self.sessions.get(session).is_some_and(|entry| entry.recovery().is_some());
            let reason = if is_unrecovered { AWAITING_RECOVERY_REASON } else { AWAITING_DELAY_REASON };
            return Reply::Refused(reason.into());
        }

        // A reservation has no client that could confirm, so it ends when its guaranteed validity runs out (L42). It
        // must stay, however, if the token is outdated or belongs to a client that has borrowed the lock.
        // `force_reservation` returns `None` if the reservation has already ended.
        if let Some(reservation) = self.sessions.reservations.of_lock(name)
            && self.current_grant(reservation, name, token).is_some()
            && let Some(reply) = self.force_reservation(reservation, now)
        {
            return reply;
        }

        // No process uses a lock between its transfer and its claim, so it can be freed immediately (L40).
        if let Some(parked) = self.parked_lock(name)
            && parked.token == token
        {
            self.on_evict(parked.session, Evict::Now);
            return Reply::Forced(vec![ForcedGrant { session: parked.session, withheld_ms: None }]);
        }

        self.force_client_grants(name, token, now)
    }

    /// The live session that holds a lock exclusively with this token, if its death would require a recovery.
    pub fn recoverable_holder(&self, name: &LockName, token: FencingToken) -> Option<SessionId> {
        let grant = self.live_grants(name, token).into_iter().find(|grant| grant.mode() == Mode::Exclusive)?;
        self.sessions.live(grant.session)?.is_recovery_required().then_some(grant.session)
    }

    /// The usual case of [`Machine::on_force`], in which clients hold the lock. It releases all grants with the token,
    /// or none if one of their sessions has reached [`FORCED_MAX`].
    fn force_client_grants(&mut self, name: &LockName, token: FencingToken, now: bool) -> Reply {
        let grants = self.live_grants(name, token);

        // A repeated call must not restart the wait. It only reports the remaining wait, or skips it.
        let not_yet_forced: Vec<_> = grants.iter().filter(|grant| self.forced(grant.session, name).is_none()).collect();
        if not_yet_forced.iter().any(|grant| self.is_at_forced_limit(grant.session)) {
            // `core/primary/answers.rs` replaces this text with a clearer one.
            return Reply::Busy(format!(
                "at most {FORCED_MAX} tenures of a session are ended by force and not confirmed"
            ));
        }
        for grant in not_yet_forced {
            self.force_end_grant(name, grant);
        }

        let mut ended = Vec::new();
        for grant in grants {
            if now {
                self.free_blocked(grant.session, name);
            }
            ended.extend(self.forced_grant(grant.session, name));
        }
        ended.truncate(PAGE_MAX_ENTRIES);
        Reply::Forced(ended)
    }

    /// A lock's grants with this token. Shared grants made by the same op share a token. Dead sessions' grants do not
    /// count, because a sweep frees them.
    fn live_grants(&self, name: &LockName, token: FencingToken) -> Vec<Grant> {
        let Some(lock) = self.table.get(name) else { return Vec::new() };
        lock.holders().filter(|grant| grant.token() == token && self.is_live(grant.session)).copied().collect()
    }

    fn is_at_forced_limit(&self, session: SessionId) -> bool {
        self.sessions.live(session).is_some_and(|entry| entry.forced.len() >= FORCED_MAX)
    }

    /// Frees a retained lock, regardless of what it is waiting for.
    pub(super) fn on_force_retained(&mut self, name: &LockName, token: FencingToken) -> Reply {
        let Some(session) = self.retaining_session(name, token) else { return Reply::Forced(Vec::new()) };
        self.effects.history.force(Resource::Lock(name.clone()), session, token, token.0);
        self.statistics.forced_grants += 1;
        self.release_lock(session, name);

        // Once its last lock is gone, the dead session has nothing left to recover or delay, so it is removed.
        if let Some(entry) = self.sessions.get(session)
            && entry.is_swept()
            && entry.held.is_empty()
        {
            self.sessions.end_retention(self.applied_op, session);
            self.clean_up(session, SWEEP_MAX_STEPS);
        }
        Reply::Forced(vec![ForcedGrant { session, withheld_ms: None }])
    }

    /// The dead session that retains the lock through this grant, if any. A retained lock is exclusive, so it has a
    /// single holder.
    fn retaining_session(&self, name: &LockName, token: FencingToken) -> Option<SessionId> {
        let grant = self.table.get(name)?.holders().find(|grant| grant.token() == token)?;
        if self.is_retained(grant.session, name) { Some(grant.session) } else { None }
    }

    /// Marks a grant as forced and notifies its holder. The grant stays in the table, where it blocks the lock.
    fn force_end_grant(&mut self, name: &LockName, grant: &Grant) {
        let session = grant.session;
        let token = grant.token();
        let blocked_until_us = self.sessions.live(session).map(|entry| self.time.expiry_after_open(entry.lease));
        let forced = UnconfirmedGrant { token, mode: grant.mode(), acquire: grant.acquire, blocked_until_us };
        self.statistics.forced_grants += 1;
        self.effects.history.force(Resource::Lock(name.clone()), session, token, token.0);
        self.sessions.force(self.applied_op, session, name.clone(), forced);
        self.effects.report(|| Effect::Forced { session, name: name.clone(), token });
    }

    /// This session's forcibly released, unconfirmed grant of this lock.
    pub(super) fn forced(&self, session: SessionId, name: &LockName) -> Option<UnconfirmedGrant> {
        self.sessions.live(session)?.forced.get(name).copied()
    }

    /// Whether a blocked lock is due to become free.
    pub(super) fn is_unblocking_due(&self) -> bool {
        self.sessions.blocked.0.first().is_some_and(|(until_us, ..)| *until_us <= self.time.0)
    }

    /// Frees blocked locks that are due, using up to `steps` steps. Returns how many steps are left.
    pub(super) fn free_due_blocked(&mut self, mut steps: usize) -> usize {
        while steps > 0
            && self.is_unblocking_due()
            && let Some((_, session, name)) = self.sessions.blocked.0.first().cloned()
        {
            steps -= 1;
            self.free_blocked(session, &name);
        }
        steps
    }

    /// Frees the blocked locks of sessions that have just died.
    pub(super) fn free_forced(&mut self, forced: Vec<(SessionId, LockName)>) {
        for (session, name) in forced {
            self.release_lock(session, &name);
        }
    }

    /// Frees the lock if it is blocked. The session still has to confirm.
    fn free_blocked(&mut self, session: SessionId, name: &LockName) {
        if self.sessions.unblock(self.applied_op, session, name) {
            self.release_lock(session, name);
        }
    }

    /// The notices for one session's forced grants. Every keep-alive response must contain all of them.
    pub(super) fn forced_notices(&self, session: SessionId) -> impl Iterator<Item = Notice> {
        let forced = self.sessions.live(session).into_iter().flat_map(|entry| &entry.forced);
        forced.map(|(name, forced)| Notice::Forced { name: name.clone(), token: forced.token })
    }

    pub(super) fn on_read_forced(&self, name: &LockName) -> QueryAnswer {
        // Search the blocked locks, because they are few while this lock may have thousands of holders.
        let blocked = self.sessions.blocked.0.iter().filter(|(_, _, of)| of == name);
        let mut sessions: Vec<SessionId> = blocked.map(|(_, session, _)| *session).collect();
        sessions.sort_unstable();
        let forced = sessions.into_iter().filter_map(|session| self.forced_grant(session, name));
        QueryAnswer::Forced(forced.take(PAGE_MAX_ENTRIES).collect())
    }

    fn forced_grant(&self, session: SessionId, name: &LockName) -> Option<ForcedGrant> {
        let forced = self.forced(session, name)?;
        let withheld_ms = forced.blocked_until_us.map(|until_us| ServiceTime(until_us).ms_since(self.time.0));
        Some(ForcedGrant { session, withheld_ms })
    }
}
