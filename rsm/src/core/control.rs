//! The control record: what a member must remember besides its log and snapshot.

use serde::{Deserialize, Serialize};

use crate::{ClusterId, Incarnation, MemberId, View};

/// The owner of a store. Written when the store is formatted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The member's number.
    pub member: MemberId,
    /// Id of its store. A member that loses its store gets a new one.
    pub incarnation: Incarnation,
}

/// The control record: view 1 of a new cluster, promises, votes and the last decided view.
///
/// It is always replaced as a whole, so when a member learns a view, a single write both enters the view (S2) and drops
/// the promises for the instance that decided it (S1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Control {
    /// The proposed view 1 of a new cluster, until it is decided (S10).
    pub bootstrap_view: Option<View>,
    /// Promise, vote, proposal and last decided view. `None` until a decided view is known.
    pub config: Option<paxos::Durable<View>>,
}

impl Control {
    /// What a new incarnation takes over from the old one: the last view, but no promise.
    pub fn inherited(view: Option<View>) -> Control {
        Control { bootstrap_view: None, config: view.map(paxos::Durable::after) }
    }

    /// The record with this decided view, if it is newer. Older promises are then meaningless.
    #[must_use]
    pub fn at_view(self, view: Option<&View>) -> Control {
        let known = self.config.as_ref().map_or(0, |config| config.last.number);
        if view.is_some_and(|view| view.number > known) { Control::inherited(view.cloned()) } else { self }
    }

    /// The cluster's id, or 0 until a decided view is known.
    pub fn cluster(&self) -> ClusterId {
        self.config.as_ref().map_or(ClusterId(0), |config| config.last.cluster)
    }
}
