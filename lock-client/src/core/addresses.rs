//! What a client knows about how to reach the members: its configured addresses, and the last view that a primary
//! reported.

use std::time::Duration;

use lock_protocol::{Role, ViewSummary};
use wire::Endpoint;

/// Maximum number of members to store. Every cluster has fewer.
const MEMBERS_MAX: usize = 16;

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The address that was dialled.
    pub endpoint: Endpoint,
    /// The member id from the welcome message.
    pub member: u64,
    /// Whether the welcome message allows spare connections to the forwarding port.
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
    /// How long the last successful dial took.
    pub(crate) last_dial_duration: Duration,
}

impl Addresses {
    /// Returns `None` if the list is empty.
    pub fn new(configured: Vec<Endpoint>) -> Option<Self> {
        if configured.is_empty() {
            return None;
        }
        Some(Addresses { configured, view: 0, members: Vec::new(), last_dial_duration: Duration::ZERO })
    }

    /// Replaces the last view with the one that the primary has reported.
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

    /// The configured addresses followed by the reported ones, so that the client finds the cluster even if all
    /// configured members have been replaced.
    pub(crate) fn all(&self) -> Vec<Endpoint> {
        let mut reported: Vec<_> = self.reported().filter(|it| !self.configured.contains(it)).cloned().collect();
        reported.sort_by_key(Endpoint::to_string);
        reported.dedup();
        [self.configured.clone(), reported].concat()
    }

    /// All addresses, in the order to dial them if this member fails. The member's own address comes last.
    pub(crate) fn failover_order(&self, left: &Peer) -> Vec<Endpoint> {
        let mut all = self.all();
        if let Some(index) = all.iter().position(|endpoint| *endpoint == left.endpoint) {
            all.rotate_left(index + 1);
        }
        if !self.is_direct(left) {
            // A client that uses a different address for this member may be unable to reach the reported ones.
            all.sort_by_key(|endpoint| (*endpoint == left.endpoint, !self.configured.contains(endpoint)));
        } else if let Some(successor) = self.successor_of(left.member)
            && let Some(index) = all.iter().position(|endpoint| endpoint == successor)
        {
            all.swap(0, index);
        }
        all
    }

    /// The member with the next higher id usually becomes the primary, wrapping around from the highest id to the
    /// lowest.
    fn successor_of(&self, id: u64) -> Option<&Endpoint> {
        let others = self.members.iter().filter(|other| other.id != id);
        others.min_by_key(|other| (other.id < id, other.id))?.address.as_ref()
    }

    pub(crate) fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The address that the other members use for this one.
    pub(crate) fn address_of(&self, id: u64) -> Option<&Endpoint> {
        self.member(id)?.address.as_ref()
    }

    /// Whether the client dialled this member's own address, rather than a load balancer, tunnel or alias.
    pub(crate) fn is_direct(&self, peer: &Peer) -> bool {
        self.address_of(peer.member) == Some(&peer.endpoint)
    }

    /// Whether a primary has reported this address.
    pub(crate) fn is_reported(&self, endpoint: &Endpoint) -> bool {
        self.reported().any(|reported| reported == endpoint)
    }

    /// Whether this connection goes through a forwarding port.
    pub(crate) fn is_forwarded(&self, peer: &Peer) -> bool {
        self.member(peer.member).is_some_and(|member| member.address.is_none())
    }

    /// Whether the client knows an address that does not belong to this member.
    pub(crate) fn has_other_than(&self, peer: &Peer) -> bool {
        let own = self.address_of(peer.member);
        self.configured.iter().chain(self.reported()).any(|other| *other != peer.endpoint && Some(other) != own)
    }

    pub(crate) fn reported(&self) -> impl Iterator<Item = &Endpoint> {
        self.members.iter().filter_map(|member| member.address.as_ref())
    }
}
