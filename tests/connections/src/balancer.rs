//! Which member a proxy chooses for a connection.
//!
//! Luck must not decide the comparison between two clients, so a load balancer assigns members to each client in
//! shuffled rounds, which are the same in both runs. It can pick a failed member twice in a row, but never three times.

use std::collections::BTreeMap;
use std::time::Duration;

use test_size::Random;

use crate::cluster::{Cluster, HostId};
use crate::network::ClientId;
use crate::scenario::{Balancer, Failure, Route, Scenario};

/// How long the health checks in the manual's HAProxy configuration take to remove a member.
const HEALTH_CHECK_DELAY: Duration = Duration::from_secs(3);

/// The members remaining in the current round, for each client and load balancer.
#[derive(Debug, Default)]
pub(crate) struct Rounds(BTreeMap<(ClientId, u16), (Random, Vec<u64>)>);

impl Rounds {
    pub(crate) fn choose(
        &mut self,
        scenario: &Scenario,
        cluster: &Cluster,
        (client, proxy): (ClientId, u16),
        now: Duration,
    ) -> HostId {
        let kind = match scenario.route {
            Route::Balancers { kind, .. } => kind,
            Route::Tunnel { member } => return cluster.host_of(member),
            route => unreachable!("{route:?} has no proxy"),
        };
        let is_skipped = |host: HostId| {
            let host = &cluster.hosts[host];
            let refuses = host.failure == Some(Failure::Kill);
            match kind {
                Balancer::Haproxy => {
                    refuses || host.unready_since.is_some_and(|since| now >= since + HEALTH_CHECK_DELAY)
                }
                Balancer::Nginx => refuses,
                Balancer::Service => false,
            }
        };
        let has_choice = cluster.view.hosts.iter().any(|host| !is_skipped(*host));

        let first_round =
            || (Random(scenario.jitter_seed ^ (client as u64) << 32 ^ u64::from(proxy) << 48), Vec::new());
        let (random, round) = self.0.entry((client, proxy)).or_insert_with(first_round);
        loop {
            if round.is_empty() {
                round.extend(1..=scenario.members);
            }
            let host = cluster.host_of(round.swap_remove(random.index(round.len())));
            if !has_choice || !is_skipped(host) {
                return host;
            }
        }
    }
}
