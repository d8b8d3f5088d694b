//! Runs a scenario in real time against a client library, through its conformance driver.
//!
//! Each address in the scenario maps to a port on a loopback address unique to this run, which feeds the same
//! [`Network`] as a simulation uses. The only difference is at the TCP level: a connect succeeds even when the
//! simulation refuses or ignores the dial.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use futures::{SinkExt, StreamExt};
use lock_protocol::{LockServiceRequest, LockServiceResponse};
use tarpc::{ClientMessage, Response};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use wire::{Connection, Endpoint, Listener, Welcome};

use crate::address::{Address, Site};
use crate::answers::CLUSTER;
use crate::network::{Arrival, ClientId, LineId, Network, Record};
use crate::run::{Clients, Kind};
use crate::scenario::{Resource, Scenario};

/// The client behind the driver.
const HOLDER: ClientId = 0;

/// What the holder does on one socket.
enum Action {
    Dial(Address, Vec<u64>, UnboundedSender<Arrival>),
    Message(ClientMessage<LockServiceRequest>),
    Close,
}

/// Identifies one of the holder's sockets.
type SocketId = (Address, u64);

/// Whether a driver can replay the scenario. A driver runs a single client and cannot limit its file descriptors.
pub(crate) fn is_replayable(scenario: &Scenario) -> bool {
    scenario.holders == 1 && scenario.scarce_resource != Some(Resource::Descriptors)
}

#[expect(clippy::disallowed_methods, reason = "a replay runs in real time")]
pub(crate) async fn replay(scenario: &Scenario, driver: &Path, site: Site, traces: bool) -> io::Result<Vec<Record>> {
    let (sender, mut actions) = unbounded_channel();
    let mut listeners = JoinSet::new();
    for address in Address::all(scenario) {
        let listener = Listener::bind(&Endpoint::Tcp(site.format_address(address))).await.map_err(io::Error::other)?;
        listeners.spawn(accept(listener, address, scenario.members, scenario.allows_spares, sender.clone()));
    }
    let _driver = start_driver(scenario, driver, site).await?;

    // The scenario starts at the first dial, however long the driver takes to launch.
    let first = tokio::time::timeout(scenario.end, actions.recv()).await;
    let mut next_action = first.map_err(|_| io::Error::other("the driver does not dial"))?;
    let began = Instant::now();
    let mut network = Network::new(scenario, site);
    network.traces = traces;
    let mut newcomers = Clients::new(scenario, Kind::Naive);
    newcomers.remove(HOLDER);
    let mut sockets = Sockets::default();

    while network.now < scenario.end {
        for (client, line, arrival) in network.advance(began.elapsed()) {
            match client {
                HOLDER => sockets.deliver(line, arrival),
                _ => newcomers.on_arrival(&mut network, client, line, arrival),
            }
        }
        newcomers.act(&mut network);
        if let Some((socket, action)) = next_action {
            sockets.carry_out(&mut network, socket, action);
        }
        let next = network.next_time().min(newcomers.next_time(network.now));
        next_action = tokio::time::timeout_at((began + next).into(), actions.recv()).await.unwrap_or_default();
    }
    Ok(network.records)
}

/// The driver holds a lock until it is dropped.
async fn start_driver(scenario: &Scenario, driver: &Path, site: Site) -> io::Result<Child> {
    let endpoints: Vec<String> = Address::configured(scenario).into_iter().map(|it| site.format_address(it)).collect();
    let mut command = Command::new(driver);
    command.args([endpoints.join(","), "holder".to_owned(), scenario.lease.as_millis().to_string()]);
    command.arg(format!("cache={}", scenario.caches));
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;

    let input = child.stdin.as_mut().expect("it is piped");
    input.write_all(b"acquire 1 held exclusive -1\n").await?;
    if scenario.caches {
        input.write_all(b"use 2 cached 1 blind\n").await?;
    }
    Ok(child)
}

/// Maps each of the holder's sockets to its connection in the simulated network.
#[derive(Default)]
struct Sockets(BTreeMap<SocketId, (LineId, UnboundedSender<Arrival>)>);

impl Sockets {
    fn carry_out(&mut self, network: &mut Network<'_>, socket: SocketId, action: Action) {
        match action {
            Action::Dial(address, wanted, arrivals) => {
                self.0.insert(socket, (network.dial(HOLDER, address, wanted), arrivals));
            }
            Action::Message(ClientMessage::Request(request)) => {
                network.call(self.0[&socket].0, request.id, request.message);
            }
            Action::Message(ClientMessage::Cancel { request_id, .. }) => {
                network.cancel(self.0[&socket].0, |call| call == request_id);
            }
            Action::Message(other) => panic!("the protocol has no {other:?}"),
            Action::Close => network.close(self.0.remove(&socket).expect("a socket begins with its dial").0),
        }
    }

    fn deliver(&self, line: LineId, arrival: Arrival) {
        if let Some((_, arrivals)) = self.0.values().find(|(own, _)| *own == line) {
            // An error means that the holder has just closed the socket.
            drop(arrivals.send(arrival));
        }
    }
}

async fn accept(
    listener: Listener,
    address: Address,
    members: u64,
    allows_spares: bool,
    actions: UnboundedSender<(SocketId, Action)>,
) {
    let mut sockets = JoinSet::new();
    for number in 0..u64::MAX {
        let mut connection = listener.accept().await.expect("a connection on loopback");
        if allows_spares {
            connection.allow_spares();
        }
        let actions = actions.clone();
        let act = move |action| drop(actions.send(((address, number), action)));
        sockets.spawn(async move {
            let Ok(wanted) = connection.peek_wanted().await else { return };
            let Ok(_) = connection.read_hello().await else { return };
            let wanted = (1..=members).filter(|member| wanted.is_some_and(|it| it.contains(*member))).collect();
            let (sender, arrivals) = unbounded_channel();
            act(Action::Dial(address, wanted, sender));
            relay(connection, arrivals, &act).await;
            act(Action::Close);
        });
    }
}

/// Relays messages until either end closes the connection.
async fn relay(
    mut connection: Connection,
    mut arrivals: UnboundedReceiver<Arrival>,
    act: impl Fn(Action),
) -> Option<()> {
    let member = loop {
        tokio::select! {
            arrival = arrivals.recv() => match arrival? {
                Arrival::Connected => {}
                Arrival::Welcome { member } => break member,
                Arrival::Answer(..) | Arrival::End => return None,
            },
            // A client sends nothing before the welcome, so if this read returns, it has given up.
            _ = tokio::io::AsyncReadExt::read_u8(&mut connection) => return None,
        }
    };
    connection.welcome(&Welcome::Accepted { cluster: CLUSTER, member }).await.ok()?;

    let mut transport = wire::transport::<_, Response<LockServiceResponse>>(connection);
    loop {
        tokio::select! {
            arrival = arrivals.recv() => {
                let Arrival::Answer(request_id, response) = arrival? else { return None };
                transport.send(Response { request_id, message: Ok(*response) }).await.ok()?;
            }
            message = transport.next() => act(Action::Message(message?.ok()?)),
        }
    }
}
