//! The other members' addresses, from the configuration and from views.
//!
//! A link tries all of its member's addresses, because either the configuration or this member's view can be out of
//! date. Removed members stay known, so that they can still ask and learn of their removal.
//!
//! # Retired hosts
//!
//! A stale address can lead to a retired host that is running with the member's id and certificate, but without its
//! store. That host must not take the slot while the real member restarts.
//!
//! **A new store is listed only if the primary has reached it at a current address of its member.** The address in the
//! view is current, and so is the one at which the listed store was last reached. The two differ after an operator has
//! changed the addresses only in the configuration. The address in a join request proves nothing, because the sender
//! copies it from the view.
//!
//! A member whose own address has changed assumes at startup that the others are at their configured addresses. If one
//! of those is stale, a retired host there can be listed until this member has reached the real one.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use wire::Endpoint;

use crate::{Identity, Incarnation, MemberId, View};

/// Maximum number of addresses per member. A new one replaces the oldest.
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
    /// Possible addresses, newest first.
    endpoints: Mutex<Vec<Endpoint>>,
    location: Mutex<Location>,
}

/// Where a member is supposed to run, and what its link has found.
#[derive(Default)]
struct Location {
    /// The address and the store in the last view. `None` if there is no view, or if it lacks the member.
    listed: Option<(Endpoint, Incarnation)>,
    /// Where the listed store was last reached, or is presumed to be after all addresses have changed.
    last_seen_at: Option<Endpoint>,
    /// The address of the link's open connection.
    connected_to: Option<Endpoint>,
    /// The store that receives the messages on that connection, once it has shown that.
    reached_store: Option<Incarnation>,
}

impl Location {
    /// The listed address, unless `endpoint` is a current one.
    fn instead_of(&self, endpoint: &Endpoint) -> Option<&Endpoint> {
        let (listed, _) = self.listed.as_ref()?;
        let is_current = listed == endpoint || self.last_seen_at.as_ref() == Some(endpoint);
        if is_current { None } else { Some(listed) }
    }
}

impl Peers {
    /// Whether this member has appeared in the configuration or in a view.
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

    pub(crate) fn get(&self, member: MemberId) -> Option<Arc<Peer>> {
        self.0.lock().get(&member).cloned()
    }

    /// Treats the configured addresses as current. Call it before adding the addresses of the first view.
    pub(crate) fn presume_moved(&self) {
        for peer in self.0.lock().values() {
            let (configured, _) = peer.endpoint(0);
            peer.location.lock().last_seen_at = Some(configured);
        }
    }

    /// Records the addresses and stores that a later view lists.
    pub(crate) fn follow(&self, view: &View) {
        for (member, peer) in self.0.lock().iter() {
            let listed = view.slot(*member).and_then(|slot| Some((slot.address.parse().ok()?, slot.incarnation)));
            let mut location = peer.location.lock();
            // An operator who removes a member or gives it a new address retires its host.
            let is_retired = match (&location.listed, &listed) {
                (Some((before, _)), Some((now, _))) => before != now,
                (_, now) => now.is_none(),
            };
            if is_retired {
                location.last_seen_at = None;
            }
            location.listed = listed;
        }
    }

    /// Whether the view lists another store for this member, and this one has not been reached at a current address.
    pub(crate) fn is_stray(&self, store: Identity) -> bool {
        let Some(peer) = self.get(store.member) else { return false };
        let location = peer.location.lock();
        let is_new = location.listed.as_ref().is_some_and(|(_, listed)| *listed != store.incarnation);
        let is_link_current = location.connected_to.as_ref().is_some_and(|at| location.instead_of(at).is_none());
        is_new && !(is_link_current && location.reached_store == Some(store.incarnation))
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

    /// The address in the view, unless `endpoint` is a current address of this member.
    pub(crate) fn instead_of(&self, endpoint: &Endpoint) -> Option<Endpoint> {
        self.location.lock().instead_of(endpoint).cloned()
    }

    /// Records the address of the link's new connection, or that it has none.
    pub(crate) fn set_connection(&self, endpoint: Option<Endpoint>) {
        let mut location = self.location.lock();
        location.connected_to = endpoint;
        location.reached_store = None;
    }

    /// Records that this store is receiving the messages on the link's connection.
    pub(crate) fn on_reached(&self, store: Incarnation) {
        let mut location = self.location.lock();
        if location.connected_to.is_none() {
            return;
        }
        location.reached_store = Some(store);
        let is_listed = location.listed.as_ref().is_some_and(|(_, listed)| *listed == store);
        if is_listed && location.last_seen_at != location.connected_to {
            location.last_seen_at = location.connected_to.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, Kind, Slot, SlotState};

    const MEMBER: MemberId = MemberId(2);
    const LISTED: Incarnation = Incarnation(1000);
    const NEW: Identity = Identity { member: MEMBER, incarnation: Incarnation(2000) };

    fn at(port: u16) -> Endpoint {
        format!("127.0.0.1:{port}").parse().expect("an address")
    }

    fn view_with(port: u16) -> View {
        let address = at(port).to_string();
        let slot = Slot { member: MEMBER, incarnation: LISTED, address, kind: Kind::Replica, state: SlotState::InSync };
        View { number: 1, parent: 0, cluster: ClusterId(7), primary: MEMBER, slots: vec![slot] }
    }

    fn reach(peers: &Peers, port: u16, store: Incarnation) {
        let peer = peers.get(MEMBER).expect("it is known");
        peer.set_connection(Some(at(port)));
        peer.on_reached(store);
    }

    fn may_join_at(peers: &Peers, port: u16) -> bool {
        reach(peers, port, NEW.incarnation);
        !peers.is_stray(NEW)
    }

    #[test]
    fn a_new_store_may_join_only_if_it_is_the_one_at_the_listed_address() {
        let peers = Peers::default();
        let peer = peers.add(MEMBER, at(1)).expect("it is new");
        peers.follow(&view_with(2));
        assert!(!may_join_at(&peers, 1) && may_join_at(&peers, 2));
        peer.set_connection(None);
        assert!(peers.is_stray(NEW));
        reach(&peers, 2, LISTED);
        assert!(peers.is_stray(NEW));
    }

    #[test]
    fn the_address_of_the_listed_store_is_current_until_an_operator_changes_the_view() {
        let peers = Peers::default();
        peers.add(MEMBER, at(1));
        peers.presume_moved();
        peers.follow(&view_with(2));
        assert!(may_join_at(&peers, 1));
        reach(&peers, 3, LISTED);
        peers.follow(&view_with(2));
        assert!(!may_join_at(&peers, 1) && may_join_at(&peers, 3));
        peers.follow(&view_with(4));
        assert!(!may_join_at(&peers, 3) && may_join_at(&peers, 4));
    }

    #[test]
    fn addresses_are_tried_in_turn_newest_first() {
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
