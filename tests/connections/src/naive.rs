//! The baseline that the real client is compared with. It keeps one connection, closes it at the first sign of trouble,
//! and then dials the primary it was told about, or else the next address.

use std::time::Duration;

use lock_protocol::{
    ClientIdentity, KeepAlive, LockServiceRequest as Request, LockServiceResponse as Response, Open, Opened, Refusal,
    RequestNumber, SessionProof, ViewSummary,
};

use crate::address::Address;
use crate::network::{Arrival, ClientId, LineId, Network};

/// Timeout for a dial and its first call, not counting the spread.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before the next dial, not counting the spread.
const PAUSE: Duration = Duration::from_millis(100);
/// How often the client rereads the member list. It also reads the list on every new connection.
const STATUS_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct NaiveClient {
    id: ClientId,
    /// This client's fraction of the spread and of the status interval, from 0 to 1.
    jitter_fraction: f64,
    /// The next address to dial comes first.
    addresses: Vec<Address>,
    pub(crate) session: Option<Opened>,
    pub(crate) connection: Option<Connection>,
    /// When to dial next, or when to give up on the current connection.
    deadline: Option<Duration>,
    next_renewal: Duration,
    /// Whether the last renewal is still unanswered.
    is_renewing: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Connection {
    pub(crate) line: LineId,
    pub(crate) address: Address,
    pub(crate) member: u64,
    /// Set once the member has accepted the session.
    next_status: Option<Duration>,
}

impl NaiveClient {
    pub(crate) fn new(id: ClientId, lot: f64, addresses: Vec<Address>, start: Duration) -> Self {
        let deadline = Some(start);
        NaiveClient {
            id,
            jitter_fraction: lot,
            addresses,
            session: None,
            connection: None,
            deadline,
            next_renewal: start,
            is_renewing: false,
        }
    }

    pub(crate) fn next_time(&self) -> Option<Duration> {
        let next_status = self.connection.and_then(|connection| connection.next_status);
        next_status.map(|time| time.min(self.next_renewal)).into_iter().chain(self.deadline).min()
    }

    pub(crate) fn act(&mut self, network: &mut Network<'_>) {
        let now = network.now;
        let lease = network.scenario.lease;
        if self.deadline.is_some_and(|deadline| now >= deadline) {
            return if self.connection.is_some() { self.disconnect(network, None) } else { self.dial(network) };
        }
        let (Some(session), Some(Connection { line, next_status: Some(next_status), .. })) =
            (self.session, &mut self.connection)
        else {
            return;
        };
        if now >= *next_status {
            *next_status += STATUS_INTERVAL;
            network.call(*line, 0, Request::Status {});
        }
        if now >= self.next_renewal {
            let keep_alive = KeepAlive { session: session.session, stamp: 0, floor: RequestNumber(0) };
            network.call(*line, 0, Request::RenewWaits { renew: vec![keep_alive] });
            self.next_renewal = now + lease / 5;
            self.is_renewing = true;
            self.deadline.get_or_insert(now + lease / 5 + network.scenario.spread);
        }
    }

    pub(crate) fn on_arrival(&mut self, network: &mut Network<'_>, line: LineId, arrival: Arrival) {
        let Some(connection) = self.connection.as_mut().filter(|connection| connection.line == line) else { return };
        match arrival {
            Arrival::Connected => {}
            Arrival::Welcome { member } => {
                connection.member = member;
                network.call(line, 0, self.first_request());
            }
            Arrival::End => self.disconnect(network, None),
            Arrival::Answer(_, response) => self.on_answer(network, line, *response),
        }
    }

    fn on_answer(&mut self, network: &mut Network<'_>, line: LineId, response: Response) {
        match response {
            Response::Open(Ok(opened)) => {
                self.session = Some(opened);
                network.call(line, 0, self.first_request());
            }
            Response::Attach(Ok(_)) => {
                self.deadline = None;
                let next_status = Some(network.now + STATUS_INTERVAL.mul_f64(self.jitter_fraction));
                self.connection = self.connection.map(|connection| Connection { next_status, ..connection });
                network.call(line, 0, Request::Status {});
                if self.is_renewing {
                    self.next_renewal = network.now;
                }
                // This call is rejected on a handover, so the client finds out immediately.
                network.call(line, 0, Request::FetchMail { in_use: Vec::new() });
            }
            Response::RenewWaits(Ok(_)) => {
                self.deadline = None;
                self.is_renewing = false;
            }
            Response::Status(status) => self.on_view(network, &status.view.expect("each member has a view")),
            Response::Open(Err(refusal))
            | Response::Attach(Err(refusal))
            | Response::RenewWaits(Err(refusal))
            | Response::FetchMail(Err(refusal)) => {
                let hint = if let Refusal::NotPrimary { hint } = refusal { hint } else { None };
                self.disconnect(network, hint.as_deref().map(Address::parse));
            }
            other => panic!("it has not asked for {other:?}"),
        }
    }

    fn on_view(&mut self, network: &Network<'_>, view: &ViewSummary) {
        self.addresses = Address::configured(network.scenario);
        for member in view.members.iter().filter(|member| !member.address.is_empty()) {
            let address = Address::parse(&member.address);
            if !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
        let current = self.connection.map(|connection| connection.address);
        let position = self.addresses.iter().position(|address| Some(*address) == current);
        self.addresses.rotate_left(position.map_or(0, |position| position + 1));
    }

    fn first_request(&self) -> Request {
        match self.session {
            Some(Opened { session, .. }) => Request::Attach { proofs: vec![SessionProof { session, nonce: 1 }] },
            None => {
                let identity = ClientIdentity { client: String::new(), host: String::new(), pid: 0 };
                Request::Open { open: Open { nonce: 1, lease_ms: 0, identity } }
            }
        }
    }

    fn dial(&mut self, network: &mut Network<'_>) {
        let address = self.addresses[0];
        self.addresses.rotate_left(1);
        self.dial_at(network, address);
    }

    fn dial_at(&mut self, network: &mut Network<'_>, address: Address) {
        let line = network.dial(self.id, address, Vec::new());
        self.connection = Some(Connection { line, address, member: 0, next_status: None });
        self.deadline = Some(network.now + ATTEMPT_TIMEOUT + network.scenario.spread);
    }

    fn disconnect(&mut self, network: &mut Network<'_>, hint: Option<Address>) {
        let left = self.connection.take().expect("it has a connection");
        network.close(left.line);
        match hint {
            Some(address) => self.dial_at(network, address),
            None => self.deadline = Some(network.now + PAUSE + network.scenario.spread.mul_f64(self.jitter_fraction)),
        }
    }
}
