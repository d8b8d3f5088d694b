//! The addresses of a scenario.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use crate::cluster::HostId;
use crate::scenario::{Route, Scenario, Step};

/// The first port of each kind of address.
const HOST_PORTS: u16 = 7100;
const ALIAS_PORTS: u16 = 7200;
const PROXY_PORTS: u16 = 7300;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Address {
    /// The address at which members reach this host, or a replacement host that keeps the address.
    Host(HostId),
    /// An alternative name for the member with this id.
    Alias(u64),
    /// A load balancer or a tunnel.
    Proxy(u16),
}

/// The IP address that all addresses of one run share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Site(pub(crate) Ipv4Addr);

impl Site {
    pub(crate) fn format_address(self, address: Address) -> String {
        let port = match address {
            Address::Host(host) => HOST_PORTS + host as u16,
            Address::Alias(member) => ALIAS_PORTS + member as u16,
            Address::Proxy(number) => PROXY_PORTS + number,
        };
        format!("{}:{port}", self.0)
    }
}

impl Address {
    /// Reverses [`Site::format_address`].
    pub(crate) fn parse(text: &str) -> Address {
        let port = text.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        match port.expect("an address of the scenario") {
            port @ PROXY_PORTS.. => Address::Proxy(port - PROXY_PORTS),
            port @ ALIAS_PORTS.. => Address::Alias((port - ALIAS_PORTS).into()),
            port => Address::Host((port - HOST_PORTS).into()),
        }
    }

    /// Every address that a client could learn about.
    pub(crate) fn all(scenario: &Scenario) -> BTreeSet<Address> {
        let replacements = scenario.steps.iter().filter(|(_, step)| matches!(step, Step::Replace { .. })).count();
        let hosts = (0..scenario.members as usize + replacements).map(Address::Host);
        hosts.chain(Address::configured(scenario)).collect()
    }

    /// The endpoints that the clients are configured with.
    pub(crate) fn configured(scenario: &Scenario) -> Vec<Address> {
        match scenario.route {
            Route::Direct => (0..scenario.members as usize).map(Address::Host).collect(),
            Route::Aliases { .. } => (1..=scenario.members).map(Address::Alias).collect(),
            Route::Balancers { count, .. } => (0..count).map(Address::Proxy).collect(),
            Route::Tunnel { .. } => vec![Address::Proxy(0)],
        }
    }
}
