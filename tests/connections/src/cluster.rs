//! A model of the members: which of them is the primary, and what each of them knows.
//!
//! The model depends only on the scenario, so both kinds of client see the same cluster for a given seed.

use std::time::Duration;

use crate::scenario::{Failure, Scenario, Step, Target};

/// How long the members take to notice that the primary's process has died.
const KILL_DETECTION_DELAY: Duration = Duration::from_millis(5);
/// How long a member takes to notice any other loss of contact.
const SILENCE_DETECTION_DELAY: Duration = Duration::from_millis(250);

/// Position of a host in [`Cluster::hosts`].
pub(crate) type HostId = usize;

#[derive(Debug)]
pub(crate) struct Cluster {
    /// All hosts, including the replaced ones.
    pub(crate) hosts: Vec<Host>,
    pub(crate) view: View,
    election_time: Duration,
    /// When the next view begins, if a majority is waiting for one.
    next_view_at: Option<Duration>,
}

#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) number: u64,
    pub(crate) primary: HostId,
    /// The host of each member, in the order of their ids.
    pub(crate) hosts: Vec<HostId>,
}

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) member: u64,
    /// The first host that used this host's address.
    pub(crate) address: HostId,
    pub(crate) failure: Option<Failure>,
    /// How many times the host's process has exited.
    pub(crate) run: u32,
    /// The latest view that the host has heard of.
    pub(crate) view: View,
    /// The time from which the host knows that it has no working primary.
    pub(crate) misses_primary_from: Option<Duration>,
    /// When the host started failing load balancer health checks.
    pub(crate) unready_since: Option<Duration>,
}

impl Host {
    pub(crate) fn has_primary(&self, now: Duration) -> bool {
        self.misses_primary_from.is_none_or(|from| now < from)
    }

    /// Whether the host is reading its sockets, and can therefore forward or decline a connection.
    pub(crate) fn is_reading_sockets(&self) -> bool {
        matches!(self.failure, None | Some(Failure::Isolate | Failure::Stuck))
    }

    /// Whether the host accepts clients and answers their calls.
    pub(crate) fn is_answering(&self) -> bool {
        matches!(self.failure, None | Some(Failure::Isolate))
    }
}

impl Cluster {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        let view = View { number: 1, primary: 0, hosts: (0..scenario.members as usize).collect() };
        let mut cluster =
            Cluster { hosts: Vec::new(), view, election_time: scenario.election_time, next_view_at: None };
        for member in 1..=scenario.members {
            cluster.add_host(member, cluster.hosts.len());
        }
        cluster
    }

    fn add_host(&mut self, member: u64, address: HostId) {
        let view = self.view.clone();
        let host =
            Host { member, address, failure: None, run: 0, view, misses_primary_from: None, unready_since: None };
        self.hosts.push(host);
    }

    pub(crate) fn host_of(&self, member: u64) -> HostId {
        self.view.hosts[member as usize - 1]
    }

    /// The primary, if it can commit.
    pub(crate) fn active_primary(&self) -> Option<HostId> {
        (self.is_healthy(self.view.primary) && self.has_majority()).then_some(self.view.primary)
    }

    fn is_healthy(&self, host: HostId) -> bool {
        self.hosts[host].failure.is_none() && self.view.hosts.contains(&host)
    }

    fn has_majority(&self) -> bool {
        2 * self.view.hosts.iter().filter(|host| self.is_healthy(**host)).count() > self.view.hosts.len()
    }

    pub(crate) fn carry_out(&mut self, step: Step) {
        match step {
            Step::Fail(target, failure) => {
                for host in self.targets(target) {
                    self.fail(host, failure);
                }
            }
            Step::Heal => {
                for &host in &self.view.hosts {
                    let host = &mut self.hosts[host];
                    host.run += u32::from(host.failure.take() == Some(Failure::PowerOff));
                }
            }
            Step::Replace { member, keeps_address } => {
                let old = self.host_of(member);
                let new = self.hosts.len();
                self.add_host(member, if keeps_address { self.hosts[old].address } else { new });
                self.view.hosts[member as usize - 1] = new;
                self.view.number += 1;
            }
            Step::HandOver if self.active_primary().is_some() => self.elect(),
            Step::HandOver | Step::Drop { .. } => {}
        }
    }

    fn targets(&self, target: Target) -> Vec<HostId> {
        match target {
            Target::Primary => vec![self.view.primary],
            Target::Backup(distance) => self.successors().skip(distance as usize - 1).take(1).collect(),
            Target::Member(member) => vec![self.host_of(member)],
            Target::All => self.view.hosts.clone(),
        }
    }

    fn fail(&mut self, host: HostId, failure: Failure) {
        let host = &mut self.hosts[host];
        if host.failure.is_none() {
            host.failure = Some(failure);
            host.run += u32::from(failure == Failure::Kill);
        }
    }

    /// The hosts, in order of succession as primary.
    fn successors(&self) -> impl Iterator<Item = HostId> {
        let primary = self.hosts[self.view.primary].member as usize;
        self.view.hosts.iter().copied().cycle().skip(primary).take(self.view.hosts.len())
    }

    fn elect(&mut self) {
        let successor = self.successors().find(|host| self.is_healthy(*host));
        self.view.primary = successor.expect("a majority is sound");
        self.view.number += 1;
    }

    /// Holds an election if one is due, and lets the members learn what has changed.
    pub(crate) fn advance(&mut self, now: Duration) {
        let is_killed = self.hosts[self.view.primary].failure == Some(Failure::Kill);
        let noticed = now + if is_killed { KILL_DETECTION_DELAY } else { SILENCE_DETECTION_DELAY };
        if self.active_primary().is_some() || !self.has_majority() {
            self.next_view_at = None;
        } else if now >= *self.next_view_at.get_or_insert(noticed + self.election_time) {
            self.next_view_at = None;
            self.elect();
        }

        let works = self.active_primary().is_some();
        for host in &mut self.hosts {
            match host.failure {
                None if works => {
                    host.view.clone_from(&self.view);
                    host.misses_primary_from = None;
                }
                None | Some(Failure::Isolate) => drop(host.misses_primary_from.get_or_insert(noticed)),
                Some(_) => {}
            }
            let is_ready = host.is_answering() && host.has_primary(now);
            host.unready_since = if is_ready { None } else { host.unready_since.or(Some(now)) };
        }
    }

    /// The times at which a member's behaviour changes by itself.
    pub(crate) fn timers(&self) -> impl Iterator<Item = Duration> {
        self.hosts.iter().filter_map(|host| host.misses_primary_from).chain(self.next_view_at)
    }
}
