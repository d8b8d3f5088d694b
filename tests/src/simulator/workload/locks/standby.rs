//! A client's standby connections. They carry only the news of a new primary: a client that goes to
//! that member dials it as usual.

use lock_client::cores::{ClerkEvent, StandbyEvent};
use wire::Endpoint;

use super::{ClientRun, LockEvent};
use crate::simulator::invariants::Check;
use crate::simulator::workload::asking::index_of;
use crate::simulator::world::{Event, World};

/// The last standby connections that a session has dialled.
#[derive(Debug, Default)]
pub(crate) struct Standby {
    number: u64,
    /// The member, until the connections end.
    member: Option<usize>,
    is_open: bool,
}

impl Standby {
    /// The client closes the connections.
    pub(super) fn leave(&mut self) {
        *self = Standby { number: self.number + 1, member: None, is_open: false };
    }
}

impl World {
    pub(super) fn dial_standby(&mut self, client: usize, endpoint: &Endpoint, pause_us: u64) {
        let member = index_of(&endpoint.to_string()).filter(|index| *index < self.members.len());
        let Some(opened) = self.locks.clients[client].opened_mut() else { return };
        opened.standby.leave();
        opened.standby.member = member;
        self.tell_standby(client, pause_us, StandbyEvent::Opened);
    }

    /// Tells all clients with standby connections that this member has begun to serve as primary.
    pub(super) fn standbys_after_takeover(&mut self, primary: usize) {
        self.tell_standbys(|member| {
            Some(if member == primary { StandbyEvent::IsPrimary } else { StandbyEvent::Closed })
        });
    }

    /// Closes the standby connections of a member whose process has ended.
    pub(super) fn standbys_of_dead_member(&mut self, dead: usize) {
        self.tell_standbys(|member| (member == dead).then_some(StandbyEvent::Closed));
    }

    fn tell_standbys(&mut self, event_of: impl Fn(usize) -> Option<StandbyEvent>) {
        for client in 0..self.locks.clients.len() {
            let open = self.locks.clients[client].opened().map(|opened| &opened.standby).filter(|it| it.is_open);
            let member = open.and_then(|it| it.member).filter(|member| !self.locks.lines.is_blocked(client, *member).1);
            if let Some(event) = member.and_then(&event_of) {
                // A late event can name a member that has been replaced since.
                let delay_us = self.lock_dice.between(self.plan.locks.delay_us);
                self.tell_standby(client, delay_us, event);
            }
        }
    }

    fn tell_standby(&mut self, client: usize, delay_us: u64, event: StandbyEvent) {
        let it = &self.locks.clients[client];
        let Some(number) = it.opened().map(|opened| opened.standby.number) else { return };
        self.schedule(delay_us, Event::Lock(LockEvent::Standby { client, run: it.run, number, event }));
    }

    pub(super) fn on_standby(&mut self, (client, run, number): (usize, ClientRun, u64), event: StandbyEvent) -> Check {
        let now = self.now;
        let it = &mut self.locks.clients[client];
        let (clocks, is_same_run) = (it.clock.read(now), it.run == run);
        let Some(opened) = it.opened_mut().filter(|it| is_same_run && it.standby.number == number) else {
            return Ok(());
        };
        let is_reachable = |member: usize| {
            self.members[member].process.as_ref().is_some_and(|process| process.paused_until <= now)
                && self.locks.lines.is_blocked(client, member) == (false, false)
        };
        let has_failed = event == StandbyEvent::Opened && !opened.standby.member.is_some_and(is_reachable);
        let event = if has_failed { StandbyEvent::Closed } else { event };
        match event {
            StandbyEvent::Opened => opened.standby.is_open = true,
            StandbyEvent::Closed => opened.standby.leave(),
            StandbyEvent::IsPrimary => self.invariants.counters.hit("standby members that became the primary"),
        }
        opened.session.on_event(clocks, ClerkEvent::Standby(event));
        self.client_goes_on(client)
    }
}
