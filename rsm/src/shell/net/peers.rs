//! The addresses of the other members, from the configuration and from views.
//!
//! Each address is only a hint. A link uses a connection only if the expected member answers. So an
//! outdated address does no harm while another one works. Removed members stay known, so that they
//! can still ask and learn of their removal.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use wire::Endpoint;

use crate::MemberId;

/// Maximum number of addresses of one member. A new one replaces the oldest.
const ENDPOINTS_MAX: usize = 3;

/// The other members.
#[derive(Default)]
pub(crate) struct Peers(Mutex<BTreeMap<MemberId, Arc<Peer>>>);

/// One other member.
#[derive(Default)]
pub(crate) struct Peer {
    /// Tells the link to connect now.
    pub(crate) wake: Notify,
    /// Tells the link to replace its connection.
    pub(crate) reconnect: Notify,
    /// Possible addresses, the newest first.
    endpoints: Mutex<Vec<Endpoint>>,
}

impl Peers {
    /// Whether the configuration or a view has named this member.
    pub(crate) fn knows(&self, member: MemberId) -> bool {
        self.0.lock().contains_key(&member)
    }

    /// Adds an address. Returns the member if it is new.
    pub(crate) fn add(&self, member: MemberId, endpoint: Endpoint) -> Option<Arc<Peer>> {
        let mut peers = self.0.lock();
        let is_new = !peers.contains_key(&member);
        let peer = peers.entry(member).or_default();
        let mut endpoints = peer.endpoints.lock();
        if !endpoints.contains(&endpoint) {
            endpoints.insert(0, endpoint);
            endpoints.truncate(ENDPOINTS_MAX);
        }
        is_new.then(|| Arc::clone(peer))
    }

    /// All addresses of all members.
    pub(crate) fn endpoints(&self) -> Vec<(MemberId, Endpoint)> {
        let peers = self.0.lock();
        peers
            .iter()
            .flat_map(|(member, peer)| peer.endpoints.lock().clone().into_iter().map(|at| (*member, at)))
            .collect()
    }

    /// Tells the member's link to replace its connection.
    pub(crate) fn reconnect(&self, member: MemberId) {
        if let Some(peer) = self.0.lock().get(&member) {
            peer.reconnect.notify_one();
        }
    }

    /// Tells the member's link to connect now.
    pub(crate) fn wake(&self, member: MemberId) {
        if let Some(peer) = self.0.lock().get(&member) {
            peer.wake.notify_one();
        }
    }
}

impl Peer {
    /// The address for an attempt, and the number of addresses.
    pub(crate) fn endpoint(&self, attempt: usize) -> (Endpoint, usize) {
        let endpoints = self.endpoints.lock();
        (endpoints[attempt % endpoints.len()].clone(), endpoints.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> Endpoint {
        format!("127.0.0.1:{port}").parse().expect("an address")
    }

    #[test]
    fn addresses_are_tried_in_turn_the_newest_first() {
        let peers = Peers::default();
        let peer = peers.add(MemberId(2), at(1)).expect("it is new");
        assert!(peers.add(MemberId(2), at(2)).is_none() && peers.add(MemberId(2), at(1)).is_none());
        assert_eq!([0, 1, 2].map(|attempt| peer.endpoint(attempt)), [(at(2), 2), (at(1), 2), (at(2), 2)]);
        for port in 3..9 {
            assert!(peers.add(MemberId(2), at(port)).is_none());
        }
        assert_eq!(peer.endpoint(0), (at(8), ENDPOINTS_MAX));
        assert!(peers.knows(MemberId(2)) && !peers.knows(MemberId(3)));
    }
}
