//! A member's edge, which stands in for the server's tasks and threads around the real cores.
//!
//! The edge dies with its process. As in the server, a tick only closes once all packets that arrived before it have
//! been read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lock_protocol::{SessionId, SessionNotices};
use lock_server::machine::Op;
use lock_server::primary::{
    Action, Call, ChangeLog, RawTime, Retryer, RetryerEvent, Revoker, RevokerEvent, Ticker, notices_of, read_pages,
    sort_effects,
};
use rsm::{Rejection, Tag};

use super::attaching::{PendingRenewals, Renewer};
use super::handlers::{CommandOrigin, PendingSubmission};
use super::line::Line;
use super::{LineId, LockEvent, Packet};
use crate::simulator::invariants::{Check, Run};
use crate::simulator::member::Process;
use crate::simulator::world::{Event, World};

/// Probability per million that grant notices are dropped while faults are active, as a full queue would do.
const GRANT_NOTICE_LOST: u64 = 10_000;

/// The edge of one process.
#[derive(Debug, Default)]
pub(crate) struct Edge {
    pub(super) ticker: Ticker<Renewer>,
    pub(super) renewing: PendingRenewals,
    /// True time until which the member is busy with new connections.
    pub(super) accepts_at: u64,
    pub(super) revoker: Revoker,
    pub(super) retryer: Retryer,
    pub(super) changes: ChangeLog<()>,
    pub(super) serving: bool,
    /// The connection that most recently attached each session.
    pub(super) callbacks: BTreeMap<SessionId, LineId>,
    /// Calls that their clients have not fetched, each with its session, connection and deadline.
    pub(super) calls: BTreeMap<(bool, u64), (SessionId, LineId, Duration)>,
    /// Commands that the replica has not answered.
    pub(super) pending_commands: BTreeMap<Tag, CommandOrigin>,
    pub(super) submissions: BTreeMap<u64, PendingSubmission>,
    pub(super) last_submission: u64,
    pub(super) sweeping: bool,
    /// The true time at which the edge next checks its clock.
    next_check_at: Option<u64>,
    closing: bool,
    /// Whether the revokes have been derived since the member became primary.
    has_derived_revokes: bool,
}

impl Process {
    pub(super) fn local_time(&self, now: u64) -> Duration {
        Duration::from_micros(self.read_clock(now))
    }

    fn raw_time(&self, now: u64) -> RawTime {
        RawTime::from_ns(self.read_clock(now) * 1_000)
    }
}

impl World {
    pub(super) fn process(&mut self, index: usize, run: Run) -> Option<&mut Process> {
        self.members[index].process.as_mut().filter(|process| process.run == run)
    }

    // ----- what comes from the replica

    /// Called after the replica takes a step. The order of events follows `rsm`'s contract.
    pub(crate) fn edge_after_step(&mut self, index: usize, serving: Option<bool>) {
        let now = self.now;
        let Some(process) = self.members[index].process.as_mut() else { return };
        let local = process.local_time(now);
        let raw = process.raw_time(now);
        let Process { replica, edge, .. } = process;
        let Some(machine) = replica.machine_mut().locks_mut() else { return };
        let mut refused = Vec::new();
        if serving.is_some() && edge.serving {
            edge.serving = false;
            machine.set_serving(false);
            refused = edge.ticker.end();
            edge.revoker.on_event(local, RevokerEvent::Stopped);
            edge.retryer.on_event(local, RetryerEvent::Stopped);
            edge.changes.end();
        }
        edge.changes.append(machine.take_changes());
        let news = sort_effects(machine.take_effects());
        if edge.serving && !news.grants.is_empty() {
            edge.retryer.on_event(local, RetryerEvent::Granted(news.grants));
        }
        if edge.serving && !news.notices.is_empty() {
            edge.revoker.on_event(local, RevokerEvent::Notices(news.notices));
        }
        if edge.serving && !news.revokes.is_empty() {
            edge.revoker.on_event(local, RevokerEvent::Revokes(news.revokes));
        }
        if edge.serving && !news.widely_held.is_empty() {
            let names = news.widely_held.into_iter().map(|(name, _)| name).collect();
            edge.revoker.on_event(local, RevokerEvent::WidelyHeld(names));
        }
        if edge.serving && news.has_lost_effects {
            edge.revoker.on_event(local, RevokerEvent::Lost);
        }
        if serving == Some(true) {
            edge.serving = true;
            edge.has_derived_revokes = false;
            machine.set_serving(true);
            edge.ticker.begin(local, raw);
            edge.revoker.on_event(local, RevokerEvent::Serving);
            // The index makes the number unique, even if two members start at the same moment.
            edge.changes.begin(now << 8 | index as u64);
            if machine.has_clock_tokens() {
                self.raise_tokens();
            }
        }
        if !refused.is_empty() {
            let refusal = self.not_serving(index);
            for renewer in refused {
                self.on_renewal(index, renewer, Err(refusal.clone()));
            }
        }
        self.advance_edge(index);
    }

    pub(super) fn on_tick_answered(&mut self, index: usize, answer: Result<Vec<u8>, Rejection>) -> Check {
        let Some(process) = self.members[index].process.as_mut() else { return Ok(()) };
        let run = process.run;
        let mut next = None;
        let mut answered = Vec::new();
        match answer {
            Ok(reply) => {
                let (renewals, op) = process.edge.ticker.on_executed(&reply);
                let machine = process.replica.machine().locks();
                let sessions = renewals.sessions();
                let mut notices = Vec::new();
                while let Some(machine) = machine
                    && notices.len() < sessions.len()
                {
                    notices.extend(notices_of(machine, &sessions[notices.len()..]));
                }
                let sent: Vec<_> = notices.iter().map(|(notices, _)| notices.clone()).collect();
                self.invariants.answers_report_forces(&reply, &sessions, &sent)?;
                answered = renewals.shared_answers(notices);
                next = op;
            }
            Err(rejection) => {
                let refused = process.edge.ticker.on_rejected(rejection);
                answered.extend(refused.into_iter().map(|(renewer, refusal)| (renewer, Err(refusal))));
            }
        }
        for (renewer, answer) in answered {
            self.on_renewal(index, renewer, answer);
        }
        if let Some(op) = next {
            self.submit_tick(index, run, &op);
        }
        self.advance_edge(index);
        Ok(())
    }

    fn submit_tick(&mut self, index: usize, run: Run, op: &Op) {
        let command = op.encode();
        self.invariants.tick_made(run, self.now, &command);
        self.submit_command(index, command, true, CommandOrigin::Tick);
    }

    // ----- its own clock

    pub(crate) fn on_edge_time(&mut self, index: usize, run: Run) {
        let now = self.now;
        let Some(process) = self.process(index, run) else { return };
        if process.edge.next_check_at.is_some_and(|at| at <= now) {
            process.edge.next_check_at = None;
        }
        let local = process.local_time(now);
        let overdue = process.edge.calls.iter().filter(|(_, (_, _, until))| *until <= local);
        for call in overdue.map(|(call, _)| *call).collect::<Vec<_>>() {
            self.call_ended(index, call, false);
        }
        self.advance_edge(index);
    }

    pub(crate) fn on_close_tick(&mut self, index: usize, run: Run) {
        let now = self.now;
        let Some(process) = self.process(index, run) else { return };
        process.edge.closing = false;
        let raw = process.raw_time(now);
        let op = process.edge.ticker.close(|| raw);
        if let Some(op) = op {
            self.submit_tick(index, run, &op);
        }
        self.advance_edge(index);
    }

    pub(crate) fn on_sweep_retry(&mut self, index: usize, run: Run) {
        let Some(process) = self.process(index, run) else { return };
        process.edge.sweeping = false;
        self.advance_edge(index);
    }

    pub(super) fn call_ended(&mut self, index: usize, call: (bool, u64), acknowledged: bool) {
        self.end_call(index, call, acknowledged);
        self.advance_edge(index);
    }

    fn end_call(&mut self, index: usize, call: (bool, u64), acknowledged: bool) {
        let now = self.now;
        let Some(process) = self.members[index].process.as_mut() else { return };
        let local = process.local_time(now);
        let Some((session, _, _)) = process.edge.calls.remove(&call) else { return };
        let (is_grant, number) = call;
        if is_grant {
            process.edge.retryer.on_event(local, RetryerEvent::CallEnded { session, number, acknowledged });
        } else {
            process.edge.revoker.on_event(local, RevokerEvent::CallEnded(session, number));
        }
        if !acknowledged {
            self.invariants.counters.hit("calls to clients that failed");
        }
    }

    /// Does everything that is due, and schedules the next clock check.
    pub(super) fn advance_edge(&mut self, index: usize) {
        while self.step_revoker(index) || self.step_retryer(index) {}
        let now = self.now;
        let Some(process) = self.members[index].process.as_mut() else { return };
        let local = process.local_time(now);
        let raw = process.raw_time(now);
        let run = process.run;
        let Process { replica, edge, .. } = process;
        let Some(machine) = replica.machine().locks() else { return };
        let tick = edge.ticker.due(local, machine.shortest_lease(), || raw);
        let ticks_now = tick.is_some_and(|at| at <= local) && !edge.closing;
        edge.closing |= ticks_now;
        let sweeps = edge.serving && machine.needs_sweep() && !edge.sweeping;
        edge.sweeping |= sweeps;
        let call = edge.calls.values().map(|(_, _, until)| *until).min();
        let next = [tick.filter(|at| *at > local), edge.revoker.due(), edge.retryer.due(), call];
        let next = next.into_iter().flatten().min();
        if let Some(next) = next {
            let left = process.true_time(next.saturating_sub(local).as_micros() as u64) + 1;
            let at = now + left;
            if process.edge.next_check_at.is_none_or(|planned| planned > at) {
                process.edge.next_check_at = Some(at);
                self.schedule(left, Event::Lock(LockEvent::EdgeTime(index, run)));
            }
        }
        if ticks_now {
            self.schedule(0, Event::Lock(LockEvent::CloseTick(index, run)));
        }
        if sweeps {
            self.submit_command(index, Op::Sweep.encode(), false, CommandOrigin::Sweep);
        }
    }

    fn step_revoker(&mut self, index: usize) -> bool {
        let now = self.now;
        let Some(process) = self.members[index].process.as_mut() else { return false };
        let local = process.local_time(now);
        let Process { replica, edge, .. } = process;
        let Some(machine) = replica.machine().locks() else { return false };
        let Some(action) = edge.revoker.next_action(local) else { return false };
        match action {
            Action::WakeClients => {
                for line in edge.callbacks.values().copied().collect::<BTreeSet<_>>() {
                    self.send_on(line, false, Packet::Notices(Err(self.not_serving(index))));
                }
            }
            Action::Call(call) => self.call_client(index, false, call),
            Action::Derive { after, limit } => {
                let revokes = machine.outstanding_revokes(after.as_ref(), limit);
                if !std::mem::replace(&mut edge.has_derived_revokes, true) {
                    self.invariants.counters.add("revokes derived by a new primary", revokes.len() as u64);
                }
                edge.revoker.on_derived(local, Some(revokes));
            }
            Action::ReadPages(wanted) => {
                let pages = read_pages(machine, &wanted);
                let count = pages.iter().map(Vec::len).sum::<usize>();
                self.invariants.counters.add("revokes repeated", count as u64);
                edge.revoker.on_pages_read(local, wanted, Some(pages));
            }
        }
        true
    }

    fn step_retryer(&mut self, index: usize) -> bool {
        let now = self.now;
        let Some(process) = self.members[index].process.as_mut() else { return false };
        let local = process.local_time(now);
        let Some(call) = process.edge.retryer.next_call(local) else { return false };
        if self.faults_enabled && self.lock_dice.chance(GRANT_NOTICE_LOST) {
            let ended = RetryerEvent::CallEnded { session: call.session, number: call.number, acknowledged: true };
            process.edge.retryer.on_event(local, ended);
            self.invariants.counters.hit("lost notices of grants");
        } else {
            self.call_client(index, true, call);
        }
        true
    }

    fn call_client(&mut self, index: usize, is_grant: bool, Call { session, number, notices }: Call) {
        let now = self.now;
        let Some(process) = self.members[index].process.as_mut() else { return };
        let local = process.local_time(now);
        let Some(line) = process.edge.callbacks.get(&session).copied() else {
            self.invariants.counters.hit("calls to clients without a connection");
            if is_grant {
                process.edge.retryer.not_connected(local, session);
            } else {
                process.edge.revoker.not_connected(session);
            }
            return;
        };
        let until = local + lock_server::primary::CALL_TIMEOUT;
        process.edge.calls.insert((is_grant, number), (session, line, until));
        // The call ends when the client fetches it, although the answer to that fetch can still be lost.
        let can_fetch = |line: &Line| self.locks.lines.is_blocked(line.client, index) == (false, false);
        if self.locks.lines.get(line).is_some_and(can_fetch) {
            self.send_on(line, false, Packet::Notices(Ok(vec![SessionNotices { session, notices }])));
            self.end_call(index, (is_grant, number), true);
        }
    }
}
