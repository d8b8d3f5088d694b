//! The real client, on the simulated network. This file stands in for its sockets and timers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use lock_client::cores::{
    Addresses, BatchId, CacheLimits, Caching, ClerkEffect, ClerkEvent, ClientEffect, Clocks, Peer, PoolEffect,
    PoolEvent, Session, SimulatedClient, SocketId,
};
use lock_client::{AcquireError, Cause, LockGuard};
use lock_protocol::{LockName, LockServiceRequest as Request, LockServiceResponse as Response, Mode, Opened};
use wire::Endpoint;

use crate::address::Address;
use crate::naive::Connection;
use crate::network::{Arrival, ClientId, LineId, Network};

/// Call ids, which serve only to distinguish a connection's use as a spare from its use as the current connection.
const ON_SPARE: u64 = 0;
const ON_CURRENT: u64 = 1;

pub(crate) struct RealClient {
    id: ClientId,
    client: SimulatedClient,
    current: Option<LineId>,
    spares: BTreeMap<SocketId, LineId>,
    /// The spare connections that are still being dialled.
    dials: BTreeMap<SocketId, Dial>,
    /// The outstanding submission. There is at most one, which acquires the lock to be cached.
    batch: Option<BatchId>,
    acquire: Option<BoxFuture<'static, Result<LockGuard, AcquireError>>>,
    is_fetching: bool,
}

struct Dial {
    deadline: Duration,
    /// The deadline that applies once the TCP connect has succeeded.
    welcome_deadline: Duration,
}

fn clocks(network: &Network<'_>) -> Clocks {
    let ns = network.now.as_nanos() as u64;
    Clocks { boot_ns: ns, real_ns: ns }
}

impl RealClient {
    /// Takes over a session that has just been opened on this connection.
    pub(crate) fn new(id: ClientId, lot: f64, network: &Network<'_>, opened: Opened, connection: Connection) -> Self {
        let endpoint = |address| Endpoint::Tcp(network.site.format_address(address));
        let configured = Address::configured(network.scenario).into_iter().map(endpoint).collect();
        let addresses = Addresses::new(configured).expect("each route has an address");
        let allows_spares = network.scenario.allows_spares;
        let peer = Peer { endpoint: endpoint(connection.address), member: connection.member, allows_spares };
        let session = Session::opened(opened, clocks(network)).expect("a valid lease");
        let limits = CacheLimits { locks: 100, idle_ns: u64::MAX, caching: Caching::Adaptive };
        let mut client = SimulatedClient::new(clocks(network), (session, 1), peer, addresses, limits, false, None);
        client.set_lot(lot);

        let name = LockName::new("cached").expect("a name");
        let acquire = network.scenario.caches.then(|| client.acquire(&name, Mode::Exclusive));
        let spares = BTreeMap::new();
        let dials = BTreeMap::new();
        RealClient {
            id,
            client,
            current: Some(connection.line),
            spares,
            dials,
            batch: None,
            acquire,
            is_fetching: false,
        }
    }

    pub(crate) fn next_time(&self) -> Option<Duration> {
        let deadlines = self.dials.values().map(|dial| dial.deadline);
        deadlines.chain(self.client.next_ns().map(Duration::from_nanos)).min()
    }

    pub(crate) fn act(&mut self, network: &mut Network<'_>) {
        while let Some((&socket, _)) = self.dials.iter().find(|(_, dial)| network.now >= dial.deadline) {
            self.on_socket_closed(network, socket, true);
        }
        loop {
            // The guard is dropped at once, which leaves its lock in the cache.
            self.acquire.take_if(|acquire| acquire.now_or_never().is_some());
            let effects = self.client.act(clocks(network));
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                if let ClientEffect::Clerk(effect) = effect {
                    self.carry_out(network, effect);
                }
            }
        }
    }

    fn carry_out(&mut self, network: &mut Network<'_>, effect: ClerkEffect) {
        let request = match effect {
            ClerkEffect::Pool(effect) => return self.carry_out_in_pool(network, effect),
            ClerkEffect::AttachAt(socket, proofs) => return self.call(network, socket, Request::Attach { proofs }),
            ClerkEffect::Leave(socket) => {
                let line = self.current.take().expect("it has a connection");
                network.cancel(line, |_| true);
                self.spares.insert(socket, line);
                self.is_fetching = false;
                return;
            }
            ClerkEffect::Adopt(socket) => {
                self.current = self.spares.remove(&socket);
                return;
            }
            ClerkEffect::Searching(_) => return,
            ClerkEffect::Serve if self.is_fetching => return,
            ClerkEffect::Serve => {
                self.is_fetching = true;
                Request::FetchMail { in_use: Vec::new() }
            }
            ClerkEffect::Attach(proofs) => Request::Attach { proofs },
            ClerkEffect::Renew(renew) => Request::RenewWaits { renew },
            ClerkEffect::AskMembers => Request::Status {},
            ClerkEffect::Submit { batch, submission } => {
                self.batch = Some(batch);
                Request::Submit { submission }
            }
            other => panic!("a holder has no reason for {other:?}"),
        };
        network.call(self.current.expect("it has a connection"), ON_CURRENT, request);
    }

    fn carry_out_in_pool(&mut self, network: &mut Network<'_>, effect: PoolEffect) {
        match effect {
            PoolEffect::Dial { socket, wanted, .. } if !wanted.is_empty() && network.descriptors_to_spare() <= 0 => {
                self.dials.insert(socket, Dial { deadline: network.now, welcome_deadline: network.now });
            }
            PoolEffect::Dial { socket, endpoint, wanted, timeout, limit } => {
                self.spares.insert(socket, network.dial(self.id, Address::parse(&endpoint.to_string()), wanted));
                self.dials
                    .insert(socket, Dial { deadline: network.now + timeout, welcome_deadline: network.now + limit });
            }
            PoolEffect::Close(socket) => self.close(network, socket),
            PoolEffect::AskStatus(socket) => self.call(network, socket, Request::Status {}),
            PoolEffect::OfferDescriptor(socket) if network.descriptors_to_spare() < 0 => {
                self.on_socket_closed(network, socket, false)
            }
            PoolEffect::OfferDescriptor(_) | PoolEffect::Report(_) => {}
        }
    }

    fn call(&self, network: &mut Network<'_>, socket: SocketId, request: Request) {
        if let Some(line) = self.spares.get(&socket) {
            network.call(*line, ON_SPARE, request);
        }
    }

    fn close(&mut self, network: &mut Network<'_>, socket: SocketId) {
        self.dials.remove(&socket);
        if let Some(line) = self.spares.remove(&socket) {
            network.close(line);
        }
    }

    /// Handles a failed dial or a closed spare connection.
    fn on_socket_closed(&mut self, network: &mut Network<'_>, socket: SocketId, is_timeout: bool) {
        let event = if self.dials.contains_key(&socket) {
            PoolEvent::DialFailed { answer: String::new(), cause: Cause::Other, is_timeout }
        } else {
            PoolEvent::Ended(String::new())
        };
        self.close(network, socket);
        self.client.on_event(clocks(network), ClerkEvent::Pool(socket, event));
    }

    pub(crate) fn on_arrival(&mut self, network: &mut Network<'_>, line: LineId, arrival: Arrival) {
        if self.current == Some(line) {
            let event = self.event_of_current(arrival);
            return self.client.on_event(clocks(network), event);
        }
        let Some((&socket, _)) = self.spares.iter().find(|(_, spare)| **spare == line) else { return };
        let event = match arrival {
            Arrival::Connected => {
                let dial = self.dials.get_mut(&socket).expect("only a dial connects");
                dial.deadline = dial.welcome_deadline;
                return;
            }
            Arrival::End => return self.on_socket_closed(network, socket, false),
            Arrival::Welcome { member } => {
                self.dials.remove(&socket);
                ClerkEvent::Pool(socket, PoolEvent::Welcomed { member, allows_spares: network.scenario.allows_spares })
            }
            // The call was cancelled when the sessions left this connection.
            Arrival::Answer(ON_CURRENT, _) => return,
            Arrival::Answer(_, response) => match *response {
                Response::Attach(answer) => ClerkEvent::AttachedAt { socket, answer },
                Response::Status(status) => {
                    let primary = if status.serving { status.view.map(|view| view.primary) } else { None };
                    ClerkEvent::Pool(socket, PoolEvent::Status { primary })
                }
                other => panic!("a spare connection has not asked for {other:?}"),
            },
        };
        self.client.on_event(clocks(network), event);
    }

    fn event_of_current(&mut self, arrival: Arrival) -> ClerkEvent {
        let Arrival::Answer(_, response) = arrival else { return ClerkEvent::Disconnected(String::new()) };
        match *response {
            Response::Attach(answer) => ClerkEvent::Attached(answer),
            Response::RenewWaits(answer) => ClerkEvent::Renewed(answer),
            Response::FetchMail(answer) => ClerkEvent::Mail(answer),
            Response::Status(status) => ClerkEvent::Members(status.view),
            Response::Submit(answer) => {
                let batch = self.batch.take().expect("it has submitted");
                ClerkEvent::Submitted { session: self.client.id(), batch, answer }
            }
            other => panic!("it has not asked for {other:?}"),
        }
    }
}
