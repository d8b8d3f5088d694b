//! Keeps the members of a cluster from serving beside the cluster that was restored from it.
//!
//! **After a restore with `--add-members`, the wait counts down only while more than half of the view's members are
//! voters.** A host runs one store. So the old cluster and a second restore then lack a majority, in any partition and
//! in any order of starts. The rule ends when each old member has joined, or an operator has removed or replaced it.
//! No member can be added while the wait stands still, because new voters would not take a host from the old cluster.
//!
//! A removed member can still have its data. So **a member with a store does not start while a member of another
//! cluster serves at a configured address**, unless its own cluster serves, too. This check stores nothing and never
//! stops a running member, because a mistaken restore must not end a healthy cluster. A partition defeats it.
//! It ignores a cluster of another name outside the stored view, because a removed member's host can get a new use.

use std::fmt;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rsm::{ClusterId, Incarnation, MemberId, NodeSettings, Status, View};
use wire::Endpoint;

use crate::shell::application::Pulse;
use crate::shell::probe::probe;

/// Longest wait for the answers of the other members at a start.
const PROBE_MAX: Duration = Duration::from_secs(1);

/// The members of the old cluster for which the wait after a restore stands still. Its display says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OldMembers(Vec<MemberId>);

impl OldMembers {
    /// Returns `None` if the cluster does not wait, or if its wait counts down.
    pub(crate) fn awaited(pulse: &Pulse, status: &Status) -> Option<OldMembers> {
        pulse.restore_wait.and(status.view.as_ref()).and_then(OldMembers::in_view)
    }

    fn in_view(view: &View) -> Option<OldMembers> {
        let old = view.slots.iter().filter(|slot| slot.incarnation == Incarnation::BEFORE_RESTORE);
        let old: Vec<_> = old.map(|slot| slot.member).collect();
        (!old.is_empty() && 2 * view.voters().count() <= view.slots.len()).then_some(OldMembers(old))
    }
}

impl fmt::Display for OldMembers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<_> = self.0.iter().map(MemberId::to_string).collect();
        let (members, them) = if ids.len() == 1 { ("member", "it") } else { ("members", "them") };
        write!(
            f,
            "restored from a backup, and waiting for {members} {}: start {them} without the old data, or run \
             'lockctl members remove {}' if that data can never start again",
            ids.join(", "),
            ids.join(" "),
        )
    }
}

/// Returns one line for the operator if this member must not start because another cluster serves.
pub(crate) async fn other_cluster(node: &NodeSettings) -> Option<String> {
    let own = &rsm::stored_view(&node.data_dir)?;
    let others = node.members.iter().filter(|(member, ..)| *member != node.member);
    let ask = |(_, endpoint, _): &(MemberId, Endpoint, _)| {
        let (endpoint, tls) = (endpoint.clone(), node.tls.as_ref());
        async move {
            let (status, name) = probe(&endpoint, tls, PROBE_MAX).await?;
            let is_in_view = own.slots.iter().any(|slot| slot.address == endpoint.to_string());
            let is_related = is_in_view || name.is_none_or(|name| name == node.cluster);
            (status.serving && is_related).then_some((ClusterId(status.cluster), endpoint))
        }
    };
    let (mut answers, mut found) = (others.map(ask).collect::<FuturesUnordered<_>>(), None);
    while let Some(answer) = answers.next().await {
        match answer {
            Some((cluster, _)) if cluster == own.cluster => return None,
            answer => found = found.or(answer),
        }
    }
    let (cluster, endpoint) = found?;
    Some(format!(
        "another cluster ({cluster}) serves at {endpoint}, and could grant the same locks as the one in {}: if a restore \
         has replaced this member's cluster, stop this member and start it with an empty data directory; otherwise stop \
         the member at that address, or correct the member list",
        node.data_dir.display()
    ))
}

#[cfg(test)]
mod tests {
    use rsm::{Kind, Slot, SlotState};

    use super::*;

    /// `v` is a voter, `o` an old member, and `l` another learner.
    fn awaited(slots: &str) -> Vec<u64> {
        let slot = |(state, id): (char, u64)| Slot {
            member: MemberId(id),
            incarnation: if state == 'o' { Incarnation::BEFORE_RESTORE } else { Incarnation(7) },
            address: String::new(),
            kind: Kind::Replica,
            standing: if state == 'v' { SlotState::InSync } else { SlotState::Learner },
        };
        let slots = slots.chars().zip(1..).map(slot).collect();
        let view = View { number: 1, parent: 0, cluster: ClusterId(1), primary: MemberId(1), slots };
        OldMembers::in_view(&view).iter().flat_map(|old| &old.0).map(|member| member.0).collect()
    }

    #[test]
    fn the_wait_stands_still_until_more_than_half_are_voters_or_no_old_member_is_left() {
        for (slots, old) in [("voo", &[2, 3][..]), ("vo", &[2]), ("vlo", &[3]), ("vvoo", &[3, 4])] {
            assert_eq!(awaited(slots), old, "{slots}");
        }
        for slots in ["v", "vvo", "vvvoo", "vl", "vll"] {
            assert_eq!(awaited(slots), [0; 0], "{slots}");
        }
    }
}
