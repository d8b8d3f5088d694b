//! The model of retained locks and recoveries.

use std::collections::BTreeSet;

use lock_protocol::{
    FencingToken, ForcedGrant, GroupName, LockName, Mode, PendingRecovery, Recoverer, RecoveryAnswer, RecoveryReport,
    RecoveryStep, RecoveryToken, RetainedLocks, SessionEnd, SessionId,
};

use super::reference::{Model, ModelEntry, ModelSession, cap_us};
use crate::core::machine::Reply;

const TIMEOUT_US: u64 = 30_000_000;

/// Why a dead session retains its exclusive locks.
#[derive(Clone, Debug)]
pub(super) struct ModelRetention {
    pub(super) until_us: u64,
    pub(super) recovery: Option<ModelRecovery>,
    /// Whether its places in queues and its shared locks have been removed.
    pub(super) is_swept: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ModelRecovery {
    /// The sessions that have been tried in this round.
    tried: BTreeSet<u64>,
    /// The session assigned to the recovery, the op that assigned it, and the assignment's deadline in µs.
    assignment: Option<(u64, u64, u64)>,
    /// Start of the next round, in µs.
    next_round_us: Option<u64>,
    declined: bool,
}

impl Model {
    /// Ends a session, and decides which locks it retains. Returns the locks that are freed immediately while others
    /// are retained, because an operator had forcibly released them.
    pub(super) fn end_session(&mut self, id: u64, end: Option<SessionEnd>) -> Vec<ModelEntry> {
        let op_us = self.now_us;
        let exclusive = self.held.iter().filter(|held| held.session == id && held.mode == Mode::Exclusive);
        let exclusive: Vec<ModelEntry> = exclusive.cloned().collect();
        let is_forced = |held: &ModelEntry| self.forced(id, &held.name).is_some_and(|forced| forced.blocked);
        let mut forced: Vec<ModelEntry> = exclusive.iter().filter(|held| is_forced(held)).cloned().collect();
        self.forced.retain(|forced| forced.grant.session != id);
        let session = self.session(id);
        session.dead = true;
        let is_required = session.group.as_ref().is_some_and(|group| group.required);
        if is_required {
            forced.clear();
        }
        let late_us = if end.is_some() && session.delay_us > 0 { cap_us(session.lease_us) } else { 0 };
        let may_retain = end != Some(SessionEnd::Flushed) && (is_required || session.delay_us > 0);
        if !may_retain || exclusive.len() == forced.len() {
            return Vec::new();
        }
        let recovery = is_required.then(ModelRecovery::default);
        session.retained =
            Some(ModelRetention { until_us: op_us + session.delay_us + late_us, recovery, is_swept: false });
        forced
    }

    /// Ends the retention of sessions whose lock delay has ended. They are then swept like other
    /// dead sessions.
    pub(super) fn end_due_delays(&mut self) {
        let now_us = self.now_us;
        for session in &mut self.sessions {
            let is_free = |retained: &mut ModelRetention| retained.recovery.is_none() && retained.until_us <= now_us;
            session.retained.take_if(is_free);
        }
    }

    fn recovery(&mut self, dead: u64) -> Option<&mut ModelRecovery> {
        let session = self.sessions.iter_mut().find(|session| session.id == dead)?;
        session.retained.as_mut()?.recovery.as_mut()
    }

    pub(super) fn report(&mut self, report: &RecoveryReport) -> Reply {
        if !self.is_live(report.session.0) {
            return Reply::SessionGone;
        }
        let until_us = self.now_us + TIMEOUT_US;
        let right = (report.session.0, report.token.0);
        let Some(recovery) = self.recovery(report.dead.0) else { return Reply::Recovery(RecoveryAnswer::NotAssigned) };
        if recovery.assignment.map(|(to, token, _)| (to, token)) != Some(right) {
            return Reply::Recovery(RecoveryAnswer::NotAssigned);
        }
        match report.step {
            RecoveryStep::Progress => recovery.assignment = Some((right.0, right.1, until_us)),
            RecoveryStep::Declined => (recovery.assignment, recovery.declined) = (None, true),
            RecoveryStep::Recovered => {
                let now_us = self.now_us;
                let retained = self.session(report.dead.0).retained.as_mut().expect("it is recovered");
                retained.recovery = None;
                if retained.until_us <= now_us {
                    self.session(report.dead.0).retained = None;
                }
                self.clean(report.dead.0);
            }
        }
        Reply::Recovery(RecoveryAnswer::Accepted)
    }

    /// Whether the group has dead sessions waiting for recovery, but no live session.
    pub(super) fn needs_recoverer(&self, name: &GroupName) -> bool {
        let is_of = |session: &&ModelSession| session.group.as_ref().is_some_and(|group| group.name == *name);
        let waits = |session: &ModelSession| {
            session
                .retained
                .as_ref()
                .and_then(|retained| retained.recovery.as_ref())
                .is_some_and(|recovery| recovery.assignment.is_none())
        };
        let mut group = self.sessions.iter().filter(is_of);
        group.clone().all(|session| session.dead) && group.any(waits)
    }

    /// Assigns recoveries after each op.
    pub(super) fn assign(&mut self) {
        let live: Vec<ModelSession> = self.sessions.iter().filter(|session| !session.dead).cloned().collect();
        let op = self.op;
        let now_us = self.now_us;
        for dead in &mut self.sessions {
            let group = dead.group.clone();
            let Some(recovery) = dead.retained.as_mut().and_then(|retained| retained.recovery.as_mut()) else {
                continue;
            };
            let mates =
                live.iter().filter(|mate| mate.group.as_ref().map(|of| &of.name) == group.as_ref().map(|of| &of.name));
            let mates: BTreeSet<u64> = mates.map(|mate| mate.id).collect();
            recovery.assignment.take_if(|(to, _, until_us)| !mates.contains(to) || *until_us <= now_us);
            let is_due = recovery.next_round_us.take_if(|again_us| *again_us <= now_us).is_some();
            if recovery.assignment.is_some() {
                continue;
            }
            let is_put_off = (recovery.declined || recovery.next_round_us.is_some()) && !is_due;
            let mut next = mates.difference(&recovery.tried).next().copied();
            if next.is_none() && !is_put_off {
                recovery.tried.clear();
                next = mates.first().copied();
            }
            if std::mem::take(&mut recovery.declined) && next.is_none() {
                recovery.next_round_us = (!mates.is_empty()).then_some(now_us + TIMEOUT_US);
            }
            if let Some(to) = next {
                recovery.tried.insert(to);
                recovery.assignment = Some((to, op, now_us + TIMEOUT_US));
                recovery.next_round_us = None;
            }
        }
    }

    pub(super) fn force_retained(&mut self, name: &LockName, token: FencingToken) -> Reply {
        let retained = self.retained_grant(name, token);
        if let Some(grant) = &retained {
            self.drop_held(grant.session, name);
            let holds = self.held.iter().any(|held| held.session == grant.session);
            let session = self.session(grant.session);
            if !holds && session.retained.as_ref().is_some_and(|retained| retained.is_swept) {
                self.clean(grant.session);
            }
        }
        let grants = retained.into_iter().map(|grant| SessionId(grant.session));
        Reply::Forced(grants.map(|session| ForcedGrant { session, withheld_ms: None }).collect())
    }

    pub(super) fn retained_grant(&self, name: &LockName, token: FencingToken) -> Option<ModelEntry> {
        let keeps = |id| self.sessions.iter().any(|session| session.id == id && session.retained.is_some());
        let is_it = |held: &&ModelEntry| {
            held.name == *name && held.token == token.0 && held.mode == Mode::Exclusive && keeps(held.session)
        };
        self.held.iter().find(is_it).cloned()
    }

    /// The dead sessions with retained locks, as the machine's query returns them.
    pub(super) fn retained(&self) -> Vec<RetainedLocks> {
        let retained = self.sessions.iter().filter_map(|session| Some((session, session.retained.as_ref()?)));
        let shown = retained.map(|(session, retained)| RetainedLocks {
            session: SessionId(session.id),
            client: String::new(),
            host: String::new(),
            pid: 0,
            locks: self.held.iter().filter(|held| held.session == session.id).count() as u64,
            delay_left_ms: retained.until_us.saturating_sub(self.now_us) / 1000,
            recovery: retained.recovery.as_ref().map(|recovery| PendingRecovery {
                group: session.group.as_ref().expect("it has a group").name.clone(),
                by: recovery.assignment.map(|(to, token, until_us)| Recoverer {
                    session: SessionId(to),
                    token: RecoveryToken(token),
                    patience_ms: (until_us - self.now_us) / 1000,
                }),
            }),
        });
        shown.collect()
    }
}
