//! The dials and connections of a client that carry no session.

use lock_client::Cause;
use lock_client::cores::{ClerkEvent, PoolEffect, PoolEvent};
use lock_protocol::{Role, ViewMember, ViewSummary};
use rsm::View;
use wire::Endpoint;

use super::line::{LineId, Packet};
use super::{ClientRun, LockEvent};
use crate::simulator::invariants::Check;
use crate::simulator::workload::asking::index_of;
use crate::simulator::world::{Event, World};

/// The lines of one client's pool, each with its address.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    dials: Vec<(Endpoint, LineId)>,
    open: Vec<(Endpoint, LineId)>,
}

impl Pool {
    /// The open connection to this address.
    pub(super) fn line(&self, endpoint: &Endpoint) -> Option<LineId> {
        self.open.iter().find(|(to, _)| to == endpoint).map(|(_, line)| *line)
    }

    /// Removes the open connection to this address.
    pub(super) fn take(&mut self, endpoint: &Endpoint) -> Option<LineId> {
        remove(&mut self.open, endpoint)
    }
}

fn remove(lines: &mut Vec<(Endpoint, LineId)>, endpoint: &Endpoint) -> Option<LineId> {
    lines.extract_if(.., |(to, _)| to == endpoint).last().map(|(_, line)| line)
}

fn endpoint_of(lines: &[(Endpoint, LineId)], id: LineId) -> Option<Endpoint> {
    lines.iter().find(|(_, line)| *line == id).map(|(endpoint, _)| endpoint.clone())
}

impl World {
    pub(super) fn on_pool_effect(&mut self, client: usize, effect: PoolEffect) {
        let run = self.locks.clients[client].run;
        let Some(opened) = self.locks.clients[client].opened_mut() else { return };
        let closed = match effect {
            PoolEffect::Dial { endpoint, timeout, limit } => {
                let member = index_of(&endpoint.to_string()).filter(|index| *index < self.members.len()).unwrap_or(0);
                let line = self.locks.lines.make(client, run, member);
                opened.pool.dials.push((endpoint, line));
                self.send_on(line, true, Packet::Hello);
                for (after, is_last) in [(timeout, false), (limit, true)] {
                    let event = LockEvent::WelcomeTimeout { client, run, line, is_last };
                    self.schedule(after.as_micros() as u64, Event::Lock(event));
                }
                None
            }
            PoolEffect::StopDial(endpoint) => remove(&mut opened.pool.dials, &endpoint),
            PoolEffect::Close(endpoint) => opened.pool.take(&endpoint),
            PoolEffect::Report(tried) => {
                if tried.answer.contains("another member has become the primary") {
                    self.invariants.counters.hit("silent primaries left for a later view");
                }
                None
            }
        };
        if let Some(line) = closed {
            self.close_at_client(line);
        }
    }

    /// The time of a dial is over. The first timeout is that of the TCP connect, which even a paused member accepts.
    pub(super) fn on_welcome_timeout(&mut self, client: usize, run: ClientRun, id: LineId, is_last: bool) -> Check {
        let it = &self.locks.clients[client];
        let is_dialling = it.run == run && it.opened().is_some_and(|it| endpoint_of(&it.pool.dials, id).is_some());
        let has_connected = self
            .locks
            .lines
            .get(id)
            .is_some_and(|line| line.member_run.is_some() || self.member_stands_until(line.member) > self.now);
        if is_dialling && (is_last || !has_connected) {
            self.on_packet_of_pool(client, id, Packet::End)
        } else {
            Ok(())
        }
    }

    pub(super) fn on_packet_of_pool(&mut self, client: usize, id: LineId, packet: Packet) -> Check {
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(self.now);
        let Some(opened) = it.opened_mut() else { return Ok(()) };
        let Pool { dials, open } = &mut opened.pool;
        let (event, closed) = match (endpoint_of(dials, id), endpoint_of(open, id), packet) {
            (Some(endpoint), _, Packet::Welcome) => {
                remove(dials, &endpoint);
                let replaced = remove(open, &endpoint);
                open.push((endpoint.clone(), id));
                (ClerkEvent::Pool(endpoint, PoolEvent::Welcomed), replaced)
            }
            (Some(endpoint), _, Packet::End) => {
                let failed = remove(dials, &endpoint);
                (ClerkEvent::Pool(endpoint, PoolEvent::DialFailed("no welcome".to_owned(), Cause::Other)), failed)
            }
            (_, Some(endpoint), Packet::End) => {
                let ended = remove(open, &endpoint);
                (ClerkEvent::Pool(endpoint, PoolEvent::Ended("the connection broke".to_owned())), ended)
            }
            (_, Some(endpoint), Packet::Attached(answer)) => (ClerkEvent::AttachedAt { endpoint, answer }, None),
            (_, Some(endpoint), Packet::Status { view, is_serving, .. }) => {
                (ClerkEvent::OtherView { endpoint, view, is_serving }, None)
            }
            _ => return Ok(()),
        };
        opened.session.on_event(clocks, event);
        if let Some(line) = closed {
            self.close_at_client(line);
        }
        self.client_goes_on(client)
    }

    /// A member answers a status call.
    pub(super) fn on_status(&mut self, id: LineId, index: usize) {
        let it = &self.members[index];
        let is_serving = it.process.as_ref().is_some_and(|process| process.replica.status().serving);
        let (member, view) = (it.store.identity.member.0, it.known_view().map(summary));
        self.send_on(id, false, Packet::Status { member, view, is_serving });
    }
}

fn summary(view: &View) -> ViewSummary {
    let members = view.slots.iter().map(|slot| ViewMember {
        id: slot.member.0,
        address: slot.address.clone(),
        role: if slot.member == view.primary { Role::Primary } else { Role::Backup },
    });
    ViewSummary { id: view.number, primary: view.primary.0, in_sync: Vec::new(), members: members.collect() }
}
