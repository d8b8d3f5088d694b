//! Keeps one identity from using up all the connections that another member can forward.
//!
//! A forwarding member sees no certificates, so the primary enforces the reserve on its behalf, assuming that it has
//! the same open-file limit. Members with the same IP address count as one.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rsm_service::ConnectionCounters;

/// One in this many of a member's forwarded connections is held in reserve. The alert fires before the reserve is
/// reached.
const RESERVE_DIVISOR: usize = 8;

/// The members that forward connections to this one.
#[derive(Debug)]
pub(crate) struct Forwarders {
    /// Maximum number of connections that one member forwards.
    connections_max: usize,
    /// Number of open connections from each host that has any.
    hosts: Mutex<BTreeMap<IpAddr, usize>>,
    /// Counts the connections that this member forwards itself. Unset until the member is listening.
    pub(crate) own_counters: OnceLock<Arc<ConnectionCounters>>,
}

/// Counts a forwarded connection until it is dropped.
pub(crate) struct Forwarded<'a>(&'a Forwarders, IpAddr);

impl Forwarders {
    pub(crate) fn new(most: usize) -> Self {
        Forwarders { connections_max: most, hosts: Mutex::default(), own_counters: OnceLock::new() }
    }

    pub(crate) fn has_only_reserve(&self, host: IpAddr) -> bool {
        self.hosts
            .lock()
            .get(&host)
            .is_some_and(|open| *open >= self.connections_max - self.connections_max / RESERVE_DIVISOR)
    }

    pub(crate) fn join(&self, host: IpAddr) -> Forwarded<'_> {
        *self.hosts.lock().entry(host).or_default() += 1;
        Forwarded(self, host)
    }

    /// The resource's name, usage and limit, for whichever is fullest among this member and those that forward to it.
    pub(crate) fn resource(&self) -> (&'static str, usize, usize) {
        let own = self.own_counters.get().map_or(0, |counters| counters.forwarded());
        ("forwarded", self.hosts.lock().values().copied().fold(own, usize::max), self.connections_max)
    }
}

impl Drop for Forwarded<'_> {
    fn drop(&mut self) {
        let mut hosts = self.0.hosts.lock();
        match hosts.get_mut(&self.1) {
            Some(open @ 2..) => *open -= 1,
            _ => drop(hosts.remove(&self.1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_that_forwards_has_its_own_reserve() {
        let forwarders = Forwarders::new(80);
        let [full, other] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        let mut open: Vec<_> = [other].into_iter().chain([full; 70]).map(|host| forwarders.join(host)).collect();
        assert!(forwarders.has_only_reserve(full) && !forwarders.has_only_reserve(other));
        assert_eq!(forwarders.resource(), ("forwarded", 70, 80));
        open.pop();
        assert!(!forwarders.has_only_reserve(full));
        drop(open);
        assert!(forwarders.hosts.lock().is_empty());
    }
}
