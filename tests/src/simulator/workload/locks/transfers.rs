//! Users that transfer their locks. Any user may claim a recent ticket, so tickets end up being used twice, late or
//! never.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lock_client::TransferError;
use lock_client::cores::SimulatedClient;
use lock_protocol::{
    Command, LockName, Mode, Request, RequestNumber, SessionOptions, Submission, Ticket, TicketSecret, TicketUse,
};

use super::pending::Pending;
use super::users::{PendingGuards, UserState};
use crate::linearizability::locks::{Claim, Transfer};
use crate::simulator::dice::MILLION;
use crate::simulator::plan::Plan;
use crate::simulator::world::World;

/// Chance that a user transfers or claims a lock when it can, per million.
const TRANSFER_CHANCE: u64 = 400_000;
const FAULT_EVERY_US: (u64, u64) = (100_000, 2_000_000);
const WITHIN_MS: (u64, u64) = (100, 1_500);
/// How many of the most recent tickets users choose from.
const RECENT_TICKETS: usize = 2;

/// What the users have done with tickets, as recorded by their futures.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedTickets(Arc<Mutex<Tickets>>);

#[derive(Debug, Default)]
pub(crate) struct Tickets {
    /// Each ticket, with its sender's token.
    issued: Vec<(Ticket, u64)>,
    pub(crate) transfers: Vec<(LockName, Transfer)>,
    pub(crate) claims: Vec<(LockName, Claim)>,
}

impl SharedTickets {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Tickets> {
        self.0.lock().expect("a panic ends the run")
    }
}

impl Plan {
    /// In most runs, faults and other features leave few single exclusive guards that a user could transfer. A fifth of
    /// the runs with transfers keep their plan anyway, so that transfers are also tested under frequent faults.
    pub(crate) fn make_room_for_transfers(&mut self, seed: u64) {
        let locks = &mut self.locks;
        if locks.has_transfers && seed % 25 != 9 {
            self.bootstraps_without_faults = true;
            self.fault_every_us = FAULT_EVERY_US;
            locks.fault_every_us = FAULT_EVERY_US;
            locks.shared /= 4;
            locks.features.sets /= 4;
            for options in locks.features.options.iter_mut().take(3) {
                *options = SessionOptions::default();
            }
        }
    }
}

impl World {
    fn uses_ticket(&mut self) -> bool {
        self.plan.locks.has_transfers && self.faults_enabled && self.feature_dice.chance(TRANSFER_CHANCE)
    }

    /// Randomly starts transferring the user's guard. Returns false if the user keeps it.
    pub(super) fn user_transfers(&mut self, client: usize, user: usize) -> bool {
        if !self.uses_ticket() {
            return false;
        }
        let it = &mut self.locks.clients[client].users[user];
        let UserState::Has(held) = &mut it.state else { return false };
        let Some(one) = held.guards.pop() else { return false };
        it.attempt += 1;
        let within_ms = self.feature_dice.log_uniform(WITHIN_MS);
        let from = one.guard.token().0;
        let until = self.now + within_ms * 1_000 * MILLION / self.invariants.locks.rate_max.max(MILLION);
        let secret = TicketSecret(u128::from(self.feature_dice.number()).to_le_bytes());
        let transfer = SimulatedClient::transfer(one.guard, secret, Duration::from_millis(within_ms));
        let tickets = self.locks.tickets.clone();
        let pending = Pending::new(async move {
            let result = transfer.await;
            if let Ok(ticket) = &result {
                tickets.lock().transfers.push((ticket.name().clone(), Transfer { from, until }));
            }
            if let Ok(ticket) | Err(TransferError::Unknown(ticket)) = result {
                tickets.lock().issued.push((ticket, from));
            }
            None
        });
        self.user_waits(client, user, pending);
        true
    }

    /// Randomly claims a recent ticket.
    pub(super) fn draw_claim(&mut self, client: usize) -> Option<PendingGuards> {
        let tickets = self.uses_ticket().then(|| self.locks.tickets.clone())?;
        let (ticket, from) = tickets.lock().issued.iter().nth_back(self.feature_dice.index(RECENT_TICKETS))?.clone();
        let claim = self.locks.clients[client].opened()?.session.claim(&ticket);
        let index = tickets.lock().claims.len();
        tickets.lock().claims.push((ticket.name().clone(), Claim { from, called: self.now, token: None }));
        Some(Pending::new(async move {
            let guard = claim.await.ok()?;
            tickets.lock().claims[index].1.token = Some(guard.token().0);
            Some(vec![guard])
        }))
    }

    /// Turns some of a stranger's requests into transfers and claims. The request number decides, so retries are
    /// identical.
    pub(super) fn stranger_ticket_uses(&self, submission: &Submission) -> Vec<(RequestNumber, TicketUse)> {
        let ticket = |Request { number, command }: &Request| {
            let secret = TicketSecret([u8::from(number.0.is_multiple_of(5)); 16]);
            match command {
                _ if !self.plan.locks.has_transfers || number.0.is_multiple_of(2) => None,
                Command::Release { .. } => {
                    Some((*number, TicketUse::Transfer { secret, within_ms: number.0 % 9 * 100 }))
                }
                Command::Acquire { mode: Mode::Exclusive, .. } => Some((*number, TicketUse::Claim { secret })),
                _ => None,
            }
        };
        submission.requests.iter().filter_map(ticket).collect()
    }
}
