//! The connections between the clients and the [model](crate::cluster), through proxies, forwarding members and
//! firewalls. The network also records how each client fares, so that the verdict does not rely on the clients' own
//! reports.

use std::collections::BTreeMap;
use std::time::Duration;

use lock_protocol::{LockServiceRequest as Request, LockServiceResponse as Response, SessionId};

use crate::address::{Address, Site};
use crate::answers::Member;
use crate::balancer::Rounds;
use crate::cluster::{Cluster, HostId};
use crate::scenario::{Balancer, Failure, Resource, Route, Scenario, Step};

/// Round-trip time of a dial or a call.
const ROUND_TRIP: Duration = Duration::from_millis(1);

/// Holders are numbered first, followed by the newcomers.
pub(crate) type ClientId = usize;
pub(crate) type LineId = u64;

/// An event that a client receives on a connection.
#[derive(Debug)]
pub(crate) enum Arrival {
    /// The TCP connect has succeeded.
    Connected,
    Welcome {
        member: u64,
    },
    /// The answer to the call with this id.
    Answer(u64, Box<Response>),
    /// The dial failed or was declined, or the peer closed the connection.
    End,
}

/// How a client has fared.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Record {
    pub(crate) opened_at: Option<Duration>,
    /// When the last acknowledged renewal, or the request that opened the session, was sent.
    lease_began: Duration,
    /// The maximum age that the client's lease has reached, and when that lease started.
    pub(crate) longest_age: Duration,
    pub(crate) oldest_lease_began: Duration,
    /// Number of dials that reached a member's process, excluding those for spare connections.
    pub(crate) dials: u32,
    /// Total number of dials for spare connections.
    pub(crate) spare_dials: u32,
}

pub(crate) struct Network<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) site: Site,
    pub(crate) now: Duration,
    pub(crate) records: Vec<Record>,
    /// Whether to print each event.
    pub(crate) traces: bool,
    cluster: Cluster,
    steps_done: usize,
    rounds: Rounds,
    lines: BTreeMap<LineId, Line>,
    lines_made: u64,
    arrivals: Vec<(ClientId, LineId, Arrival)>,
}

#[derive(Debug)]
struct Line {
    client: ClientId,
    address: Address,
    wanted_members: Vec<u64>,
    dialled_at: Duration,
    state: ConnectionState,
    /// The hosts that the connection has reached, each with its run number. If there are two, the first is forwarding.
    path: Vec<(HostId, u32)>,
    /// Each unanswered call, with its id and the time at which it was sent.
    calls: Vec<(u64, Request, Duration)>,
    is_dropped: bool,
    /// Whether the connection was dropped behind the proxy, so that the proxy can still see the client close it.
    is_dropped_behind_proxy: bool,
    /// Whether the client has closed the connection, which then merely occupies a slot.
    is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ConnectionState {
    /// The client's host has run out of descriptors or ports.
    Failed,
    Connecting,
    /// The connection is queued at a full load balancer.
    Queued,
    Hello,
    Open,
}

/// The connection has been closed.
struct Closed;

impl<'a> Network<'a> {
    pub(crate) fn new(scenario: &'a Scenario, site: Site) -> Self {
        Network {
            scenario,
            site,
            now: Duration::ZERO,
            records: vec![Record::default(); scenario.holders + scenario.newcomers.len()],
            traces: false,
            cluster: Cluster::new(scenario),
            steps_done: 0,
            rounds: Rounds::default(),
            lines: BTreeMap::new(),
            lines_made: 0,
            arrivals: Vec::new(),
        }
    }

    // ----- what clients do

    /// If `wanted` is not empty, members that are not in it decline the dial.
    pub(crate) fn dial(&mut self, client: ClientId, address: Address, wanted: Vec<u64>) -> LineId {
        self.records[client].spare_dials += u32::from(!wanted.is_empty());
        let has_descriptor = self.sockets().count() < self.scenario.limit(Resource::Descriptors);
        let ports = self.sockets().filter(|line| line.address == address).count();
        let can_connect = has_descriptor && ports < self.scenario.limit(Resource::Ports);

        self.lines_made += 1;
        self.trace(client, self.lines_made, format_args!("dials {address:?} {wanted:?}"));
        let line = Line {
            client,
            address,
            wanted_members: wanted,
            dialled_at: self.now,
            state: if can_connect { ConnectionState::Connecting } else { ConnectionState::Failed },
            path: Vec::new(),
            calls: Vec::new(),
            is_dropped: false,
            is_dropped_behind_proxy: false,
            is_closed: false,
        };
        self.lines.insert(self.lines_made, line);
        self.lines_made
    }

    fn sockets(&self) -> impl Iterator<Item = &Line> {
        self.lines.values().filter(|line| !line.is_closed && line.state != ConnectionState::Failed)
    }

    /// How many more descriptors the clients' process can open before it reaches half of its limit.
    pub(crate) fn descriptors_to_spare(&self) -> isize {
        (self.scenario.limit(Resource::Descriptors) / 2) as isize - self.sockets().count() as isize
    }

    pub(crate) fn call(&mut self, id: LineId, call: u64, request: Request) {
        let Some(line) = self.lines.get(&id) else { return };
        self.trace(line.client, id, format_args!("calls {request:?}"));
        self.lines.entry(id).and_modify(|line| line.calls.push((call, request, self.now)));
    }

    pub(crate) fn cancel(&mut self, id: LineId, is_cancelled: impl Fn(u64) -> bool) {
        self.lines.entry(id).and_modify(|line| line.calls.retain(|(call, ..)| !is_cancelled(*call)));
    }

    pub(crate) fn close(&mut self, id: LineId) {
        let Some(line) = self.lines.get_mut(&id) else { return };
        line.is_closed = true;
        line.calls.clear();
        let client = line.client;
        self.trace(client, id, format_args!("closes"));
    }

    // ----- time

    /// The next time at which something happens by itself.
    pub(crate) fn next_time(&self) -> Duration {
        let step = self.scenario.steps.get(self.steps_done).map(|(time, _)| *time);
        let mut times: Vec<Duration> = self.cluster.timers().chain(step).collect();
        for line in self.lines.values() {
            times.push(line.dialled_at + ROUND_TRIP);
            if let Some(member) = self.member_of(line) {
                let due =
                    |(_, request, sent): &(_, _, Duration)| member.answer_time(request, *sent + ROUND_TRIP, self.now);
                times.extend(line.calls.iter().filter_map(due));
            }
        }
        times.into_iter().filter(|time| *time > self.now).fold(self.scenario.end, Duration::min)
    }

    /// Advances the clock, and returns the events that the clients receive.
    pub(crate) fn advance(&mut self, now: Duration) -> Vec<(ClientId, LineId, Arrival)> {
        self.now = now;
        while let Some(&(_, step)) = self.scenario.steps.get(self.steps_done).filter(|(time, _)| *time <= now) {
            self.steps_done += 1;
            self.carry_out(step);
        }
        self.cluster.advance(now);
        for record in self.records.iter_mut().filter(|record| record.opened_at.is_some()) {
            if now - record.lease_began > record.longest_age {
                record.longest_age = now - record.lease_began;
                record.oldest_lease_began = record.lease_began;
            }
        }

        for id in self.lines.keys().copied().collect::<Vec<_>>() {
            let mut line = self.lines.remove(&id).expect("it was listed");
            match self.move_bytes(id, &mut line) {
                Ok(()) => drop(self.lines.insert(id, line)),
                Err(Closed) => self.deliver(id, &line, Arrival::End),
            }
        }
        std::mem::take(&mut self.arrivals)
    }

    fn carry_out(&mut self, step: Step) {
        if self.traces {
            println!("{:9.3} {step:?}", self.now.as_secs_f64());
        }
        self.cluster.carry_out(step);
        let Step::Drop { is_behind_proxy, only_idle } = step else { return };
        for line in self.lines.values_mut().filter(|line| line.state == ConnectionState::Open && !line.is_dropped) {
            let is_idle = line.path.last().is_some_and(|(host, _)| *host != self.cluster.view.primary);
            line.is_dropped = is_idle || !only_idle;
            line.is_dropped_behind_proxy = line.is_dropped && is_behind_proxy;
        }
    }

    // ----- one connection

    fn move_bytes(&mut self, id: LineId, line: &mut Line) -> Result<(), Closed> {
        if line.is_closed {
            return if self.keeps_slot(line) { Ok(()) } else { Err(Closed) };
        }
        if line.is_dropped || self.now < line.dialled_at + ROUND_TRIP {
            return Ok(());
        }
        if line.state == ConnectionState::Failed {
            return Err(Closed);
        }
        if line.state == ConnectionState::Connecting {
            self.connect(id, line)?;
        }
        if line.state == ConnectionState::Queued {
            self.pass_proxy(line)?;
        }
        self.check_path(line)?;
        if line.state == ConnectionState::Hello {
            self.greet(id, line)?;
        }
        if line.state == ConnectionState::Open && self.can_reach_member(line) {
            self.answer_calls(id, line);
        }
        Ok(())
    }

    /// Whether a connection that the client has closed still occupies a load balancer slot. Without `timeout
    /// server-fin`, HAProxy waits for the member to close its side too.
    fn keeps_slot(&self, line: &Line) -> bool {
        let Route::Balancers { kind, .. } = self.scenario.route else { return false };
        let Some(&(entry, run)) = line.path.first() else { return false };
        let entry = &self.cluster.hosts[entry];
        let member_is_mute = line.is_dropped || (entry.run == run && !entry.is_reading_sockets());
        let is_close_lost = line.is_dropped && !line.is_dropped_behind_proxy;
        is_close_lost || (kind == Balancer::Haproxy && member_is_mute)
    }

    fn connect(&mut self, id: LineId, line: &mut Line) -> Result<(), Closed> {
        let host = match line.address {
            Address::Host(_) if self.scenario.route == (Route::Aliases { reaches_members: false }) => return Ok(()),
            Address::Host(address) => self.cluster.hosts.iter().rposition(|host| host.address == address),
            Address::Alias(member) => Some(self.cluster.host_of(member)),
            Address::Proxy(_) => None,
        };
        match host {
            Some(host) if self.cluster.hosts[host].failure == Some(Failure::PowerOff) => return Ok(()),
            Some(host) => self.reach(line, host)?,
            None => line.state = ConnectionState::Queued,
        }
        self.deliver(id, line, Arrival::Connected);
        Ok(())
    }

    fn pass_proxy(&mut self, line: &mut Line) -> Result<(), Closed> {
        let taken =
            self.lines.values().filter(|other| other.address == line.address && other.state > ConnectionState::Queued);
        if taken.count() < self.scenario.limit(Resource::Slots) {
            let Address::Proxy(proxy) = line.address else { unreachable!("only a proxy has a queue") };
            let host = self.rounds.choose(self.scenario, &self.cluster, (line.client, proxy), self.now);
            return self.reach(line, host);
        }
        match self.scenario.route {
            Route::Balancers { kind: Balancer::Haproxy, .. } => Ok(()),
            _ => Err(Closed),
        }
    }

    fn reach(&mut self, line: &mut Line, host: HostId) -> Result<(), Closed> {
        if self.cluster.hosts[host].failure == Some(Failure::Kill) {
            return Err(Closed);
        }
        self.records[line.client].dials += u32::from(line.wanted_members.is_empty() && line.path.is_empty());
        line.path.push((host, self.cluster.hosts[host].run));
        line.state = ConnectionState::Hello;
        Ok(())
    }

    /// A connection is closed when a member's process dies. A forwarding member also closes it on learning of a new
    /// primary.
    fn check_path(&self, line: &Line) -> Result<(), Closed> {
        let hosts = &self.cluster.hosts;
        let has_ended = |(host, run): (HostId, u32)| hosts[host].run != run;
        let is_over = match line.path[..] {
            [entry, primary] if hosts[entry.0].is_reading_sockets() => {
                has_ended(entry) || has_ended(primary) || hosts[entry.0].view.primary != primary.0
            }
            [entry, ..] => has_ended(entry),
            [] => false,
        };
        if is_over { Err(Closed) } else { Ok(()) }
    }

    fn can_reach_member(&self, line: &Line) -> bool {
        let hosts = &self.cluster.hosts;
        match line.path[..] {
            [(host, _)] => hosts[host].is_answering(),
            [(entry, _), (primary, _)] => {
                matches!(hosts[entry].failure, None | Some(Failure::Stuck)) && hosts[primary].failure.is_none()
            }
            _ => false,
        }
    }

    fn greet(&mut self, id: LineId, line: &mut Line) -> Result<(), Closed> {
        let is_forwarding_port = self.scenario.route.has_proxy();
        if let [(entry, _)] = line.path[..]
            && let host = &self.cluster.hosts[entry]
            && host.is_reading_sockets()
        {
            let primary = host.view.primary;
            if !line.wanted_members.is_empty() {
                let is_allowed = !is_forwarding_port || self.scenario.allows_spares;
                if !is_allowed || !line.wanted_members.contains(&host.member) {
                    return Err(Closed);
                }
            } else if is_forwarding_port && host.has_primary(self.now) && primary != entry {
                // A member that cannot reach the primary answers the client itself.
                drop(self.reach(line, primary));
            }
        }
        if self.can_reach_member(line) {
            line.state = ConnectionState::Open;
            let (host, _) = line.path[line.path.len() - 1];
            self.deliver(id, line, Arrival::Welcome { member: self.cluster.hosts[host].member });
        }
        Ok(())
    }

    fn member_of(&self, line: &Line) -> Option<Member<'_>> {
        let &(host, _) = line.path.last()?;
        let session = SessionId(line.client as u64 + 1);
        Some(Member { scenario: self.scenario, cluster: &self.cluster, site: self.site, host, session })
    }

    fn answer_calls(&mut self, id: LineId, line: &mut Line) {
        let member = self.member_of(line).expect("an open connection has a path");
        let now = self.now;
        let is_due = |(_, request, sent): &mut (_, Request, Duration)| {
            member.answer_time(request, *sent + ROUND_TRIP, now).is_some_and(|due| now >= due)
        };
        let due = line.calls.extract_if(.., is_due);
        let answers: Vec<_> = due.map(|(call, request, sent)| (call, member.answer(request, now), sent)).collect();

        for (call, response, sent) in answers {
            if matches!(response, Response::Open(Ok(_)) | Response::OpenWith(Ok(_)) | Response::RenewWaits(Ok(_))) {
                let record = &mut self.records[line.client];
                record.opened_at.get_or_insert(now);
                record.lease_began = record.lease_began.max(sent);
            }
            self.deliver(id, line, Arrival::Answer(call, Box::new(response)));
        }
    }

    fn deliver(&mut self, id: LineId, line: &Line, arrival: Arrival) {
        if !line.is_closed {
            self.trace(line.client, id, format_args!("gets {arrival:?} from {:?}", line.path));
            self.arrivals.push((line.client, id, arrival));
        }
    }

    fn trace(&self, client: ClientId, line: LineId, event: std::fmt::Arguments<'_>) {
        if self.traces {
            println!("{:9.3} client {client} line {line} {:.110}", self.now.as_secs_f64(), event.to_string());
        }
    }
}
