//! Keeps the members of a cluster from serving beside the cluster that was restored from it.
//!
//! This file applies rules 3 and 4 of [`crate::core::restore`]. It ignores a cluster of another name outside the stored
//! view, because a removed member's host can get a new use.

use std::fmt;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rsm::{ClusterId, MemberId, NodeSettings, Status};
use wire::Endpoint;

use crate::core::restore::members;
use crate::shell::application::Pulse;
use crate::shell::probe::probe;

/// Longest wait for the answers of the other members at a start.
pub(crate) const PROBE_MAX: Duration = Duration::from_secs(1);

/// The members of the old cluster for which the wait after a restore stands still. Its display says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OldMembers(Vec<MemberId>);

impl OldMembers {
    /// Returns `None` if the cluster does not wait, or if its wait counts down.
    pub(crate) fn awaited(pulse: &Pulse, status: &Status) -> Option<OldMembers> {
        let old = members::awaited(pulse.restore_wait.and(status.view.as_ref())?);
        (!old.is_empty()).then_some(OldMembers(old))
    }
}

impl fmt::Display for OldMembers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<_> = self.0.iter().map(MemberId::to_string).collect();
        let (members, them) = if ids.len() == 1 { ("member", "it") } else { ("members", "them") };
        write!(
            f,
            "restored from a backup, and waiting for {members} {}: start {them} without the old data and \
             with a setting cluster that lists the running members, or run \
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
