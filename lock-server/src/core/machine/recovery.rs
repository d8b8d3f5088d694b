//! Recovery of a dead session by a live session in its group.
//!
//! Why this is safe (L25): the dead session's exclusive locks stay held (see `retained.rs`) until an op reports the
//! recovery as done, on behalf of the assigned session and with the assignment's token. An assignment is part of the
//! state, and is made by the op that causes it, so all members make the same one. Its token is that op's number, so
//! later assignments for the same dead session have higher tokens, and reports with an earlier token are rejected. At
//! any op, therefore, at most one session is entitled to recover.
//!
//! **Which session.** The group's eligible session with the lowest id that has not been tried in this round. Sessions
//! are tried in ascending order and a new session has the highest id, so the machine only has to remember the last one
//! it tried. If a round ends because the last session died or was silent, the next round begins immediately. If the
//! last session declined, the next round begins after [`RECOVERY_TIMEOUT`], so that a group that cannot recover is not
//! asked constantly. If there is no live session, the recovery waits for the next one to join the group. A recovery
//! ends early if an operator frees the last lock.
//!
//! **When.** Every op ends with [`Machine::assign`], so no assignment is ever pending between two ops. The state only
//! has to record which session is assigned, and until when.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use lock_protocol::{
    DeadSession, GroupName, Notice, PendingRecovery, RECOVERIES_MAX, RECOVERY_TIMEOUT, Recoverer, RecoveryAnswer,
    RecoveryReport, RecoveryStep, RecoveryToken, SessionId,
};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::effects::Effect;
use super::op::Reply;
use super::sessions::{Session, Sessions};
use super::sweep::SWEEP_MAX_STEPS;
use super::time::ServiceTime;

/// An unfinished recovery. Its encoding is part of the snapshot format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recovery {
    /// The group's sessions up to this one have been tried in this round.
    pub(super) last_tried: SessionId,
    pub(super) assignee: Assignee,
}

/// Which session must perform the recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Assignee {
    /// No session. If live sessions have declined, the next round begins at this service time, in µs.
    Vacant { next_round_us: Option<u64> },
    /// This session. Unless it reports progress, it loses the recovery at this service time, in µs.
    Assigned { to: SessionId, token: RecoveryToken, until_us: u64 },
}

impl Recovery {
    pub(super) fn new() -> Self {
        Recovery { last_tried: SessionId(0), assignee: Assignee::Vacant { next_round_us: None } }
    }

    /// Service time at which the recovery is due to be reassigned, in µs.
    fn due_us(&self) -> Option<u64> {
        match self.assignee {
            Assignee::Vacant { next_round_us: again_us } => again_us,
            Assignee::Assigned { until_us, .. } => Some(until_us),
        }
    }
}

/// Why a recovery has to be assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AssignmentCause {
    /// The recovery is new, the assigned session died or was silent, or the next round is beginning.
    Vacated,
    /// The assigned session has declined.
    Declined,
    /// A new session has joined the group.
    Joined,
}

/// Indexes of recoveries, derived from the sessions.
#[derive(Clone, Debug, Default)]
pub(super) struct Recoveries {
    groups: BTreeMap<GroupName, Group>,
    /// The dead sessions that each live session has to recover. No set is empty.
    tasks: BTreeMap<SessionId, BTreeSet<SessionId>>,
    /// Service times at which recoveries are reassigned, in µs.
    due: BTreeSet<(u64, SessionId)>,
    /// Recoveries that have to be assigned before the op ends.
    pending: BTreeMap<SessionId, AssignmentCause>,
}

#[derive(Clone, Debug, Default)]
struct Group {
    live: BTreeSet<SessionId>,
    /// Dead sessions whose recovery is not assigned.
    vacant: BTreeSet<SessionId>,
}

impl Recoveries {
    /// Called when a live session joins the group.
    pub(super) fn on_joined(&mut self, group: &GroupName, id: SessionId) {
        let group = self.groups.entry(group.clone()).or_default();
        group.live.insert(id);
        self.pending.extend(group.vacant.iter().map(|&dead| (dead, AssignmentCause::Joined)));
    }

    /// Called when a session in the group dies. The recoveries that were assigned to it go to other sessions.
    pub(super) fn on_left(&mut self, group: &GroupName, id: SessionId) {
        if let Some(group) = self.groups.get_mut(group) {
            group.live.remove(&id);
        }
        self.drop_if_empty(group);
        let tasks = self.tasks.get(&id).into_iter().flatten();
        self.pending.extend(tasks.map(|&dead| (dead, AssignmentCause::Vacated)));
    }

    /// Called when a session dies and must be recovered.
    pub(super) fn on_died(&mut self, dead: SessionId) {
        self.pending.insert(dead, AssignmentCause::Vacated);
    }

    /// Inserts a recovery into all indexes.
    pub(super) fn add_to_indexes(&mut self, group: &GroupName, dead: SessionId, recovery: &Recovery) {
        self.due.extend(recovery.due_us().map(|due_us| (due_us, dead)));
        match recovery.assignee {
            Assignee::Assigned { to, .. } => {
                self.tasks.entry(to).or_default().insert(dead);
            }
            Assignee::Vacant { .. } => {
                self.groups.entry(group.clone()).or_default().vacant.insert(dead);
            }
        }
    }

    /// Removes a recovery from all indexes.
    pub(super) fn remove(&mut self, group: &GroupName, dead: SessionId, recovery: &Recovery) {
        if let Some(due_us) = recovery.due_us() {
            self.due.remove(&(due_us, dead));
        }
        if let Assignee::Assigned { to, .. } = recovery.assignee
            && let Some(tasks) = self.tasks.get_mut(&to)
        {
            tasks.remove(&dead);
            if tasks.is_empty() {
                self.tasks.remove(&to);
            }
        }
        if let Some(group) = self.groups.get_mut(group) {
            group.vacant.remove(&dead);
        }
        self.drop_if_empty(group);
    }

    fn drop_if_empty(&mut self, name: &GroupName) {
        if self.groups.get(name).is_some_and(|group| group.live.is_empty() && group.vacant.is_empty()) {
            self.groups.remove(name);
        }
    }

    /// Drops the pending assignments after reading a snapshot, whose recoveries are already assigned.
    pub(super) fn clear_pending(&mut self) {
        self.pending.clear();
    }

    /// Whether the recovery is waiting for a live session even though the group has one.
    pub(super) fn is_needlessly_unassigned(&self, group: &GroupName, recovery: &Recovery) -> bool {
        let is_vacant = matches!(recovery.assignee, Assignee::Vacant { next_round_us: None });
        is_vacant && self.groups.get(group).is_some_and(|group| !group.live.is_empty())
    }

    /// Whether the group has dead sessions waiting for recovery, but no live session.
    pub(super) fn needs_recoverer(&self, group: &GroupName) -> bool {
        self.groups.get(group).is_some_and(|group| group.live.is_empty() && !group.vacant.is_empty())
    }

    pub(super) fn is_live(&self, group: &GroupName, id: SessionId) -> bool {
        self.groups.get(group).is_some_and(|group| group.live.contains(&id))
    }
}

impl Session {
    /// The session's recovery group.
    pub(super) fn group(&self) -> Option<&GroupName> {
        self.options.recovery.as_ref().map(|group| &group.name)
    }

    /// The session's group and its recovery, if the session is dead and not recovered.
    pub(super) fn recovery(&self) -> Option<(&GroupName, &Recovery)> {
        Some((self.group()?, self.retention.as_ref()?.recovery.as_ref()?))
    }
}

impl Sessions {
    /// The session to try next. `None` if there is no eligible session, or if all have been tried and it is not yet
    /// time for the next round.
    fn next_recoverer(&self, group: &GroupName, tried: SessionId, cause: AssignmentCause) -> Option<SessionId> {
        let live = &self.recoveries.groups.get(group)?.live;
        let untried = live.range((Bound::Excluded(tried), Bound::Unbounded));
        let next = untried.copied().find(|&session| self.is_eligible(session));
        if next.is_some() || cause != AssignmentCause::Vacated {
            return next;
        }
        // The next round begins immediately.
        live.iter().copied().find(|&session| self.is_eligible(session))
    }

    /// Replaces the recovery of a dead session, in the session and in the indexes.
    fn set_recovery(&mut self, op: u64, dead: SessionId, next: Option<Recovery>) {
        let Some((group, recovery)) = self.get(dead).and_then(Session::recovery) else { return };
        let group = group.clone();
        let recovery = *recovery;
        self.recoveries.remove(&group, dead, &recovery);
        if let Some(next) = &next {
            self.recoveries.add_to_indexes(&group, dead, next);
        }
        let Some(session) = self.get_mut(dead) else { return };
        session.last_changed_op = op;
        if let Some(retention) = &mut session.retention {
            retention.recovery = next;
        }
    }
}

impl Machine {
    /// Executes a recovery report, if it comes from the assigned session (L25).
    pub(super) fn on_recovery(&mut self, report: RecoveryReport) -> Reply {
        if self.sessions.live(report.session).is_none() {
            return Reply::SessionGone;
        }
        let dead = report.dead;
        let Some((_, &recovery)) = self.sessions.get(dead).and_then(Session::recovery) else {
            return Reply::Recovery(RecoveryAnswer::NotAssigned);
        };
        let Assignee::Assigned { to, token, .. } = recovery.assignee else {
            return Reply::Recovery(RecoveryAnswer::NotAssigned);
        };
        if report.session != to || report.token != token {
            return Reply::Recovery(RecoveryAnswer::NotAssigned);
        }

        match report.step {
            RecoveryStep::Progress => {
                let turn = Assignee::Assigned { to, token, until_us: self.recovery_deadline_us() };
                self.sessions.set_recovery(self.applied_op, dead, Some(Recovery { assignee: turn, ..recovery }));
            }
            RecoveryStep::Declined => {
                self.sessions.recoveries.pending.insert(dead, AssignmentCause::Declined);
            }
            RecoveryStep::Recovered => {
                self.sessions.set_recovery(self.applied_op, dead, None);
                self.sessions.on_recovered(self.applied_op, dead, self.time);
                self.clean_up(dead, SWEEP_MAX_STEPS);
            }
        }
        Reply::Recovery(RecoveryAnswer::Accepted)
    }

    /// Service time by which a session must report progress, in µs.
    fn recovery_deadline_us(&self) -> u64 {
        self.time.expiry_after_renewal(RECOVERY_TIMEOUT)
    }

    /// Called when service time advances. Sessions that have been silent for too long lose their recoveries, and new
    /// rounds begin.
    pub(super) fn queue_due_recoveries(&mut self) {
        let now = self.time;
        let recoveries = &mut self.sessions.recoveries;
        for (_, dead) in recoveries.due.iter().take_while(|(due_us, _)| *due_us <= now.0) {
            recoveries.pending.entry(*dead).or_insert(AssignmentCause::Vacated);
        }
    }

    /// Makes the assignments that this op has caused.
    pub(super) fn assign(&mut self) {
        while let Some((dead, cause)) = self.sessions.recoveries.pending.pop_first() {
            self.assign_one(dead, cause);
        }
    }

    fn assign_one(&mut self, dead: SessionId, cause: AssignmentCause) {
        let Some((group, recovery)) = self.sessions.get(dead).and_then(Session::recovery) else { return };
        let group = group.clone();
        let tried = recovery.last_tried;
        let again_us = self.recovery_deadline_us();
        let recoveries = &self.sessions.recoveries;
        let next = match self.sessions.next_recoverer(&group, tried, cause) {
            Some(to) => {
                let token = RecoveryToken(self.applied_op);
                Recovery { last_tried: to, assignee: Assignee::Assigned { to, token, until_us: again_us } }
            }
            // All eligible sessions have been tried. The cause cannot be a new session, because that one would be next.
            None => {
                let is_empty = recoveries.groups.get(&group).is_none_or(|group| group.live.is_empty());
                Recovery {
                    last_tried: tried,
                    assignee: Assignee::Vacant { next_round_us: (!is_empty).then_some(again_us) },
                }
            }
        };
        self.sessions.set_recovery(self.applied_op, dead, Some(next));
        if let Assignee::Assigned { to, .. } = next.assignee
            && let Some(dead) = self.dead_session(dead)
        {
            self.effects.report(|| Effect::Recover { session: to, dead });
        }
    }

    /// The notices for the recoveries assigned to a session, and whether there are more than fit in one response.
    pub(super) fn recoveries_of(&self, session: SessionId) -> (impl Iterator<Item = Notice>, bool) {
        let tasks = self.sessions.recoveries.tasks.get(&session);
        let more = tasks.is_some_and(|tasks| tasks.len() > RECOVERIES_MAX);
        let tasks = tasks.into_iter().flatten().take(RECOVERIES_MAX);
        (tasks.filter_map(|&dead| self.dead_session(dead)).map(Notice::Recover), more)
    }

    fn dead_session(&self, dead: SessionId) -> Option<DeadSession> {
        let session = self.sessions.get(dead)?;
        let (group, recovery) = session.recovery()?;
        let Assignee::Assigned { token, .. } = recovery.assignee else { return None };
        Some(DeadSession { session: dead, token, group: group.clone(), identity: session.identity.clone() })
    }

    /// The state of a dead session's recovery, for display.
    pub(super) fn pending_recovery(&self, session: &Session) -> Option<PendingRecovery> {
        let (group, recovery) = session.recovery()?;
        let by = match recovery.assignee {
            Assignee::Vacant { .. } => None,
            Assignee::Assigned { to, token, until_us } => {
                let patience_ms = ServiceTime(until_us).ms_since(self.time.0);
                Some(Recoverer { session: to, token, patience_ms })
            }
        };
        Some(PendingRecovery { group: group.clone(), by })
    }
}
