//! Extra sessions on a client's connection. They hold no locks, come and go, and have longer leases than the client's
//! own session.

use lock_client::cores::{CacheLimits, Caching, Companion, OpenStep, Opening};
use lock_protocol::{ClientIdentity, Open, OpenWith, Opened, Refusal, SessionId, SessionOptions};

use super::{LineId, Packet};
use crate::simulator::invariants::Check;
use crate::simulator::world::World;

/// Probability per million, at each renewal, that the application abandons a companion.
const ABANDON_CHANCE: u64 = 50_000;

/// One client's extra sessions.
#[derive(Debug, Default)]
pub(crate) struct Companions {
    pub(super) open: Vec<Companion>,
    /// The next session, and the connection on which it is being opened.
    opening: Option<(Opening, Option<LineId>)>,
}

impl World {
    /// Called when renewals arrive on this connection. Checks their leases, and replaces sessions that have ended.
    pub(super) fn advance_companions(&mut self, client: usize, line: LineId, renewed: &[SessionId]) -> Check {
        let wanted = self.plan.locks.others.companions;
        let lease_ms = self.plan.locks.lease_ms;
        if wanted == 0 {
            return Ok(());
        }
        let abandons = self.faults_enabled && self.lock_dice.chance(ABANDON_CHANCE);
        let lease_ms = self.lock_dice.between((lease_ms, 2 * lease_ms));
        let nonce = self.draw_nonce();
        let now = self.now;
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(now);
        let Some(opened) = it.opened_mut() else { return Ok(()) };
        let Companions { open, opening } = &mut opened.companions;
        if abandons && let Some(companion) = open.first() {
            companion.abandon();
        }
        open.retain(|companion| !companion.stage().is_over());
        let renewed = open.iter().filter(|companion| renewed.contains(&companion.id()));
        let leases: Vec<_> = renewed.map(|companion| (companion.id(), companion.lease_left())).collect();
        let new = || (Opening::new(Open { nonce, lease_ms, identity: ClientIdentity::default() }), None);
        if open.len() < wanted
            && let (opening, asked_on) = opening.get_or_insert_with(new)
            && asked_on.replace(line) != Some(line)
        {
            let open = OpenWith { open: opening.transmit(clocks, nonce), options: SessionOptions::default() };
            self.send_on(line, true, Packet::Open(open));
        }
        leases.into_iter().try_for_each(|(session, left)| self.check_lease(client, session, left))
    }

    pub(super) fn on_companion_opened(&mut self, client: usize, answer: Result<Opened, Refusal>) -> Check {
        let now = self.now;
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(now);
        let Some(opened) = it.opened_mut() else { return Ok(()) };
        let Some((opening, asked_on)) = &mut opened.companions.opening else { return Ok(()) };
        *asked_on = None;
        if let OpenStep::Opened(session, nonce) = opening.on_answer(answer, clocks) {
            let limits = CacheLimits { locks: 1, idle_ns: u64::MAX, caching: Caching::Always };
            opened.companions.open.push(opened.session.add_companion((session, nonce), limits));
            opened.companions.opening = None;
            self.invariants.counters.hit("sessions on a shared connection");
        }
        self.advance_client(client)
    }

    /// Whether every client has all its extra sessions, each with a lease.
    pub(super) fn companions_are_served(&self) -> bool {
        self.locks.clients.iter().filter_map(|client| client.opened()).all(|opened| {
            let served = opened.companions.open.iter().filter(|companion| !companion.lease_left().is_zero());
            served.count() == self.plan.locks.others.companions
        })
    }
}
