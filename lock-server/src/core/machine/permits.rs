//! The ops that acquire and release permits (L33).
//!
//! A permit ends when its session releases it, when its session ends, or when it is forcibly released. Like a shared
//! lock, it is never retained. A forced permit follows the rule in `force.rs` (L23): it counts until its holder
//! confirms or the holder's lease would have expired, and every keep-alive response reports it until the holder
//! confirms.

use std::time::Duration;

use lock_protocol::history::Ended;
use lock_protocol::{
    ClientIdentity, FencingToken, ForceRelease, ForcedGrant, LockName, NOTICES_MAX, Notice, Outcome, PermitChange,
    PermitEntry, PermitEvent, PermitSize, RECOVERIES_MAX, RequestNumber, Resource, SessionId,
};

use super::Machine;
use super::effects::Effect;
use super::force::FORCED_MAX;
use super::limits::PERMIT_ENTRIES;
use super::op::Reply;
use super::requests::{limit_reached, no_entries_left};
use super::semaphores::{Permit, PermitCounts, PermitState};
use super::sessions::Ending;
use super::statistics::Durations;
use super::time::ServiceTime;

/// Maximum number of unconfirmed forced permits per session.
pub(super) const FORCED_PERMITS_MAX: usize = 128;
const _: () = assert!(RECOVERIES_MAX + FORCED_MAX + FORCED_PERMITS_MAX < NOTICES_MAX, "one answer reports all");

/// Statistics for the permit and mark ops. Not part of the replicated state; see `statistics.rs`.
#[derive(Clone, Debug, Default)]
pub(crate) struct PermitStatistics {
    pub(crate) granted_at_once: u64,
    /// How long permits waited before being granted.
    pub(crate) waits: Durations,
    /// Permits that were forcibly released, or whose session died without closing.
    pub(crate) lost: u64,
    /// Marks that were stored.
    pub(crate) stored_marks: u64,
    /// Runs that failed or were lost. An unreported loss is counted when the next run begins.
    pub(crate) failed_runs: u64,
    /// Runs that followed at least one missed scheduled start.
    pub(crate) missed_starts: u64,
    /// Parked locks that reached their deadline.
    pub(crate) unclaimed_tickets: u64,
}

impl Machine {
    pub(super) fn enable_permits(&mut self) {
        // A version that supports permits also supports values.
        self.has_permits_enabled = true;
        self.has_published = true;
    }

    /// Number of semaphores that have holders or waiters, and of their permits.
    pub(crate) fn semaphore_counts(&self) -> (usize, PermitCounts) {
        (self.semaphores.by_name.len(), self.semaphores.counts)
    }

    /// How long the oldest waiting permit has waited, in service time.
    pub(crate) fn oldest_permit_wait(&self) -> Duration {
        let oldest = self.semaphores.waiting.first().and_then(|token| self.semaphores.permits.get(token));
        Duration::from_millis(oldest.map_or(0, |permit| self.time.ms_since(permit.since_us)))
    }

    pub(crate) fn permit_statistics(&self) -> &PermitStatistics {
        &self.permit_statistics
    }

    /// Grants a permit if it fits and no other request is waiting. Otherwise queues the request, or rejects it if
    /// `wait` is false.
    pub(super) fn acquire_permit(
        &mut self,
        session: SessionId,
        acquire: RequestNumber,
        name: &LockName,
        size: PermitSize,
        wait: bool,
    ) -> Outcome {
        let slot = self.semaphores.immediate_slot(name, size);
        if slot.is_none() && !wait {
            return Outcome::NoPermit;
        }
        let owned = self.semaphores.of_session(session).map_or(0, |owned| owned.by_acquire.len());
        if owned as u64 >= self.limits.waiters_per_session {
            return limit_reached("permits that a session holds or waits for", self.limits.waiters_per_session);
        }
        if !self.sessions.entries.has_room_for(PERMIT_ENTRIES, &self.limits) {
            return Outcome::LimitReached { limit: no_entries_left(&self.limits) };
        }

        self.sessions.charge(session, PERMIT_ENTRIES);
        self.permit_statistics.granted_at_once += u64::from(slot.is_some());
        let (state, change) = match slot {
            Some(slot) => (PermitState::Held { slot }, PermitChange::Granted),
            None => (PermitState::Waiting, PermitChange::Waiting),
        };
        let token = FencingToken(self.applied_op);
        let since_us = self.time.0;
        let changed = self.applied_op;
        let permit = Permit { name: name.clone(), session, acquire, size, state, since_us, last_changed_op: changed };
        self.report_permit(change, token, &permit);
        self.semaphores.insert(token, permit);
        slot.map_or(Outcome::Queued, |slot| Outcome::PermitGranted { token, slot })
    }

    /// The current outcome of an acquire whose permit is waiting or held.
    pub(super) fn permit_outcome(&self, session: SessionId, acquire: RequestNumber) -> Option<Outcome> {
        let (token, permit) = self.semaphores.find(session, acquire)?;
        match permit.state {
            PermitState::Waiting => Some(Outcome::Queued),
            PermitState::Held { slot } => Some(Outcome::PermitGranted { token, slot }),
            PermitState::Blocked { .. } | PermitState::Unconfirmed => None,
        }
    }

    /// Releases a permit at its session's request, which also confirms a forced release.
    pub(super) fn release_permit(&mut self, session: SessionId, name: &LockName, acquire: RequestNumber) {
        if let Some((token, _)) = self.semaphores.find(session, acquire).filter(|(_, permit)| permit.name == *name) {
            self.end_permit(token, false);
        }
    }

    /// Moves a held permit to another session, keeping its token and slot.
    pub(super) fn move_permit(&mut self, token: FencingToken, session: SessionId) {
        let Some(permit) = self.semaphores.remove(token) else { return };
        self.sessions.refund(permit.session, PERMIT_ENTRIES);
        self.report_permit(PermitChange::Released, token, &permit);
        let permit = Permit { session, since_us: self.time.0, last_changed_op: self.applied_op, ..permit };
        self.sessions.charge(session, PERMIT_ENTRIES);
        self.report_permit(PermitChange::Granted, token, &permit);
        self.semaphores.insert(token, permit);
    }

    /// The dead session's permit that the sweep removes next.
    pub(super) fn next_permit_to_sweep(&self, session: SessionId) -> Option<FencingToken> {
        self.semaphores.of_session(session)?.by_acquire.values().next().copied()
    }

    /// Removes a dead session's permit.
    pub(super) fn sweep_permit(&mut self, session: SessionId, token: FencingToken) {
        let is_closed = self.sessions.get(session).is_some_and(|entry| entry.ending == Some(Ending::Closed));
        self.end_permit(token, !is_closed);
    }

    fn end_permit(&mut self, token: FencingToken, is_lost: bool) {
        let Some(permit) = self.semaphores.remove(token) else { return };
        self.sessions.refund(permit.session, PERMIT_ENTRIES);
        let change = match permit.state {
            PermitState::Unconfirmed => return,
            PermitState::Waiting => PermitChange::Left,
            PermitState::Held { .. } if !is_lost => PermitChange::Released,
            PermitState::Held { .. } | PermitState::Blocked { .. } => PermitChange::Lost,
        };
        self.permit_statistics.lost +=
            u64::from(change == PermitChange::Lost && !self.sessions.is_parking(permit.session));
        self.report_permit(change, token, &permit);
        self.grant_permits(&permit.name);
    }

    /// Grants permits from the head of the queue for as long as they fit. A waiter whose session is not eligible blocks
    /// the queue until a sweep or its eviction removes it.
    fn grant_permits(&mut self, name: &LockName) {
        while let Some((token, session, slot)) = self.semaphores.next_fitting(name)
            && self.sessions.is_eligible(session)
        {
            let Some(waiter) = self.semaphores.remove(token) else { return };
            debug_assert!(
                self.semaphores.has_room_for(name, waiter.size),
                "L33: a grant exceeds its limit for '{name}'"
            );
            self.note_permit(token, &waiter, Ended::Granted);
            self.permit_statistics.waits.record(self.time.0.saturating_sub(waiter.since_us));
            let state = PermitState::Held { slot };
            let since_us = self.time.0;
            let changed = self.applied_op;
            let permit = Permit { state, since_us, last_changed_op: changed, ..waiter };
            let notice = Notice::PermitGranted { acquire: permit.acquire, token, slot };
            self.effects.report(|| Effect::Permit { session, notice });
            self.report_permit(PermitChange::Granted, token, &permit);
            self.semaphores.insert(token, permit);
        }
    }

    /// Forcibly releases a held permit. The reply contains its session, and how long the permit will still count
    /// against the limit, or is empty if no live session holds the permit. With `now`, the operator skips the wait.
    pub(super) fn on_force_permit(&mut self, force: &ForceRelease) -> Reply {
        let token = force.token;
        let Some((permit, slot, lease)) = self.held_permit(&force.name, token) else {
            return Reply::Forced(Vec::new());
        };
        let Permit { session, acquire, state, last_changed_op: granted_op, .. } = *permit;

        // A reservation is a session without a client, so it cannot confirm, and ends when its guaranteed validity runs
        // out (L42). For any other session, this call does nothing and returns `None`.
        let reply_for_reservation = self.force_reservation(session, force.now);
        if let Some(reply) = reply_for_reservation {
            return reply;
        }

        // The holder can rely on the permit for one more lease. `expiry_after_open` returns the expiry of a lease that
        // begins with this op. A repeated call does not restart that wait.
        let until_us = match state {
            PermitState::Blocked { until_us, .. } => until_us,
            _ => self.time.expiry_after_open(lease),
        };
        if !state.is_forced() {
            if self.semaphores.of_session(session).is_some_and(|owned| owned.forced.len() >= FORCED_PERMITS_MAX) {
                return Reply::Busy(format!(
                    "at most {FORCED_PERMITS_MAX} forced permits of a session can wait for its confirmation"
                ));
            }
            self.effects.history.force(Resource::Semaphore(force.name.clone()), session, token, granted_op);
            self.set_permit_state(token, PermitState::Blocked { slot, until_us });
            let notice = Notice::PermitForced { name: force.name.clone(), acquire };
            self.effects.report(|| Effect::Permit { session, notice });
        }

        if force.now {
            self.free_blocked_permit(token);
            return Reply::Forced(vec![ForcedGrant { session, withheld_ms: None }]);
        }
        let withheld_ms = Some(ServiceTime(until_us).ms_since(self.time.0));
        Reply::Forced(vec![ForcedGrant { session, withheld_ms }])
    }

    /// A held or blocked permit of this semaphore, with its slot and its session's lease. Dead sessions' permits do not
    /// count, because a sweep frees them.
    fn held_permit(&self, name: &LockName, token: FencingToken) -> Option<(&Permit, u32, Duration)> {
        let permit = self.semaphores.permits.get(&token)?;
        if permit.name != *name {
            return None;
        }
        let slot = permit.state.slot()?;
        let holder = self.sessions.live(permit.session)?;
        Some((permit, slot, holder.lease))
    }

    /// Frees blocked permits that are due, using up to `steps` steps. Returns how many steps are left.
    pub(super) fn free_due_permits(&mut self, mut steps: usize) -> usize {
        while steps > 0
            && let Some(token) = self.semaphores.first_due(self.time.0)
        {
            steps -= 1;
            self.free_blocked_permit(token);
        }
        steps
    }

    fn free_blocked_permit(&mut self, token: FencingToken) {
        let Some(blocked) = self.set_permit_state(token, PermitState::Unconfirmed) else { return };
        self.permit_statistics.lost += 1;
        self.report_permit(PermitChange::Lost, token, &blocked);
        self.grant_permits(&blocked.name);
    }

    /// Returns the permit as it was before.
    pub(super) fn set_permit_state(&mut self, token: FencingToken, state: PermitState) -> Option<Permit> {
        let before = self.semaphores.remove(token)?;
        self.semaphores.insert(token, Permit { state, last_changed_op: self.applied_op, ..before.clone() });
        Some(before)
    }

    /// The notices for a live session's forced permits. Every keep-alive response must contain all of them.
    pub(super) fn forced_permit_notices(&self, session: SessionId) -> impl Iterator<Item = Notice> {
        let owned = if self.is_live(session) { self.semaphores.of_session(session) } else { None };
        let forced = owned.into_iter().flat_map(|owned| &owned.forced);
        let forced = forced.filter_map(|token| self.semaphores.permits.get(token));
        forced.map(|permit| Notice::PermitForced { name: permit.name.clone(), acquire: permit.acquire })
    }

    pub(super) fn permit_entry(&self, token: FencingToken, permit: &Permit) -> PermitEntry {
        let ClientIdentity { client, host, pid } = self.identity(permit.session);
        let blocked_ms = self.blocked_ms(permit);
        let Permit { session, size, state, since_us, .. } = *permit;
        let name = permit.name.clone();
        let slot = state.slot();
        let since_ms = self.time.ms_since(since_us);
        PermitEntry { name, token, session, client, host, pid, size, slot, since_ms, blocked_ms }
    }

    /// Maximum time for which a forced permit still counts, in ms of service time.
    pub(super) fn blocked_ms(&self, permit: &Permit) -> Option<u64> {
        let PermitState::Blocked { until_us, .. } = permit.state else { return None };
        Some(ServiceTime(until_us).ms_since(self.time.0))
    }

    fn report_permit(&mut self, change: PermitChange, token: FencingToken, permit: &Permit) {
        match change {
            PermitChange::Left => self.note_permit(token, permit, Ended::GaveUp),
            PermitChange::Released => self.note_permit(token, permit, Ended::Released),
            PermitChange::Lost => self.note_permit(token, permit, Ended::Lost),
            _ => {}
        }
        if self.effects.watched_permits.covers(&permit.name) {
            let event = PermitEvent { op: self.applied_op, change, permit: self.permit_entry(token, permit) };
            self.effects.watched_permits.events.push(event);
        }
    }
}
