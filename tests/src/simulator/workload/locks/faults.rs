//! Faults in clients, their machines and their connections.

use super::{ClientRun, LockEvent};
use crate::simulator::invariants::Check;
use crate::simulator::world::{Event, World};

/// Minimum and maximum wall-clock step, in µs.
const JUMP_US: (u64, u64) = (1_000, 600_000_000);

/// A fault, or an unusual request from the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientFault {
    /// The process dies. Another one starts later.
    Die,
    /// All client processes die.
    AllDie,
    /// The process pauses, possibly for longer than its lease. The clocks keep running.
    Pause,
    /// The machine pauses, and so does its boot clock. Its wall clock is corrected afterwards.
    StopMachine,
    /// The wall clock steps forward or back, but the boot clock does not.
    Jump,
    /// Packets to one member, or to all members, do not arrive.
    CutUp,
    /// Packets from one member, or from all members, do not arrive.
    CutDown,
    /// No packets arrive in either direction.
    Cut,
    /// The client's links work again.
    Heal,
    /// All of the client's connections break.
    Break,
    /// The connection stops carrying packets, and neither end notices.
    Silence,
    /// The session's notices no longer go to its connection, as happens after a late request on an earlier one.
    Misroute,
    /// The application closes the session.
    Close,
    /// The application abandons the session.
    Abandon,
}

impl ClientFault {
    pub(crate) const ALL: [ClientFault; 14] = [
        ClientFault::Die,
        ClientFault::AllDie,
        ClientFault::Pause,
        ClientFault::StopMachine,
        ClientFault::Jump,
        ClientFault::CutUp,
        ClientFault::CutDown,
        ClientFault::Cut,
        ClientFault::Heal,
        ClientFault::Break,
        ClientFault::Silence,
        ClientFault::Misroute,
        ClientFault::Close,
        ClientFault::Abandon,
    ];

    /// Whether the fault lasts until the links are healed.
    pub(crate) fn cuts(self) -> bool {
        matches!(self, ClientFault::CutUp | ClientFault::CutDown | ClientFault::Cut)
    }
}

impl World {
    pub(crate) fn on_client_fault(&mut self) -> Check {
        if !self.faults_enabled || self.plan.locks.faults.is_empty() {
            return Ok(());
        }
        let wait = self.dice.log_uniform(self.plan.locks.fault_every_us);
        self.schedule(wait, Event::Lock(LockEvent::Fault));
        let fault = *self.dice.pick(&self.plan.locks.faults);
        let client = self.dice.index(self.locks.clients.len());
        self.trace.note(self.now, [21, fault as u64, client as u64], || format!("FAULT {fault:?} (client {client})"));
        match fault {
            ClientFault::Die => self.client_dies(client),
            ClientFault::AllDie => {
                for client in 0..self.locks.clients.len() {
                    self.client_dies(client);
                }
            }
            ClientFault::Pause | ClientFault::StopMachine => {
                let time = self.dice.log_uniform(self.plan.locks.pause_us);
                let now = self.now;
                let client = &mut self.locks.clients[client];
                if client.stands_until() <= now {
                    client.paused_until = now + time;
                    if fault == ClientFault::StopMachine {
                        client.clock.stop(now, time);
                        self.invariants.counters.hit("machines of clients stood still");
                    }
                }
                self.invariants.counters.hit("pauses of clients");
            }
            ClientFault::Jump => {
                let by = self.dice.log_uniform(JUMP_US);
                // If the wall clock is set back, the client cannot detect that its machine was paused. The product
                // guarantees nothing in that case.
                let back = self.dice.chance(500_000) && !self.plan.locks.faults.contains(&ClientFault::StopMachine);
                let clock = &mut self.locks.clients[client].clock;
                if back {
                    clock.jump_back(by)
                } else {
                    clock.jump(by)
                }
                self.invariants.counters.hit("clock jumps of clients");
            }
            ClientFault::CutUp => self.cut_client(client, (true, false)),
            ClientFault::CutDown => self.cut_client(client, (false, true)),
            ClientFault::Cut => self.cut_client(client, (true, true)),
            ClientFault::Heal => self.heal_lines(client),
            ClientFault::Break => {
                let lines = self.locks.lines.open_lines_matching(|line| line.client == client && line.client_open);
                for line in lines {
                    self.break_line(line);
                }
            }
            ClientFault::Silence => {
                let line = self.locks.clients[client].opened().and_then(|opened| opened.line);
                if let Some(id) = line
                    && let Some(line) = self.locks.lines.get_mut(id)
                {
                    line.silence();
                }
            }
            ClientFault::Misroute => {
                let session = self.locks.clients[client].session();
                for process in self.members.iter_mut().filter_map(|member| member.process.as_mut()) {
                    process.edge.callbacks.retain(|attached, _| Some(*attached) != session);
                }
            }
            ClientFault::Close => {
                let run = self.locks.clients[client].run;
                self.schedule(0, Event::Lock(LockEvent::Close(client, run)));
            }
            ClientFault::Abandon => return self.abandon_client(client),
        }
        Ok(())
    }

    fn cut_client(&mut self, client: usize, how: (bool, bool)) {
        let members = self.members.len();
        let one = self.dice.index(members);
        if self.dice.chance(500_000) {
            self.locks.lines.block(client, one..one + 1, how);
        } else {
            self.locks.lines.block(client, 0..members, how);
        }
    }

    /// Kills the process. Another one starts later.
    pub(crate) fn client_dies(&mut self, client: usize) {
        if self.locks.clients[client].is_down() {
            return;
        }
        self.invariants.counters.hit("deaths of clients");
        for line in self.locks.lines.open_lines_matching(|line| line.client == client && line.client_open) {
            // A dead machine does not close its connections.
            if self.dice.chance(500_000) {
                self.close_at_client(line);
            } else if let Some(line) = self.locks.lines.get_mut(line) {
                line.client_open = false;
            }
        }
        let run: ClientRun = self.locks.next_run();
        self.locks.clients[client].die(run);
        self.record_guards(client);
        let away = self.dice.log_uniform(self.plan.locks.restart_delay_us);
        self.schedule(away, Event::Lock(LockEvent::Start(client)));
    }
}
