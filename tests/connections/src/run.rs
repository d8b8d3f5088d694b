//! Runs a scenario on a simulated clock.

use std::net::Ipv4Addr;
use std::time::Duration;

use test_size::Random;

use crate::address::{Address, Site};
use crate::naive::NaiveClient;
use crate::network::{Arrival, ClientId, LineId, Network, Record};
use crate::real::RealClient;
use crate::scenario::{START_WINDOW, Scenario};

/// Which client the holders use. Newcomers are always naive, because they only test whether the holders leave enough
/// resources for others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Naive,
    Real,
}

/// The clients of a run.
pub(crate) struct Clients {
    kind: Kind,
    jitter_fractions: Vec<f64>,
    all: Vec<Client>,
}

enum Client {
    Naive(Box<NaiveClient>),
    Real(Box<RealClient>),
    /// A newcomer that has already connected, or a holder outside this process.
    Absent,
}

/// The events that the clients receive at one instant.
pub(crate) type Arrivals = Vec<(ClientId, LineId, Arrival)>;

pub(crate) fn run(scenario: &Scenario, kind: Kind, traces: bool) -> Vec<Record> {
    run_with_bug(scenario, kind, traces, |_, _| {})
}

/// `bug` sits between the network and the clients. It can withhold their events, and act in their name.
pub(crate) fn run_with_bug(
    scenario: &Scenario,
    kind: Kind,
    traces: bool,
    mut bug: impl FnMut(&mut Network<'_>, &mut Arrivals),
) -> Vec<Record> {
    let mut network = Network::new(scenario, Site(Ipv4Addr::LOCALHOST));
    network.traces = traces;
    let mut clients = Clients::new(scenario, kind);
    while network.now < scenario.end {
        let next = network.next_time().min(clients.next_time(network.now));
        let mut arrivals = network.advance(next);
        bug(&mut network, &mut arrivals);
        for (client, line, arrival) in arrivals {
            clients.on_arrival(&mut network, client, line, arrival);
        }
        clients.act(&mut network);
    }
    network.records
}

impl Clients {
    pub(crate) fn new(scenario: &Scenario, kind: Kind) -> Self {
        let random = &mut Random(!scenario.jitter_seed);
        let mut starts: Vec<_> = (0..scenario.holders).map(|_| START_WINDOW.mul_f64(fraction(random))).collect();
        starts.extend(&scenario.newcomers);
        let lots: Vec<f64> = starts.iter().map(|_| fraction(random)).collect();
        let naive =
            |(id, start): (usize, Duration)| NaiveClient::new(id, lots[id], Address::configured(scenario), start);
        let all = starts.into_iter().enumerate().map(naive).map(|it| Client::Naive(Box::new(it))).collect();
        Clients { kind, jitter_fractions: lots, all }
    }

    pub(crate) fn remove(&mut self, client: ClientId) {
        self.all[client] = Client::Absent;
    }

    /// The next time a client has work to do. As with the clerk's timer, this is at least 1 ms away.
    pub(crate) fn next_time(&self, now: Duration) -> Duration {
        let next = self.all.iter().filter_map(Client::next_time).min();
        next.unwrap_or(Duration::MAX).max(now + Duration::from_millis(1))
    }

    pub(crate) fn act(&mut self, network: &mut Network<'_>) {
        for client in &mut self.all {
            if client.next_time().is_some_and(|next| next <= network.now) {
                client.act(network);
            }
        }
    }

    pub(crate) fn on_arrival(&mut self, network: &mut Network<'_>, id: ClientId, line: LineId, arrival: Arrival) {
        let client = &mut self.all[id];
        match client {
            Client::Naive(naive) => naive.on_arrival(network, line, arrival),
            Client::Real(real) => real.on_arrival(network, line, arrival),
            Client::Absent => {}
        }
        if let Client::Naive(naive) = client
            && let (Some(session), Some(connection)) = (naive.session, naive.connection)
        {
            if id >= network.scenario.holders {
                network.close(connection.line);
                *client = Client::Absent;
            } else if self.kind == Kind::Real {
                network.cancel(connection.line, |_| true);
                *client = Client::Real(Box::new(RealClient::new(
                    id,
                    self.jitter_fractions[id],
                    network,
                    session,
                    connection,
                )));
            }
        }
        client.act(network);
    }
}

impl Client {
    fn next_time(&self) -> Option<Duration> {
        match self {
            Client::Naive(naive) => naive.next_time(),
            Client::Real(real) => real.next_time(),
            Client::Absent => None,
        }
    }

    fn act(&mut self, network: &mut Network<'_>) {
        match self {
            Client::Naive(naive) => naive.act(network),
            Client::Real(real) => real.act(network),
            Client::Absent => {}
        }
    }
}

fn fraction(random: &mut Random) -> f64 {
    random.below(1000) as f64 / 1000.0
}
