//! Connections between clients and members.
//!
//! A connection delivers packets in order. A cut link holds packets back, like a transport that retransmits them later,
//! and they arrive in order once the link is healed. A request can therefore reach a member long after its client has
//! left the connection. A broken connection loses all later packets, and each end only learns of the break if a packet
//! can reach it.

use std::collections::VecDeque;

use lock_client::cores::BatchId;
use lock_protocol::{
    KeepAlive, OpenWith, Opened, Outcome, RecoveryAnswer, RecoveryReport, Refusal, RenewedWaits, RequestNumber,
    SessionEnd, SessionId, SessionNotices, SessionProof, SessionWaits, Submission, TicketUse, ViewSummary,
};

use super::LockEvent;
use crate::simulator::invariants::Run;
use crate::simulator::world::{Event, World};

/// A connection's number.
pub(crate) type LineId = usize;

/// A packet.
#[derive(Clone, Debug)]
pub(crate) enum Packet {
    Hello,
    Welcome,
    Open(OpenWith),
    Opened(Result<Opened, Refusal>),
    Submit(BatchId, Submission, Vec<(RequestNumber, TicketUse)>),
    Submitted(SessionId, BatchId, Result<Vec<Outcome>, Refusal>),
    Attach(Vec<SessionProof>),
    Attached(Result<Vec<bool>, Refusal>),
    Renew(Vec<KeepAlive>),
    Renewed(Result<RenewedWaits, Refusal>),
    AskStatus,
    Status {
        view: Option<ViewSummary>,
        is_serving: bool,
    },
    ListWaits(SessionId),
    Waits(SessionId, Result<SessionWaits, Refusal>),
    /// The client asks to end its session, see `ClerkEffect::Close`.
    Close(SessionId, Option<SessionEnd>),
    Closed(SessionId, Result<(), Refusal>),
    Report(RecoveryReport),
    Reported(RecoveryReport, Result<RecoveryAnswer, Refusal>),
    Notices(Result<Vec<SessionNotices>, Refusal>),
    /// The other end closed the connection.
    End,
}

/// One direction of a connection.
#[derive(Debug, Default)]
struct Pipe {
    last_arrival: u64,
    held: VecDeque<Packet>,
    broken: bool,
}

/// A connection.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) client: usize,
    pub(crate) run: super::ClientRun,
    pub(crate) member: usize,
    /// The process of the member that accepted the connection.
    pub(crate) member_run: Option<Run>,
    pub(crate) client_open: bool,
    pub(crate) member_open: bool,
    up: Pipe,
    down: Pipe,
}

impl Line {
    /// From now on no packets arrive, and neither end notices.
    pub(crate) fn silence(&mut self) {
        self.up.broken = true;
        self.down.broken = true;
    }
}

/// All the connections in a run.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    lines: Vec<Line>,
    /// `[client][member]`: whether packets to and from the member are held back.
    blocked: Vec<Vec<(bool, bool)>>,
    pub(crate) calm: bool,
}

impl Lines {
    pub(crate) fn get(&self, line: LineId) -> Option<&Line> {
        self.lines.get(line)
    }

    pub(crate) fn get_mut(&mut self, line: LineId) -> Option<&mut Line> {
        self.lines.get_mut(line)
    }

    pub(crate) fn create(&mut self, client: usize, run: super::ClientRun, member: usize) -> LineId {
        self.lines.push(Line {
            client,
            run,
            member,
            member_run: None,
            client_open: true,
            member_open: true,
            up: Pipe::default(),
            down: Pipe::default(),
        });
        self.lines.len() - 1
    }

    pub(crate) fn is_blocked(&self, client: usize, member: usize) -> (bool, bool) {
        self.blocked.get(client).and_then(|row| row.get(member)).copied().unwrap_or_default()
    }

    /// Cuts a client's links to these members, in one or both directions.
    pub(crate) fn block(&mut self, client: usize, members: impl Iterator<Item = usize>, (up, down): (bool, bool)) {
        for member in members {
            if self.blocked.len() <= client {
                self.blocked.resize(client + 1, Vec::new());
            }
            let row = &mut self.blocked[client];
            if row.len() <= member {
                row.resize(member + 1, (false, false));
            }
            row[member] = (row[member].0 || up, row[member].1 || down);
        }
    }

    /// The matching lines that are still open at one end or both.
    pub(crate) fn open_lines_matching(&self, of: impl Fn(&Line) -> bool) -> Vec<LineId> {
        let open = |line: &Line| line.client_open || line.member_open;
        let found = self.lines.iter().enumerate().filter(|(_, line)| open(line) && of(line));
        found.map(|(id, _)| id).collect()
    }
}

impl World {
    /// Sends a packet to the member (`up`) or to the client. It is lost if the connection is
    /// broken.
    pub(crate) fn send_on(&mut self, id: LineId, up: bool, packet: Packet) {
        let Some(line) = self.locks.lines.get(id) else { return };
        let client = line.client;
        let member = line.member;
        let (up_blocked, down_blocked) = self.locks.lines.is_blocked(client, member);
        let blocked = if up { up_blocked } else { down_blocked };
        let calm = self.locks.lines.calm;
        let plan = &self.plan.locks;
        let breaks = !calm && self.dice.chance(plan.breaks);
        let late = if !calm && self.dice.chance(plan.late) { self.dice.log_uniform(plan.late_us) } else { 0 };
        let delay = self.dice.between(plan.delay_us) + late;
        let now = self.now;
        let Some(line) = self.locks.lines.get_mut(id) else { return };
        let pipe = if up { &mut line.up } else { &mut line.down };
        if pipe.broken {
            return;
        }
        if blocked || !pipe.held.is_empty() {
            pipe.held.push_back(packet);
            return;
        }
        let arrival = (now + delay).max(pipe.last_arrival);
        pipe.last_arrival = arrival;
        self.schedule(arrival - now, Event::Lock(LockEvent::Packet { line: id, at_member: up, packet }));
        if breaks {
            self.break_line(id);
        }
    }

    /// Breaks the connection. Later packets are lost, and each end finds out if a packet can reach it.
    pub(crate) fn break_line(&mut self, id: LineId) {
        self.send_end(id, true);
        self.send_end(id, false);
        if let Some(line) = self.locks.lines.get_mut(id) {
            line.up.broken = true;
            line.down.broken = true;
            self.invariants.counters.hit("connections broken");
        }
    }

    fn send_end(&mut self, id: LineId, up: bool) {
        let breaks = std::mem::take(&mut self.plan.locks.breaks);
        self.send_on(id, up, Packet::End);
        self.plan.locks.breaks = breaks;
    }

    /// Closes the client's end. The member finds out after all earlier packets have arrived.
    pub(crate) fn close_at_client(&mut self, id: LineId) {
        let Some(line) = self.locks.lines.get_mut(id) else { return };
        if std::mem::take(&mut line.client_open) {
            self.send_end(id, true);
        }
    }

    /// Cancels all of the client's calls on a connection, but keeps it open. Returns the line that represents it from
    /// now on. The earlier calls still reach the member, but their answers are discarded.
    pub(crate) fn cancel_calls(&mut self, id: LineId) -> LineId {
        let Line { client, run, member, member_run, member_open, ref down, .. } = self.locks.lines.lines[id];
        let has_ended = !member_open || down.broken;
        self.close_at_client(id);
        let kept = self.locks.lines.create(client, run, member);
        let lines = &mut self.locks.lines.lines;
        (lines[kept].member_run, lines[kept].up.last_arrival) = (member_run, lines[id].up.last_arrival);
        if has_ended {
            self.close_at_member(kept);
        }
        kept
    }

    /// Closes the member's end.
    pub(crate) fn close_at_member(&mut self, id: LineId) {
        let Some(line) = self.locks.lines.get_mut(id) else { return };
        if std::mem::take(&mut line.member_open) {
            self.send_end(id, false);
        }
    }

    /// Closes a dead process's end of all its connections.
    pub(crate) fn close_dead_member_lines(&mut self, index: usize) {
        for id in self.locks.lines.open_lines_matching(|line| line.member == index && line.member_open) {
            self.close_at_member(id);
        }
    }

    /// Heals all of a client's links, which delivers the packets that were held back.
    pub(crate) fn heal_lines(&mut self, client: usize) {
        if let Some(row) = self.locks.lines.blocked.get_mut(client) {
            row.clear();
        }
        for id in 0..self.locks.lines.lines.len() {
            let line = &mut self.locks.lines.lines[id];
            if line.client != client || (line.up.held.is_empty() && line.down.held.is_empty()) {
                continue;
            }
            let up = std::mem::take(&mut line.up.held);
            let down = std::mem::take(&mut line.down.held);
            self.invariants.counters.hit("packets held back and delivered");
            for packet in up {
                self.release(id, true, packet);
            }
            for packet in down {
                self.release(id, false, packet);
            }
        }
    }

    fn release(&mut self, id: LineId, up: bool, packet: Packet) {
        let delay = self.dice.between(self.plan.locks.delay_us);
        let now = self.now;
        let line = &mut self.locks.lines.lines[id];
        let pipe = if up { &mut line.up } else { &mut line.down };
        let arrival = (now + delay).max(pipe.last_arrival);
        pipe.last_arrival = arrival;
        self.schedule(arrival - now, Event::Lock(LockEvent::Packet { line: id, at_member: up, packet }));
    }
}
