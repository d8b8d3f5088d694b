//! The scenario that a seed generates: a network, a history and faults. All times are relative to the start of the run.

use std::time::Duration;

use test_size::Random;

/// The holders start at random times before this one, so that their renewals are not in step.
pub(crate) const START_WINDOW: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    /// Seeds the remaining random choices: the holders' start times and pauses, and the load balancer's picks.
    pub(crate) jitter_seed: u64,
    pub(crate) route: Route,
    pub(crate) members: u64,
    pub(crate) holders: usize,
    pub(crate) lease: Duration,
    /// The spread that the primary announces, which represents the cluster's other clients.
    pub(crate) spread: Duration,
    /// Whether each holder also caches a lock, and so probes the primary.
    pub(crate) caches: bool,
    /// The members' `forward-spares` setting.
    pub(crate) allows_spares: bool,
    pub(crate) scarce_resource: Option<Resource>,
    /// Time from when a primary is suspected until the next one is active.
    pub(crate) election_time: Duration,
    /// Sorted by time.
    pub(crate) steps: Vec<(Duration, Step)>,
    /// The times at which new clients try to connect.
    pub(crate) newcomers: Vec<Duration>,
    pub(crate) end: Duration,
}

/// What the clients are configured with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The addresses of the original members.
    Direct,
    /// An alternative name for each member, which follows the member when it is replaced.
    Aliases {
        reaches_members: bool,
    },
    Balancers {
        count: u16,
        kind: Balancer,
    },
    /// One address that leads to the forwarding port of this member.
    Tunnel {
        member: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Balancer {
    /// Runs health checks, and queues connections while it is full.
    Haproxy,
    /// Only skips members that refuse the connection, and closes connections while it is full.
    Nginx,
    /// Tries a single member per connection, like a Kubernetes Service whose probes have not failed yet.
    Service,
}

/// A resource that is limited to two per holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    /// Connections through each balancer.
    Slots,
    /// Sockets in the process that runs all the clients.
    Descriptors,
    /// Sockets to each address.
    Ports,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Fail(Target, Failure),
    /// All members recover from their failures.
    Heal,
    /// A new host takes over this member's id, and possibly its address. The old process is left as it is.
    Replace {
        member: u64,
        keeps_address: bool,
    },
    /// The primary hands over to its successor.
    HandOver,
    /// A firewall drops connections without notifying either end.
    Drop {
        is_behind_proxy: bool,
        only_idle: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Primary,
    /// The member at this offset from the primary's id, wrapping around.
    Backup(u64),
    Member(u64),
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    Kill,
    Hang,
    /// The host stops responding to packets.
    PowerOff,
    /// Only the replica thread hangs.
    Stuck,
    /// The member is cut off from the other members, but not from the clients.
    Isolate,
}

impl Scenario {
    pub(crate) fn draw(seed: u64) -> Scenario {
        let random = &mut Random(seed);
        let members = pick(random, &[3, 3, 3, 5]);
        let route = draw_route(random, members);
        let scarce = draw_scarce_resource(random, route);
        // An operator only allows spare connections if the load balancer has room for them.
        let has_room = !matches!(scarce, Some(Resource::Slots | Resource::Ports));
        let mut scenario = Scenario {
            jitter_seed: random.number(),
            route,
            members,
            holders: pick(random, &[1, 2, 4, 8]),
            lease: Duration::from_secs(pick(random, &[8, 15, 15, 15, 30])),
            spread: Duration::from_millis(pick(random, &[0, 0, 0, 125, 1500])),
            caches: random.one_in(8),
            allows_spares: route.has_proxy() && has_room && random.one_in(2),
            scarce_resource: scarce,
            election_time: Duration::from_millis(pick(random, &[20, 20, 20, 500, 2000])),
            steps: Vec::new(),
            newcomers: Vec::new(),
            end: START_WINDOW,
        };

        scenario.wait(random, 2_000, 20_000);
        scenario.newcomers.push(scenario.end);
        scenario.wait(random, 1_000, 2_000);
        scenario.draw_history(random);
        for _ in 0..pick(random, &[0, 1, 1, 1, 2, 2]) {
            scenario.draw_fault(random);
        }
        scenario.end += scenario.lease / 2;
        scenario.newcomers.push(scenario.end);
        scenario.end += scenario.lease;
        scenario
    }

    fn draw_history(&mut self, random: &mut Random) {
        match random.below(5) {
            0 | 1 => return,
            2 => {
                self.add(Step::Fail(Target::All, Failure::Hang));
                self.wait(random, 300, 4_000);
                self.add(Step::Heal);
            }
            _ => self.draw_replacements(random),
        }
        self.wait(random, 500, 40_000);
    }

    /// Replaces one member or all of them, in the order in which they would become the primary.
    fn draw_replacements(&mut self, random: &mut Random) {
        let first = random.below(self.members);
        let count = pick(random, &[1, self.members]);
        let longest_ms = pick(random, &[2_000, 2_000, 20_000]);
        let failure = pick(random, &[Failure::Kill, Failure::PowerOff, Failure::Isolate]);
        let hands_over = random.one_in(3);
        let keeps_address = random.one_in(3);
        for member in (first..first + count).map(|index| index % self.members + 1).collect::<Vec<_>>() {
            if hands_over {
                self.add(Step::HandOver);
                self.wait(random, 100, longest_ms);
            }
            self.add(Step::Fail(Target::Member(member), failure));
            self.wait(random, 500, longest_ms);
            self.add(Step::Replace { member, keeps_address });
            self.wait(random, 500, longest_ms);
        }
    }

    fn draw_fault(&mut self, random: &mut Random) {
        use Failure::{Hang, Isolate, Kill, PowerOff, Stuck};
        if random.one_in(4) {
            let is_behind_proxy = self.route.has_proxy() && random.one_in(2);
            self.add(Step::Drop { is_behind_proxy, only_idle: random.one_in(3) });
        } else {
            let backup = Target::Backup(1 + random.below(self.members - 1));
            let target = pick(random, &[Target::Primary, Target::Primary, backup]);
            self.add(Step::Fail(target, pick(random, &[Kill, Hang, PowerOff, Stuck, Isolate])));
            if random.one_in(3) {
                self.wait(random, 500, 20_000);
                self.add(Step::Heal);
            }
        }
        self.wait(random, 0, 10_000);
    }

    fn add(&mut self, step: Step) {
        self.steps.push((self.end, step));
    }

    fn wait(&mut self, random: &mut Random, least_ms: u64, most_ms: u64) {
        self.end += Duration::from_millis(least_ms + random.below(most_ms - least_ms));
    }

    /// The available amount of this resource: two per holder, plus one for a new client.
    pub(crate) fn limit(&self, resource: Resource) -> usize {
        if self.scarce_resource == Some(resource) { 2 * self.holders + 1 } else { usize::MAX }
    }
}

impl Route {
    /// Whether the route's addresses lead to the forwarding ports.
    pub(crate) fn has_proxy(self) -> bool {
        matches!(self, Route::Balancers { .. } | Route::Tunnel { .. })
    }
}

fn draw_route(random: &mut Random, members: u64) -> Route {
    match random.below(8) {
        0 | 1 => Route::Direct,
        2 => Route::Aliases { reaches_members: random.one_in(2) },
        3 => Route::Tunnel { member: 1 + random.below(members) },
        _ => Route::Balancers {
            count: pick(random, &[1, 1, 2]),
            kind: pick(random, &[Balancer::Haproxy, Balancer::Nginx, Balancer::Service]),
        },
    }
}

fn draw_scarce_resource(random: &mut Random, route: Route) -> Option<Resource> {
    match random.below(8) {
        0 => Some(Resource::Descriptors),
        1 => Some(Resource::Ports),
        2 | 3 if matches!(route, Route::Balancers { .. }) => Some(Resource::Slots),
        _ => None,
    }
}

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.index(choices.len())]
}
