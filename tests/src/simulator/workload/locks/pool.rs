//! A client's dials and spare connections.

use std::collections::BTreeMap;

use lock_client::Cause;
use lock_client::cores::{ClerkEvent, PoolEffect, PoolEvent, SocketId};
use lock_protocol::{Role, ViewMember, ViewSummary};
use rsm::{Kind, SlotState, View};

use super::line::{LineId, Packet};
use super::{ClientRun, LockEvent};
use crate::simulator::invariants::Check;
use crate::simulator::workload::asking::index_of;
use crate::simulator::world::{Event, World};

/// The lines of one client's pool.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    dials: BTreeMap<SocketId, LineId>,
    pub(super) open: BTreeMap<SocketId, LineId>,
}

fn socket_of(lines: &BTreeMap<SocketId, LineId>, id: LineId) -> Option<SocketId> {
    lines.iter().find(|(_, line)| **line == id).map(|(socket, _)| *socket)
}

impl World {
    pub(super) fn on_pool_effect(&mut self, client: usize, effect: PoolEffect) {
        let run = self.locks.clients[client].run;
        let Some(opened) = self.locks.clients[client].opened_mut() else { return };
        match effect {
            PoolEffect::Dial { socket, endpoint, wanted, timeout, limit } => {
                let member = index_of(&endpoint.to_string()).filter(|index| *index < self.members.len()).unwrap_or(0);
                let line = self.locks.lines.create(client, run, member);
                opened.pool.dials.insert(socket, line);
                self.invariants.counters.add("dials for spare connections", u64::from(!wanted.is_empty()));
                self.send_on(line, true, Packet::Hello);
                for (after, is_last) in [(timeout, false), (limit, true)] {
                    let event = LockEvent::WelcomeTimeout { client, run, line, is_last };
                    self.schedule(after.as_micros() as u64, Event::Lock(event));
                }
            }
            PoolEffect::Close(socket) => {
                let line = opened.pool.dials.remove(&socket).or(opened.pool.open.remove(&socket));
                self.close_at_client(line.expect("a socket is closed once"));
            }
            PoolEffect::AskStatus(socket) => {
                let line = opened.pool.open[&socket];
                self.send_on(line, true, Packet::AskStatus);
            }
            PoolEffect::OfferDescriptor(_) | PoolEffect::Report(_) => {}
        }
    }

    /// Handles a dial timeout. The first timeout covers the TCP connect, which even a paused member accepts.
    pub(super) fn on_welcome_timeout(&mut self, client: usize, run: ClientRun, id: LineId, is_last: bool) -> Check {
        let has_connected = self
            .locks
            .lines
            .get(id)
            .is_some_and(|line| line.member_run.is_some() || self.member_paused_until(line.member) > self.now);
        if self.locks.clients[client].run != run || (has_connected && !is_last) {
            return Ok(());
        }
        self.fail_dial(client, id, true)
    }

    fn fail_dial(&mut self, client: usize, id: LineId, is_timeout: bool) -> Check {
        let Some(opened) = self.locks.clients[client].opened_mut() else { return Ok(()) };
        let Some(socket) = socket_of(&opened.pool.dials, id) else { return Ok(()) };
        opened.pool.dials.remove(&socket);
        self.close_at_client(id);
        let failure = PoolEvent::DialFailed { answer: "no welcome".to_owned(), cause: Cause::Other, is_timeout };
        self.tell_clerk(client, ClerkEvent::Pool(socket, failure))
    }

    pub(super) fn on_pool_packet(&mut self, client: usize, id: LineId, packet: Packet) -> Check {
        let index = self.locks.lines.get(id).expect("a packet has a line").member;
        let Some(opened) = self.locks.clients[client].opened_mut() else { return Ok(()) };
        let Pool { dials, open } = &mut opened.pool;
        let event = match (socket_of(dials, id), socket_of(open, id), packet) {
            (Some(socket), _, Packet::Welcome) => {
                dials.remove(&socket);
                open.insert(socket, id);
                ClerkEvent::Pool(socket, PoolEvent::Welcomed { member: index as u64 + 1, allows_spares: false })
            }
            (Some(_), _, Packet::End) => return self.fail_dial(client, id, false),
            (_, Some(socket), Packet::End) => {
                open.remove(&socket);
                self.close_at_client(id);
                ClerkEvent::Pool(socket, PoolEvent::Ended("the connection broke".to_owned()))
            }
            (_, Some(socket), Packet::Attached(answer)) => {
                if answer.is_ok() && self.active_primary() != Some(index) {
                    self.invariants.counters.hit("greetings accepted in an earlier view");
                }
                ClerkEvent::AttachedAt { socket, answer }
            }
            (_, Some(socket), Packet::Status { view, is_serving }) => {
                let primary = if is_serving { view.map(|view| view.primary) } else { None };
                ClerkEvent::Pool(socket, PoolEvent::Status { primary })
            }
            _ => return Ok(()),
        };
        self.tell_clerk(client, event)
    }

    fn tell_clerk(&mut self, client: usize, event: ClerkEvent) -> Check {
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(self.now);
        let Some(opened) = it.opened_mut() else { return Ok(()) };
        opened.session.on_event(clocks, event);
        self.advance_client(client)
    }

    /// A member answers a status call.
    pub(super) fn on_status(&mut self, id: LineId, index: usize) {
        let it = &self.members[index];
        let is_serving = it.process.as_ref().is_some_and(|process| process.replica.status().serving);
        self.send_on(id, false, Packet::Status { view: it.known_view().map(summary), is_serving });
    }
}

fn summary(view: &View) -> ViewSummary {
    let members = view.slots.iter().map(|slot| {
        let role = if slot.kind == Kind::Witness { Role::Witness } else { Role::Backup };
        let role = if slot.member == view.primary { Role::Primary } else { role };
        ViewMember { id: slot.member.0, address: slot.address.clone(), role }
    });
    let in_sync = view.slots.iter().filter(|slot| slot.state == SlotState::InSync).map(|slot| slot.member.0);
    ViewSummary { id: view.number, primary: view.primary.0, in_sync: in_sync.collect(), members: members.collect() }
}
