//! Keeps a spare connection to each member that can become the primary, so that a failover needs no handshake (L32).
//!
//! The upkeep runs only while the current connection is responsive. It periodically calls `status` on every connection,
//! which also keeps load balancers and firewalls from dropping them, and uses the primary's answer to plan dials to the
//! missing members.
//!
//! **A spare connection never takes resources that a dial or the application needs.** There are none behind a load
//! balancer unless the members allow them, and none while the process is short of file descriptors.

use std::collections::VecDeque;
use std::time::Duration;

use wire::Endpoint;

use crate::core::addresses::{Member, Peer};
use crate::core::clock::after;
use crate::core::connection::Connection;
use crate::core::pace::{UPKEEP_INTERVAL, blind_dials, fill_pause};
use crate::core::pool::{Call, Pool, PoolEffect, PoolEvent, SocketId};

/// Minimum interval between checks for a shortage of file descriptors.
const FD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The upkeep's state. All times in this file are boot times, in ns.
#[derive(Debug, Default)]
pub(crate) struct Upkeep {
    /// When the last upkeep of the current connection began.
    last_upkeep_ns: Option<u64>,
    awaits_view: bool,
    /// When the spare connections' descriptors may be offered again. This needs no timer of its own.
    next_offer_ns: u64,
    /// The addresses that are still to be dialled.
    plan: VecDeque<Endpoint>,
    view: u64,
    /// The number of plans that have left a member missing in this view, and the earliest time at which another may
    /// begin.
    failures: u32,
    not_before_ns: u64,
}

impl Upkeep {
    /// Called when the sessions have moved to another connection.
    pub(crate) fn restart(&mut self) {
        self.last_upkeep_ns = None;
        self.awaits_view = false;
        self.next_offer_ns = 0;
        self.drop_plan();
    }

    pub(crate) fn drop_plan(&mut self) {
        self.plan.clear();
    }

    /// When the next upkeep begins.
    pub(crate) fn next_ns(&self, pool: &Pool, connection: &Connection) -> u64 {
        match self.last_upkeep_ns {
            Some(last_ns) => after(last_ns, UPKEEP_INTERVAL),
            None => after(connection.opened_ns, pool.pace.first_upkeep(connection.origin)),
        }
    }

    /// Does whatever is due. `connection` leads to `current`.
    pub(crate) fn act(&mut self, pool: &mut Pool, now_ns: u64, current: &Peer, connection: &mut Connection) {
        if !may_keep_spares(pool, current) {
            pool.close_spares(|_| true);
            pool.cancel_dials(|_| true);
        } else if now_ns >= self.next_offer_ns {
            self.next_offer_ns = after(now_ns, FD_CHECK_INTERVAL);
            pool.effects.extend(pool.spares.iter().map(|spare| PoolEffect::OfferDescriptor(spare.socket)));
        }

        if now_ns >= self.next_ns(pool, connection) {
            self.last_upkeep_ns = Some(now_ns);
            self.awaits_view = true;
            connection.needs_view = true;
            check_spares(pool, now_ns);
        } else if self.awaits_view && !connection.needs_view {
            self.awaits_view = false;
            self.on_view(pool, now_ns, current);
        }
        if self.failures > 0 {
            self.follow_plan(pool, now_ns, current);
        }
    }

    fn on_view(&mut self, pool: &mut Pool, now_ns: u64, current: &Peer) {
        let replicas: Vec<u64> = pool.addresses.members.iter().filter(|it| !it.is_witness).map(|it| it.id).collect();
        pool.close_spares(|spare| !replicas.contains(&spare.peer.member));
        if pool.addresses.view != self.view {
            self.view = pool.addresses.view;
            self.failures = 0;
            self.not_before_ns = 0;
        }
        if self.plan.is_empty() && now_ns >= self.not_before_ns {
            self.make_plan(pool, current);
            // The plan counts as failed until no member is missing. The pause ends in time for an upkeep.
            self.failures += 1;
            self.not_before_ns = after(self.last_upkeep_ns.unwrap_or(now_ns), fill_pause(self.failures));
        }
    }

    fn make_plan(&mut self, pool: &Pool, current: &Peer) {
        let addresses = &pool.addresses;
        self.plan.extend(members_without_spare(pool, current).filter_map(|id| addresses.address_of(id)).cloned());
        // This client does not use the members' own addresses, so any of its addresses may lead to a missing member.
        // Other members decline such a dial before the handshake.
        if !addresses.is_direct(current) && may_keep_spares(pool, current) {
            let count = blind_dials(self.failures) * members_without_spare(pool, current).count();
            self.plan.extend(addresses.configured.iter().cycle().skip(self.failures as usize).take(count).cloned());
        }
    }

    /// Dials one address at a time, until no member is missing.
    fn follow_plan(&mut self, pool: &mut Pool, now_ns: u64, current: &Peer) {
        if members_without_spare(pool, current).next().is_none() {
            self.failures = 0;
            self.not_before_ns = 0;
            self.drop_plan();
        } else if pool.dials.is_empty()
            && let Some(endpoint) = self.plan.pop_front()
        {
            let wanted = members_without_spare(pool, current).collect();
            pool.dial(now_ns, endpoint, wanted, pool.dial_timeout(0));
        }
    }
}

/// Handles an event outside a search. All failures are treated alike: the next upkeep finds the member missing.
pub(crate) fn on_event(pool: &mut Pool, now_ns: u64, current: &Peer, socket: SocketId, event: &PoolEvent) {
    match *event {
        PoolEvent::Welcomed { member, allows_spares } => match pool.on_welcome(now_ns, socket, member, allows_spares) {
            Some(peer) if member != current.member => pool.add(socket, peer),
            _ => pool.close(socket),
        },
        PoolEvent::DialFailed { .. } => drop(pool.take_dial(socket)),
        PoolEvent::Status { .. } => drop(pool.on_answer(socket)),
        PoolEvent::Ended(_) => drop(pool.take(socket)),
    }
}

fn may_keep_spares(pool: &Pool, current: &Peer) -> bool {
    current.allows_spares || !pool.addresses.is_forwarded(current)
}

/// Calls `status` on each spare connection, and gives up on those that have not answered since last time.
fn check_spares(pool: &mut Pool, now_ns: u64) {
    pool.close_spares(|spare| spare.call.is_some_and(|(_, sent_ns)| now_ns > after(sent_ns, UPKEEP_INTERVAL / 2)));
    let idle: Vec<SocketId> = pool.spares.iter().filter(|it| it.call.is_none()).map(|it| it.socket).collect();
    for socket in idle {
        pool.send_status_call(now_ns, socket, Call::Check);
    }
}

/// The members that can become the primary but have no connection.
fn members_without_spare(pool: &Pool, current: &Peer) -> impl Iterator<Item = u64> {
    let candidates = pool.addresses.members.iter().filter(|member| member.can_be_primary);
    candidates.filter(|member| member.id != current.member && !has_spare(pool, current, member)).map(|member| member.id)
}

/// If the client uses the members' own addresses, a connection to any other address may lead to a host that was
/// replaced.
fn has_spare(pool: &Pool, current: &Peer, member: &Member) -> bool {
    let Some(spare) = pool.spare_to(member.id) else { return false };
    let is_at_own_address = member.address.as_ref().is_some_and(|address| spare.endpoints.contains(address));
    is_at_own_address || !pool.addresses.is_direct(current)
}
