//! How a member accepts connections, attaches their sessions, renews them and lists their waits.

use std::collections::BTreeMap;

use lock_protocol::{KeepAlive, Load, Refusal, RenewedSessions, RenewedWaits, SessionId, SessionProof, WaitsVersion};
use lock_server::machine::WaitsReader;
use lock_server::primary::{Renewal, RetryerEvent, RevokerEvent, limit_notices};

use super::{LineId, LockEvent, Packet};
use crate::simulator::invariants::{Check, Run, Violation};
use crate::simulator::world::{Event, World};

/// How long a member takes to accept all clients' connections in a reconnect storm, in µs.
const STORM_ACCEPT_US: u64 = 1_500_000;
/// In a reconnect storm, at most the number of clients divided by this many connections may be waiting.
const BACKLOG_DIVISOR: u64 = 3;

/// The number of a keep-alive message, and the session of one of its keep-alives.
pub(super) type Renewer = (u64, SessionId);

type Answers = Vec<(SessionId, Result<Renewal, Refusal>)>;

/// The keep-alive messages that have not been answered yet.
#[derive(Debug, Default)]
pub(super) struct PendingRenewals {
    last_number: u64,
    /// The connection, the number of keep-alives, and the answers so far.
    messages: BTreeMap<u64, (LineId, usize, Answers)>,
}

impl World {
    pub(super) fn on_hello(&mut self, id: LineId, index: usize) -> Check {
        let now = self.now;
        let clients = self.locks.clients.len() as u64;
        let Some(process) = self.members[index].process.as_mut() else { return Ok(()) };
        let run = process.run;
        let edge = &mut process.edge;
        if let Some(line) = self.locks.lines.get_mut(id) {
            line.member_run = Some(run);
        }
        if !self.locks.is_storm {
            self.send_on(id, false, Packet::Welcome);
            return Ok(());
        }
        // A member that is not active yet is just as slow, and clients keep the connections that they make to it.
        edge.accepts_at = edge.accepts_at.max(now) + STORM_ACCEPT_US / clients;
        let wait = edge.accepts_at - now;
        self.schedule(wait, Event::Lock(LockEvent::Handle { line: id, member: index, run, packet: Packet::Hello }));
        self.invariants.counters.hit("connections in a storm");
        if wait > STORM_ACCEPT_US / BACKLOG_DIVISOR {
            let detail = format!("a connection to member {} waits {wait} µs behind others", index + 1);
            return Err(Violation::new("clients do not overrun a new primary", detail));
        }
        Ok(())
    }

    pub(super) fn on_attach(&mut self, id: LineId, (index, run): (usize, Run), proofs: &[SessionProof]) {
        let refusal = self.not_serving(index);
        let true_now = self.now;
        let Some(process) = self.process(index, run) else { return };
        let now = process.local_time(true_now);
        let (edge, Some(machine)) = (&mut process.edge, process.replica.machine().locks()) else { return };
        // Only a deposed primary can be missing a session. The server finds that out when a commit fails.
        if !edge.serving || proofs.iter().any(|proof| proof.session.0 > machine.applied_op()) {
            return self.send_on(id, false, Packet::Attached(Err(refusal)));
        }
        let attach = |&SessionProof { session, nonce }| {
            let is_live = machine.is_opened_by(session, nonce);
            if is_live {
                edge.callbacks.insert(session, id);
                edge.retryer.on_event(now, RetryerEvent::Connected(session));
            }
            if is_live && !machine.revokes_of(session, 1).0.is_empty() {
                edge.revoker.on_event(now, RevokerEvent::Connected(session));
            }
            is_live
        };
        let live = proofs.iter().map(attach).collect();
        self.send_on(id, false, Packet::Attached(Ok(live)));
        self.advance_edge(index);
    }

    pub(super) fn on_renew(&mut self, id: LineId, (index, run): (usize, Run), keep_alives: Vec<KeepAlive>) {
        let refusal = self.not_serving(index);
        let Some(edge) = self.process(index, run).map(|process| &mut process.edge) else { return };
        if !edge.serving {
            return self.send_on(id, false, Packet::Renewed(Err(refusal)));
        }
        edge.renewing.last_number += 1;
        edge.renewing.messages.insert(edge.renewing.last_number, (id, keep_alives.len(), Vec::new()));
        for keep_alive in keep_alives {
            edge.ticker.take_in(keep_alive, (edge.renewing.last_number, keep_alive.session));
        }
        self.advance_edge(index);
    }

    pub(super) fn on_list_waits(&mut self, id: LineId, (index, run): (usize, Run), session: SessionId) {
        let refusal = self.not_serving(index);
        let rules = self.locks.rules.clone();
        let Some(process) = self.process(index, run) else { return };
        let answer =
            process.replica.machine().locks().filter(|_| process.edge.serving).ok_or(refusal).and_then(|machine| {
                let mut reader = WaitsReader::new(machine, session).ok_or(Refusal::SessionGone)?;
                while reader.read_page(machine, |name| rules.allow(name)) {}
                let mut waits = reader.finish();
                waits.version.0 ^= rules.version;
                Ok(waits)
            });
        self.invariants.counters.hit("lists of waits");
        self.send_on(id, false, Packet::Waits(session, answer));
    }

    /// Answers the message that contains this keep-alive once all its keep-alives have been answered.
    pub(super) fn on_renewal(&mut self, index: usize, (message, session): Renewer, answer: Result<Renewal, Refusal>) {
        let spread_us = if self.plan.locks.has_storm { 2 * STORM_ACCEPT_US } else { self.plan.locks.others.spread_us };
        let Some(process) = self.members[index].process.as_mut() else { return };
        let messages = &mut process.edge.renewing.messages;
        let Some((_, count, answers)) = messages.get_mut(&message) else { return };
        answers.push((session, answer));
        if answers.len() == *count
            && let Some((line, _, answers)) = messages.remove(&message)
        {
            let load = Load { spread_ms: (spread_us / 1000) as u32, is_crowded: false };
            let machine = process.replica.machine().locks();
            let with_rules = |version: WaitsVersion| WaitsVersion(version.0 ^ self.locks.rules.version);
            let versions =
                answers.iter().map(|(session, _)| machine?.waits_version(*session).map(with_rules)).collect();
            let renewed = RenewedSessions { answers: limit_notices(answers), load };
            self.send_on(line, false, Packet::Renewed(Ok(RenewedWaits { renewed, versions })));
        }
    }
}
