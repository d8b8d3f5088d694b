//! What a client knows about the way to the members: its configured addresses, and the last view of a primary.

use std::time::Duration;

use lock_protocol::{Role, ViewSummary};
use wire::Endpoint;

/// Most members that are stored. A cluster has fewer.
const MEMBERS_MAX: usize = 16;

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The address that was dialled.
    pub endpoint: Endpoint,
    /// The member id in the welcome.
    pub member: u64,
    /// Whether the welcome allows spare connections at the forwarding port.
    pub allows_spares: bool,
}

/// A member of the last view.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) id: u64,
    /// A member that is reached through a forwarding port hides all addresses.
    pub(crate) address: Option<Endpoint>,
    pub(crate) is_witness: bool,
    /// Whether it is a voting replica that is in sync.
    pub(crate) can_be_primary: bool,
}

/// The addresses that a client can dial.
#[derive(Debug)]
pub struct Addresses {
    pub(crate) configured: Vec<Endpoint>,
    /// Number of the last view, and its members.
    pub(crate) view: u64,
    pub(crate) members: Vec<Member>,
    /// Duration of the last successful dial.
    pub(crate) last_dial: Duration,
}

impl Addresses {
    /// Returns `None` if the list is empty.
    pub fn new(configured: Vec<Endpoint>) -> Option<Self> {
        if configured.is_empty() {
            return None;
        }
        Some(Addresses { configured, view: 0, members: Vec::new(), last_dial: Duration::ZERO })
    }

    /// The primary has reported its view, which replaces the last one.
    pub(crate) fn on_view(&mut self, view: &ViewSummary) {
        let members = view.members.iter().take(MEMBERS_MAX).map(|listed| Member {
            id: listed.id,
            address: listed.address.parse().ok(),
            is_witness: listed.role == Role::Witness,
            can_be_primary: matches!(listed.role, Role::Primary | Role::Backup) && view.in_sync.contains(&listed.id),
        });
        self.view = view.id;
        self.members = members.collect();
    }

    /// The configured addresses and then the reported ones. So the client finds the cluster even if all configured
    /// members were replaced.
    pub(crate) fn all(&self) -> Vec<Endpoint> {
        let mut reported: Vec<_> = self.reported().filter(|it| !self.configured.contains(it)).cloned().collect();
        reported.sort_by_key(Endpoint::to_string);
        reported.dedup();
        [self.configured.clone(), reported].concat()
    }

    /// All addresses, in the order in which to dial them if this member fails. Its own comes last.
    pub(crate) fn after(&self, left: &Peer) -> Vec<Endpoint> {
        let mut all = self.all();
        if let Some(index) = all.iter().position(|endpoint| *endpoint == left.endpoint) {
            all.rotate_left(index + 1);
        }
        if !self.is_direct(left) {
            // A client that has another address for this member may be unable to reach the reported ones.
            all.sort_by_key(|endpoint| (*endpoint == left.endpoint, !self.configured.contains(endpoint)));
        } else if let Some(successor) = self.successor_of(left.member)
            && let Some(index) = all.iter().position(|endpoint| endpoint == successor)
        {
            all.swap(0, index);
        }
        all
    }

    /// The member with the next greater id usually becomes the primary. The smallest id follows the greatest.
    fn successor_of(&self, id: u64) -> Option<&Endpoint> {
        let others = self.members.iter().filter(|other| other.id != id);
        others.min_by_key(|other| (other.id < id, other.id))?.address.as_ref()
    }

    pub(crate) fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The address that the members use for this one.
    pub(crate) fn of(&self, id: u64) -> Option<&Endpoint> {
        self.member(id)?.address.as_ref()
    }

    /// Whether the client has dialled this member's own address, and not a load balancer, a tunnel or an alias.
    pub(crate) fn is_direct(&self, peer: &Peer) -> bool {
        self.of(peer.member) == Some(&peer.endpoint)
    }

    /// Whether a primary has named this address.
    pub(crate) fn is_reported(&self, endpoint: &Endpoint) -> bool {
        self.reported().any(|reported| reported == endpoint)
    }

    /// Whether this connection has come through a forwarding port.
    pub(crate) fn is_forwarded(&self, peer: &Peer) -> bool {
        self.member(peer.member).is_some_and(|member| member.address.is_none())
    }

    /// Whether the client knows an address that is not one of this member's.
    pub(crate) fn has_other_than(&self, peer: &Peer) -> bool {
        let own = self.of(peer.member);
        self.configured.iter().chain(self.reported()).any(|other| *other != peer.endpoint && Some(other) != own)
    }

    pub(crate) fn reported(&self) -> impl Iterator<Item = &Endpoint> {
        self.members.iter().filter_map(|member| member.address.as_ref())
    }
}
